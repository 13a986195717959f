//! How many cells a change fills: counted in the whole table, or in a sample of it and carried over,
//! with bounds that no row can break.

use rusqlite::Connection;
use serde::Serialize;

use crate::db::{DbError, Doing};
use crate::derived::kind::column::Target;

/// A count that may be known only within bounds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Estimate {
    /// The best guess.
    pub about: u64,
    /// Never fewer than this.
    pub min: u64,
    /// Never more than this.
    pub max: u64,
}

impl Estimate {
    /// A count that is known.
    pub const fn exactly(count: u64) -> Self {
        Self { about: count, min: count, max: count }
    }

    /// Whether the count is known.
    pub const fn is_exact(&self) -> bool {
        self.min == self.max
    }

    /// Both together.
    pub(super) const fn with(self, other: Self) -> Self {
        Self {
            about: self.about + other.about,
            min: self.min + other.min,
            max: self.max.saturating_add(other.max),
        }
    }

    /// `seen` of `sampled` rows, in a table of `rows`.
    fn sampled(seen: u64, sampled: u64, rows: u64) -> Self {
        let seen = seen.min(sampled);
        let max = rows.saturating_sub(sampled - seen).max(seen);
        Self { about: scaled(seen, rows, sampled).clamp(seen, max), min: seen, max }
    }
}

/// `count * numerator / denominator`, or 0 if there is nothing to divide by.
pub(super) fn scaled(count: u64, numerator: u64, denominator: u64) -> u64 {
    let product = u128::from(count) * u128::from(numerator);
    u64::try_from(product / u128::from(denominator.max(1))).unwrap_or(u64::MAX)
}

/// The cells of the target column, when the plan was made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Cells {
    /// Managed cells that the change passes over to fill.
    pub to_fill: Estimate,
    /// Those of them whose derived value is not NULL: `replicate` publishes these.
    pub with_value: Estimate,
    /// Those of them that hold the column's declared default, and not NULL.
    pub with_default: Estimate,
    /// Cells that a user has written, and that stay as they are.
    pub user_owned: Estimate,
}

impl Cells {
    /// Counts them, reading the whole table.
    pub(super) fn count(
        conn: &Connection,
        migration: &str,
        target: &Target,
        column_exists: bool,
    ) -> Result<Self, DbError> {
        let (derived, column) = (target.derived(), target.column_sql());
        let users = target.is_users_before(conn, migration)?;
        let filter = target.filter.as_ref().map_or("1".to_owned(), |f| format!("(\n{f}\n)"));
        let open = if target.overwrite {
            format!("NOT ({users}) AND {column} COLLATE BINARY IS NOT {derived}")
        } else if column_exists {
            format!("NOT ({users}) AND {} AND {filter}", target.is_empty(&column))
        } else {
            filter
        };
        let default = target.holds_default(&column);
        let sql = format!(
            "SELECT count(*) FILTER (WHERE {open}), \
             count(*) FILTER (WHERE ({open}) AND {derived} IS NOT NULL), \
             count(*) FILTER (WHERE ({open}) AND {default}), \
             count(*) FILTER (WHERE {users}) FROM {}",
            target.table.sql()
        );
        conn.query_row(&sql, [], |row| {
            let count = |i| row.get(i).map(Estimate::exactly);
            let (to_fill, with_value) = (count(0)?, count(1)?);
            Ok(Self { to_fill, with_value, with_default: count(2)?, user_owned: count(3)? })
        })
        .doing(format!(
            "count the rows of {} (plan without --exact samples them)",
            target.table.sql()
        ))
    }

    /// The same for a table of `rows`, of which `sampled` were counted.
    pub(super) fn of_sample(self, sampled: u64, rows: u64) -> Self {
        let up = |count: Estimate| Estimate::sampled(count.about, sampled, rows);
        Self {
            to_fill: up(self.to_fill),
            with_value: up(self.with_value),
            with_default: up(self.with_default),
            user_owned: up(self.user_owned),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_hold_whatever_the_rest_is() {
        let half = Estimate::sampled(50, 100, 1000);
        assert_eq!(half, Estimate { about: 500, min: 50, max: 950 });
        assert!(!half.is_exact());
        assert_eq!(Estimate::sampled(100, 100, 100), Estimate::exactly(100));
        assert_eq!(Estimate::sampled(0, 0, 0), Estimate::exactly(0));
    }
}
