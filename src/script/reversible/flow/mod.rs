//! Where the statements of a file take the value of each column from.
//!
//! This reads only their text, so the answer does not depend on the rows that a table happened to
//! have, and needs none of the user's functions. A value is a copy only in the forms that
//! [`select`] knows; anything else counts as computed. All names are in lower case.

mod select;

use std::collections::{BTreeMap, BTreeSet};

use crate::db::{self, KeyKind, Table};
use crate::migration::script::{Action, Ddl, ParsedSql, Statement};
use crate::text::clauses::listed_columns;
use crate::text::clauses::{Assignment, Body};
use crate::text::name::SqlName;
use crate::text::table::CreateTable;

/// A table and one of its columns, as they are before the first statement.
pub(super) type Origin = (String, String);

pub(super) fn origin(table: &str, column: &str) -> Origin {
    (table.to_ascii_lowercase(), column.to_ascii_lowercase())
}

/// What a column holds after the statements.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Value {
    /// The column is new, and no statement sets it.
    Unset,
    Copy(Origin),
    /// This literal, in all rows.
    Constant(String),
    /// A copy, with this literal in some rows.
    Filled(Origin, String),
    /// The result of this function on a copy. Applying it twice changes nothing more.
    Normalised(Origin, String),
    Computed(BTreeSet<Origin>),
    /// It depends on random numbers or assigned ids, so a second run may give another value.
    Arbitrary(BTreeSet<Origin>),
}

impl Value {
    pub fn sources(&self) -> BTreeSet<Origin> {
        match self {
            Self::Unset | Self::Constant(_) => BTreeSet::new(),
            Self::Copy(source) | Self::Filled(source, _) | Self::Normalised(source, _) => {
                BTreeSet::from([source.clone()])
            }
            Self::Computed(sources) | Self::Arbitrary(sources) => sources.clone(),
        }
    }

    /// A value that is computed from both.
    fn combine(&self, other: &Self) -> Self {
        let sources = &self.sources() | &other.sources();
        if matches!((self, other), (Self::Arbitrary(_), _) | (_, Self::Arbitrary(_))) {
            Self::Arbitrary(sources)
        } else {
            Self::Computed(sources)
        }
    }

    /// Makes it the value of a column in which some rows have `other`.
    fn merge(&mut self, other: &Self) {
        if self != other {
            *self = self.combine(other);
        }
    }
}

#[derive(Clone)]
struct Column {
    name: SqlName,
    value: Value,
    /// What further rows have, if a statement has computed them from this column.
    added: Option<Value>,
    is_generated: bool,
}

impl Column {
    fn new(name: &str, value: Value) -> Self {
        Self { name: name.to_ascii_lowercase().into(), value, added: None, is_generated: false }
    }
}

/// Which rows a table has, compared with the table that they come from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Rows {
    Empty,
    Same,
    /// All of them, and further ones.
    Extended,
    /// One of each group of equal rows.
    Distinct,
    #[default]
    Other,
}

/// A table, or the result of a query.
#[derive(Clone, Default)]
struct Relation {
    columns: Vec<Column>,
    rows: Rows,
    /// The name of its `INTEGER PRIMARY KEY`.
    id: Option<String>,
}

impl Relation {
    fn of(table: &Table, rows: Rows) -> Self {
        let describe = |column: &db::Column| {
            let value = match rows {
                Rows::Empty => Value::Unset,
                _ => Value::Copy(origin(&table.name, &column.name)),
            };
            Column { is_generated: column.generated, ..Column::new(&column.name, value) }
        };
        let id = (table.key_kind == KeyKind::Integer).then(|| &table.key[0].name);
        let columns = table.columns.iter().map(describe).collect();
        Self { columns, rows, id: id.map(|name| name.to_ascii_lowercase()) }
    }

    fn value(&self, name: &str) -> Option<&Value> {
        let found = self.columns.iter().find(|column| column.name == name);
        found.map(|column| &column.value)
    }

    fn column_mut(&mut self, name: &str) -> Option<&mut Column> {
        self.columns.iter_mut().find(|column| column.name == name)
    }

    /// The rows that were computed from the deleted ones may have taken their place.
    fn delete_some(&mut self) {
        self.rows = Rows::Other;
        for column in &mut self.columns {
            if let Some(added) = column.added.take() {
                column.value.merge(&added);
            }
        }
    }

    /// Follows the insertion of `result` into the columns `names`; into all if there are none.
    fn insert(&mut self, names: &[String], result: &Self, unknown: &Value) {
        let stored = self.columns.iter_mut().filter(|column| !column.is_generated);
        for (at, column) in stored.enumerate() {
            let named = names.iter().position(|name| name == column.name);
            let given = named.or(names.is_empty().then_some(at));
            let mut value = given.map_or(Value::Unset, |at| {
                result.columns.get(at).map_or(unknown, |given| &given.value).clone()
            });
            if self.id.as_deref() == Some(&column.name) && value.sources().is_empty() {
                value = Value::Arbitrary(BTreeSet::new());
            }
            match self.rows {
                Rows::Empty => column.value = value,
                // Further rows do not change what the existing ones mean.
                Rows::Same | Rows::Extended if matches!(column.value, Value::Copy(_)) => {
                    if value != column.value && value.sources().is_superset(&column.value.sources())
                    {
                        column.added = Some(value);
                    }
                }
                _ => column.value.merge(&value),
            }
        }

        self.rows = match self.rows {
            Rows::Empty => result.rows,
            Rows::Same => Rows::Extended,
            rows => rows,
        };
    }
}

/// Which of the two files is followed.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Direction {
    #[default]
    Up,
    /// Every assignment counts as a conversion: `SET n = n` says that `n` needs no other.
    Down,
}

/// The tables after a file.
#[derive(Clone, Default)]
pub(super) struct Flow {
    tables: BTreeMap<String, Relation>,
    direction: Direction,
    /// Whether a row of the result may depend on more than one earlier row.
    pub combines_rows: bool,
}

impl Flow {
    pub fn of<'t>(
        tables: impl Iterator<Item = &'t Table>,
        statements: &[Statement],
        direction: Direction,
    ) -> Self {
        let describe =
            |table: &Table| (table.name.to_ascii_lowercase(), Relation::of(table, Rows::Same));
        let mut flow =
            Self { tables: tables.map(describe).collect(), direction, combines_rows: false };

        for statement in statements {
            match &statement.action {
                Action::Schema(ddl) => _ = flow.change_schema(ddl, &statement.text),
                Action::Rows => flow.write(&statement.text),
                _ => {}
            }
        }
        flow
    }

    pub fn value(&self, table: &str, column: &str) -> Value {
        let known = self.table(table).and_then(|table| table.value(column));
        known.cloned().unwrap_or(Value::Computed(BTreeSet::new()))
    }

    pub fn rows(&self, table: &str) -> Rows {
        self.table(table).map_or(Rows::Other, |table| table.rows)
    }

    fn table(&self, name: &str) -> Option<&Relation> {
        self.tables.get(&name.to_ascii_lowercase())
    }

    fn table_mut(&mut self, name: &str) -> Option<&mut Relation> {
        self.tables.get_mut(&name.to_ascii_lowercase())
    }

    fn create(&mut self, name: &str, table: Relation, sql: &ParsedSql) {
        if self.table(name).is_none() || !sql.has_phrase("if not exists") {
            self.tables.insert(name.to_ascii_lowercase(), table);
        }
    }

    /// Returns `None` for a table that is not followed, such as a virtual one.
    fn change_schema(&mut self, ddl: &Ddl, sql: &ParsedSql) -> Option<()> {
        match ddl {
            Ddl::Create { kind, name } if kind == "table" => {
                self.create(name, Relation::of(&declared_table(sql)?, Rows::Empty), sql);
            }
            Ddl::Drop { kind, name } if kind == "table" => {
                self.tables.remove(&name.to_ascii_lowercase());
            }
            Ddl::RenameTable { from, to } => {
                let table = self.tables.remove(&from.to_ascii_lowercase())?;
                self.tables.insert(to.to_ascii_lowercase(), table);
            }
            Ddl::AddColumn { table, column } => {
                let is_generated = sql.has_clause("as");
                let added = Column { is_generated, ..Column::new(column, Value::Unset) };
                self.table_mut(table)?.columns.push(added);
            }
            Ddl::DropColumn { table, column } => {
                let columns = &mut self.table_mut(table)?.columns;
                columns.retain(|other| other.name != column);
            }
            Ddl::RenameColumn { table, from, to } => {
                self.table_mut(table)?.column_mut(from)?.name = to.to_ascii_lowercase().into();
            }
            Ddl::Create { .. } | Ddl::Drop { .. } | Ddl::Alter { .. } => {}
        }
        Some(())
    }

    fn write(&mut self, sql: &ParsedSql) {
        let clauses = sql.clauses();
        self.combines_rows |= select::combines_rows(sql);
        if let Body::Insert { select, create: Some(_), .. } = &clauses.body {
            let result = self.select(&ParsedSql::new(select.as_str()));
            return self.create(&clauses.table, result, sql);
        }

        let Some(mut table) = self.table(&clauses.table).cloned() else { return };
        match &clauses.body {
            Body::Update { sets, filter, .. } => {
                table = self.update(&table, sql, sets, filter.condition.as_deref());
            }
            Body::Delete(_) if sql.has_clause("where limit") => table.delete_some(),
            Body::Delete(_) => table.rows = Rows::Empty,
            Body::Insert { columns, select, .. } => {
                self.combines_rows |= table.rows != Rows::Empty;
                self.insert(&mut table, sql, columns, select);
            }
            Body::Values if table.rows == Rows::Same => table.rows = Rows::Extended,
            Body::Values => {}
        }
        if sql.has_phrase("do update") {
            self.upsert(&mut table, sql);
        }
        self.tables.insert(clauses.table.to_ascii_lowercase(), table);
    }

    fn update(
        &self,
        before: &Relation,
        sql: &ParsedSql,
        sets: &[Assignment],
        condition: Option<&str>,
    ) -> Relation {
        let mut after = before.clone();
        for set in sets {
            for name in &set.columns {
                let Some(column) = after.column_mut(name) else { continue };
                let text = format!("{} {}", set.value, condition.unwrap_or_default());
                let computed = self.computed(sql, &text);
                let plain = select::assigned_value(before, name, &set.value, condition);
                column.value = match plain.filter(|_| !sql.has_clause("from limit")) {
                    Some(value) if self.direction == Direction::Up => value,
                    _ if condition.is_some() => column.value.combine(&computed),
                    _ => computed,
                };
            }
        }
        if sql.clauses().replaces() {
            after.rows = Rows::Other;
        }
        after
    }

    fn insert(&self, table: &mut Relation, sql: &ParsedSql, columns: &str, select: &str) {
        let (clauses, unknown) = (sql.clauses(), self.computed(sql, sql));
        let mut result = self.select(&ParsedSql::new(format!("{} {select}", clauses.with)));
        if clauses.conflict.is_some() || sql.has_phrase("on conflict") {
            result.rows = Rows::Distinct;
        }
        if clauses.replaces() && table.rows != Rows::Empty {
            table.rows = Rows::Other;
        }

        table.insert(&listed_columns(columns), &result, &unknown);
    }

    /// Follows `DO UPDATE SET`. A row of `VALUES` that only replaces a cell converts nothing.
    fn upsert(&self, table: &mut Relation, sql: &ParsedSql) {
        let unknown = self.computed(sql, sql);
        for set in sql.assignments() {
            let value = ParsedSql::new(set.value);
            let tokens = value.tokens();
            let reads_row = tokens.all().any(|at| {
                let is_proposed = tokens.is(at.wrapping_sub(1), ".")
                    && tokens.name(at.wrapping_sub(2)) == "excluded";
                table.value(&tokens.name(at)).is_some() && !is_proposed
            });
            if !reads_row && sql.inserts_values() {
                continue;
            }
            for name in &set.columns {
                if let Some(column) = table.column_mut(name) {
                    column.value = column.value.combine(&unknown);
                }
            }
        }
    }

    /// The value of `expression`: it may read each column that it names, of each table that
    /// `statement` names.
    fn computed(&self, statement: &ParsedSql, expression: &str) -> Value {
        let expression = ParsedSql::new(expression);
        let start = if expression.is_random() { Value::Arbitrary } else { Value::Computed };
        let (tables, columns) = (select::names(statement), select::names(&expression));

        let read = tables.iter().filter_map(|name| self.tables.get(name));
        read.flat_map(|table| &table.columns)
            .filter(|column| columns.contains(column.name.as_str()))
            .fold(start(BTreeSet::new()), |value, column| value.combine(&column.value))
    }
}

/// The table that a `CREATE TABLE` declares; `None` if it is virtual.
fn declared_table(sql: &ParsedSql) -> Option<Table> {
    let CreateTable { name, body, .. } = CreateTable::parse(sql)?;
    let conn = db::open_in_memory().ok()?;
    db::absent::imitate(&conn, &format!("CREATE TABLE {} {body}", db::quote::ident(&name))).ok()?;
    Table::read_to_index(&conn, &name).ok()
}
