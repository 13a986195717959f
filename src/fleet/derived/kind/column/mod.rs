//! A column: every row gets a cell. Whose a cell is stands in [`owner`].

pub(crate) mod added;
pub mod apply;
mod arrival;
pub(crate) mod clock;
pub(crate) mod clock_step;
pub(crate) mod cost;
pub mod deltas;
pub(crate) mod drain;
pub(crate) mod edits;
pub(crate) mod late;
pub mod notes;
pub mod owner;
#[cfg(test)]
pub(crate) mod plans;
pub mod read;
mod recreated;
pub mod resolve;
pub mod rule;
pub mod schema;
pub(crate) mod seed;
mod sorted;
pub mod sql;
pub(crate) mod strategy;
pub(crate) mod together;
pub mod triggers;
pub mod write;

use self::triggers::UserTrigger;
use super::{Kind, Ship, Subject};
use crate::db::crdt::Layout;
use crate::db::quote::ident;
use crate::db::{Affinity, Datum, Table, default_value};
use crate::job::state::{ChangeKind, Strategy};

/// One column to fill.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is a key of the migration file")]
pub struct Target {
    /// The number of the change in this database; names its side tables.
    pub n: i64,
    /// The table as it is described, with the target column once it exists.
    pub table: Table,
    /// The target column.
    pub column: String,
    /// Its declared type.
    pub type_name: String,
    /// The SQL expression; `NULL` where the file has none.
    pub value: String,
    /// The SQL condition, where the file has one.
    pub filter: Option<String>,
    /// The columns that expression and condition read.
    pub sources: Vec<String>,
    /// The value, where no column is read and there is no condition.
    pub constant: Option<Datum>,
    /// What a cell holds if an insert does not name the column, unless that is NULL or may differ
    /// from row to row.
    pub default: Option<Datum>,
    /// Whether a NULL counts as "nobody has written this yet".
    pub fill_null: bool,
    /// Whether the declared default counts as "nobody has written this yet".
    pub fill_default: bool,
    /// Whether a row whose expression fails is left NULL and counted.
    pub skip_errors: bool,
    /// Whether cells that are ours may hold another value before the fill: a column that is
    /// older than the migration, in a table whose users' cells have clock rows, or that is to be
    /// recomputed whatever it holds.
    pub overwrite: bool,
    /// Whether its values came from deltas, and nothing is noted although the migration is open.
    pub is_fed: bool,
    /// How values reach the cells.
    pub strategy: Strategy,
    /// The application's triggers that fire when one is written.
    pub triggers: Vec<UserTrigger>,
    /// Where they live.
    pub layout: Layout,
}

impl Target {
    /// Takes the table as it is described now, and the column's default with it.
    pub fn set_table(&mut self, table: Table) {
        self.table = table;
        self.default = default_of(&self.table, &self.column);
    }

    /// The condition that a cell is empty: it holds NULL or the column's default.
    pub fn is_empty(&self, cell: &str) -> String {
        is_empty(cell, self.default.as_ref())
    }

    /// The condition that a cell holds the column's default, if that is not NULL.
    pub fn holds_default(&self, cell: &str) -> String {
        match &self.default {
            Some(default) => format!("{cell} COLLATE BINARY IS {default}"),
            None => "0".to_owned(),
        }
    }

    /// Whether a cell with this value is empty.
    pub fn is_empty_value(&self, cell: &Datum) -> bool {
        *cell == Datum::Null || self.default.as_ref() == Some(cell)
    }

    /// The SQL of what a cell holds again once its value is rolled back: the default, or NULL. `None`
    /// where it keeps what it holds: the column allows neither, or it held another value before,
    /// which nobody knows any more.
    pub fn emptied(&self) -> Option<String> {
        let not_null = self.table.column(&self.column).is_some_and(|column| column.not_null);
        match &self.default {
            _ if self.overwrite && self.layout.is_plain() => None,
            Some(default) if self.fill_default || not_null || !self.fill_null => {
                Some(default.to_string())
            }
            _ if not_null => None,
            _ => Some("NULL".to_owned()),
        }
    }

    /// The SQL of the derived value, over the bare column names of the table.
    ///
    /// Line breaks keep a comment at the end of the user's text from swallowing what follows.
    pub fn derived(&self) -> String {
        let Some(filter) = &self.filter else { return format!("(\n{}\n)", self.value) };
        let value = format!("CASE WHEN (\n{filter}\n) THEN (\n{}\n)", self.value);
        let column = self.column_sql();
        match self.emptied() {
            None => format!("{value} ELSE {column} END"),
            Some(_) if self.default.is_none() => format!("{value} END"),
            // An empty cell that is not to be filled stays as it is.
            Some(emptied) => {
                format!("{value} WHEN {} THEN {column} ELSE {emptied} END", self.is_empty(&column))
            }
        }
    }

    /// The condition that the cell differs from what storing `value` would leave in it.
    pub fn differs_from(&self, value: &str) -> String {
        Affinity::of(&self.type_name, self.table.strict).differs_sql(&self.column_sql(), value)
    }

    /// The target column, quoted.
    pub fn column_sql(&self) -> String {
        ident(&self.column)
    }

    /// The name of the table of noted keys.
    pub fn dirty_table(&self) -> String {
        format!("_dotfill_dirty_{}", self.n)
    }

    /// The name of the table of users' keys.
    pub fn user_table(&self) -> String {
        format!("_dotfill_user_{}", self.n)
    }

    /// The name of the table of keys whose value the table has refused.
    pub fn refused_table(&self) -> String {
        format!("_dotfill_refused_{}", self.n)
    }

    /// The statement that has the cells of some rows hold `value`.
    pub fn set(&self, value: &str, which: &str) -> String {
        format!("{} SET {} = {value} WHERE {which}", self.table.update(), self.column_sql())
    }
}

/// The condition that a cell of a column with this default is empty.
pub fn is_empty(cell: &str, default: Option<&Datum>) -> String {
    match default {
        None => format!("{cell} IS NULL"),
        Some(default) => format!("({cell} IS NULL OR {cell} COLLATE BINARY IS {default})"),
    }
}

/// The default of a column as its cells hold it, unless that is NULL or may differ from row to row.
pub fn default_of(table: &Table, column: &str) -> Option<Datum> {
    let column = table.column(column)?;
    let affinity = Affinity::of(&column.type_name, table.strict);
    default_value(affinity, column.default.as_deref()).filter(|value| *value != Datum::Null)
}

impl Kind for Target {
    fn boxed(&self) -> Subject {
        Box::new(self.clone())
    }
    fn kind(&self) -> ChangeKind {
        ChangeKind::Column
    }
    fn ship(&self) -> Option<&dyn Ship> {
        Some(self)
    }
    fn as_column(&self) -> Option<&Target> {
        Some(self)
    }
    fn n(&self) -> i64 {
        self.n
    }
    fn table(&self) -> &Table {
        &self.table
    }
    fn name(&self) -> &str {
        &self.column
    }
    fn form(&self) -> &str {
        &self.type_name
    }
    fn is_replicated(&self) -> bool {
        !self.layout.is_plain()
    }
    fn is_followed(&self) -> bool {
        self.strategy.writes_cells()
    }
    fn strategy(&self) -> Strategy {
        self.strategy
    }
}
