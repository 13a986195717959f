//! How a build has failed for good: what those who wait for it are told.
//!
//! # The rule
//! Whoever builds and fails for good writes the verdict into `_dotfill_ensure`, a table beside the
//! indexed one, while it still has the build lock, and takes back what it began. So whoever gets
//! the lock next finds either no verdict or a whole one.
//! - A verdict that appears *while a caller waits* is that caller's verdict: nobody builds again
//!   what has just failed. All callers say the same words.
//! - A verdict that *was there when a caller came* counts if it is about the rows
//!   ([`Cause::Data`]), which are not better for being asked again, until somebody says `--retry`.
//!   One about effort ([`Cause::Effort`]: cancelled, no space, a deadlock too many) does not: to
//!   start again is a retry.
//! - A verdict about another definition counts for nobody.
//! - An index that is there, valid and as wanted is done whatever a verdict says; whoever finds it
//!   so removes the verdict, and on `PostgreSQL` the table with the last one.

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::server::Table;
use super::{Fault, Nature, Session};
use crate::db::quote;

/// Another caller may remove the table between two statements of ours.
const TRIES: usize = 5;

/// A build that failed for good.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Verdict {
    /// Names this failure; another one of the same index has another.
    pub round: String,
    /// Which definition was tried (`IndexChange::digest`).
    pub definition: String,
    pub cause: Cause,
    pub sqlstate: String,
    /// What to say of it.
    #[serde(rename = "verdict")]
    pub message: String,
    /// Keys that several rows have, if that is what failed.
    pub examples: Vec<Example>,
}

/// A key that is to be unique and is not.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Example {
    /// The terms, as text, in the order of the index.
    pub key: Vec<String>,
    /// How many rows have it, when it was looked; 0 if that was not counted.
    pub rows: u64,
}

words! {
    /// Why a build failed for good.
    pub(super) enum Cause {
        /// The rows are such that there can be no such index.
        Data = "data",
        /// Every attempt failed, each of which might have gone well.
        Effort = "effort",
    }
}

impl Verdict {
    /// Whether this is the verdict of a caller who wants a definition; `old` is the round of the one that
    /// was there when it came, and `retry` says whether it asked to try again.
    pub fn counts(&self, definition: &str, old: &str, retry: bool) -> bool {
        self.definition == definition && (self.round != old || self.cause == Cause::Data && !retry)
    }

    /// The verdict on an index, from the schema of its table.
    pub fn read(session: &Session, schema: &str, index: &str) -> Result<Option<Self>, Fault> {
        let sql = format!("SELECT verdict FROM {} WHERE index_name = $1", place(schema));
        match session.value(&sql, &[index]) {
            // The last verdict has just gone, and the table with it; or it is not for us to read, and
            // what is there decides.
            Err(fault) if ["42P01", "42501", "42703"].contains(&&*fault.code) => Ok(None),
            verdict => verdict,
        }
    }

    /// Writes it down, in place of an older one.
    pub fn write(&self, session: &Session, table: &Table, index: &str) -> Result<(), Fault> {
        let place = place(&table.schema);
        let create = format!(
            "CREATE TABLE IF NOT EXISTS {place} (index_name text PRIMARY KEY, verdict jsonb NOT NULL)"
        );
        let insert = format!(
            "INSERT INTO {place} VALUES ($1, $2::jsonb)
             ON CONFLICT (index_name) DO UPDATE SET verdict = excluded.verdict"
        );
        let text = json!(self).to_string();
        let write = || {
            session.run(&create, &[])?;
            session.run(&insert, &[index, &text])?;
            // So everybody who may build on the table can read and remove what is written of it.
            let owner = table.owner.iter().map(|owner| quote::ident(owner));
            let mut give = owner.map(|owner| format!("ALTER TABLE {place} OWNER TO {owner}"));
            give.try_for_each(|sql| session.run(&sql, &[]).map(drop))
        };
        // Two made the table at once, or somebody has removed it.
        let is_race = |fault: &Fault| fault.is("42P01") || fault.nature == Nature::Passing;
        let mut tries = std::iter::repeat_with(write).take(TRIES - 1);
        tries.find(|written| !written.as_ref().is_err_and(is_race)).unwrap_or_else(write)
    }

    /// Removes the verdict on an index, and with the last one the table.
    pub fn remove(session: &Session, table: &Table, index: &str) -> Result<(), Fault> {
        let (place, index) = (place(&table.schema), quote::text(index));
        let mut remove = format!("DELETE FROM {place} WHERE index_name = {index}");
        if table.owner.is_some() {
            // Under a lock, so that nobody adds one to a table that goes.
            let block = format!(
                "BEGIN
                   LOCK TABLE {place} IN ACCESS EXCLUSIVE MODE; {remove};
                   IF NOT EXISTS (SELECT FROM {place}) THEN DROP TABLE {place}; END IF;
                 END"
            );
            remove = format!("/* remove an old verdict */ DO {}", quote::text(&block));
        }
        match session.run(&remove, &[]) {
            // Somebody else has removed the last one.
            Err(fault) if fault.is("42P01") => Ok(()),
            removed => removed.map(drop),
        }
    }
}

/// `_dotfill_ensure`, quoted, in a schema.
fn place(schema: &str) -> String {
    format!("{}.\"_dotfill_ensure\"", quote::ident(schema))
}

/// The one key that `PostgreSQL` tells: `Key (a, b)=(1, x) is duplicated`.
pub(super) fn told_by(fault: &str) -> Vec<Example> {
    let key = fault.split_once(")=(").and_then(|(_, rest)| rest.rsplit_once(") is duplicated"));
    // If a value holds a comma, the parts cannot be told apart: they stay one text.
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
