//! The change records that schema statements make on replicated tables.
//!
//! When cr-sqlite stamps a table, it makes one record for each value that differs from its column's
//! default and has no clock row. A row without any clock row gets one for each column. The values
//! are those of the sample, and their clock rows are looked up in the real database.

use std::collections::BTreeMap;

use rusqlite::{Connection, params_from_iter};

use super::sample::Sample;
use super::trial::scaled;
use crate::analyse::rehearse::Step;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::keys::given;
use crate::db::quote::{ident, list};
use crate::db::{self, Affinity, Column, Datum, DbError, Doing, Sql, Table};
use crate::job::report::planned::FleetCost;
use crate::migration::script::Ddl;
use crate::migration::script::crsql::Control;
use crate::runner::replicated::{RECORD_BYTES, Stamping};

const WHAT: &str = "count the change records of a schema change";

/// Where the clock rows of a column are.
#[derive(Clone, PartialEq, Eq)]
enum ClockRows {
    /// In the real database, under this name in lower case.
    Stored(String),
    /// An earlier statement of the plan makes them.
    Planned,
    Missing,
}

/// What the statements so far have done to cr-sqlite's tables of one table.
#[derive(Default)]
struct Clock {
    /// Whether `crsql_as_table` has dropped them.
    is_dropped: bool,
    /// By the present name of a column in lower case, if the statements have changed anything.
    columns: BTreeMap<String, ClockRows>,
}

impl Clock {
    fn of(&self, column: &str) -> ClockRows {
        let name = column.to_ascii_lowercase();
        match self.columns.get(&name) {
            Some(known) => known.clone(),
            None if self.is_dropped => ClockRows::Missing,
            None => ClockRows::Stored(name),
        }
    }

    fn set(&mut self, column: &str, rows: ClockRows) {
        self.columns.insert(column.to_ascii_lowercase(), rows);
    }
}

/// Follows the statements of a plan.
pub(super) struct Stamps {
    stamping: Stamping,
    /// By the name of the table in lower case.
    clocks: BTreeMap<String, Clock>,
}

impl Stamps {
    pub fn new(live: &Connection) -> Result<Self, DbError> {
        Ok(Self { stamping: Stamping::new(live)?, clocks: BTreeMap::new() })
    }

    /// Whether the rows that `step` writes make change records. Inside an alter they do not.
    pub fn records_writes(&self, step: &Step) -> bool {
        self.stamping.tables.records(step)
    }

    /// Moves past the first of `steps`, which has run on `sample`. Returns the records that it
    /// stamps.
    pub fn pass(
        &mut self,
        live: &Connection,
        sample: &Sample,
        steps: &[Step],
    ) -> Result<Option<FleetCost>, DbError> {
        self.follow(&steps[0]);
        let mut all = FleetCost::default();
        for name in self.stamping.pass(live, steps) {
            // A statement before this one may have failed on the sample.
            let Ok(table) = Table::read(&sample.conn, &name) else { continue };
            let clock = self.clock(&name);
            let cost = count(live, &sample.conn, &table, clock)?;
            all.change_records += scaled(cost.change_records, sample.scale(&name));
            all.wire_bytes_per_replica += scaled(cost.wire_bytes_per_replica, sample.scale(&name));
            table.columns.iter().for_each(|column| clock.set(&column.name, ClockRows::Planned));
        }
        Ok(Some(all).filter(|all| all.change_records > 0))
    }

    fn clock(&mut self, table: &str) -> &mut Clock {
        self.clocks.entry(table.to_ascii_lowercase()).or_default()
    }

    fn follow(&mut self, step: &Step) {
        for call in step.statement.control_calls() {
            if call.control == Control::AsTable {
                *self.clock(&call.table) = Clock { is_dropped: true, ..Clock::default() };
            }
        }
        match step.ddl() {
            Some(Ddl::RenameColumn { table, from, to }) => {
                let clock = self.clock(table);
                let rows = clock.of(from);
                clock.set(from, ClockRows::Missing);
                clock.set(to, rows);
            }
            Some(Ddl::DropColumn { table, column }) => {
                self.clock(table).set(column, ClockRows::Missing);
            }
            _ => {}
        }
    }
}

/// The records that stamping makes for the rows of `table` in the `sample`.
fn count(
    live: &Connection,
    sample: &Connection,
    table: &Table,
    clock: &Clock,
) -> Result<FleetCost, DbError> {
    let (keys, cells): (Vec<&Column>, Vec<&Column>) =
        table.columns.iter().filter(|one| !one.generated).partition(|one| one.key_position > 0);
    let default = |column: &&Column| {
        db::default_value(Affinity::of(&column.type_name, table.strict), column.default.as_deref())
    };
    let defaults: Vec<Option<Datum>> = cells.iter().map(default).collect();
    let places: Vec<ClockRows> = cells.iter().map(|column| clock.of(&column.name)).collect();
    let has_planned_keys = keys.iter().all(|key| clock.of(&key.name) == ClockRows::Planned);
    let lookup = clock_query(live, &table.name, &keys, clock)?;
    let mut lookup = lookup.map(|sql| live.prepare(&sql)).transpose().doing(WHAT)?;

    let columns = list(keys.iter().chain(&cells).map(|column| ident(&column.name)));
    let select = format!("SELECT {columns} FROM {}", table.sql());
    let mut cost = FleetCost::default();
    db::each_row(sample, (WHAT, &select), [], &mut |row| {
        let row = db::cells(row)?;
        let (key, values) = row.split_at(keys.len());
        let stored: Vec<String> = match &mut lookup {
            Some(query) => query
                .query_map(params_from_iter(key), |row| row.get(0))?
                .collect::<Result<_, _>>()?,
            None => Vec::new(),
        };
        let is_new = stored.is_empty() && !has_planned_keys;
        let mut add = |column: &str, value: &[Datum]| {
            let bytes =
                table.name.len() + column.len() + db::encoded(key).len() + db::encoded(value).len();
            cost.change_records += 1;
            cost.wire_bytes_per_replica += RECORD_BYTES + bytes as u64;
        };

        for (at, column) in cells.iter().enumerate() {
            let has_clock_row = match &places[at] {
                ClockRows::Stored(name) => stored.contains(name),
                place => *place == ClockRows::Planned,
            };
            if is_new || !has_clock_row && defaults[at].as_ref() != Some(&values[at]) {
                add(&column.name, &values[at..=at]);
            }
        }
        if is_new && cells.is_empty() {
            add("-1", &[]);
        }
        Ok(true)
    })?;
    Ok(cost)
}

/// Selects the columns for which the row with a given key has clock rows. `None` if no row has any:
/// the table was not replicated, or its key has other columns now.
fn clock_query(
    live: &Connection,
    table: &str,
    keys: &[&Column],
    clock: &Clock,
) -> Result<Option<String>, DbError> {
    let sql = "SELECT lower(name) FROM pragma_table_info(?1) WHERE name <> '__crsql_key'";
    let known: Vec<String> =
        live.all(WHAT, sql, [format!("{table}__crsql_pks")], |row| row.get(0))?;
    let stored_name = |key: &&Column| match clock.of(&key.name) {
        ClockRows::Stored(name) if known.contains(&name) => Some(ident(&name)),
        _ => None,
    };
    let names: Option<Vec<String>> = keys.iter().map(stored_name).collect();

    let CrTable { clock, pks, .. } = CrTable::named(table);
    Ok(names.filter(|names| !names.is_empty() && names.len() == known.len()).map(|names| {
        format!(
            "SELECT lower(col_name) FROM {clock} WHERE key = \
             (SELECT __crsql_key FROM {pks} WHERE {})",
            given(names)
        )
    }))
}
