//! Keeps a table unique during the rollback of a file that has replaced one unique index by another.
//!
//! The former index returns in the transaction that drops the file's, before any row. The rows between two statements
//! need not fit it, so a log that has such a state is undone in one transaction instead.

use rusqlite::Connection;

use crate::analyse::Verb;
use crate::db::schema::Object;
use crate::db::{DbError, Sql};
use crate::migration::script::ParsedSql;
use crate::runner::log::block::{Shape, Tables};
use crate::runner::log::schema_undo::Inverse;
use crate::statement::ledger::Ledger;
use crate::text::index::CreateIndex;
use crate::text::name::SqlName;

/// A unique index that the file has dropped.
pub(super) struct FormerIndex<'u> {
    /// The record that creates it again.
    id: i64,
    pub sql: &'u str,
    table: SqlName,
    /// The columns that it names.
    columns: Vec<String>,
}

/// The definition of the unique index that `inverse` creates.
pub(super) fn created_by(inverse: &Inverse) -> Option<(&str, CreateIndex<'_>)> {
    let Inverse::Execute(statements) = inverse else { return None };
    let sql = statements.first()?;
    Some((sql, CreateIndex::parse(sql).filter(|index| index.is_unique)?))
}

/// Whether `index` is unique, and its table lacks a former unique index that `undos` have yet to create. It must then stay
/// until its turn, or the application could store duplicates meanwhile.
pub(super) fn is_last_guard(undos: &[(i64, Inverse)], index: &Object) -> bool {
    let mut former = undos.iter().filter_map(|(_, inverse)| created_by(inverse));
    CreateIndex::parse(index.definition()).is_some_and(|own| own.is_unique)
        && former.any(|(_, former)| former.table == index.table)
}

/// The indexes that the one which record `id` drops has replaced: unique ones that share a column with it.
pub(super) fn list_replaced<'u>(
    conn: &Connection,
    undos: &'u [(i64, Inverse)],
    id: i64,
    name: &str,
) -> Result<Vec<FormerIndex<'u>>, DbError> {
    let earlier = undos.iter().filter(|(at, _)| (1..id).contains(at));
    let candidates: Vec<_> =
        earlier.filter_map(|(at, one)| Some((*at, created_by(one)?))).collect();
    let present = if candidates.is_empty() { None } else { Object::named(conn, name)? };
    let own = present.as_ref().and_then(|index| CreateIndex::parse(index.definition()));
    let Some(own) = own.filter(|index| index.is_unique) else { return Ok(Vec::new()) };
    let mut tables = Tables::default();
    let Some(table) = tables.get(conn, &own.table)? else { return Ok(Vec::new()) };
    let is_its = |name: &str| name == table.name;

    let mut replaced = Vec::new();
    for (former, (sql, index)) in candidates {
        let mut columns: Vec<String> =
            table.columns.iter().map(|one| one.name.to_string()).collect();
        let body = ParsedSql::new(index.body);
        columns.retain(|name| body.mentions(&[name]));
        let names: Vec<&str> = columns.iter().map(String::as_str).collect();
        // The file may have created that index itself, or have changed what its names mean.
        let is_unfit = |(at, inverse): &(i64, Inverse)| match inverse.rename() {
            Some(it) => (former..id).contains(at) && is_its(it.table.as_ref().unwrap_or(&it.from)),
            None => *at < former && inverse.dropped_index().is_some_and(|it| it == index.name),
        };
        if is_its(&index.table)
            && ParsedSql::new(own.body).mentions(&names)
            && !undos.iter().any(is_unfit)
        {
            replaced.push(FormerIndex { id: former, sql, table: table.name.clone(), columns });
        }
    }
    Ok(replaced)
}

/// Whether several statements have changed the entries of a replaced index while the table had neither index.
pub(super) fn has_unchecked_state(
    conn: &Connection,
    ledger: &Ledger,
    undos: &[(i64, Inverse)],
) -> Result<bool, DbError> {
    for (id, name) in undos.iter().filter_map(|(id, one)| Some((*id, one.dropped_index()?))) {
        for former in list_replaced(conn, undos, id, name)? {
            let changes = |shape: &Shape| {
                shape.table.as_str() == former.table.as_str()
                    && (shape.verb != Verb::Update
                        || former.columns.iter().any(|name| shape.has_column(name)))
            };
            let is_between = format!("id BETWEEN {} AND {id}", former.id);
            let sql = format!(
                "SELECT DISTINCT position FROM {} WHERE kind = 'rows' AND {is_between}",
                ledger.table("undo")
            );
            let mut statements = 0;
            for position in conn.all("read the undo log", &sql, [], |row| row.get::<_, i64>(0))? {
                let condition = format!("{is_between} AND position = {position}");
                statements +=
                    u32::from(ledger.read_shapes(conn, &[], &condition)?.iter().any(changes));
            }
            if statements > 1 {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
