//! The record of a permanent failure, which every caller then reports.
//!
//! # The rule
//! A builder that fails permanently rolls back and writes the verdict while it still holds the build lock.
//! So the next holder of the lock finds either no verdict or a complete one.
//! - A verdict that appears *while a caller waits* counts for that caller, which does not build again.
//! - A verdict that *existed when a caller started* counts if the rows caused it ([`Cause::Data`]), until
//!   `--retry`. One of [`Cause::Effort`] does not: starting again is the retry.
//! - A verdict about another definition never counts. Another spelling, such as that of a SQL file and a
//!   TOML file, is the same definition.
//! - A caller that builds again removes the verdict first, so that later callers join its work.
//! - A valid object with the wanted definition outranks any verdict. The caller that finds it removes the
//!   verdict, and on `PostgreSQL` the table with the last one.
//!
//! # The format
//! The table `_dotfill_ensure (index_name text PRIMARY KEY, verdict jsonb)` is in the schema of the changed
//! table. `verdict` is a `Verdict` with the member `version`, which is 1 if absent. A higher version is
//! refused.
//!
//! On `PostgreSQL` the table is unlogged, which keeps it out of every publication: a subscriber that lacks a
//! published table stops applying changes. So a crash or a failover forgets the verdicts, and the next caller
//! builds once more. Only the owner of the changed table may read it, whatever the default privileges are.
//! On `CockroachDB` the table keeps its default privileges, so a verdict there quotes no row.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::table::{Dialect, Place};
use super::{Fault, Nature, postgres};
use crate::compat::notes;
use crate::db::quote;

/// The version of the format.
const VERSION: u64 = 1;
/// Another caller may drop the table between two of our statements.
const TRIES: usize = 5;

/// A build that failed permanently.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Verdict {
    /// Identifies this failure among those of the same object.
    pub round: String,
    /// The digest of the definition that was tried.
    pub definition: String,
    /// The digest of that definition as the server prints it; earlier releases recorded none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub meaning: Option<String>,
    pub cause: Cause,
    pub sqlstate: String,
    #[serde(rename = "verdict")]
    pub message: String,
    pub examples: Vec<Example>,
    /// Whether the builder had `--keep-partitions`, so that later callers keep the finished partitions too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_partitions: bool,
}

/// Rows that made a build fail.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Example {
    /// The duplicate key, the missing foreign key, or the primary key of a row that fails a check, as text.
    pub key: Vec<String>,
    /// How many rows have it; 0 if they were not counted.
    pub rows: u64,
}

words! {
    /// Why a build failed permanently.
    pub enum Cause {
        /// The rows make the change impossible.
        Data = "data",
        /// Every attempt failed for a passing reason: a cancellation, a full disk, a deadlock.
        Effort = "effort",
    }
}

impl Verdict {
    /// Whether it is about the definition with one of these digests.
    pub fn is_about(&self, definition: &str, meaning: Option<&str>) -> bool {
        self.definition == definition || meaning.is_some() && self.meaning.as_deref() == meaning
    }

    /// Whether it counts for a caller that wants its definition. `old` is the round of the verdict that
    /// existed when the caller started.
    pub fn counts(&self, old: &str, retry: bool) -> bool {
        self.round != old || self.cause == Cause::Data && !retry
    }

    /// The verdict with this key.
    pub(super) fn read(place: Place<'_>, key: &str) -> Result<Option<Self>, Fault> {
        let table = table_name(place);
        let sql = format!("/* read the verdict */ SELECT * FROM {table} WHERE index_name = $1");
        let row: Option<Value> = match place.session.ask(&sql, &[key]) {
            Err(fault) if is_unreadable(&fault) => None,
            rows => rows?.pop(),
        };
        let Some(row) = row else { return Ok(None) };
        let note = row.get("verdict").cloned().unwrap_or_else(|| notes::from_columns(&row));
        let refused = |problem: String| Fault::refused(format!("its row in {table} {problem}"));
        if let Some(version) = note["version"].as_u64().filter(|version| *version > VERSION) {
            return Err(refused(format!(
                "was written by a later release of dotfill (format {version}; this release reads \
                 {VERSION}); upgrade dotfill"
            )));
        }
        serde_json::from_value(note).map(Some).map_err(|error| {
            refused(format!("cannot be read: {error}; delete the row, then repeat the command"))
        })
    }

    /// The keys of all verdicts in the table's schema; `None` if they cannot be read.
    pub(super) fn keys(place: Place<'_>) -> Result<Option<Vec<String>>, Fault> {
        let table = table_name(place);
        let sql = format!("/* read the verdicts */ SELECT ARRAY(SELECT index_name FROM {table})");
        match place.session.value(&sql, &[]) {
            Err(fault) if is_unreadable(&fault) => Ok(None),
            keys => keys,
        }
    }

    /// Records it, in place of an older one.
    pub(super) fn write(&self, place: Place<'_>, key: &str) -> Result<(), Fault> {
        let (table, session) = (table_name(place), place.session);
        let is_postgres = place.dialect == Dialect::Postgres;
        let create = format!(
            "CREATE {}TABLE IF NOT EXISTS {table} (index_name text PRIMARY KEY, verdict jsonb NOT NULL)",
            if is_postgres { "UNLOGGED " } else { "" }
        );
        let insert = format!(
            "INSERT INTO {table} (index_name, verdict) VALUES ($1, $2::jsonb)
             ON CONFLICT (index_name) DO UPDATE SET verdict = excluded.verdict"
        );
        let mut note = if is_postgres { json!(self) } else { json!(self.without_rows()) };
        note["version"] = json!(VERSION);
        let text = note.to_string();
        let write = || {
            session.run(&create, &[])?;
            unpublish(place)?;
            restrict_to_owner(place)?;
            match session.run(&insert, &[key, &text]) {
                Err(fault) if fault.is("42703") => {
                    session.run(&notes::upsert(&table), &[key, &text])
                }
                inserted => inserted,
            }
            .map(drop)
        };
        // Two callers created the table at once, or one dropped it.
        let is_race = |fault: &Fault| {
            ["42P01", "42P07", "42710"].iter().any(|code| fault.is(code))
                || fault.nature == Nature::Passing
        };
        let mut tries = std::iter::repeat_with(write).take(TRIES - 1);
        tries.find(|written| !written.as_ref().is_err_and(is_race)).unwrap_or_else(write)
    }

    /// The same without anything that may quote a row, as the server's message does.
    fn without_rows(&self) -> Self {
        let (cause, flag) = match self.cause {
            Cause::Data => ("rows of the table do not allow it", " with --retry"),
            Cause::Effort => ("every attempt failed", ""),
        };
        let message = format!(
            "{cause} ({}), and the server rolls its job back. Only the call that found this has printed the details; fix the cause, \
             then repeat the command{flag}",
            self.sqlstate
        );
        Self { message, examples: Vec::new(), ..self.clone() }
    }

    /// Removes the verdict with this key.
    pub(super) fn remove(place: Place<'_>, key: &str) -> Result<(), Fault> {
        let table = table_name(place);
        let delete =
            format!("/* remove an old verdict */ DELETE FROM {table} WHERE index_name = $1");
        match unpublish(place).and_then(|()| place.session.run(&delete, &[key])) {
            // Another caller has removed the last one.
            Err(fault) if fault.is("42P01") => Ok(()),
            removed => removed.map(drop),
        }
    }

    /// Drops the table on `PostgreSQL` if it holds no verdict.
    pub(super) fn drop_empty_table(place: Place<'_>) -> Result<(), Fault> {
        if place.dialect != Dialect::Postgres {
            return Ok(());
        }
        let table = table_name(place);
        // The lock keeps others from adding a verdict to a table that is about to be dropped.
        let lock = format!("LOCK TABLE {table} IN ACCESS EXCLUSIVE MODE");
        let drop_it =
            format!("IF NOT EXISTS (SELECT FROM {table}) THEN DROP TABLE {table}; END IF");
        let is_empty = format!("/* read the verdicts */ SELECT NOT EXISTS (SELECT FROM {table})");
        let sql = postgres::block("drop the table of verdicts", &[lock, drop_it]);
        let dropped = match place.session.value(&is_empty, &[]) {
            Ok(Some(true)) => place.session.run(&sql, &[]).map(drop),
            other => other.map(drop),
        };
        dropped.or_else(|fault| if is_unreadable(&fault) { Ok(()) } else { Err(fault) })
    }
}

/// Whether the table was just dropped, this role may not use it, or the server is a standby, which has no
/// unlogged rows. The catalog decides then.
fn is_unreadable(fault: &Fault) -> bool {
    ["42P01", "42501", "0A000"].iter().any(|code| fault.is(code))
}

/// Makes the table unlogged if an earlier release has created it. A table that a publication names
/// explicitly stays as it is.
fn unpublish(place: Place<'_>) -> Result<(), Fault> {
    if place.dialect != Dialect::Postgres {
        return Ok(());
    }
    let table = table_name(place);
    let alter = format!(
        "IF EXISTS (SELECT FROM pg_class c WHERE oid = to_regclass({}) AND relpersistence = 'p'
           AND pg_has_role(relowner, 'USAGE')
           AND NOT EXISTS (SELECT FROM pg_publication_rel WHERE prrelid = c.oid))
         THEN ALTER TABLE {table} SET UNLOGGED; END IF",
        postgres::literal(&table)
    );
    place.session.run(&postgres::block("keep verdicts from subscribers", &[alter]), &[]).map(drop)
}

/// Makes the owner of the changed table the only one who may use the table of verdicts, because a verdict quotes rows.
/// Every role that may build on the table can then read and remove its verdicts.
///
/// The verdicts of a previous owner are deleted. If the table cannot change hands, its owner must be a member of the other.
fn restrict_to_owner(place: Place<'_>) -> Result<(), Fault> {
    let Some(owner) = place.table.owner.as_ref().filter(|_| place.dialect == Dialect::Postgres)
    else {
        return Ok(());
    };
    let (table, name) = (table_name(place), postgres::literal(owner));
    let entry = format!("pg_class WHERE oid = {}::regclass", postgres::literal(&table));
    let hand_over = format!(
        "IF (SELECT pg_get_userbyid(relowner) <> {name} FROM {entry}) THEN
           BEGIN DELETE FROM {table}; ALTER TABLE {table} OWNER TO {};
           EXCEPTION WHEN insufficient_privilege THEN
             IF NOT (SELECT pg_has_role(relowner, {name}, 'USAGE') AND pg_has_role(relowner, 'USAGE') FROM {entry})
             THEN RAISE; END IF;
           END;
         END IF",
        quote::ident(owner)
    );
    let revoke = format!(
        "DECLARE roles text := (SELECT string_agg(DISTINCT
             CASE grantee WHEN 0 THEN 'PUBLIC' ELSE quote_ident(pg_get_userbyid(grantee)) END, ', ')
           FROM (SELECT relowner, (aclexplode(relacl)).grantee FROM {entry}) AS acl WHERE grantee <> relowner);
         BEGIN IF roles IS NOT NULL THEN EXECUTE {} || roles || ' CASCADE'; END IF; END",
        postgres::literal(&format!("REVOKE ALL ON {table} FROM "))
    );
    let sql = postgres::block("keep verdicts from other roles", &[hand_over, revoke]);
    place.session.run(&sql, &[]).map(drop)
}

fn table_name(place: Place<'_>) -> String {
    format!("{}.\"_dotfill_ensure\"", quote::ident(&place.table.schema))
}

/// The one key that the server's error names: `Key (a, b)=(1, x) is duplicated`.
pub(super) fn told_by(fault: &str) -> Vec<Example> {
    let rest = fault.split_once(")=(").map_or("", |(_, rest)| rest);
    let ends = [") is duplicated", ") already exists", ") is not present"];
    let key = ends.iter().find_map(|end| rest.rsplit_once(end));
    // A value may hold a comma, so the parts stay one text.
    key.map(|(text, _)| Example { key: vec![text.to_owned()], rows: 0 }).into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_that_the_server_tells_is_an_example() {
        let told = |detail: &str| told_by(&format!("build: no index; {detail}"));
        let one = |text: &str| vec![Example { key: vec![text.to_owned()], rows: 0 }];
        assert_eq!(told("Key (email)=(a@b) is duplicated"), one("a@b"));
        assert_eq!(told("Key (lower(a), b)=(x), 1) is duplicated"), one("x), 1"));
        assert_eq!(told("Something else"), []);
    }

    #[test]
    fn what_appears_while_one_waits_counts_and_old_efforts_do_not() {
        let cases = [
            (Cause::Data, "", false, true),
            (Cause::Data, "", true, true),
            (Cause::Data, "1", true, true),
            (Cause::Data, "2", false, true),
            (Cause::Data, "2", true, false),
            (Cause::Effort, "", false, true),
            (Cause::Effort, "1", true, true),
            (Cause::Effort, "2", false, false),
            (Cause::Effort, "2", true, false),
        ];
        for (cause, old, retry, counts) in cases {
            let verdict = Verdict {
                round: "2".to_owned(),
                definition: "d".to_owned(),
                meaning: Some("m".to_owned()),
                cause,
                sqlstate: "23505".to_owned(),
                message: "m".to_owned(),
                examples: Vec::new(),
                keeps_partitions: false,
            };
            assert_eq!(verdict.counts(old, retry), counts, "{cause:?} {old:?} {retry}");
            assert!(verdict.is_about("d", None) && verdict.is_about("another spelling", Some("m")));
            assert!(!verdict.is_about("another definition", Some("n")));
        }
    }
}
