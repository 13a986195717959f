//! Divides the pending migrations of a deploy into groups that must take effect together.
//!
//! Between two migrations the application can write for as long as they take. If the later one
//! destroys what the earlier one has read, those writes are lost. As one cut-over they lose nothing.

mod dependencies;
mod reads;
mod touches;

use std::ops::Range;
use std::path::Path;

use rusqlite::Connection;

pub(crate) use self::dependencies::Dependencies;
use super::analyse::rehearse::statements;
use super::history::members::{StoredGroup, has_taken_effect};
use super::ledger::Ledger;
use crate::compat::Release;
use crate::db::crdt::reader;
use crate::db::locks::LockWatch;
use crate::db::schema::Objects;
use crate::db::{Doing, Sql};
use crate::job::error::{Result, RunError};
use crate::job::journal::SMALL_BYTES_MAX;
use crate::job::options::RunOptions;
use crate::job::state::Phase;
use crate::migration::Migration;
use crate::migration::script::group::Joining;
use crate::migration::script::{Action, Ddl, Statement};

/// The groups among the first pending files.
#[derive(Debug, Default)]
pub(crate) struct Division {
    pub groups: Vec<Group>,
    /// How many files this covers. The others are divided once these have run.
    pub judged: usize,
    /// Why the next file does not compile, if these files write rows and the others drop values.
    /// Until that file is corrected, the application would write between the two.
    pub error_before_drop: Option<RunError>,
}

/// Files that take effect together.
#[derive(Debug)]
pub(crate) struct Group {
    /// Their indexes among the pending files.
    pub files: Range<usize>,
    pub migration: Migration,
    /// Whether an earlier command has begun one of them with `--reversible`.
    pub is_reversible: bool,
}

/// The index of the member whose statement has failed.
pub(crate) fn failed_member(group: &Migration, error: &RunError) -> Option<usize> {
    let RunError::Statement { at, .. } = error else { return None };
    group.roster()?.blamed_in(at)
}

/// The value of `SqlOptions::deploy` for these files.
pub(crate) fn digest<'m>(files: impl Iterator<Item = &'m Migration>) -> String {
    let digests: Vec<u8> = files.flat_map(|file| file.digest).collect();
    blake3::hash(&digests).to_hex()[..16].to_owned()
}

/// Divides `files`, which are pending and in their order. Writes nothing.
///
/// # Errors
/// [`RunError::Blocked`] if files depend on each other, and cannot be a group.
pub(crate) fn divide(db: &Path, files: &[&Migration], options: &RunOptions) -> Result<Division> {
    let conn = reader(db)?;
    let conn = &conn.unchecked_transaction().doing("begin a snapshot")?;
    let mut begun = StoredGroup::all(conn)?;
    begun.retain(StoredGroup::is_unfinished);
    let group_of =
        |file: &Migration| begun.iter().find(|one| one.roster.member(file.id.as_str()).is_some());

    for (at, file) in files.iter().enumerate() {
        let group = group_of(file);
        if must_continue(conn, group.map_or(file.id.as_str(), |group| &group.id), options)? {
            return match at {
                0 => continue_first(conn, files, group, options),
                _ => divide_new(conn, &files[..at], &begun, options),
            };
        }
    }
    divide_new(conn, files, &begun, options)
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
    ledger.deploy.is_some() && ledger.deploy == options.sql.deploy
}

/// Whether dependent files are joined without being asked for.
fn guards_writes(options: &RunOptions) -> bool {
    !options.sql.drop_anyway && !Release::Third.is_selected()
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
        error_before_drop: None,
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
    let is_in_place = ledger.way.as_ref().is_none_or(|recorded| recorded.way == "in place");
    let is_independent = is_judged(&ledger, options) && !has_toml_file(later);
    if !is_in_place || is_independent || !guards_writes(options) {
        return Ok(());
    }

    if is_undisturbed(conn, begun, &ledger)? {
        return Ok(());
    }
    let is_replicated = names_replicated_table(conn, &[begun])?;

    // A file that does not compile ends the deploy, and its own run says why.
    let mut dependencies = Dependencies::new(conn, options)?;
    if dependencies.add_begun(begun, &ledger, options).is_err() {
        return Ok(());
    }
    let mut judged =
        later.iter().map_while(|file| Some((file, dependencies.add(file, options).ok()?)));
    let Some((file, _)) = judged
        .find(|(file, earliest)| *earliest == Some(0) && (!is_replicated || drops_values(file)))
    else {
        return Ok(());
    };

    let problem = format!(
        "this would lose what the application has written since {id} began in place; nothing has \
         changed: `dotfill rollback {id} --db FILE` and the same command apply both at one moment; \
         or add --drop-anyway if the application has written nothing"
    );
    Err(RunError::Blocked { at: file.path.display().to_string(), problem })
}

fn is_small_and_idle(conn: &Connection) -> bool {
    let db = Path::new(conn.path().unwrap_or_default());
    std::fs::metadata(db).is_ok_and(|file| file.len() <= SMALL_BYTES_MAX)
        && !LockWatch::new(db).is_in_use()
}

fn has_toml_file(files: &[&Migration]) -> bool {
    files.iter().any(|file| file.script().is_none())
}

/// Whether dependent files that a TOML file separates may run one by one instead of stopping.
/// If that run is interrupted, [`check_nothing_depends`] looks for the application's writes.
fn may_run_in_turn(conn: &Connection, files: &[&Migration]) -> bool {
    has_toml_file(files) && !files[1..].iter().copied().any(drops_values) && is_small_and_idle(conn)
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
fn divide_new(
    conn: &Connection,
    files: &[&Migration],
    begun: &[StoredGroup],
    options: &RunOptions,
) -> Result<Division> {
    let mut spans: Vec<_> = begun.iter().filter_map(|group| span(files, group)).collect();
    let (mut judged, mut error_before_drop) = (files.len(), None);
    if options.sql.together {
        spans.push(0..files.len());
    } else if guards_writes(options) && dependencies::are_possible(conn, files, options)? {
        let mut dependencies = Dependencies::new(conn, options)?;
        for (at, file) in files.iter().enumerate() {
            if let Err(error) = dependencies.add(file, options) {
                let drops = files[at..].iter().copied().any(drops_values);
                error_before_drop = (drops && dependencies.has_written()).then_some(error);
                judged = at;
                break;
            }
        }
        for range in dependencies.groups() {
            if names_replicated_table(conn, &files[range.clone()])? {
                check_drops_nothing(&files[range])?;
            } else if !may_run_in_turn(conn, &files[range.clone()]) {
                spans.push(range);
            }
        }
    }

    let mut division = Division { groups: Vec::new(), judged: judged.max(1), error_before_drop };
    for range in merge(spans) {
        division.judged = division.judged.max(range.end);
        division.groups.push(join(conn, files, range, begun, options)?);
    }
    Ok(division)
}

/// Such files have no cut-over, and replicas agree on each by its own id, so they are never a group.
fn names_replicated_table(conn: &Connection, files: &[&Migration]) -> Result<bool> {
    let all = Objects::tables(conn).names()?;
    let mut names: Vec<_> =
        all.iter().filter_map(|name| name.strip_suffix("__crsql_clock")).collect();
    names.push("crsql_as_crr");
    Ok(files.iter().flat_map(|file| statements(file)).any(|one| one.text.mentions(&names)))
}

fn drops_values(file: &Migration) -> bool {
    statements(file).iter().any(|statement| match &statement.action {
        Action::Schema(Ddl::Drop { kind, .. }) => kind == "table",
        action => matches!(action, Action::Schema(Ddl::DropColumn { .. })),
    })
}

/// Stops dependent files that run one by one on replicas, if a later one drops a table or a column.
fn check_drops_nothing(files: &[&Migration]) -> Result<()> {
    let Some(file) = files[1..].iter().find(|file| drops_values(file)) else { return Ok(()) };
    let problem = format!(
        "this would lose what the application writes after {}, and files on replicated tables \
         cannot take effect together; nothing has changed: leave it for a later deploy, or stop \
         the application and add --drop-anyway",
        files[0].path.display()
    );
    Err(RunError::Blocked { at: file.path.display().to_string(), problem })
}

/// Makes a group of a `range` of `files`. It keeps the choices with which they have begun.
fn join(
    conn: &Connection,
    files: &[&Migration],
    range: Range<usize>,
    begun: &[StoredGroup],
    options: &RunOptions,
) -> Result<Group> {
    let members = &files[range.clone()];
    let earlier = || begun.iter().filter(|group| span(members, group).is_some());
    let is_requested =
        options.sql.together || earlier().any(|group| group.roster.joining == Joining::Requested);

    if let Some(between) = members.iter().find(|file| file.script().is_none() && !is_requested) {
        let problem = format!(
            "this would lose what the application writes after {}, and {} between them is no SQL \
             file, so they cannot take effect together; nothing has changed: move that file before \
             or after them, or stop the application and add --drop-anyway",
            members[0].path.display(),
            between.path.display()
        );
        let at = files[range.end - 1].path.display().to_string();
        return Err(RunError::Blocked { at, problem });
    }

    let mut is_reversible = false;
    let ids = members.iter().map(|file| file.id.as_str());
    for id in ids.chain(earlier().map(|group| group.id.as_str())) {
        is_reversible |= unfinished(conn, id)?.is_some_and(|ledger| ledger.is_reversible);
    }
    let joining = if is_requested { Joining::Requested } else { Joining::Dependent };
    Ok(Group {
        migration: Migration::recorded_group(members, joining)?,
        files: range,
        is_reversible,
    })
}

/// Joins ranges that overlap, and leaves out those of one file.
fn merge(mut ranges: Vec<Range<usize>>) -> Vec<Range<usize>> {
    ranges.sort_by_key(|range| range.start);
    let mut merged: Vec<Range<usize>> = Vec::new();
    for range in ranges.into_iter().filter(|range| range.len() > 1) {
        match merged.last_mut() {
            Some(last) if range.start < last.end => last.end = last.end.max(range.end),
            _ => merged.push(range),
        }
    }
    merged
}
