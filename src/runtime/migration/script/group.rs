//! A group: several SQL files that run as one migration. Each member is read by itself, so its
//! pragmas, transactions and temporary objects end with it.
//!
//! # Stored text (version 1)
//! The marker of a SQL file; one line with `dotfill group 1 ` and a [`Roster`] as JSON; and the
//! stored text of each member. That line is no SQL, so an earlier release refuses to run the text.
//!
//! # Lines
//! The engine identifies a statement by one number. In a group, line `n` of the member with index
//! `i` has the number `(i + 1) * LINES_PER_MEMBER + n`. [`Roster::locate`] reverses that.

use std::ops::Range;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::{Action, Ddl, MARKER, ParsedSql, Script, Statement, Temporary};
use crate::migration::{Migration, MigrationError, MigrationId, place};

/// How the id of a group begins if its members have records of their own.
pub const ID_PREFIX: &str = "deploy-";

const HEADING: &str = "dotfill group ";
const VERSION: &str = "1 ";

/// More lines than a file can have.
const LINES_PER_MEMBER: usize = 2_000_000;
const MEMBERS_MAX: usize = 2000;
const BYTES_MAX: usize = 16 << 20;

/// Why files are a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Joining {
    /// A later member depends on an earlier one.
    Dependent,
    /// The user has asked for all or nothing.
    Requested,
    /// The caller keeps track of the members, so they get no records in the database.
    Anonymous,
}

/// The members of a group, without their statements.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster {
    pub joining: Joining,
    pub members: Vec<Listed>,
}

/// One member of a [`Roster`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    pub id: String,
    path: String,
    bytes: usize,
    /// The positions of its statements among those of the group.
    pub positions: Range<usize>,
}

/// One file of a group.
#[derive(Clone, Debug, PartialEq)]
pub struct Member {
    pub file: Migration,
    /// As [`Listed::positions`].
    pub positions: Range<usize>,
}

impl Roster {
    /// The roster in a stored text, and the texts of the members unless the group is closed.
    pub fn read(text: &str) -> Option<(Self, &str)> {
        if let Some(seal) = super::sealed::Seal::read(text) {
            return Some((seal.roster?, ""));
        }
        let rest = text.strip_prefix(MARKER)?.strip_prefix(HEADING)?.strip_prefix(VERSION)?;
        let (json, texts) = rest.split_once('\n')?;
        Some((serde_json::from_str(json).ok()?, texts))
    }

    pub fn records_members(&self) -> bool {
        self.joining != Joining::Anonymous
    }

    pub fn member(&self, id: &str) -> Option<&Listed> {
        self.members.iter().find(|member| member.id == id)
    }

    /// The ids of the members, for a message.
    pub fn names(&self) -> String {
        self.members.iter().map(|member| member.id.as_str()).collect::<Vec<_>>().join(", ")
    }

    /// The index of the member that has a line of the group, and the line in its file.
    pub(crate) fn locate(&self, line: usize) -> Option<(usize, usize)> {
        let index = (line / LINES_PER_MEMBER).checked_sub(1)?;
        (index < self.members.len()).then_some((index, line % LINES_PER_MEMBER))
    }

    /// The index of the member that has this `FILE` or `FILE:LINE`.
    pub fn member_at(&self, place: &str) -> Option<usize> {
        let file = place.rsplit_once(':').map_or(place, |(file, _)| file);
        self.members.iter().position(|member| member.path == place || member.path == file)
    }

    /// `text` with a member's `FILE:LINE` in place of each "line N" of the group.
    pub fn with_member_lines(&self, text: &str) -> String {
        self.replace_lines(text, "line ")
    }

    fn replace_lines(&self, text: &str, mark: &str) -> String {
        let mut parts = text.split(mark);
        let mut replaced = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let rest = part.trim_start_matches(|c: char| c.is_ascii_digit());
            let number = part[..part.len() - rest.len()].parse().ok();
            match number.and_then(|number| self.locate(number)) {
                Some((at, line)) => {
                    replaced.extend([self.members[at].path.as_str(), ":", &line.to_string(), rest]);
                }
                None => replaced.extend([mark, part]),
            }
        }
        replaced
    }
}

impl Migration {
    /// Joins SQL files into one migration, as `--together` does. They take effect at one moment,
    /// in this order, and each is then recorded as applied. Pass only files that have not run;
    /// [`run_all`](crate::run_all) finds those itself.
    ///
    /// # Errors
    /// If there is no file, one is not SQL, two have one id, or they exceed 2,000 files or 16 MiB.
    pub fn together(files: &[Self]) -> Result<Self, MigrationError> {
        Self::recorded_group(&Vec::from_iter(files), Joining::Requested)
    }

    /// The file and the line in it, for a line in a plan or a report of this migration. Only for
    /// the result of [`Self::together`] do they differ from `self` and `line`.
    pub fn locate(&self, line: usize) -> (&Self, usize) {
        let found = self.roster().and_then(|roster| roster.locate(line));
        found.map_or((self, line), |(at, line)| (&self.members()[at].file, line))
    }

    /// A group whose id follows from the ids of its members.
    #[doc(hidden, alias = "internal")]
    pub fn recorded_group(files: &[&Self], joining: Joining) -> Result<Self, MigrationError> {
        let ids: Vec<&str> = files.iter().map(|file| file.id.as_str()).collect();
        let name = format!("{ID_PREFIX}{}", &blake3::hash(ids.join(" ").as_bytes()).to_hex()[..10]);
        let refused = |problem| MigrationError { at: name.clone(), problem };

        if let Some(at) = (1..ids.len()).find(|at| ids[..*at].contains(&ids[*at])) {
            return Err(refused(format!("two files have the id {}; rename one", ids[at])));
        }
        Self::group(super::id(Path::new(&name)).map_err(refused)?, files, joining)
    }

    /// Joins `files` into the migration `id`.
    #[doc(hidden, alias = "internal")]
    pub fn group(
        id: MigrationId,
        files: &[&Self],
        joining: Joining,
    ) -> Result<Self, MigrationError> {
        check_members(&id, files)?;
        let mut script = Script::empty();
        for (at, file) in files.iter().enumerate() {
            script.append(file, at + 1 == files.len());
        }

        let listed = |Member { file, positions }: &Member| Listed {
            id: file.id.to_string(),
            path: file.path.display().to_string(),
            bytes: file.text.len(),
            positions: positions.clone(),
        };
        let roster = Roster { joining, members: script.members.iter().map(listed).collect() };
        let json = serde_json::to_string(&roster).expect("a roster has only texts and numbers");
        let texts: String = files.iter().map(|file| file.text.as_str()).collect();
        let digests: Vec<u8> = files.iter().flat_map(|file| file.digest).collect();

        Ok(Self {
            path: PathBuf::from(id.as_str()),
            id,
            text: format!("{MARKER}{HEADING}{VERSION}{json}\n{texts}"),
            digest: blake3::derive_key("dotfill 2026-12 sql group digest v1", &digests),
            script: Some(Script { roster: Some(roster), ..script }),
            ..files[0].clone()
        })
    }

    /// `None` unless it is a group.
    #[doc(hidden, alias = "internal")]
    pub fn roster(&self) -> Option<&Roster> {
        self.script()?.roster.as_ref()
    }

    /// Empty unless it is a group.
    #[doc(hidden, alias = "internal")]
    pub fn members(&self) -> &[Member] {
        self.script().map_or(&[], |script| &script.members)
    }

    /// The members that get records of their own.
    #[doc(hidden, alias = "internal")]
    pub fn recorded_members(&self) -> &[Member] {
        if self.roster().is_some_and(Roster::records_members) { self.members() } else { &[] }
    }

    #[doc(hidden, alias = "internal")]
    pub fn is_joined(&self, joining: Joining) -> bool {
        self.roster().is_some_and(|roster| roster.joining == joining)
    }

    /// `text` with a member's `FILE:LINE` in place of each line of the group.
    #[doc(hidden, alias = "internal")]
    pub fn with_member_lines(&self, text: &str) -> String {
        let Some(roster) = self.roster() else { return text.to_owned() };
        roster.replace_lines(&roster.with_member_lines(text), &format!("{}:", self.path.display()))
    }
}

fn check_members(id: &MigrationId, files: &[&Migration]) -> Result<(), MigrationError> {
    if let Some(file) = files.iter().find(|file| file.script().is_none() || file.roster().is_some())
    {
        let problem = "only SQL files can take effect together; run this one separately".to_owned();
        return Err(MigrationError { at: place(&file.path, None), problem });
    }

    if let Some(file) = files.iter().find(|file| file.is_marked_derived()) {
        let problem = "a derived file cannot take effect together with others; run it separately";
        return Err(MigrationError { at: place(&file.path, None), problem: problem.to_owned() });
    }

    let bytes: usize = files.iter().map(|file| file.text.len()).sum();
    if (1..=MEMBERS_MAX).contains(&files.len()) && bytes <= BYTES_MAX {
        return Ok(());
    }
    let problem = format!(
        "1 to {MEMBERS_MAX} files of at most {BYTES_MAX} bytes in all can take effect together, and \
         these are {} of {bytes} bytes; apply them in several deploys",
        files.len()
    );
    Err(MigrationError { at: id.to_string(), problem })
}

impl Script {
    pub(super) fn empty() -> Self {
        Self {
            statements: Vec::new(),
            unclosed_comment: None,
            down: Vec::new(),
            is_derived: false,
            owns_indexes: false,
            keeps_defaults: false,
            repeats: false,
            is_sealed: false,
            roster: None,
            members: Vec::new(),
        }
    }

    fn append(&mut self, file: &Migration, is_last: bool) {
        let own = file.script().expect("the members of a group are SQL files");
        let (first, offset) = (self.statements.len(), (self.members.len() + 1) * LINES_PER_MEMBER);
        let mut statements = own.statements.clone();
        if !is_last {
            statements.extend(drops_of_temporary_objects(&own.statements));
            statements.last_mut().into_iter().for_each(|last| last.settings.ends_member = true);
        }

        // A connection keeps a pragma until a statement's settings give it another value.
        let earlier = self.statements.last().map(|last| last.settings.pragmas.clone());
        for mut statement in statements {
            statement.line += offset;
            let pragmas = &mut statement.settings.pragmas;
            for &(name, _, default) in earlier.iter().flatten() {
                if pragmas.iter().all(|(set, ..)| *set != name) {
                    pragmas.push((name, default, default));
                }
            }
            self.statements.push(statement);
        }

        self.is_sealed |= own.is_sealed;
        self.unclosed_comment =
            self.unclosed_comment.or(own.unclosed_comment.map(|line| line + offset));
        let positions = first..first + own.statements.len();
        self.members.push(Member { file: file.clone(), positions });
    }
}

/// Statements that drop the temporary objects which a file leaves, as closing its connection would.
fn drops_of_temporary_objects(statements: &[Statement]) -> Vec<Statement> {
    let Some(last) = statements.last() else { return Vec::new() };
    let mut left: Vec<(&str, &str)> = Vec::new();
    for statement in statements.iter().filter(|one| one.temporary == Temporary::Target) {
        match &statement.action {
            Action::Schema(Ddl::Create { kind, name }) if kind != "index" => {
                left.push((kind, name));
            }
            Action::Schema(Ddl::Drop { kind, name }) => {
                left.retain(|object| object.0 != kind || object.1 != name);
            }
            Action::Schema(Ddl::RenameTable { to, .. }) => left.push(("table", to)),
            Action::Rows if statement.text.tokens().is(0, "create") => {
                left.push(("table", &statement.text.clauses().table));
            }
            _ => {}
        }
    }

    let drop = |(kind, name): (&str, &str)| {
        let quoted = name.replace('"', "\"\"");
        let text = ParsedSql::new(format!("DROP {kind} IF EXISTS temp.\"{quoted}\""));
        let digest = super::digest(&text.tokens(), text.tokens().all());
        let action = Action::Schema(Ddl::Drop { kind: kind.to_owned(), name: name.into() });
        Statement { text, action, digest, temporary: Temporary::Target, ..last.clone() }
    };
    left.into_iter().rev().map(drop).collect()
}

/// Whether a stored text is that of a group, of any version.
pub(super) fn is_group(text: &str) -> bool {
    text.strip_prefix(MARKER).is_some_and(|rest| rest.starts_with(HEADING))
}

/// Reads the stored text of a group.
pub(super) fn parse(text: &str, path: &Path) -> Result<Migration, MigrationError> {
    let unreadable = || MigrationError {
        at: place(path, None),
        problem: "this group of migrations is damaged, or from a later release; upgrade dotfill"
            .to_owned(),
    };
    let (roster, mut rest) = Roster::read(text).ok_or_else(unreadable)?;

    let mut files = Vec::new();
    for member in roster.members {
        let (own, others) = rest.split_at_checked(member.bytes).ok_or_else(unreadable)?;
        let id = MigrationId::new(&member.id).map_err(|_| unreadable())?;
        let file = super::single_file(own, Path::new(&member.id))?;
        files.push(Migration { id, path: member.path.into(), ..file });
        rest = others;
    }
    let id = super::id(path).map_err(|_| unreadable())?;
    Migration::group(id, &Vec::from_iter(&files), roster.joining)
}
