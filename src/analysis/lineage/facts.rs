//! What the plan of a cut-over has learnt from the application's rows, or has chosen freely. A run
//! stores it, so that the next one makes the same plan.
//!
//! # Format
//! One JSON object of numbers, the member `sizes` of [`super::State`]:
//!
//! | key | value |
//! |---|---|
//! | the name of a table | its rows, up to a limit |
//! | `_dotfill_seed1` to `_dotfill_seed3` | the words of the seed, until the switch |
//! | `_dotfill_refills` | 2^32 |
//! | `_dotfill_driver "a" for "b"` | 2^32; table `a` drives its joins with `b` |
//! | a query that begins with `SELECT 1` | its final `OFFSET`, or else 2^32; one more if it has a row |
//!
//! Earlier releases take every entry for the size of a table, and count it again if it is small.
//! That is why the other numbers are large.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

const SEED_KEYS: [&str; 3] = ["_dotfill_seed1", "_dotfill_seed2", "_dotfill_seed3"];
const REFILLS_KEY: &str = "_dotfill_refills";
const DRIVER_PREFIX: &str = "_dotfill_driver ";
const LARGE: u64 = 1 << 32;

/// The number of rows of each source, up to some limit.
pub type Sizes = BTreeMap<String, u64>;

/// The stored form of [`Facts`].
type Entries = BTreeMap<String, u64>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "Entries", into = "Entries")]
pub struct Facts {
    pub sizes: Sizes,
    /// The secret from which shared random values derive. The switch removes it, since anybody
    /// could compute the values again with it.
    pub seed: Option<[u64; 3]>,
    /// Whether an existing search index is among the copies: see `cutover/analyse/refills.rs`.
    pub has_refills: bool,
    /// The joins that another table than the largest drives: see `cutover/analyse/drivers.rs`.
    pub drivers: BTreeSet<DriverChoice>,
    /// Whether the rows of every join get new hidden rowids, as up to release 2027-01. It is not
    /// stored: the digest of the plan tells.
    pub renumbers_joins: bool,
    /// For each query that may read a whole table, whether it has found a row.
    searches: BTreeMap<String, bool>,
}

/// Says that one table drives its joins with another, in place of that one. The text is its stored
/// key, which is also a part of the plan's digest.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DriverChoice(pub String);

impl DriverChoice {
    /// Both names are quoted.
    pub(crate) fn new(driver: &str, replaced: &str) -> Self {
        Self(format!("{DRIVER_PREFIX}{driver} for {replaced}"))
    }
}

impl Facts {
    /// Whether the query `sql` has a row. `search` runs it, unless an earlier plan has.
    pub fn finds_row<E>(
        &mut self,
        sql: String,
        search: impl FnOnce(&str) -> Result<bool, E>,
    ) -> Result<bool, E> {
        let has_row = self.searches.get(&sql).map_or_else(|| search(&sql), |known| Ok(*known))?;
        self.searches.insert(sql, has_row);
        Ok(has_row)
    }

    /// As [`Self::finds_row`], where only the absence of rows is a proof: a query that fails counts
    /// as one that has a row.
    pub fn may_find_row<E>(
        &mut self,
        sql: String,
        search: impl FnOnce(&str) -> Result<bool, E>,
    ) -> bool {
        *self.searches.entry(sql).or_insert_with_key(|sql| search(sql).unwrap_or(true))
    }
}

/// The stored number of a query that has no row.
fn number_without_row(sql: &str) -> u64 {
    let offset = sql.rsplit_once(" LIMIT 1 OFFSET ");
    offset.and_then(|(_, rows)| rows.parse::<u32>().ok()).map_or(LARGE, u64::from)
}

/// Whether the query `key` has found a row; `None` if the entry is not that of a query.
fn stored_result(key: &str, number: u64) -> Option<bool> {
    let rows = number.checked_sub(number_without_row(key))?;
    (key.starts_with("SELECT 1 ") && rows <= 1).then_some(rows == 1)
}

impl From<Entries> for Facts {
    fn from(mut entries: Entries) -> Self {
        let mut facts = Self::default();
        if let [Some(first), Some(second), Some(third)] = SEED_KEYS.map(|key| entries.remove(key)) {
            facts.seed = Some([first, second, third]);
        }
        for (key, number) in entries {
            if key == REFILLS_KEY {
                facts.has_refills = true;
            } else if key.starts_with(DRIVER_PREFIX) {
                facts.drivers.insert(DriverChoice(key));
            } else if let Some(has_row) = stored_result(&key, number) {
                facts.searches.insert(key, has_row);
            } else {
                facts.sizes.insert(key, number);
            }
        }
        facts
    }
}

impl From<Facts> for Entries {
    fn from(facts: Facts) -> Self {
        let mut entries = facts.sizes;
        entries
            .extend(SEED_KEYS.map(str::to_owned).into_iter().zip(facts.seed.into_iter().flatten()));
        entries.extend(facts.has_refills.then(|| (REFILLS_KEY.to_owned(), LARGE)));
        entries.extend(facts.drivers.into_iter().map(|choice| (choice.0, LARGE)));
        for (sql, has_row) in facts.searches {
            let number = number_without_row(&sql) + u64::from(has_row);
            entries.insert(sql, number);
        }
        entries
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_text_survives_reading_and_writing() {
        let text = [
            r#"{"SELECT 1 FROM t LIMIT 1 OFFSET 2000":2001"#,
            r#""SELECT 1 WHERE a <> b":4294967296"#,
            r#""SELECT 1 is a table":7"#,
            r#""_dotfill_driver \"a\" for \"b\"":4294967296"#,
            r#""_dotfill_refills":4294967296"#,
            r#""_dotfill_seed1":4973013808902676"#,
            r#""_dotfill_seed2":8390752304415120"#,
            r#""_dotfill_seed3":8197113408643564"#,
            r#""t":6}"#,
        ]
        .join(",");
        let facts: Facts = serde_json::from_str(&text).expect("JSON");
        let expected = Facts {
            sizes: [("SELECT 1 is a table".to_owned(), 7), ("t".to_owned(), 6)].into(),
            seed: Some([4_973_013_808_902_676, 8_390_752_304_415_120, 8_197_113_408_643_564]),
            has_refills: true,
            renumbers_joins: false,
            drivers: [DriverChoice::new("\"a\"", "\"b\"")].into(),
            searches: [
                ("SELECT 1 FROM t LIMIT 1 OFFSET 2000".to_owned(), true),
                ("SELECT 1 WHERE a <> b".to_owned(), false),
            ]
            .into(),
        };
        assert_eq!(facts, expected);
        assert_eq!(serde_json::to_string(&facts).expect("JSON"), text);
    }
}
