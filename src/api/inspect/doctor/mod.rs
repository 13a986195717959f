//! `doctor`: what is wrong with one database or owed to it, each with the next command. Reads one
//! snapshot (of what a Corrosion agent has to do: two, a second apart), and works while a job runs;
//! repairs nothing.

mod change;
mod corrosion;
mod file;
mod leftover;
mod migration;
mod muted;
mod obstacle;
mod publication;
mod replication;
pub(crate) mod shell;
mod stamp;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::path::Path;

use rusqlite::Connection;
use serde::Serialize;

pub(crate) use self::replication::describe_action;
use crate::api::inspect::suggestion::Suggestion;
use crate::db::crdt::{Environment, crsqlite, environment};
use crate::db::locks::LockWatch;
use crate::db::{self, Access, DbError, Doing};
use crate::job::standing;
use crate::job::state::{ChangeRow, MigrationRow};

words! {
    /// How bad a finding is.
    pub enum Severity {
        /// As it should be; worth knowing.
        Ok = "ok",
        /// Something is to be done, at a time of the operator's choosing.
        Owed = "owed",
        /// Something is broken, or will break.
        Wrong = "wrong",
    }
}

/// One thing that was looked at.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// How bad it is.
    pub severity: Severity,
    /// What it is about: `file`, `wal`, `migration machines-owner`, ..
    pub what: String,
    /// What was found, for people.
    pub detail: String,
    /// The command that comes next, if there is one.
    pub next: Option<String>,
}

impl Finding {
    fn ok(what: impl Into<String>, detail: impl Into<String>) -> Self {
        Self { severity: Severity::Ok, what: what.into(), detail: detail.into(), next: None }
    }

    fn owed(what: impl Into<String>, detail: impl Into<String>, next: impl Into<String>) -> Self {
        Self { severity: Severity::Owed, next: Some(next.into()), ..Self::ok(what, detail) }
    }

    fn wrong(what: impl Into<String>, detail: impl Into<String>, next: impl Into<String>) -> Self {
        Self { severity: Severity::Wrong, next: Some(next.into()), ..Self::ok(what, detail) }
    }
}

/// Whether nothing is wrong or owed.
pub fn is_healthy(findings: &[Finding]) -> bool {
    findings.iter().all(|finding| finding.severity == Severity::Ok)
}

/// Looks at everything, worst first.
pub fn examine(db: &Path) -> Result<Vec<Finding>, DbError> {
    examine_with(db, &|_| None)
}

/// Says how to continue the migration with this id, if only its framework can do that.
type ByFramework<'a> = &'a dyn Fn(&str) -> Option<String>;

/// As [`examine`], for a caller that knows the records of frameworks.
pub(crate) fn examine_with(
    db: &Path,
    by_framework: ByFramework<'_>,
) -> Result<Vec<Finding>, DbError> {
    match file::turso(db).or_else(|| file::exclusive_lock(db)) {
        Some(finding) => Ok(vec![finding]),
        None => db::unlocked::repeat_if_changed(db, || examine_once(db, by_framework)),
    }
}

fn examine_once(db: &Path, by_framework: ByFramework<'_>) -> Result<Vec<Finding>, DbError> {
    let conn = db::open(db, Access::Read)?;
    // Without a WAL, the snapshot would keep writers waiting meanwhile.
    let obstacles = obstacle::find(db)?;
    crsqlite::register(&conn)?;
    let locks = LockWatch::new(db).naming();
    conn.execute_batch("BEGIN").doing("begin a snapshot")?;
    let environment = environment(&conn)?;
    let broken = standing::broken(&conn)?;
    let misfit = crsqlite::misfit(&conn, &environment)?;
    let knows_crsqlite = misfit.is_none();
    let mut doctor = Doctor {
        db,
        by_framework,
        conn,
        environment,
        knows_crsqlite,
        broken,
        findings: Vec::new(),
    };
    let rows = MigrationRow::all(&doctor.conn)?;
    let changes = rows.iter().map(|row| ChangeRow::of(&doctor.conn, &row.id));
    let changes: Vec<Vec<ChangeRow>> = changes.collect::<Result<_, _>>()?;
    doctor.file(&locks)?;
    doctor.findings.extend(obstacles);
    doctor.findings.push(cr_sqlite(&doctor.environment, misfit));
    doctor.replication()?;
    doctor.corrosion()?;
    doctor.muted_columns()?;
    doctor.leftovers(changes.iter().flatten())?;
    doctor.kept_triggers()?;
    doctor.check_finished_sets()?;
    for (row, changes) in rows.iter().zip(&changes) {
        doctor.migration(row, changes)?;
    }
    if rows.is_empty() {
        doctor.findings.push(Finding::ok("migrations", "none was run here"));
    }
    doctor.conn.execute_batch("COMMIT").doing("end a snapshot")?;
    doctor.findings.sort_by_cached_key(|finding| Reverse(finding.severity as usize));
    Ok(doctor.findings)
}

/// What is being looked at, and what was found.
struct Doctor<'a> {
    db: &'a Path,
    by_framework: ByFramework<'a>,
    /// For reading, inside one snapshot.
    conn: Connection,
    environment: Environment,
    knows_crsqlite: bool,
    /// Triggers of ours whose table is gone.
    broken: Vec<String>,
    findings: Vec<Finding>,
}

impl Doctor<'_> {
    /// `dotfill VERB ID --db FILE`; for a job, with the code and the access that the last run had.
    fn command(&self, verb: &str, id: &str) -> String {
        let plain = Suggestion::new(verb, id, self.db);
        let is_job = matches!(verb, "run" | "close" | "rollback");
        let full = is_job.then(|| plain.clone().with_stored_access(&self.conn, id).ok());
        full.flatten().unwrap_or(plain).to_string()
    }
}

fn cr_sqlite(environment: &Environment, misfit: Option<String>) -> Finding {
    let corrosion = if environment.corrosion {
        "; the tables of a Corrosion agent are there too: columns come from its schema files, and \
         strategy = \"replicate\" is refused"
    } else {
        ""
    };
    let detail = match misfit {
        None if !environment.crsqlite => {
            format!("not in use, so the tables are plain SQLite{corrosion}")
        }
        None if !environment.site_versions => "its tables have version 0.16".to_owned(),
        None => format!("its tables have version 0.17{corrosion}"),
        Some(problem) => {
            let detail = format!(
                "its tables are neither those of 0.16 nor of 0.17: {problem}; only read-only \
                 commands work{corrosion}"
            );
            let next = "`dotfill --version`, then a release of dotfill that knows this version";
            return Finding::wrong("cr-sqlite", detail, next);
        }
    };
    Finding::ok("cr-sqlite", detail)
}
