//! Lets all slices agree on the random values that other rows read, such as the ids of a new parent table.
//!
//! A statement is [seeded](crate::connection::seeded) if a key of each of its tables tells its rows apart. It is then
//! traced like any statement without random values, so the tracing also decides whether all slices agree on those keys.

use rusqlite::Connection;
use sqlite3_parser::ast::{InsertBody, OneSelect, Stmt};

use super::context::{Catalog, Functions};
use super::model::{Kind, Object};
use super::syntax::{NamedTable, unquoted};
use super::volatile::{check_random, outermost_values};
use crate::connection::seeded::Seeding;
use crate::db::quote::ident;
use crate::db::{DbError, KeyKind, Sql};
use crate::lineage::facts::Facts;
use crate::migration::script::ParsedSql;

/// The secret of one cut-over from which its random values derive, as a list of SQL values.
#[derive(Clone)]
pub struct Seed(String);

impl Seed {
    /// The seed in `facts`, which get a new one if they have none.
    pub fn read_or_draw(conn: &Connection, facts: &mut Facts) -> Result<Self, DbError> {
        // The stored format needs large numbers, so each word has 52 random bits below a set one.
        let sql = "SELECT (random() & ((1 << 52) - 1)) | (1 << 52)";
        let draw = || conn.value::<u64>("draw a seed", sql, []);
        let words = match facts.seed {
            Some(words) => words,
            None => *facts.seed.insert([draw()?, draw()?, draw()?]),
        };
        Ok(Self(words.map(|word| word.to_string()).join(", ")))
    }
}

/// How `sql`, which is operation number `operation`, is seeded. `None` if it keeps its random calls.
pub(super) fn find_seeding(
    catalog: &mut Catalog<'_>,
    functions: &Functions,
    sql: &ParsedSql,
    operation: usize,
) -> Option<Seeding> {
    let Seed(seed) = catalog.seed.clone().filter(|_| sql.is_random())?;
    let tree = catalog.parse(sql).ok()?;
    check_random(functions, sql, outermost_values(functions, tree)).ok()?;
    // `CREATE TABLE .. AS` names a column without an alias after its text.
    let (_, target) = catalog.find_table(&sql.clauses().table).ok()?;
    if target.columns.iter().any(|column| column.name.contains('(')) {
        return None;
    }
    let mut arguments = vec![seed, operation.to_string()];
    for table in row_tables(tree)? {
        let (object, _) = catalog.find_table(&unquoted(table.name.name.0)).ok()?;
        let key = identifying_key(&catalog.objects[object])?;
        arguments.extend(key.iter().map(|column| format!("{}.{column}", ident(&table.alias))));
    }
    let seeding = Seeding { arguments };
    catalog.scratch.prepare(&seeding.apply(sql)).is_ok().then_some(seeding)
}

/// The tables of which each combination of rows gives at most one written row.
fn row_tables<'a>(tree: &'a Stmt<'a>) -> Option<Vec<NamedTable<'a>>> {
    match tree {
        Stmt::Update { with: None, tbl_name: name, .. } => {
            let alias = unquoted(name.alias.as_ref().unwrap_or(&name.name).0);
            Some(vec![NamedTable { name, alias }])
        }
        Stmt::Insert { with: None, body: InsertBody::Select(select, None), .. }
            if select.with.is_none() && select.body.compounds.is_none() =>
        {
            match &select.body.select {
                OneSelect::Select { from: Some(from), .. } => NamedTable::all_of(from),
                _ => Some(Vec::new()),
            }
        }
        _ => None,
    }
}

/// The SQL for the columns of a unique key without NULLs, whose values are those of the file in one go.
pub(super) fn identifying_key(object: &Object) -> Option<Vec<String>> {
    let shape = object.shape.as_ref().filter(|_| matches!(object.kind, Kind::Table))?;
    let is_stable = |at: &usize| {
        let is_hidden = shape.table.key_kind == KeyKind::Rowid && shape.rowid() == Some(*at);
        let mut values = object.parts.iter().map(|part| &part.values[*at]);
        shape.columns[*at].is_not_null
            && !(is_hidden && object.is_filled)
            && values.all(|value| !value.is_assigned && !value.is_random)
    };
    let key = shape.plain_unique_keys().find(|key| key.iter().all(is_stable))?;
    Some(key.iter().map(|at| shape.column_sql(*at)).collect())
}
