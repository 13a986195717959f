//! The identity and format number of an order, stored at the end of its `by`:
//! `ada@edge-1 at 2026-12-24T18:20:11Z [format 2, run 1a2b3c4d5e6f, order 0f1e2d3c4b5a, retry, sqlite 3.54.1]`.
//! A reader ignores the fields that it does not know.

use super::FORMAT;
use crate::db::SqliteVersion;

const OPENS: &str = " [format ";

/// Identifies an order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stamp {
    /// The format number.
    pub format: u32,
    /// Changes when a migration is started again after its removal. Empty if an order of format 1 started or
    /// changed it.
    pub run: String,
    /// Changes with every order that nodes must answer. New limits or a new list of nodes keep it.
    pub order: String,
    /// Whether the order repeats one that a node has failed to carry out.
    pub is_retry: bool,
    /// The `SQLite` of the dotfill that has started the migration. Orders up to release 2027-01.5 have none.
    pub sqlite: Option<SqliteVersion>,
}

impl Stamp {
    /// Splits `by` into the operator with the time, and the stamp. Format 1 has no stamp.
    pub fn split(by: &str) -> (&str, Option<Self>) {
        let parsed = by.rsplit_once(OPENS).and_then(|(who, stamp)| {
            let mut fields = stamp.strip_suffix(']')?.split(", ");
            let mut stamp = Self { format: fields.next()?.parse().ok()?, ..Self::default() };
            for field in fields {
                match field.split_once(' ') {
                    Some(("run", run)) => run.clone_into(&mut stamp.run),
                    Some(("order", order)) => order.clone_into(&mut stamp.order),
                    Some(("sqlite", version)) => stamp.sqlite = version.parse().ok(),
                    _ => stamp.is_retry |= field == "retry",
                }
            }
            Some((who, stamp))
        });
        parsed.map_or((by, None), |(who, stamp)| (who, Some(stamp)))
    }

    /// Appends the stamp, in the current format, to the operator with the time.
    pub fn append_to(&self, who: &str) -> String {
        let run = if self.run.is_empty() { String::new() } else { format!(", run {}", self.run) };
        let retry = if self.is_retry { ", retry" } else { "" };
        let sqlite = self.sqlite.map_or_default(|version| format!(", sqlite {version}"));
        format!("{who}{OPENS}{FORMAT}{run}, order {}{retry}{sqlite}]", self.order)
    }
}
