//! A retired column stays in the schema of a Corrosion agent, without values and without records.
//!
//! A drop is not safe there: a node that is restored from an older backup sends the column with
//! every insert, and agents without the column could never merge those versions.
//!
//! # Invariants
//! - No node begins before all have agreed (`service/retiring.rs`).
//! - The column is muted ([`mute`]) before its [`Sweep`] begins, and stays so.
//! - A row keeps its cell while a column that was derived from it lacks its value, or has an
//!   outdated one.

mod derivation;
mod sweep;

use rusqlite::Connection;
use serde::{Deserialize, Serialize};

pub use self::derivation::Derivation;
pub(super) use self::sweep::Sweep;
use super::mute::{self, ColumnName, keeps_a_record};
use super::orders::{End, Order};
use crate::db::cluster::Report;
use crate::db::crdt::corrosion::schema::is_agents_table;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, Table};
use crate::job::error::RunError;
use crate::job::state::{ChangeRow, Phase};
use crate::job::track::{self, Triggers};
use crate::migration::{Change, Migration, SetSource};
use crate::script::why_column_is_needed;
use crate::text::tokens::Tokens;

/// The phase that a node reports once its columns are empty.
pub(super) const RETIRED: &str = "retired";

/// How the name of a trigger ends that a column has only from the beginning of its sweep.
const MERGE: &str = "_merge";

/// The limits that a sweep follows.
pub(super) const LIMITS: [&str; 4] = ["paused", "rows-per-second", "hold-ms", "batch-rows-max"];

/// What an order retires.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retirement {
    pub columns: Vec<ColumnName>,
    /// The published migrations that used them. When it begins, their orders are deleted, and nodes
    /// forget them.
    pub ends: Vec<String>,
}

/// The retirements that are not being removed, with their ids and derivations.
pub(super) fn list_retirements(
    conn: &Connection,
) -> Result<Vec<(String, Retirement, Vec<Derivation>)>, DbError> {
    let orders = Order::list_readable(conn)?.into_iter();
    let standing = orders.filter(|(_, order)| order.wanted.end != Some(End::Remove));
    let parts = |(id, Order { wanted, .. })| {
        Some((id, wanted.retire?, wanted.derivations.unwrap_or_default()))
    };
    Ok(standing.filter_map(parts).collect())
}

/// The columns that the orders of this database retire.
pub(super) fn list_retired(conn: &Connection) -> Result<Vec<ColumnName>, DbError> {
    Ok(list_retirements(conn)?.into_iter().flat_map(|(_, it, _)| it.columns).collect())
}

/// Whether this node has begun to empty the columns of the retirement `id`.
pub(super) fn has_begun_here(conn: &Connection, id: &str) -> Result<bool, DbError> {
    Ok(track::names(conn, &mute::prefix(id))?.iter().any(|name| name.ends_with(MERGE)))
}

/// Whether a node reports that. Release 2027-01.3 reported only the end.
pub(super) fn has_begun(report: &Report) -> bool {
    let retiring = report.answer.as_ref().and_then(|answer| answer.retiring.as_ref());
    report.phase == RETIRED || retiring.is_some_and(|it| it.begun)
}

/// Whether this node or another one has begun.
pub(super) fn has_begun_anywhere(conn: &Connection, id: &str) -> Result<bool, DbError> {
    Ok(has_begun_here(conn, id)? || Report::all(conn, id)?.iter().any(has_begun))
}

pub(super) fn has_agreed(report: &Report) -> bool {
    report.answer.as_ref().and_then(|answer| answer.retiring.as_ref()).is_some_and(|it| it.agreed)
}

/// The refusal of migration `id`, which uses a `column` of the retirement `other`.
pub(super) fn refuse_use(id: &str, column: &ColumnName, other: &str, has_begun: bool) -> RunError {
    if has_begun {
        let problem = format!("column {column} is retired by {other}, and empty");
        return RunError::refused(id, problem, "use another column");
    }
    let remedy = format!("use another column, or first `dotfill fleet remove {other} --db FILE`");
    RunError::refused(id, format!("column {column} is being retired by {other}"), remedy)
}

/// Whether `sql` may refer to `name`.
fn mentions(sql: &str, name: &str) -> bool {
    let Ok(tokens) = Tokens::new(sql) else { return true };
    tokens.all().any(|at| !tokens.is_literal(at) && tokens.name(at) == name)
}

impl ColumnName {
    /// Whether `migration` derives this column, or derives another one or a set from it.
    pub(super) fn is_used_by(&self, migration: &Migration) -> bool {
        migration.changes.iter().any(|change| match change {
            Change::Column(it) => self.is(&it.table, &it.column) || Derivation::of(it).reads(self),
            Change::OrSet(set) => match &set.source {
                SetSource::Column { column, .. } => self.is(&set.table, column),
                SetSource::Table { table, element, key } => {
                    key.iter().flatten().chain([element]).any(|column| self.is(table, column))
                }
            },
            _ => false,
        })
    }

    /// Why the schema does not allow muting this column along with all those that are `retired`.
    pub(super) fn why_not_muted(
        &self,
        conn: &Connection,
        retired: &[ColumnName],
    ) -> Result<Option<String>, DbError> {
        let table = Table::read(conn, &self.table)?;
        if !is_agents_table(conn, &table.name)? {
            return Ok(Some(
                "no Corrosion agent replicates its table, so `run` can drop it".into(),
            ));
        }
        for (id, order) in Order::list_readable(conn)? {
            let is_rolling = order.wanted.rolling.iter().any(|it| it.table == table.name.as_str());
            if is_rolling && mute::is_muting(conn, &id)? {
                return Ok(Some(format!("the rolling add {id} has to end first")));
            }
        }
        let scratch = db::open_in_memory().doing("open a database in memory")?;
        let create = db::definition(conn, "table", &table.name)?.unwrap_or_default();
        let drop = format!("ALTER TABLE {} DROP COLUMN {}", table.sql(), ident(&self.column));
        if let Err(error) = scratch.execute_batch(&format!("{create};\n{drop}")) {
            return Ok(Some(format!("SQLite could not drop it: {}", db::expr::plain(&error))));
        }
        let column = table.column(&self.column).filter(|column| !column.generated);
        if column.and_then(|column| mute::constant_default(&table, column)).is_none() {
            return Ok(Some("it is generated, or its default is not a constant".into()));
        }
        let why = "its table needs one column whose record carries an insert";
        Ok((!keeps_a_record(&table, retired)).then(|| why.to_owned()))
    }

    /// Names an index, a view or a trigger that would see the emptied cells.
    pub(super) fn why_named(&self, conn: &Connection) -> Result<Option<String>, DbError> {
        let objects = Objects::of(conn).kinds(&["index", "view", "trigger"]);
        let user = objects.not_prefixed(mute::PREFIX).all()?.into_iter().find(|object| {
            let sql = object.definition();
            !object.name.contains("__crsql_")
                && CrTable::owner_of(&object.table).is_none()
                && mentions(sql, &self.table)
                && mentions(sql, &self.column)
        });
        Ok(user.map(|it| format!("{} {} names it, and has to go first", it.kind, it.name)))
    }

    /// Names an open migration of this database that reads or writes the column.
    fn why_followed(&self, conn: &Connection) -> Result<Option<String>, DbError> {
        let open = ChangeRow::all_columns(conn)?.into_iter().find(|change| {
            change.phase != Phase::Closed
                && (self.is(&change.table, &change.column)
                    || change.reads.iter().any(|source| source.is(&self.table, &self.column)))
        });
        Ok(open.map(|ChangeRow { migration, .. }| {
            format!("migration {migration} uses it, and is not closed; first end that migration")
        }))
    }
}

impl Retirement {
    pub(super) fn is_used_by(&self, migration: &Migration) -> bool {
        self.columns.iter().any(|column| column.is_used_by(migration))
    }

    /// The columns that this node has. A new node may have left them out of its schema files.
    fn list_present(&self, conn: &Connection) -> Result<Vec<&ColumnName>, DbError> {
        let mut present = Vec::new();
        for column in &self.columns {
            present.extend(column.exists(conn)?.then_some(column));
        }
        Ok(present)
    }

    /// The ids that it ends. A later order that does not use the columns may have taken one.
    pub(super) fn list_ended(&self, conn: &Connection) -> Result<Vec<String>, DbError> {
        let mut ended = self.ends.clone();
        for (id, Order { wanted, .. }) in Order::list_readable(conn)? {
            if !wanted.migration(&id).is_ok_and(|file| self.is_used_by(&file)) {
                ended.retain(|end| *end != id);
            }
        }
        Ok(ended)
    }

    /// The first reason that `why` gives for a column.
    fn find_reason(
        &self,
        conn: &Connection,
        why: impl Fn(&ColumnName) -> Result<Option<String>, DbError>,
    ) -> Result<Option<String>, DbError> {
        for column in self.list_present(conn)? {
            if let Some(why) = why(column)? {
                return Ok(Some(format!("column {column} is kept here: {why}")));
            }
        }
        Ok(None)
    }

    pub(super) fn why_not_muted(&self, conn: &Connection) -> Result<Option<String>, DbError> {
        let retired = list_retired(conn)?;
        self.find_reason(conn, |column| column.why_not_muted(conn, &retired))
    }

    pub(super) fn why_followed(&self, conn: &Connection) -> Result<Option<String>, DbError> {
        self.find_reason(conn, |column| column.why_followed(conn))
    }

    /// Why this database does not allow emptying the columns. It reads no rows.
    pub(super) fn why_in_use(&self, conn: &Connection) -> Result<Option<String>, DbError> {
        let named = self.find_reason(conn, |column| column.why_named(conn))?;
        Ok(self.why_followed(conn)?.or(self.why_not_muted(conn)?).or(named))
    }

    /// As [`Self::why_in_use`], and also an order that was given at the same time.
    pub(super) fn why_not_ready(&self, conn: &Connection) -> Result<Option<String>, DbError> {
        for (id, Order { wanted, .. }) in Order::list_readable(conn)? {
            let is_over = wanted.end == Some(End::Remove)
                || wanted.end == Some(End::Close) && self.ends.contains(&id);
            if !is_over && wanted.migration(&id).is_ok_and(|file| self.is_used_by(&file)) {
                return Ok(Some(format!(
                    "the column is kept here: the order of {id} uses it; take back one of the two \
                     orders with `fleet remove`"
                )));
            }
        }
        self.why_in_use(conn)
    }

    /// As [`Self::why_not_ready`], and also a row that still needs its cell.
    pub(super) fn why_not_agreed(
        &self,
        conn: &Connection,
        derivations: &[Derivation],
    ) -> Result<Option<String>, DbError> {
        if let Some(why) = self.why_not_ready(conn)? {
            return Ok(Some(why));
        }
        if let Some(why) = self.why_rows_need_it(conn, derivations)? {
            return Ok(Some(why));
        }
        self.find_reason(conn, |it| why_column_is_needed(conn, &it.table, &it.column))
    }

    /// Reads every row, and describes those that lack a value which was derived from the columns.
    pub(super) fn why_rows_need_it(
        &self,
        conn: &Connection,
        derivations: &[Derivation],
    ) -> Result<Option<String>, DbError> {
        let sweeps = self.list_sweeps(conn, derivations)?;
        sweeps.iter().find_map(|sweep| sweep.why_needed(conn).transpose()).transpose()
    }

    /// Describes the rows that the sweeps have kept.
    pub(crate) fn why_rows_were_kept(
        &self,
        conn: &Connection,
        derivations: &[Derivation],
    ) -> Result<Option<String>, DbError> {
        let sweeps = self.list_sweeps(conn, derivations)?;
        sweeps.iter().find_map(|sweep| sweep.why_kept(conn).transpose()).transpose()
    }

    pub(super) fn list_sweeps(
        &self,
        conn: &Connection,
        derivations: &[Derivation],
    ) -> Result<Vec<Sweep>, DbError> {
        let mut sweeps = Sweep::list(conn, &self.list_present(conn)?)?;
        sweeps.iter_mut().try_for_each(|sweep| sweep.guard(conn, derivations))?;
        Ok(sweeps)
    }

    /// The triggers of the order `id` until this node begins. Unless it `is_final`, they only refuse
    /// values: the default of a `REPLACE` must reach the other nodes, in case the order is removed.
    pub(super) fn muting_triggers(
        &self,
        conn: &Connection,
        id: &str,
        is_final: bool,
    ) -> Result<Triggers, DbError> {
        let mut triggers = Triggers::new(mute::prefix(id));
        for (n, name) in self.list_present(conn)?.into_iter().enumerate() {
            let table = Table::read(conn, &name.table)?;
            let why = format!("is retired by {id}, and cannot be written");
            mute::add_refusals(&mut triggers, n, (&table, name), None, &why);
            if is_final {
                mute::add_withholding(&mut triggers, n, (&table, name));
            }
        }
        Ok(triggers)
    }

    /// Its triggers from then on.
    pub(super) fn triggers(&self, conn: &Connection, id: &str) -> Result<Triggers, DbError> {
        let mut triggers = self.muting_triggers(conn, id, true)?;
        for (n, name) in self.list_present(conn)?.into_iter().enumerate() {
            let clock = CrTable::named(&Table::read(conn, &name.table)?.name).clock;
            let (is_own, lower) = (name.is_new_clock_row(), name.lower_mark("NEW.key") + ";\n");
            let stays = format!("NOT ({})", mute::IS_LOCAL_RECORD);
            triggers.add(
                &format!("{n}{MERGE}"),
                "AFTER INSERT",
                &clock,
                &[&is_own, &stays],
                &lower,
            );
            triggers.add(&format!("{n}_move"), "AFTER UPDATE OF key", &clock, &[&is_own], &lower);
        }
        Ok(triggers)
    }

    /// Creates those triggers, and has the sweeps visit every row. The caller holds a write transaction.
    pub(super) fn begin(&self, conn: &Connection, id: &str) -> Result<(), DbError> {
        mute::replace(conn, id, &self.triggers(conn, id)?)?;
        Sweep::list(conn, &self.list_present(conn)?)?.iter().try_for_each(|it| it.begin(conn))
    }

    /// Whether this node has muted the columns, and visited every row.
    pub(crate) fn is_swept(&self, conn: &Connection, id: &str) -> Result<bool, DbError> {
        // The triggers and the first mark are committed together, so they are read in this order.
        Ok(mute::is_current(conn, id, &self.triggers(conn, id)?)?
            && !self.any_sweep(conn, Sweep::has_marks)?)
    }

    /// Read it after [`Self::is_swept`], because the last batch may keep a row.
    pub(super) fn has_kept_rows(&self, conn: &Connection) -> Result<bool, DbError> {
        self.any_sweep(conn, Sweep::has_kept)
    }

    /// Whether this node has none of the columns.
    pub(super) fn is_absent(&self, conn: &Connection) -> Result<bool, DbError> {
        Ok(self.list_present(conn)?.is_empty())
    }

    fn any_sweep(
        &self,
        conn: &Connection,
        holds: fn(&Sweep, &Connection) -> Result<bool, DbError>,
    ) -> Result<bool, DbError> {
        for sweep in Sweep::list(conn, &self.list_present(conn)?)? {
            if holds(&sweep, conn)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
