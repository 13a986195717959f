//! A migration that is a file of SQL: its id, the part that migrates up, and its statements.
//!
//! Looks at no database. Whether a statement compiles is judged by `SQLite`, before the first write.
//!
//! The end of the file closes a block comment, with a warning. Inside a statement that is refused,
//! because it could hide a `WHERE`.

mod action;
mod attach;
pub mod crsql;
pub mod directive;
pub mod group;
mod pragma;
pub(super) mod saved;
pub mod sealed;
mod temporary;
#[cfg(test)]
mod tests;
mod transactions;

use std::path::Path;

use self::action::Meaning;
pub use self::action::{Action, Ddl, Rename, Upkeep};
pub use self::attach::Attachment;
use self::pragma::{Pragmas, Settings};
use self::temporary::Temporaries;
pub use self::temporary::Temporary;
pub use self::transactions::RolledBack;
use self::transactions::{Control, Transactions};
use super::tools::down::{self, DownStatement};
use super::{Budget, FILE_BYTES_MAX, Migration, MigrationError, MigrationId, place};
use crate::text::edit::shorten_to_line;
pub use crate::text::parsed::ParsedSql;
use crate::text::tokens::{Span, Tokens};

/// The first line of the text that a database stores of a SQL file: tells it from TOML, and names its version.
pub const MARKER: &str = "-- dotfill sql 1\n";

/// The most statements in one file.
const STATEMENTS_MAX: usize = 10_000;

/// The statements of a SQL file that do something, in order.
#[derive(Clone, Debug, PartialEq)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Script {
    #[doc(hidden, alias = "internal")]
    pub statements: Vec<Statement>,
    /// The line of a block comment that only the end of the file closes.
    #[doc(hidden, alias = "internal")]
    pub unclosed_comment: Option<usize>,
    /// What it leaves out. The stored text of a file lacks a down section that follows a heading.
    #[doc(hidden, alias = "internal")]
    pub down: Vec<DownStatement>,
    /// Whether it says that it must run as with `--derive`.
    #[doc(hidden, alias = "internal")]
    pub(crate) is_derived: bool,
    /// Whether it says that its indexes are to be hidden from a Corrosion agent.
    pub(crate) owns_indexes: bool,
    /// Whether it says that an inserted default of a derived column stays.
    #[doc(hidden, alias = "internal")]
    pub keeps_defaults: bool,
    /// Whether it says that it must run as with `--repeat`.
    #[doc(hidden, alias = "internal")]
    pub repeats: bool,
    /// Whether statements are missing: see [`sealed`].
    is_sealed: bool,
    /// Of a group of files.
    roster: Option<group::Roster>,
    members: Vec<group::Member>,
}

impl Script {
    /// Whether it deletes rows, and leaves a schema on which it could run again.
    #[doc(hidden, alias = "internal")]
    pub fn is_purge(&self) -> bool {
        let deletes = |one: &Statement| one.action == Action::Rows && one.text.has_clause("delete");
        let runs_once = |one: &Statement| {
            matches!(one.action, Action::Schema(_))
                && one.temporary == Temporary::No
                && !one.text.has_phrase("if not exists")
        };
        self.statements.iter().any(deletes) && !self.statements.iter().any(runs_once)
    }
}

/// One statement, with the pragmas that are in force for it.
#[derive(Clone, Debug, PartialEq)]
pub struct Statement {
    /// As written, without the semicolon.
    pub text: ParsedSql,
    /// The line on which it begins, from 1.
    pub line: usize,
    pub action: Action,
    /// Unless the file has set it, the rehearsal replaces this by the run's option.
    pub foreign_keys: bool,
    pub legacy_alter_table: bool,
    pub settings: Settings,
    pub temporary: Temporary,
    /// A hash of its tokens: comments, white space and the case of words do not change it.
    pub digest: String,
}

impl Statement {
    /// Its beginning on one line, for people.
    pub fn summary(&self) -> String {
        let mark = if self.rolled_back().is_some() { " -- the file rolls this back" } else { "" };
        shorten_to_line(&self.text, 72).replace(char::is_control, " ") + mark
    }

    pub fn rolled_back(&self) -> Option<&RolledBack> {
        if let Action::RolledBack(marked) = &self.action { Some(marked) } else { None }
    }
}

/// Whether a migration is SQL and not TOML.
pub(super) fn is_sql(text: &str, path: &Path) -> bool {
    is_stored_sql(text) || path.extension().is_some_and(|end| end.eq_ignore_ascii_case("sql"))
}

/// Whether the text that a database has stored of a migration is that of a SQL file.
pub fn is_stored_sql(text: &str) -> bool {
    text.starts_with(MARKER)
}

/// Reads a SQL file, or the stored text of a group.
pub(super) fn migration(text: &str, path: &Path) -> Result<Migration, MigrationError> {
    if sealed::is_sealed(text) {
        return sealed::parse(text, path);
    }
    if group::is_group(text) { group::parse(text, path) } else { single_file(text, path) }
}

fn single_file(text: &str, path: &Path) -> Result<Migration, MigrationError> {
    // A stored text keeps the meaning that it had when it ran.
    let is_stored = is_stored_sql(text);
    let given = normalise(text.strip_prefix(MARKER).unwrap_or(text), path, is_stored)?;
    let refused = |line, problem: String| MigrationError { at: place(path, line), problem };
    check_is_up(path).map_err(|problem| refused(None, problem))?;
    let id = id(path).map_err(|problem| refused(None, problem))?;
    let text = if is_stored { Ok(given.clone()) } else { saved::clean(&given) };
    let text = text.map_err(|(line, problem)| refused(Some(line), problem))?;
    read_script(&text, &given, id, path, is_stored)
}

/// Reads the way down in a file: the part that is marked as one, or else all of it. Several sections of dbmate become a group.
pub(super) fn way_down(text: &str, path: &Path) -> Result<Migration, MigrationError> {
    let refused = |line, problem: String| MigrationError { at: place(path, line), problem };
    let text = normalise(text.strip_prefix(MARKER).unwrap_or(text), path, false)?;
    let sections = down::sections(&text)
        .map_err(|error| refused(Some(line_of(&text, error.offset)), error.problem))?;
    // The name of a down file gives no id.
    let id = id(Path::new("back.sql")).map_err(|problem| refused(None, problem))?;
    let read = |section: &String| {
        saved::check_characters(section).map_err(|(line, problem)| refused(Some(line), problem))?;
        read_script(section, section, id.clone(), path, false)
    };
    let mut parts: Vec<_> = sections.iter().map(read).collect::<Result<_, _>>()?;
    if parts.len() == 1 {
        return Ok(parts.remove(0));
    }
    Migration::group(id, &Vec::from_iter(&parts), group::Joining::Anonymous)
}

/// The text without a byte order mark, and with LF as its line end.
fn normalise(text: &str, path: &Path, is_stored: bool) -> Result<String, MigrationError> {
    let refused = |line, problem: String| MigrationError { at: place(path, line), problem };
    if text.len() > FILE_BYTES_MAX {
        let problem = format!("a migration file has at most {FILE_BYTES_MAX} bytes; split it up");
        return Err(refused(None, problem));
    }
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
    if let Some(offset) = text.find('\0') {
        let problem = "the file has a NUL byte; save it as UTF-8".to_owned();
        return Err(refused(Some(line_of(&text, offset)), problem));
    }
    Ok(if is_stored { text } else { saved::with_plain_ends(&text) })
}

fn line_of(text: &str, offset: usize) -> usize {
    text[..offset].matches('\n').count() + 1
}

/// Reads the statements of `text`, which is the part of the file `given` that is stored.
fn read_script(
    text: &str,
    given: &str,
    id: MigrationId,
    path: &Path,
    is_stored: bool,
) -> Result<Migration, MigrationError> {
    let refused = |line, problem: String| MigrationError { at: place(path, line), problem };
    let whole = down::without_marked_down(text);
    let up = saved::before_unclosed_comment(&whole)
        .map_err(|error| refused(Some(line_of(&whole, error.offset)), error.problem))?;
    let unclosed_comment = (up.len() < whole.len()).then(|| line_of(&whole, up.len()));
    let tokens = Tokens::new(up).map_err(|error| {
        let problem = format!("{}; correct the statement", error.problem);
        refused(Some(line_of(up, error.offset)), problem)
    })?;
    let statements = read_statements(up, &tokens);
    let statements = statements.map_err(|(line, problem)| refused(Some(line), problem))?;
    if statements.len() > STATEMENTS_MAX {
        let problem = format!("a file has at most {STATEMENTS_MAX} statements; split it up");
        return Err(refused(None, problem));
    }
    let begins_with = |comment| match directive::begins_with(up, &statements, comment) {
        Err((line, problem)) if !is_stored => Err(refused(Some(line), problem)),
        said => Ok(said.unwrap_or(false)),
    };
    let owns_indexes = begins_with(directive::OWN_INDEXES)?;
    let is_derived = begins_with(directive::DERIVE)? || owns_indexes;
    let repeats = begins_with(directive::REPEAT)?;
    let keeps_defaults = begins_with(directive::KEEP_DEFAULTS)?;
    let digests: String = statements.iter().map(|statement| statement.digest.as_str()).collect();
    Ok(Migration {
        id,
        epoch: None,
        minimum_client: None,
        budget: Budget::default(),
        changes: Vec::new(),
        path: path.to_owned(),
        text: format!("{MARKER}{text}"),
        digest: blake3::derive_key("dotfill 2026-12 sql file digest v1", digests.as_bytes()),
        said: Vec::new(),
        script: Some(Script {
            statements,
            unclosed_comment,
            down: list_down(&down::left_out(given, &whole)),
            is_derived,
            owns_indexes,
            keeps_defaults,
            repeats,
            ..Script::empty()
        }),
    })
}

/// The statements of the down sections `sql`. If they are malformed, they count as one.
fn list_down(sql: &str) -> Vec<DownStatement> {
    let places = if let Ok(tokens) = Tokens::new(sql) {
        split(&tokens).iter().map(|span| tokens.bytes(span)).collect()
    } else {
        let rest = sql.trim_start_matches(|c: char| c == ';' || c.is_whitespace());
        Vec::from_iter(Some(sql.len() - rest.len()..sql.len()))
    };
    let (mut line, mut counted) = (1, 0);
    let listed = |place: std::ops::Range<usize>| {
        line += sql[counted..place.start].matches('\n').count();
        counted = place.start;
        let statement = shorten_to_line(&sql[place], 60).replace(char::is_control, " ");
        DownStatement { line, statement }
    };
    places.into_iter().map(listed).collect()
}

/// The statements of `sql` that do something; or a line and its problem.
fn read_statements(sql: &str, tokens: &Tokens<'_>) -> Result<Vec<Statement>, (usize, String)> {
    let (mut statements, mut pragmas) = (Vec::new(), Pragmas::default());
    let (mut line, mut counted, mut temporaries) = (1, 0, Temporaries::default());
    let is_statistics =
        |at: &usize| tokens.name(*at).to_ascii_lowercase().starts_with("sqlite_stat");
    let statistics = tokens.all().rev().find(is_statistics);
    let spans = split(tokens);
    // Without a rollback, it makes no difference whether transactions are properly nested.
    let rolls_back = spans.iter().any(|span| tokens.is(span.start, "rollback"));
    let mut transactions = Transactions::default();
    for span in spans {
        let start = tokens.bytes(&span).start;
        line += sql[counted..start].matches('\n').count();
        counted = start;
        let meaning = match action::read(tokens, span.clone(), &mut pragmas) {
            Meaning::Does(Action::Afterwards(Upkeep::Analyze)) if statistics >= Some(span.end) => {
                Meaning::Does(Action::Other)
            }
            meaning => meaning,
        };
        match meaning {
            Meaning::Refused(problem) => return Err((line, problem)),
            Meaning::Controls(control) if rolls_back => {
                let followed =
                    transactions.follow((control, line), &mut statements, &mut temporaries);
                followed.map_err(|problem| (line, problem))?;
                pragmas.set_in_transaction(transactions.is_open());
            }
            Meaning::Controls(Control::Begin) => pragmas.set_in_transaction(true),
            Meaning::Controls(Control::Commit) => pragmas.set_in_transaction(false),
            Meaning::Controls(_) | Meaning::Setting => {}
            Meaning::Does(action) => statements.push(Statement {
                text: ParsedSql::new(tokens.text(span.clone())),
                line,
                temporary: temporaries.follow(tokens, span.clone(), &action),
                action,
                settings: pragmas.settings.clone(),
                foreign_keys: pragmas.foreign_keys,
                legacy_alter_table: pragmas.legacy_alter_table,
                digest: digest(tokens, span),
            }),
        }
    }
    transactions.finish(&statements).map(|()| statements)
}

fn check_is_up(path: &Path) -> Result<(), String> {
    if down::is_down(path) {
        return Err(
            "this file is the way down of another migration tool, which dotfill never runs; \
                    use `dotfill rollback` on the file that was run, or rename this one"
                .to_owned(),
        );
    }
    Ok(())
}

/// The file's name, or its folder's for `up.sql` and `migration.sql`: in lower case, other characters as `-`.
pub fn id(path: &Path) -> Result<MigrationId, String> {
    let lower = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    let mut name = lower(path);
    if name == "up.sql" || name == "migration.sql" {
        let real = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        name = real.parent().map(lower).filter(|folder| !folder.is_empty()).unwrap_or(name);
    }
    let stem = name.strip_suffix(".sql").unwrap_or(&name);
    let mut id: String =
        stem.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
    // Two names must not share an id because they are long, or differ only in letters outside of ASCII.
    if id.len() > 64 || !stem.is_ascii() {
        id.truncate(55);
        id = format!("{id}-{}", &blake3::hash(stem.as_bytes()).to_hex()[..8]);
    }
    MigrationId::new(&id).map_err(|_| "the file has no name to take the id from; rename it".into())
}

/// The statements. A trigger ends at the `END` that follows the semicolon of its last statement.
fn split(tokens: &Tokens<'_>) -> Vec<Span> {
    let (mut spans, mut start) = (Vec::new(), 0);
    for at in tokens.all().filter(|at| tokens.is(*at, ";")) {
        let kind = tokens.skip(tokens.skip(start + 1, "temp"), "temporary");
        let is_trigger = tokens.is(start, "create") && tokens.is(kind, "trigger");
        if !is_trigger || tokens.is(at - 1, "end") && tokens.is(at - 2, ";") {
            spans.push(start..at);
            start = at + 1;
        }
    }
    spans.push(start..tokens.all().end);
    spans.retain(|span| !span.is_empty());
    spans
}

fn digest(tokens: &Tokens<'_>, span: Span) -> String {
    let mut hasher = blake3::Hasher::new();
    for word in span.map(|at| tokens.word(at)) {
        let is_text = word.starts_with('\'');
        hasher.update(if is_text { word.to_owned() } else { word.to_ascii_lowercase() }.as_bytes());
        hasher.update(&[0]);
    }
    hasher.finalize().to_hex()[..32].to_owned()
}
