//! Keeps a second replica from repeating the writes of a file.
//!
//! # Format 1
//! Where the fleet's tables exist, a replica claims a file before its first replicated write, with
//! a row of `dotfill_replicas`: `migration` is `sql 1 ID`, `node` its site id in hexadecimal, and
//! `digest` that of the file. Its rollback empties the digest, and so does `forget` if the file is
//! safe to repeat. A claim is no lock: two
//! replicas that begin before they hear of each other both write. Each member of a group has its
//! own claim, because replicas that deploy at different times form different groups.

use std::ops::Range;
use std::path::Path;

use rusqlite::{Connection, Transaction, TransactionBehavior};

use super::ReplicatedTables;
use super::second_run::is_safe_to_repeat;
use crate::analyse::rehearse::Step;
use crate::db::cluster::{Cluster, TABLES};
use crate::db::crdt::crsqlite::{CrTable, Publisher, misfit};
use crate::db::crdt::environment;
use crate::db::{self, Datum, DbError, Doing, Sql};
use crate::job::Job;
use crate::job::options::RunOptions;
use crate::job::state::Phase;
use crate::migration::Migration;
use crate::statement::ledger::Ledger;

const WHAT: &str = "read which replica has run the file";
const OWN_SITE: &str = "SELECT lower(hex(site_id)) FROM crsql_site_id WHERE ordinal = 0";

/// The record of a replica that makes the replicated writes of a file.
pub(super) struct Claim {
    pub site: String,
    /// Whether its file had the same statements.
    pub is_same_file: bool,
    is_own: bool,
}

impl Claim {
    /// The claim of this replica, or else that of another one.
    fn read(conn: &Connection, migration: &Migration) -> Result<Option<Self>, DbError> {
        if !has_fleet_tables(conn)? {
            return Ok(None);
        }

        let sql = format!(
            "SELECT node, digest = ?2, node IS ({OWN_SITE}) FROM dotfill_replicas \
             WHERE migration = ?1 AND digest <> '' ORDER BY 3 DESC, 1"
        );
        conn.first(WHAT, &sql, [key(migration), db::hex(&migration.digest)], |row| {
            Ok(Self { site: row.get(0)?, is_same_file: row.get(1)?, is_own: row.get(2)? })
        })
    }
}

/// The claims that keep this replica from writing, each with the positions of its statements.
pub(super) struct ForeignClaims(Vec<(Range<usize>, Claim)>);

impl ForeignClaims {
    pub fn read(
        conn: &Connection,
        migration: &Migration,
        options: &RunOptions,
    ) -> Result<Self, DbError> {
        let mut claims = Vec::new();
        for (file, positions) in files(migration) {
            let claim =
                Claim::read(conn, file)?.filter(|one| !one.is_own && !options.sql.run_again);
            claims.extend(claim.map(|claim| (positions, claim)));
        }
        Ok(Self(claims))
    }

    pub fn exist(conn: &Connection, migration: &Migration) -> Result<bool, DbError> {
        Ok(Claim::read(conn, migration)?.is_some_and(|claim| !claim.is_own))
    }

    /// The claim on the statement at `position`.
    pub fn at(&self, position: usize) -> Option<&Claim> {
        self.0.iter().find(|(positions, _)| positions.contains(&position)).map(|(_, claim)| claim)
    }
}

/// The file, or the members of a group, with the positions of their statements.
fn files(migration: &Migration) -> Vec<(&Migration, Range<usize>)> {
    match migration.members() {
        [] => vec![(migration, 0..usize::MAX)],
        members => members.iter().map(|one| (&one.file, one.positions.clone())).collect(),
    }
}

/// Claims the job's file if one of `steps` makes change records.
pub(crate) fn claim(job: &Job<'_>, steps: &[Step]) -> Result<(), DbError> {
    let conn = job.conn();
    if !has_fleet_tables(conn)? {
        return Ok(());
    }

    let mut tables = ReplicatedTables::read(conn)?;
    for (file, positions) in files(job.migration) {
        let mut makes_records = false;
        for step in steps.iter().filter(|step| positions.contains(&step.position)) {
            tables.follow(&step.statement);
            makes_records |= step.written_tables().any(|table| tables.is_recording(table));
        }
        if makes_records {
            write(conn, &job.db, job.options, file, db::hex(&file.digest))?;
        }
    }
    Ok(())
}

/// Withdraws this replica's claims, after a rollback.
pub(crate) fn release(job: &Job<'_>) -> Result<(), DbError> {
    for (file, _) in files(job.migration) {
        if Claim::read(job.conn(), file)?.is_some_and(|claim| claim.is_own) {
            write(job.conn(), &job.db, job.options, file, String::new())?;
        }
    }
    Ok(())
}

/// What [`release_forgotten`] has to know of a file whose statements are about to be removed.
pub(crate) fn is_claimed_and_safe_to_repeat(
    conn: &Connection,
    file: &Migration,
    options: &RunOptions,
) -> Result<bool, DbError> {
    Ok(Claim::read(conn, file)?.is_some_and(|claim| claim.is_own)
        && is_safe_to_repeat(conn, file, options))
}

/// Withdraws this replica's claims on a file that is about to be forgotten, unless another replica
/// could then convert its rows a second time. `conn` fires no triggers.
pub fn release_forgotten(
    conn: &Connection,
    db: &Path,
    migration: &Migration,
    options: &RunOptions,
) -> Result<(), DbError> {
    for (file, _) in files(migration) {
        let Some(claim) = Claim::read(conn, file)?.filter(|claim| claim.is_own) else { continue };
        let id = file.id.as_str();
        let is_harmless = Phase::of(conn, id)? == Some(Phase::RolledBack)
            || Ledger::read(conn, id)?
                .is_some_and(|it| it.settings.repeats || it.remains.is_safe_to_repeat);
        if !is_harmless && (file.is_sealed() || !is_safe_to_repeat(conn, file, options)) {
            continue;
        }
        let environment = environment(conn)?;
        if environment.corrosion || !environment.site_versions || options.crsqlite.is_some() {
            write(conn, db, options, file, String::new())?;
        } else {
            release_without_extension(conn, file, &claim)?;
        }
    }
    Ok(())
}

/// Empties the digest, and writes its change record as a [`Publisher`].
fn release_without_extension(
    conn: &Connection,
    file: &Migration,
    claim: &Claim,
) -> Result<(), DbError> {
    let what = "withdraw this replica's claim on the file";
    if let Some(problem) = misfit(conn, &environment(conn)?)? {
        let db = Path::new(conn.path().unwrap_or_default());
        let problem = format!("the tables of cr-sqlite are not those of 0.17: {problem}");
        return Err(DbError::unusable(db, problem, "name the extension with --crsqlite PATH"));
    }

    let CrTable { clock, pks, .. } = CrTable::named("dotfill_replicas");
    let row = "migration = ?1 AND node = ?2";
    let tx = Transaction::new_unchecked(conn, TransactionBehavior::Immediate).doing(what)?;
    let Publisher { ordinal, db_version } = Publisher::advance(conn, file.id.as_str())?;
    let sql = format!("UPDATE dotfill_replicas SET digest = '' WHERE {row}");
    conn.run(what, &sql, (key(file), &claim.site))?;
    let sql = format!(
        "UPDATE {clock} SET col_version = col_version + 1, site_id = ?3, db_version = ?4, seq = 0 \
         WHERE key = (SELECT __crsql_key FROM {pks} WHERE {row}) AND col_name = 'digest'"
    );
    conn.run(what, &sql, (key(file), &claim.site, ordinal, db_version))?;
    tx.commit().doing(what)
}

fn write(
    conn: &Connection,
    db: &Path,
    options: &RunOptions,
    file: &Migration,
    digest: String,
) -> Result<(), DbError> {
    let has_agent = environment(conn)?.corrosion;
    let library: Option<&Path> = options.crsqlite.as_deref().filter(|_| !has_agent);
    let cluster = Cluster::of(db, options.agent.as_deref(), library)?;

    let site: String = conn.value(WHAT, OWN_SITE, [])?;
    cluster.report(&key(file), &site, &[("digest", Datum::Text(digest.into()))])
}

fn key(migration: &Migration) -> String {
    format!("sql 1 {}", migration.id)
}

fn has_fleet_tables(conn: &Connection) -> Result<bool, DbError> {
    TABLES.iter().try_fold(true, |all, (name, _)| Ok(all && CrTable::exists(conn, name)?))
}
