//! Divides the pending migrations of a deploy into groups that must take effect together.
//!
//! Between two migrations the application can write for as long as they take. If both use one table,
//! such a write gets only the later one. As one cut-over, each write falls before or after both.

mod apart;
mod dependencies;
mod foresight;
mod row_digests;
mod sources;
mod tracker;
mod usage;

use std::ops::Range;
use std::path::Path;

use rusqlite::Connection;

pub use self::apart::{Obstacle, Situation};
use self::apart::{has_toml_file, names_replicated_table};
pub use self::dependencies::find_groups;
use self::dependencies::{Rehearsed, find_file_groups, merge, rehearse_file};
pub use self::foresight::Code;
pub use self::sources::{Keys, Loss, SavedSource, Source, Sources};
pub use self::tracker::Tracker;
pub use self::usage::{ColumnName, Columns, Risk, Tables, Usage, worst_risk};
use crate::analyse::rehearse::{copy_schema, statements};
use crate::db::crdt::reader;
use crate::db::schema::Objects;
use crate::db::{Doing, Sql};
use crate::job::diagnosis::{Class, Effect};
use crate::job::error::{Result, RunError};
use crate::job::journal::is_small_and_idle;
use crate::job::options::RunOptions;
use crate::job::state::Phase;
use crate::migration::Migration;
use crate::migration::script::group::Joining;
use crate::migration::script::{Action, Statement};
use crate::statement::history::members::{StoredGroup, has_taken_effect};
use crate::statement::ledger::Ledger;
use crate::statement::ledger::way::Way;

/// Says whether a group has an online way. Its second argument is an empty database with the schema
/// that the group will find, unless that is the present one.
pub(super) type HasOnlineWay = fn(&Connection, Option<Connection>, &Migration, &RunOptions) -> bool;

/// The groups among the first pending files.
#[derive(Debug, Default)]
pub struct Division {
    pub groups: Vec<Group>,
    /// How many files this covers. The others are divided once these have run.
    pub judged: usize,
    /// Why the next file does not compile, if it or a later one removes what these files use. Until
    /// that file is corrected, the application would write between the two.
    pub error_before_drop: Option<RunError>,
    pub warnings: Vec<String>,
}

/// Files that take effect together.
#[derive(Debug)]
pub struct Group {
    /// Their indexes among the pending files.
    pub files: Range<usize>,
    pub migration: Migration,
    /// Whether an earlier command has begun one of them with `--reversible`.
    pub is_reversible: bool,
}

/// The index of the member whose statement has failed.
pub fn failed_member(group: &Migration, error: &RunError) -> Option<usize> {
    group.roster()?.member_at(error.place().filter(|_| error.is_of_statement())?)
}

/// The value of `EngineState::deploy` for these files.
pub fn digest<'m>(files: impl Iterator<Item = &'m Migration>) -> String {
    let digests: Vec<u8> = files.flat_map(|file| file.digest).collect();
    blake3::hash(&digests).to_hex()[..16].to_owned()
}

/// Divides `files`, which are pending and in their order. Writes nothing.
///
/// # Errors
/// [`RunError::Blocked`] if files depend on each other, and cannot be a group.
pub(super) fn divide(
    db: &Path,
    files: &[&Migration],
    options: &RunOptions,
    has_online_way: HasOnlineWay,
) -> Result<Division> {
    let conn = reader(db)?;
    let conn = &conn.unchecked_transaction().doing("begin a snapshot")?;
    let mut begun = StoredGroup::all(conn)?;
    begun.retain(StoredGroup::is_unfinished);
    let group_of =
        |file: &Migration| begun.iter().find(|one| one.roster.member(file.id.as_str()).is_some());

    let divide_new =
        |files| Divider { conn, files, begun: &begun, options, has_online_way }.divide();

    for (at, file) in files.iter().enumerate() {
        let group = group_of(file);
        if must_continue(conn, group.map_or(file.id.as_str(), |group| &group.id), options)? {
            return match at {
                0 => continue_first(conn, files, group, options),
                _ => divide_new(&files[..at]),
            };
        }
    }
    divide_new(files)
}

/// The ledger of an unfinished file or group.
fn unfinished(conn: &Connection, id: &str) -> Result<Option<Ledger>> {
    Ok(match Phase::of(conn, id)? {
        Some(Phase::Filling | Phase::Failed | Phase::RollingBack) => Ledger::read(conn, id)?,
        _ => None,
    })
}

/// Whether the file or group `id` has to finish in the form in which it has begun.
fn must_continue(conn: &Connection, id: &str, options: &RunOptions) -> Result<bool> {
    let Some(ledger) = unfinished(conn, id)? else { return Ok(false) };
    Ok(has_taken_effect(conn, id)? || is_judged(&ledger, options) && !options.sql.together)
}

/// Whether the command that began a file had the same files, and so knew that none depends on it.
fn is_judged(ledger: &Ledger, options: &RunOptions) -> bool {
    ledger.settings.deploy.is_some() && ledger.settings.deploy == options.sql.engine.deploy
}

/// Whether dependent files are joined without being asked for.
fn guards_writes(options: &RunOptions) -> bool {
    !options.sql.drop_anyway
}

/// The indexes from the first to the last of `files` that belongs to `group`.
fn span(files: &[&Migration], group: &StoredGroup) -> Option<Range<usize>> {
    let is_member = |file: &&Migration| group.roster.member(file.id.as_str()).is_some();
    Some(files.iter().position(is_member)?..files.iter().rposition(is_member)? + 1)
}

/// The division that only continues the first of `files`, or its `group`.
fn continue_first(
    conn: &Connection,
    files: &[&Migration],
    group: Option<&StoredGroup>,
    options: &RunOptions,
) -> Result<Division> {
    let Some(group) = group else {
        check_nothing_depends(conn, files[0], &files[1..], options)?;
        return Ok(Division { judged: 1, ..Division::default() });
    };

    let is_member = |file: &&&Migration| group.roster.member(file.id.as_str()).is_some();
    let judged = files.iter().take_while(is_member).count();
    // The files may have been corrected. If some are missing, the run refuses this other group.
    let migration = Migration::recorded_group(&files[..judged], group.roster.joining)?;
    check_nothing_depends(conn, &migration, &files[judged..], options)?;
    Ok(Division {
        groups: vec![Group { files: 0..judged, migration, is_reversible: false }],
        judged,
        ..Division::default()
    })
}

/// Stops if one of `later` depends on a file that has begun in place without it.
fn check_nothing_depends(
    conn: &Connection,
    begun: &Migration,
    later: &[&Migration],
    options: &RunOptions,
) -> Result<()> {
    let id = begun.id.as_str();
    let Some(ledger) = unfinished(conn, id)? else { return Ok(()) };
    let is_in_place = ledger.way.as_ref().is_none_or(|recorded| recorded.way == Way::InPlace);
    let is_independent =
        is_judged(&ledger, options) && !has_toml_file(later) && !options.sql.skip_errors;
    if !is_in_place || is_independent || !guards_writes(options) {
        return Ok(());
    }

    if is_undisturbed(conn, begun, &ledger)? {
        return Ok(());
    }
    let is_replicated = names_replicated_table(conn, &[begun])?;
    let obstacle = if is_replicated { Obstacle::Replicated } else { Obstacle::Options };

    // A file that does not compile ends the deploy, and its own run says why.
    let files = [&[begun], later].concat();
    let Rehearsed { usages, failure } = Rehearsed::new(conn, &files, Some(&ledger), options)?;
    let mut compiling = 1..failure.map_or(files.len(), |(at, _)| at);
    let may_follow =
        |at: &usize| obstacle.allows(usages[*at].risk_after(&usages[0]), Situation::default());
    let Some(at) = compiling.find(|at| !may_follow(at)) else {
        return Ok(());
    };

    let cause =
        format!("this would lose what the application has written since {id} began in place");
    let remedy = format!(
        "{}, and the same command applies both at one moment; or add \
         --drop-anyway if the application has written nothing",
        ledger.advise_undo(id)
    );
    let blocked = Class::Blocked.diagnose(files[at].path.display().to_string(), cause, remedy);
    Err(blocked.with_effect(Effect::Unchanged).into())
}

/// Whether the database is small and idle, and the write logs of a file in place show that nobody
/// has written any of its tables since it began.
fn is_undisturbed(conn: &Connection, begun: &Migration, ledger: &Ledger) -> Result<bool> {
    if !is_small_and_idle(conn) {
        return Ok(false);
    }

    for table in Objects::of(conn).kinds(&["table", "view"]).names()? {
        let uses =
            |one: &Statement| one.action == Action::Rows && one.text.mentions(&[table.as_str()]);
        if statements(begun).iter().any(uses) {
            let Some(log) = ledger.write_log(&table).filter(|log| log.is_written) else {
                return Ok(false);
            };
            let sql =
                format!("SELECT 1 FROM {} UNION ALL SELECT 1 FROM {}", log.notes(), log.marks());
            if conn.has("read the application's writes", &sql, [])? {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// Divides files of which none has taken effect. The members of a `begun` group stay together.
struct Divider<'d> {
    conn: &'d Connection,
    files: &'d [&'d Migration],
    begun: &'d [StoredGroup],
    options: &'d RunOptions,
    has_online_way: HasOnlineWay,
}

impl Divider<'_> {
    fn divide(&self) -> Result<Division> {
        let Self { conn, files, options, .. } = *self;
        let mut spans: Vec<_> = self.begun.iter().filter_map(|group| span(files, group)).collect();
        let mut division = Division { judged: files.len(), ..Division::default() };
        if options.sql.together {
            spans.push(0..files.len());
        } else if guards_writes(options) {
            let Rehearsed { usages, failure } = Rehearsed::new(conn, files, None, options)?;
            if let Some((at, error)) = failure {
                division.judged = at;
                division.error_before_drop = self.explain_failure(&usages, at, error);
            }
            for range in find_file_groups(&usages[..division.judged]) {
                let risk = worst_risk(&usages[range.clone()]);
                if !self.runs_apart(&range, risk, &mut division.warnings)? {
                    spans.push(range);
                }
            }
        }

        division.judged = division.judged.max(1);
        for range in merge(spans) {
            division.judged = division.judged.max(range.end);
            division.groups.push(self.join(range)?);
        }
        Ok(division)
    }

    /// The `error` of the file `failed`, if the files before it must not run without the rest. That
    /// file cannot be rehearsed, so only its drops are known.
    fn explain_failure(
        &self,
        usages: &[Usage],
        failed: usize,
        error: RunError,
    ) -> Option<RunError> {
        let is_endangered = |at: &usize| {
            let allowed = if *at == failed { Risk::Overwritten } else { Risk::Stale };
            usages[..failed].iter().any(|earlier| usages[*at].risk_after(earlier) > allowed)
        };
        let remover = self.files[(failed..usages.len()).find(is_endangered)?];
        let RunError::Migration(mut error) = error else { return Some(error) };
        error.problem = format!(
            "{}. No file has run, because {} would lose what the application writes after the \
             earlier ones; --drop-anyway runs them one by one",
            error.problem,
            remover.path.display()
        );
        Some(error.into())
    }

    /// Whether the dependent files in `range` run one by one.
    fn runs_apart(
        &self,
        range: &Range<usize>,
        risk: Risk,
        warnings: &mut Vec<String>,
    ) -> Result<bool> {
        let members = &self.files[range.clone()];
        if self.begun.iter().any(|group| span(members, group).is_some()) && !has_toml_file(members)
        {
            return Ok(false);
        }
        let obstacle = match Obstacle::find(self.conn, members, self.options)? {
            Some(obstacle) => obstacle,
            None if risk <= Risk::Stale && !self.is_online(range)? => Obstacle::NoOnlineWay,
            None => return Ok(false),
        };

        let is_idle = is_small_and_idle(self.conn);
        if obstacle.allows(risk, Situation { is_idle, is_staged: false }) {
            let may_be_written = obstacle == Obstacle::Replicated || !is_idle;
            warnings.extend(may_be_written.then(|| obstacle.warning(members)));
            return Ok(true);
        }
        if obstacle == Obstacle::SkipErrors {
            warnings.push(format!(
                "--skip-errors skips no row of {} to {}, because they take effect together; if a row \
                 fails, correct it, or stop the application and add --drop-anyway",
                members[0].id,
                members[members.len() - 1].id
            ));
        }
        obstacle.refusal(members).map_or(Ok(false), Err)
    }

    fn is_online(&self, range: &Range<usize>) -> Result<bool> {
        let Ok(group) = self.join(range.clone()) else { return Ok(false) };
        let mut schema = None;
        if range.start > 0 {
            let ledger = Ledger::new(self.conn)?;
            let scratch = schema.insert(copy_schema(self.conn, &ledger.equipment(self.options))?);
            for file in &self.files[..range.start] {
                rehearse_file(scratch, file, &ledger, self.options)?;
            }
        }
        Ok((self.has_online_way)(self.conn, schema, &group.migration, self.options))
    }

    /// Makes a group of a `range` of the files. It keeps the choices with which they have begun.
    fn join(&self, range: Range<usize>) -> Result<Group> {
        let members = &self.files[range.clone()];
        let earlier = || self.begun.iter().filter(|group| span(members, group).is_some());
        let is_requested = self.options.sql.together
            || earlier().any(|group| group.roster.joining == Joining::Requested);
        if let Some(refusal) = Obstacle::NotSql.refusal(members).filter(|_| !is_requested) {
            return Err(refusal);
        }

        let mut is_reversible = false;
        let ids = members.iter().map(|file| file.id.as_str());
        for id in ids.chain(earlier().map(|group| group.id.as_str())) {
            is_reversible |=
                unfinished(self.conn, id)?.is_some_and(|ledger| ledger.settings.is_reversible);
        }
        let joining = if is_requested { Joining::Requested } else { Joining::Dependent };
        Ok(Group {
            migration: Migration::recorded_group(members, joining)?,
            files: range,
            is_reversible,
        })
    }
}
