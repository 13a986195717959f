//! The query that the framework runs at the end of a batch, and the reading of its result.

use super::{BATCH, Cursor, DIRTY};
use crate::adapter::each::notes::{Fact, Miss};

/// What the framework's connection has seen at the end of a batch.
pub(in crate::adapter::each) struct Report {
    /// The rows of the batch, whether or not the query has returned them.
    pub rows: u64,
    pub rows_passed: u64,
    pub has_dirty: bool,
    pub data_version: u64,
    /// Whether a later step would need the loop undone.
    pub has_missed: bool,
    /// After the last batch: the rows whose present values the function has not seen.
    pub rows_left: u64,
    pub examples: String,
    /// After the last batch of a repeatable loop whose visits reach other rows: the visited rows that the application has
    /// written, and whose first visit was not undone.
    pub rows_reordered: u64,
    pub reordered_examples: String,
    /// After the last batch: the tables with a missed write, and whether the code has looked it up.
    pub tables: Vec<(String, bool)>,
}

impl Report {
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.splitn(8, ' ');
        let mut number = || parts.next()?.parse::<u64>().ok();
        let (rows, rows_passed, has_dirty) = (number()?, number()?, number()? > 0);
        let (data_version, has_missed, rows_left) = (number()?, number()? > 0, number()?);
        let rows_reordered = number()?;
        let (tables, examples) = parts.next()?.split_once('\x1e')?;
        let (reordered_examples, examples) = examples.split_once('\x1e')?;
        let tables = tables.split('\x1f').filter_map(|entry| entry.split_at_checked(1));
        Some(Self {
            rows,
            rows_passed,
            has_dirty,
            data_version,
            has_missed,
            rows_left,
            examples: examples.to_owned(),
            rows_reordered,
            reordered_examples: reordered_examples.to_owned(),
            tables: tables.map(|(flag, table)| (table.to_owned(), flag == "1")).collect(),
        })
    }
}

impl Cursor {
    /// The query whose value [`Report::parse`] reads.
    pub(super) fn report(&self, is_last: bool) -> String {
        let (missed, only_last) = (&self.notes.missed, u8::from(is_last));
        let left = if self.is_repeatable {
            format!("row_key AS k FROM {missed} WHERE cause = '{}'", Miss::Omitted.as_str())
        } else {
            format!("{} AS k FROM {}", self.side_key(), self.existing(DIRTY))
        };
        let left = format!("SELECT DISTINCT {left} AND {only_last}");
        let reordered = format!(
            "SELECT DISTINCT row_key AS k FROM {missed} WHERE {} AND {} AND cause = '{}'",
            u8::from(is_last && self.is_repeatable),
            self.notes.has(Fact::Shared),
            Miss::Visited.as_str()
        );
        let examples = |rows: &str| {
            format!("(SELECT coalesce(group_concat(k, ', '), '') FROM ({rows} LIMIT 20))")
        };
        let tables = format!(
            "SELECT DISTINCT (cause = '{}') || table_name AS entry FROM {missed} WHERE {only_last}",
            Miss::LookedUp.as_str()
        );
        let parts = [
            format!("(SELECT count(*) FROM {})", self.side(BATCH)),
            format!("(SELECT rows_passed FROM _dotfill_changes WHERE n = {})", self.change.n),
            format!("EXISTS (SELECT 1 FROM {})", self.side(DIRTY)),
            "(SELECT data_version & 0xffffffff FROM pragma_data_version)".to_owned(),
            self.missed_sql(),
            format!("(SELECT count(*) FROM ({left}))"),
            format!("(SELECT count(*) FROM ({reordered}))"),
            format!(
                "(SELECT coalesce(group_concat(entry, char(31)), '') FROM ({tables})) || char(30) || \
                 {} || char(30) || {}",
                examples(&reordered),
                examples(&left)
            ),
        ];
        format!("SELECT {} AS report", parts.join(" || ' ' || "))
    }
}
