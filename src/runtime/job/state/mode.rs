//! The rows of `_dotfill_modes`: where a migration of sets stands, and what follows from it.

use rusqlite::Connection;

use super::{CohortRule, knows_quarantine};
use crate::db::{DbError, Sql};
use crate::job::earlier::state::source;

words! {
    /// What applications read and write, step by step.
    #[derive(Default)]
    pub enum Mode {
        /// The old form is all there is to applications.
        #[default]
        ReadOldWriteOld = "read-old-write-old",
        /// Applications read the new form, which is derived from the old one.
        ReadNewWriteOld = "read-new-write-old",
        /// Writes of both forms are allowed.
        ReadNewWriteBoth = "read-new-write-both",
        /// The epoch is closed: writes of the old form are refused.
        ReadNewWriteNew = "read-new-write-new",
        /// The old form is being removed, or was.
        CompactOld = "compact-old",
    }
}

impl Mode {
    /// The mode that comes next.
    pub const fn next(self) -> Option<Self> {
        match self {
            Self::ReadOldWriteOld => Some(Self::ReadNewWriteOld),
            Self::ReadNewWriteOld => Some(Self::ReadNewWriteBoth),
            Self::ReadNewWriteBoth => Some(Self::ReadNewWriteNew),
            Self::ReadNewWriteNew => Some(Self::CompactOld),
            Self::CompactOld => None,
        }
    }

    /// Whether steps lead from `earlier` to this mode.
    pub fn is_after(self, earlier: Self) -> bool {
        earlier.next().is_some_and(|next| next == self || self.is_after(next))
    }
}

/// The objects whose old form nobody may write here any more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClosedObjects {
    /// None.
    #[default]
    None,
    /// Those in the table of the cohort. Their old form is followed like that of the others: what
    /// another replica has accepted counts.
    Cohort,
    /// All: the new form decides, and nothing is derived.
    All,
}

/// Where one migration stands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ModeRow {
    /// The mode.
    pub mode: Mode,
    /// The share of the objects, in percent, that is ahead in `read-new-write-new`.
    pub cohort_percent: u8,
    /// How often a replica of the fleet has begun to close the epoch, or has opened it again, as far as
    /// this one knows.
    pub round: u32,
    /// Whether others may still accept old writes: those that arrive wait until nobody does.
    pub is_closing: bool,
    /// Whether the others had closed the epoch before this replica did: what arrives is for them to decide.
    pub is_late: bool,
}

impl ModeRow {
    /// The row of a migration; the first mode, for nobody ahead, if there is none.
    pub fn read(conn: &Connection, migration: &str) -> Result<Self, DbError> {
        if !knows_quarantine(conn)? {
            return Ok(Self::default());
        }
        let Some(table) = source(conn, "_dotfill_modes")? else { return Ok(Self::default()) };
        let sql = format!(
            "SELECT mode, cohort_percent, round, closing, late FROM {table} WHERE migration = ?1"
        );
        let row = conn.first("read the mode", &sql, [migration], |row| {
            Ok(Self {
                mode: row.get(0)?,
                cohort_percent: row.get(1)?,
                round: row.get(2)?,
                is_closing: row.get(3)?,
                is_late: row.get(4)?,
            })
        })?;
        Ok(row.unwrap_or_default())
    }

    /// Writes the row.
    pub fn save(self, conn: &Connection, migration: &str) -> Result<(), DbError> {
        let Self { mode, cohort_percent, round, is_closing, is_late } = self;
        let sql = "INSERT OR REPLACE INTO _dotfill_modes \
                   (migration, mode, cohort_percent, round, closing, late) \
                   VALUES (?1, ?2, ?3, ?4, ?5, ?6)";
        if mode != Mode::ReadNewWriteBoth {
            CohortRule::default().save(conn, migration)?;
        }
        let row = (migration, mode, cohort_percent, round, is_closing, is_late);
        conn.run("write the mode", sql, row).map(drop)
    }

    /// The objects whose old form nobody may write in this mode.
    pub const fn closed(self) -> ClosedObjects {
        match self.mode {
            Mode::ReadNewWriteNew | Mode::CompactOld => ClosedObjects::All,
            Mode::ReadNewWriteBoth if self.cohort_percent > 0 => ClosedObjects::Cohort,
            Mode::ReadOldWriteOld | Mode::ReadNewWriteOld | Mode::ReadNewWriteBoth => {
                ClosedObjects::None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_mode_is_written_and_read_back() {
        let conn = Connection::open_in_memory().expect("a database");
        assert_eq!(ModeRow::read(&conn, "m").expect("a row"), ModeRow::default());
        crate::job::state::create(&conn).expect("tables");
        assert_eq!(ModeRow::read(&conn, "m").expect("a row"), ModeRow::default());
        for mode in Mode::ALL {
            let row =
                ModeRow { mode, cohort_percent: 10, round: 3, is_closing: true, is_late: true };
            row.save(&conn, "m").expect("written");
            assert_eq!(ModeRow::read(&conn, "m").expect("a row"), row);
        }
        let wrong = ModeRow { cohort_percent: 101, ..ModeRow::default() };
        wrong.save(&conn, "m").expect_err("no such percentage");
    }

    #[test]
    fn steps_lead_from_the_first_mode_to_the_last() {
        for (i, one) in Mode::ALL.into_iter().enumerate() {
            assert_eq!(one.next(), Mode::ALL.get(i + 1).copied());
            for (j, other) in Mode::ALL.into_iter().enumerate() {
                assert_eq!(one.is_after(other), i > j, "{one} after {other}");
            }
        }
    }
}
