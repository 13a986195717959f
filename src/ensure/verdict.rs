//! The record of a permanent failure, which every caller then reports.
//!
//! # The rule
//! A builder that fails permanently rolls back and writes the verdict while it still holds the build lock.
//! So the next holder of the lock finds either no verdict or a complete one.
//! - A verdict that appears *while a caller waits* counts for that caller, which does not build again.
//! - A verdict that *existed when a caller started* counts if the rows caused it ([`Cause::Data`]), until
//!   `--retry`. One of [`Cause::Effort`] does not: starting again is the retry.
//! - A verdict about another definition never counts.
//! - A valid object with the wanted definition outranks any verdict. The caller that finds it removes the
//!   verdict, and on `PostgreSQL` the table with the last one.
//!
//! # The format
//! The table `_dotfill_ensure (index_name text PRIMARY KEY, verdict jsonb)` is in the schema of the changed
//! table. `verdict` is a `Verdict` with the member `version`, which is 1 if absent. A higher version is
//! refused.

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
    pub cause: Cause,
    pub sqlstate: String,
    #[serde(rename = "verdict")]
    pub message: String,
    pub examples: Vec<Example>,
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
    /// Whether it counts for a caller that wants `definition`. `old` is the round of the verdict that existed
    /// when the caller started.
    pub fn counts(&self, definition: &str, old: &str, retry: bool) -> bool {
        self.definition == definition && (self.round != old || self.cause == Cause::Data && !retry)
    }

    /// The verdict with this key.
    pub(super) fn read(place: Place<'_>, key: &str) -> Result<Option<Self>, Fault> {
        let table = table_name(place);
        let sql = format!("/* read the verdict */ SELECT * FROM {table} WHERE index_name = $1");
        let row: Option<Value> = match place.session.ask(&sql, &[key]) {
            // The table was just dropped, or this role may not read it. The catalog decides then.
            Err(fault) if fault.is("42P01") || fault.is("42501") => None,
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

    /// Records it, in place of an older one.
    pub(super) fn write(&self, place: Place<'_>, key: &str) -> Result<(), Fault> {
        let (table, session) = (table_name(place), place.session);
        let create = format!(
            "CREATE TABLE IF NOT EXISTS {table} (index_name text PRIMARY KEY, verdict jsonb NOT NULL)"
        );
        let insert = format!(
            "INSERT INTO {table} (index_name, verdict) VALUES ($1, $2::jsonb)
             ON CONFLICT (index_name) DO UPDATE SET verdict = excluded.verdict"
        );
        let mut note = json!(self);
        note["version"] = json!(VERSION);
        let text = note.to_string();
        let write = || {
            session.run(&create, &[])?;
            match session.run(&insert, &[key, &text]) {
                Err(fault) if fault.is("42703") => {
                    session.run(&notes::upsert(&table), &[key, &text])
                }
                inserted => inserted,
            }?;
            // Every role that may build on the table can then read and remove its verdicts.
            let owner = place.table.owner.iter().map(|owner| quote::ident(owner));
            let mut give = owner.map(|owner| format!("ALTER TABLE {table} OWNER TO {owner}"));
            give.try_for_each(|sql| session.run(&sql, &[]).map(drop))
        };
        // Two callers created the table at once, or one dropped it.
        let is_race = |fault: &Fault| fault.is("42P01") || fault.nature == Nature::Passing;
        let mut tries = std::iter::repeat_with(write).take(TRIES - 1);
        tries.find(|written| !written.as_ref().is_err_and(is_race)).unwrap_or_else(write)
    }

    /// Removes the verdict with this key, and on `PostgreSQL` the table with the last one.
    pub(super) fn remove(place: Place<'_>, key: &str) -> Result<(), Fault> {
        let table = table_name(place);
        let mut remove = format!("DELETE FROM {table} WHERE index_name = {}", quote::text(key));
        if place.dialect == Dialect::Postgres {
            // The lock keeps others from adding a verdict to a table that is about to be dropped.
            let lock = format!("LOCK TABLE {table} IN ACCESS EXCLUSIVE MODE");
            let drop =
                format!("IF NOT EXISTS (SELECT FROM {table}) THEN DROP TABLE {table}; END IF");
            remove = postgres::block("remove an old verdict", &[lock, remove, drop]);
        }
        match place.session.run(&remove, &[]) {
            // Another caller has removed the last one.
            Err(fault) if fault.is("42P01") => Ok(()),
            removed => removed.map(drop),
        }
    }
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
                cause,
                sqlstate: "23505".to_owned(),
                message: "m".to_owned(),
                examples: Vec::new(),
            };
            assert_eq!(verdict.counts("d", old, retry), counts, "{cause:?} {old:?} {retry}");
            assert!(!verdict.counts("another definition", old, retry));
        }
    }
}
