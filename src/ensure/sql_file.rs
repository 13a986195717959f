//! Finds the indexes and constraints in a SQL file. Reads only what each one is called and which tables it
//! concerns. The rest stays text, byte for byte, which the server parses.

mod later;
mod sections;
mod settings;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet};
use std::path::Path;

use later::Reach;
use serde::Serialize;
use settings::Settings;

use super::Fault;
use super::constraint::{Check, Key, Rule};
use super::cursor::{Cursor, Problem};
use super::index::IndexText;
use super::table::TableName;
use super::tokens::{Placed, Token, placed};
use super::wanted::{Kind, Wanted};
use crate::migration::{FILE_BYTES_MAX, OnFailure};

/// The most indexes and constraints of one file.
const CHANGES_MAX: usize = 1000;

/// What to do about other statements and actions, by their first words.
const REMEDIES: [(&[&str], &str); 5] = [
    (
        &["begin", "start", "commit", "end"],
        "remove it: a concurrent build cannot be part of a transaction",
    ),
    (&["set", "reset"], "remove it: ensure sets its own timeouts, and --url the search path"),
    (&["validate"], "remove it: ensure validates every constraint that the file adds"),
    (&["alter index"], "remove it: ensure builds and attaches the indexes of partitions itself"),
    (&["do"], "write CREATE INDEX or ADD CONSTRAINT without the block: ensure skips what exists"),
];

/// What to do about the rest.
const USE_MIXED: &str = "if your migration tool runs this file, pass --mixed";

/// What a SQL file asks for.
#[derive(Default)]
pub(super) struct Contents {
    pub all: Vec<Wanted>,
    pub left: Vec<LeftStatement>,
    /// The statements that give a session the settings under which the file creates its objects.
    pub settings: Vec<String>,
}

/// A statement of a mixed file, or an action of one, that only the migration tool runs.
#[derive(Serialize)]
pub(crate) struct LeftStatement {
    pub line: usize,
    /// Its beginning.
    pub statement: String,
}

/// Reads the `text` of the file at `path`. Other statements are refused, unless the file `is_mixed`.
pub(super) fn read(path: &Path, text: &str, is_mixed: bool) -> Result<Contents, Fault> {
    let file = path.display().to_string();
    if text.len() > FILE_BYTES_MAX {
        let problem = format!("a migration file has at most {FILE_BYTES_MAX} bytes; split it up");
        return Err(Fault::refused(format!("{file}: {problem}")));
    }
    let text = text.trim_start_matches('\u{feff}');
    let line_ends = text.match_indices(['\n', '\r']).map(|(at, _)| at);
    let line_ends = line_ends.filter(|at| !text[*at..].starts_with("\r\n")).collect();
    let lines = Lines { file, ends: line_ends };
    let read_up = |up: &str| Reader::new(&lines, is_mixed).read(up);
    let contents = match sections::without_down(text) {
        Ok(up) => read_up(&up),
        Err(unclear) if is_mixed => Err(unclear),
        // A comment above nothing but further indexes and constraints begins no down section.
        Err(unclear) => read_up(&sections::without_marked_down(text))
            .map_err(|other| if other.0 < unclear.0 { other } else { unclear }),
    };
    contents.map_err(|(byte, problem)| Fault::refused(format!("{}: {problem}", lines.place(byte))))
}

struct Lines {
    file: String,
    ends: Vec<usize>,
}

impl Lines {
    fn number(&self, byte: usize) -> usize {
        1 + self.ends.partition_point(|end| *end < byte)
    }

    /// `FILE:LINE`.
    fn place(&self, byte: usize) -> String {
        format!("{}:{}", self.file, self.number(byte))
    }
}

/// An index or constraint as a statement has it.
struct Object {
    byte: usize,
    name: String,
    table: TableName,
    kind: Kind,
}

/// Reads the statements of a file in turn.
struct Reader<'a> {
    lines: &'a Lines,
    is_mixed: bool,
    contents: Contents,
    /// The byte of each object, by whether it is an index, the scope of its name, and its name.
    names: HashMap<(bool, Vec<String>, String), usize>,
    /// For each object, the names in its definition.
    mentions: Vec<HashSet<String>>,
    settings: Settings,
    /// The temporary tables, which only the migration tool's session sees.
    temporaries: HashSet<String>,
}

impl<'a> Reader<'a> {
    fn new(lines: &'a Lines, is_mixed: bool) -> Self {
        Self {
            lines,
            is_mixed,
            contents: Contents::default(),
            names: HashMap::new(),
            mentions: Vec::new(),
            settings: Settings::default(),
            temporaries: HashSet::new(),
        }
    }

    fn read(mut self, text: &str) -> Result<Contents, Problem> {
        if let Some(byte) = text.find('\0') {
            return Err((byte, "the file has a NUL byte; save it as UTF-8".to_owned()));
        }
        let tokens = placed(text);
        if let Some(last) = tokens.last().filter(|last| last.token == Token::Unclosed) {
            let problem = "this quote or comment is never closed; close it";
            return Err((last.bytes.start, problem.to_owned()));
        }
        let mut rest = &tokens[..];
        while !rest.is_empty() {
            let (own, after) = rest.split_at(statement_length(Cursor::new(text, rest)));
            let has_end = after.first().is_some_and(|next| next.token == Token::Mark(';'));
            rest = &after[usize::from(has_end)..];
            if !own.is_empty() {
                self.statement(Cursor::new(text, own))?;
            }
        }
        if self.contents.all.is_empty() && !self.is_mixed {
            let remedy = "write CREATE INDEX or ALTER TABLE .. ADD CONSTRAINT";
            return Err((0, format!("the file has no statement; {remedy}")));
        }
        Ok(self.contents)
    }

    fn statement(&mut self, whole: Cursor<'_>) -> Result<(), Problem> {
        let mut rest = whole;
        let unique = rest.skip("create unique index");
        if unique || rest.skip("create index") {
            match index(rest, unique)? {
                Meaning::Object(object) if !self.is_temporary(&object.table) => {
                    self.take(object, Some(whole.rest()))
                }
                Meaning::Other(refusal) if !self.is_mixed => Err(refusal),
                _ => self.leave(whole.start, whole.summary(), &[]),
            }
        } else if rest.skip("alter table") && !rest.starts_with("all in") {
            self.alter_table(whole, rest)
        } else if self.is_mixed {
            self.other_statement(whole)
        } else {
            Err(refuse(whole, false))
        }
    }

    /// `rest` follows `ALTER TABLE` in the `whole` statement.
    fn alter_table<'t>(&mut self, whole: Cursor<'t>, mut rest: Cursor<'t>) -> Result<(), Problem> {
        rest.skip("if exists");
        let (table, is_only) = rest.relation()?;
        let (head, mut statement) = (whole.until(rest).summary(), Some(whole.rest()));
        for (n, mut action) in rest.list().enumerate() {
            if n == 0 || action.tokens.is_empty() {
                action.start = whole.start;
            }
            match constraint(action, &table, is_only)? {
                Meaning::Object(object) if !self.is_temporary(&table) => {
                    self.take(object, statement.take())?;
                }
                Meaning::Other(refusal) if !self.is_mixed => return Err(refusal),
                _ => {
                    check_hides_nothing(action)?;
                    let reach = later::of_action(&table, action);
                    let shown = format!("{head} {}", action.summary());
                    self.leave(action.start, shown, reach.as_slice())?;
                }
            }
        }
        Ok(())
    }

    fn other_statement(&mut self, whole: Cursor<'_>) -> Result<(), Problem> {
        let mut rest = whole;
        // `pg_dump` encloses its output in these two.
        let is_foreign = rest.skip_mark('\\') && !rest.skip_any(&["restrict", "unrestrict"]);
        if is_foreign || whole.starts_with("copy") && whole.contains("from stdin") {
            let problem = "only psql understands this; move it to a file of its own";
            return Err((whole.start, format!("`{}`: {problem}", whole.summary())));
        }
        check_hides_nothing(whole)?;
        self.settings.follow(whole)?;
        let mut reaches = later::of_statement(whole);
        if rest.skip("create") {
            rest.skip_any(&["global", "local"]);
            if rest.skip_any(&["temp table", "temporary table"]) {
                rest.skip("if not exists");
                self.temporaries.extend(rest.path()?.pop());
            }
        } else if rest.skip("drop table") {
            reaches.retain(|one| {
                !matches!(one, Reach::Relation(path) if self.temporaries.remove(&path.join(".")))
            });
        }
        // The key of `\restrict` is no part of what the file does.
        let is_command = whole.starts_with_mark('\\');
        let shown = if is_command { whole.until(rest) } else { whole };
        self.leave(whole.start, shown.summary(), &reaches)
    }

    fn is_temporary(&self, table: &TableName) -> bool {
        self.is_mixed
            && (self.temporaries.contains(&table.shown) || table.shown.starts_with("pg_temp."))
    }

    /// `statement` is given with the first object that it creates.
    fn take(&mut self, object: Object, statement: Option<&str>) -> Result<(), Problem> {
        let Object { byte, name, table, kind } = object;
        let is_index = matches!(kind, Kind::Index(_));
        // The name of an index is unique in its schema, and that of a constraint in its table.
        let scope = table.parts()[..table.parts().len() - usize::from(is_index)].to_vec();
        let settings = self.settings.in_force();
        let first = self.contents.all.first().filter(|_| settings != self.contents.settings);
        if let Some(Wanted { at, .. }) = first {
            let problem = "the search path, role or a format of dates has changed since";
            return Err((byte, format!("{problem} {at}; split the file there")));
        } else if let Some(other) = self.names.insert((is_index, scope, name.clone()), byte) {
            let other = self.lines.place(other);
            return Err((
                byte,
                format!("{name:?} is also created at {other}; remove or rename one"),
            ));
        } else if self.contents.all.len() == CHANGES_MAX {
            let problem = format!("a file has at most {CHANGES_MAX} indexes and constraints");
            return Err((byte, format!("{problem}; split it up")));
        }
        let (at, statement) = (self.lines.place(byte), statement.map(str::to_owned));
        let wanted = Wanted { at, name, table, kind, on_failure: OnFailure::default(), statement };
        self.mentions.push(later::mentions(&wanted));
        self.contents.all.push(wanted);
        self.contents.settings = settings;
        Ok(())
    }

    /// Lists a statement for the migration tool. Refused if it `reaches` an earlier object.
    fn leave(&mut self, byte: usize, statement: String, reaches: &[Reach]) -> Result<(), Problem> {
        for reach in reaches {
            let mut objects = self.contents.all.iter().zip(&self.mentions);
            if let Some((wanted, _)) = objects.find(|(one, names)| reach.includes(one, names)) {
                let problem = format!(
                    "`{statement}` could remove or rename the {} {:?} of {}, or something that it \
                     needs, and ensure would then build it again; move that statement before it, or \
                     to a later file",
                    wanted.noun(),
                    wanted.name,
                    wanted.at
                );
                return Err((byte, problem));
            }
        }
        self.contents.left.push(LeftStatement { line: self.lines.number(byte), statement });
        Ok(())
    }
}

/// How many tokens the next statement has, without its semicolon. As in `psql`, parentheses and the body
/// of `BEGIN ATOMIC` may have semicolons, and a command with a backslash ends with its line.
fn statement_length(rest: Cursor<'_>) -> usize {
    if rest.starts_with_mark('\\') {
        let line = rest.text[rest.start..].split(['\n', '\r']).next().unwrap_or_default();
        return rest.tokens.partition_point(|one| one.bytes.start < rest.start + line.len());
    }
    let mut open_blocks = 0_usize;
    let is_end = |at: Cursor<'_>| {
        if at.starts_with("begin atomic") || open_blocks > 0 && at.starts_with("case") {
            open_blocks += 1;
        } else if at.starts_with("end") {
            open_blocks = open_blocks.saturating_sub(1);
        }
        open_blocks == 0 && at.tokens[0].depth == 0 && at.starts_with_mark(';')
    };
    rest.suffixes().position(is_end).unwrap_or(rest.tokens.len())
}

/// Refuses a statement that is left to the migration tool if an index or constraint may be hidden in it, as
/// after a missing semicolon or parenthesis.
fn check_hides_nothing(statement: Cursor<'_>) -> Result<(), Problem> {
    let starts = ["create index", "create unique index", "alter table"];
    let is_start = |one: &Cursor<'_>| one.starts_with_any(&starts);
    statement.suffixes().skip(1).find(is_start).map_or(Ok(()), |inner| {
        let problem = "is inside another statement; end that one, with a semicolon";
        Err((inner.start, format!("`{}` {problem}", inner.summary())))
    })
}

/// What a `CREATE INDEX` or an action of `ALTER TABLE` is to `ensure`.
enum Meaning {
    Object(Object),
    /// Only a mixed file may have it; any other gets this refusal.
    Other(Problem),
}

/// Reads what follows `CREATE INDEX`.
fn index(mut rest: Cursor<'_>, unique: bool) -> Result<Meaning, Problem> {
    rest.skip("concurrently");
    rest.skip("if not exists");
    if rest.starts_with("on") {
        return Ok(Meaning::Other(refuse_unnamed(rest, "CREATE INDEX name ON")));
    }
    let name = rest.name()?;
    rest.require("on")?;
    // Success needs a valid index, so the partitions get theirs in spite of `ONLY`.
    let (table, is_only) = rest.relation()?;
    let text = IndexText { unique, is_only, tail: rest.rest().to_owned(), keys: None };
    Ok(Meaning::Object(Object { byte: rest.start, name, table, kind: Kind::Index(text) }))
}

/// Reads an action of `ALTER TABLE`.
fn constraint(action: Cursor<'_>, table: &TableName, is_only: bool) -> Result<Meaning, Problem> {
    let mut rest = action;
    let unnamed =
        ["add check", "add foreign key", "add constraint check", "add constraint foreign"];
    if rest.starts_with_any(&unnamed) {
        return Ok(Meaning::Other(refuse_unnamed(rest, "ADD CONSTRAINT name")));
    } else if !rest.skip("add constraint") {
        return Ok(Meaning::Other(refuse(action, true)));
    }
    let name = rest.name()?;
    if let Some(words) = rest.suffixes().find(is_not_enforced) {
        let problem = "a constraint that is NOT ENFORCED is never valid; remove these words";
        return Ok(Meaning::Other((words.start, problem.to_owned())));
    }
    let rule = if rest.skip("check") {
        let condition = rest.parenthesised()?.rest().to_owned();
        Rule::Check(Check { condition, options: options(rest), is_only })
    } else if rest.skip("foreign key") {
        let columns = rest.parenthesised()?.names()?;
        rest.require("references")?;
        let (references, _) = rest.relation()?;
        let has_list = rest.starts_with_mark('(');
        let referenced_columns = if has_list { rest.parenthesised()?.names()? } else { vec![] };
        Rule::Key(Key { columns, references, referenced_columns, options: options(rest), is_only })
    } else if rest.starts_with("unique") {
        let problem = "ensure adds no UNIQUE constraint; write CREATE UNIQUE INDEX instead";
        return Ok(Meaning::Other((action.start, format!("{problem}, or {USE_MIXED}"))));
    } else {
        return Ok(Meaning::Other(refuse(action, true)));
    };
    Ok(Meaning::Object(Object {
        byte: action.start,
        name,
        table: table.clone(),
        kind: Kind::Constraint(rule),
    }))
}

/// Inside parentheses, `enforced` is a column.
fn is_not_enforced(words: &Cursor<'_>) -> bool {
    words.tokens[0].depth == 0 && words.starts_with("not enforced")
}

/// The rest of a constraint, without `NOT VALID`: it is validated in any case.
fn options(mut rest: Cursor<'_>) -> String {
    let mut options = Vec::new();
    while let Some((Placed { bytes, .. }, after)) = rest.tokens.split_first() {
        if !rest.skip("not valid") {
            options.push(&rest.text[bytes.clone()]);
            rest.tokens = after;
        }
    }
    options.join(" ")
}

/// Refuses a statement, or an action of `ALTER TABLE`.
fn refuse(part: Cursor<'_>, is_action: bool) -> Problem {
    let remedy = REMEDIES.iter().find(|(starts, _)| part.starts_with_any(starts));
    // `SET` as an action changes the table.
    let remedy = remedy.filter(|_| !is_action || part.starts_with("validate"));
    let remedy = remedy.map(|(_, remedy)| format!("{remedy}; or, ")).unwrap_or_default();
    let problem = format!(
        "ensure does not run {}`{}`; from a SQL or TOML file it only builds indexes (CREATE INDEX), \
         checks and foreign keys (ALTER TABLE .. ADD CONSTRAINT); {remedy}{USE_MIXED}",
        if is_action { "ALTER TABLE with " } else { "" },
        part.summary()
    );
    (part.start, problem)
}

fn refuse_unnamed(part: Cursor<'_>, example: &str) -> Problem {
    let problem = "callers find an index or constraint by its name, and this one has none";
    (part.start, format!("{problem}; write {example}"))
}
