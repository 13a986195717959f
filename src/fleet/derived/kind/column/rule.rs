//! The triggers that make the version of a cr-sqlite cell name its writer. [`super::owner`] reads
//! it.
//!
//! A change record carries no other evidence of who wrote a cell, so every replica keeps to one
//! rule:
//!
//! 1. Every write of a user gets at least [`user_version`], and so beats the default of any insert
//!    and every published value.
//! 2. Nothing else raises a managed cell above version 1.
//! 3. A fill sets the version to 0, and withdraws the cell's record ([`CrTable::lower`]).
//! 4. The triggers of rule 1 stay until the publication is complete, or until `forget`. After
//!    `close` they are those of [`closed`], and a value moves with its row's key.
//! 5. Every replica derives what it has received before any replica closes.
//!
//! # Invariants of the triggers before `close`
//! - cr-sqlite's own triggers add 1 to the version and stamp the record. They may fire before or
//!   after ours; the result is within the rule either way.
//! - Merges and dotfill's own writes set the sync bit, so no trigger here acts on them.
//! - No statement can violate a constraint: an upsert takes precedence over the conflict clause of
//!   the application's statement.
//! - The triggers name no source, so that a source can be dropped while they exist.
//! - They address the key columns of cr-sqlite's table of keys by position. After a key column is
//!   renamed, cr-sqlite creates that table again with the new name.
//!
//! They cannot survive `crsql_as_table`. That drops the clock table, and `SQLite` looks up every
//! table of a trigger when it compiles the application's statement, whatever the trigger's `WHEN`.
//!
//! # Format
//! The marker has [`RULE_FORMAT`], and that of `reset_moved` [`RULE_MOVE_FORMAT`]. In format 3 the
//! trigger `reset_move` deleted the clock row before the update.
//! Format 2 raised writes only to version 2, and stayed on the
//! application's table after `close`. Format 1 named the key columns of the table of keys. Releases
//! up to 2026-12.5 had the triggers `move` and `reset` instead.

mod closed;

use rusqlite::Connection;

use super::Target;
use super::notes::holds_new_value;
use crate::db::crdt::crsqlite::publication::{OUTDATED, user_version};
use crate::db::crdt::crsqlite::{CrTable, empty};
use crate::db::keys::{same, side_keys};
use crate::db::marker::{RULE, RULE_FORMAT, RULE_MOVE_FORMAT};
use crate::db::quote::{all, ident, list, text};
use crate::db::{DbError, Sql};
use crate::job::publication::{has_rule_ended, is_derived_column, record_upgrade};
use crate::job::state::{ChangeRow, Phase, RULE_TRIGGERS, is_noted};
use crate::job::track::{self, Triggers};

/// The condition that the application makes the write on this replica.
const IS_LOCAL: &str = "crsql_internal_sync_bit() = 0";

/// The state of a change, as far as it decides which triggers the change has.
pub(crate) enum Stage {
    /// Writes are noted.
    Open,
    /// The values came from deltas, and the migration is not closed.
    Fed,
    Closed(Box<ChangeRow>),
    /// This replica has the whole publication.
    Ended,
}

impl Stage {
    fn read(conn: &Connection, n: i64) -> Result<Self, DbError> {
        if is_noted(conn, n)? {
            return Ok(Self::Open);
        }
        let mut changes = ChangeRow::all_columns(conn)?.into_iter();
        Ok(match changes.find(|change| change.n == n && change.phase == Phase::Closed) {
            Some(change) if has_rule_ended(conn, &change.migration)? => Self::Ended,
            Some(change) => Self::Closed(Box::new(change)),
            None => Self::Fed,
        })
    }
}

impl Target {
    /// Returns the rule's triggers. Only a column that is derived in a table of cr-sqlite has any.
    pub(crate) fn rule_triggers(&self, stage: &Stage) -> Triggers {
        let mut triggers = Triggers::new(format!("_dotfill_{}_", self.n));
        let Some(cr) = self.derived_in() else { return triggers };

        let rule = Rule { target: self, cr };
        match stage {
            Stage::Open => {
                rule.add_raises(&mut triggers);
                rule.add_resets(&mut triggers);
            }
            Stage::Fed => {
                rule.add_raises(&mut triggers);
                closed::add_carry(&mut triggers, self, cr);
            }
            Stage::Closed(change) => {
                let is_new_replica = change.rows_total + change.counters.rows_written == 0;
                closed::add_raises(&mut triggers, self, cr, is_new_replica);
                closed::add_carry(&mut triggers, self, cr);
                if cr.has_site_versions {
                    closed::add_outdating(&mut triggers, self, cr);
                }
            }
            Stage::Ended => {}
        }
        triggers
    }

    /// Whether [`Self::install_rule`] would change anything.
    pub(crate) fn lacks_rule(&self, conn: &Connection) -> Result<bool, DbError> {
        let wanted = self.rule_triggers(&Stage::read(conn, self.n)?);
        Ok(!wanted.lost(conn)?.is_empty()
            || !surplus(conn, self.n, &wanted)?.is_empty()
            || empty::is_outdated(conn)?)
    }

    /// Creates the rule's triggers for the stored state of the change, and drops those of another
    /// state or of an earlier release. The caller holds a write transaction.
    pub(crate) fn install_rule(&self, conn: &Connection) -> Result<(), DbError> {
        if self.derived_in().is_none() {
            return Ok(());
        }
        crate::db::marker::check_triggers(conn)?;
        let stage = Stage::read(conn, self.n)?;
        if let Stage::Closed(change) = &stage {
            record_upgrade(conn, change)?;
        }
        let wanted = self.rule_triggers(&stage);
        track::drop_named(conn, surplus(conn, self.n, &wanted)?)?;
        wanted.create(conn)?;
        empty::refresh(conn)
    }
}

/// Returns the names of the rule's triggers that change `n` has, of any release.
pub fn stored_triggers(conn: &Connection, n: i64) -> Result<Vec<String>, DbError> {
    let prefix = format!("_dotfill_{n}_");
    let mut names = track::names(conn, &prefix)?;
    names.retain(|name| name.strip_prefix(&prefix).is_some_and(|end| RULE_TRIGGERS.contains(&end)));
    Ok(names)
}

/// Removes the marks of [`closed::add_outdating`], so that a later run can publish those cells.
pub(crate) fn clear_outdated(conn: &Connection, change: &ChangeRow) -> Result<(), DbError> {
    if !is_derived_column(change) || !CrTable::exists(conn, &change.table)? {
        return Ok(());
    }
    let sql = format!(
        "UPDATE {} SET db_version = 0 WHERE site_id = 0 AND db_version = {OUTDATED} AND col_name = ?1",
        CrTable::named(&change.table).clock
    );
    conn.run("remove the marks of outdated cells", &sql, [&change.column]).map(drop)
}

/// The first line of every trigger's body.
fn marker() -> String {
    format!("{RULE}{RULE_FORMAT} */\n")
}

/// The condition that an insert may have come from a client that does not know the column.
fn is_omitted(target: &Target) -> String {
    let cell = format!("NEW.{}", target.column_sql());
    match target.default {
        Some(_) if target.fill_null => target.is_empty(&cell),
        Some(_) => target.holds_default(&cell),
        None => format!("{cell} IS NULL"),
    }
}

fn surplus(conn: &Connection, n: i64, wanted: &Triggers) -> Result<Vec<String>, DbError> {
    let mut names = stored_triggers(conn, n)?;
    names.retain(|name| !wanted.has(name));
    Ok(names)
}

/// Builds the text of the triggers on the application's table.
struct Rule<'r> {
    target: &'r Target,
    cr: &'r CrTable,
}

impl Rule<'_> {
    /// Rule 1.
    fn add_raises(&self, triggers: &mut Triggers) {
        let column = self.target.column_sql();
        let version = user_version(&self.target.table, &self.target.column);
        let step = version - 1;
        let raise = format!(
            "DO UPDATE SET col_version = col_version + {step} WHERE col_version < {version}"
        );
        let body = format!("{}  {} {raise};\n", self.number_key(), self.upsert_clock("NEW", step));

        let brings_value = format!("NOT ({})", is_omitted(self.target));
        self.add(triggers, "raise_insert", "AFTER INSERT", &brings_value, &body);
        let has_changed = format!("NOT ({})", holds_new_value(&column, "OLD"));
        let event = format!("AFTER UPDATE OF {column}");
        self.add(triggers, "raise_update", &event, &has_changed, &body);
    }

    /// Rule 2. cr-sqlite adds 1 to every cell of a row that is replaced or gets another key.
    fn add_resets(&self, triggers: &mut Triggers) {
        let table = &self.target.table;
        let clock = &self.cr.clock;
        let is_unwritten =
            |row: &str| self.target.is_unwritten(&format!("{row}.{}", self.target.column_sql()));

        let lower = format!(
            "  UPDATE {clock} SET col_version = 0 WHERE {} AND col_version = 1 \
             AND EXISTS (SELECT 1 FROM {} AS stored WHERE {} AND {});\n",
            self.is_cell("NEW"),
            table.sql(),
            table.has_key_of("stored", &table.keys_of("NEW")),
            is_unwritten("stored"),
        );
        self.add(triggers, "reset_replace", "BEFORE INSERT", &is_omitted(self.target), &lower);

        self.add_reset_moved(triggers, &is_unwritten("OLD"));
    }

    /// Deletes the clock row of a managed cell whose row has got another key. It acts after the
    /// update, because an update may be ignored. cr-sqlite may have moved that clock row by then.
    fn add_reset_moved(&self, triggers: &mut Triggers, was_unwritten: &str) {
        let (table, clock) = (&self.target.table, &self.cr.clock);
        let is_managed = |added: u8| {
            format!("(col_version = {added} OR col_version = {} AND {was_unwritten})", added + 1)
        };
        let has_moved = format!(
            "EXISTS (SELECT 1 FROM {clock} WHERE key = (SELECT __crsql_key FROM {}) \
             AND col_name = '-1' AND col_version % 2 = 0)",
            self.key_row("OLD")
        );
        let mut body = format!(
            "{RULE}{RULE_MOVE_FORMAT} */\n  DELETE FROM {clock} WHERE {} AND {};\n  \
             DELETE FROM {clock} WHERE {} AND {} AND {} AND {has_moved};\n",
            self.is_cell("OLD"),
            is_managed(0),
            self.is_cell("NEW"),
            // 0.16 moves a clock row as it is.
            is_managed(self.cr.has_site_versions.into()),
            holds_new_value(&self.target.column_sql(), "OLD"),
        );
        // Without a clock row, `crsql_commit_alter` would stamp the moved value as a user's.
        if self.cr.alter_stamps {
            let insert = self.upsert_clock("NEW", 0);
            body = format!("{body}{}  {insert} DO NOTHING;\n", self.number_key());
        }

        let keeps_key = all(table.keys().iter().map(|key| holds_new_value(key, "OLD")));
        let (event, when) =
            (format!("AFTER {}", table.update_of_key()), format!("NOT ({keeps_key})"));
        triggers.add("reset_moved", &event, &table.sql(), &[IS_LOCAL, &when], &body);
    }

    fn add(&self, triggers: &mut Triggers, name: &str, event: &str, when: &str, body: &str) {
        let table = self.target.table.sql();
        triggers.add(name, event, &table, &[IS_LOCAL, when], &(marker() + body));
    }

    /// The statement that gives `NEW`'s key a number. It has none if we fire before cr-sqlite.
    fn number_key(&self) -> String {
        let values = list(self.key_values("NEW"));
        format!("  INSERT INTO {} VALUES (NULL, {values}) ON CONFLICT DO NOTHING;\n", self.cr.pks)
    }

    /// An insert of the clock row of `row`'s cell, without a record, up to its conflict action.
    fn upsert_clock(&self, row: &str, version: u8) -> String {
        format!(
            "INSERT INTO {} (key, col_name, col_version, db_version, site_id, seq) \
             SELECT __crsql_key, {}, {version}, 0, 0, 0 FROM {} ON CONFLICT (key, col_name)",
            self.cr.clock,
            text(&self.target.column),
            self.key_row(row),
        )
    }

    /// The condition that a clock row is that of `row`'s cell.
    fn is_cell(&self, row: &str) -> String {
        let name = text(&self.target.column);
        format!("key = (SELECT __crsql_key FROM {}) AND col_name = {name}", self.key_row(row))
    }

    /// What follows `FROM` to select the number of `row`'s key. Without the plus, the column's
    /// affinity would keep the index of keys from being used.
    fn key_row(&self, row: &str) -> String {
        let names = side_keys(&self.target.table);
        format!(
            "(WITH numbered (__crsql_key, {}) AS (SELECT * FROM {}) SELECT * FROM numbered) \
             WHERE {}",
            list(names.clone()),
            self.cr.pks,
            same(&names, &self.key_values(&format!("+{row}"))),
        )
    }

    /// The key columns of `row`, in the order in which cr-sqlite's table of keys has them.
    fn key_values(&self, row: &str) -> Vec<String> {
        let columns = self.target.table.columns.iter();
        let mut keys: Vec<_> = columns.filter(|column| column.key_position > 0).collect();
        keys.sort_by_key(|column| column.key_position);
        keys.iter().map(|column| format!("{row}.{}", ident(&column.name))).collect()
    }
}
