//! FTS5 tables. A slice has an ordinary table, the *stand-in*, in place of one that the file creates or rebuilds.
//!
//! The writes to any other FTS5 table cannot be tracked. [`triggers`] finds the updates that leave it alone, and [`refill`]
//! computes it from the table that it [mirrors](mirror).

mod mirror;
mod refill;
mod table;
mod triggers;

pub use self::refill::why_not_copied;
pub(super) use self::refill::{
    Refill, Refills, Triggers, find_refills, leave_out_refilled_triggers, needed_refills,
};
use self::table::Command;
pub use self::table::{Mirror, Search};
pub(super) use self::triggers::leave_out_idle_triggers;
use super::context::Catalog;
use super::model::{Kind, Object, TableShape};
use crate::db::{DbError, Doing};
use crate::lineage::index_types::ObjectId;
use crate::migration::script::ParsedSql;
use crate::text::clauses::{Body, Filter};

const WHAT: &str = "rehearse a change of the schema";

/// The `CREATE TABLE` and the shape of the ordinary table that slices have in place of the FTS5 table `name`.
pub(crate) fn stand_in(search: &Search, name: &str) -> Result<(ParsedSql, TableShape), DbError> {
    let (sql, apart) = (search.stand_in(name), crate::db::open_in_memory().doing(WHAT)?);
    apart.execute_batch(&sql).doing(WHAT)?;
    Ok((ParsedSql::new(sql), TableShape::read(&apart, name)?))
}

/// Treats an existing FTS5 table as a new one if `sql` rebuilds it from another table, or empties it
/// and `is_filled_later`. Then returns the `CREATE TABLE` of its stand-in.
pub(crate) fn adopt_rebuilt_index(
    catalog: &mut Catalog<'_>,
    at: ObjectId,
    sql: &ParsedSql,
    is_filled_later: bool,
) -> Result<Option<ParsedSql>, DbError> {
    let definition = catalog.definition("table", &catalog.objects[at].name)?.unwrap_or_default();
    let object = &catalog.objects[at];
    let is_rebuilt = |search: &Search| matches!(search.command(&object.name, sql), Some(Command::Rows(all)) if all.len() == 2);
    let is_emptied = |search: &Search| match &sql.clauses().body {
        Body::Delete(filter) => search.has_content && *filter == Filter::default(),
        Body::Values => !search.has_content && sql.is_command("delete-all"),
        Body::Update { .. } | Body::Insert { .. } => false,
    };
    Search::read(&definition)
        .filter(|search| is_rebuilt(search) || is_filled_later && is_emptied(search))
        .map_or(Ok(None), |search| adopt_index(catalog, at, search))
}

/// Treats an existing FTS5 table as a new one. Returns the `CREATE TABLE` of its stand-in, unless it has one.
pub(crate) fn adopt_index(
    catalog: &mut Catalog<'_>,
    at: ObjectId,
    mut search: Search,
) -> Result<Option<ParsedSql>, DbError> {
    let object = &mut catalog.objects[at];
    let Kind::Foreign = object.kind else { return Ok(None) };
    if let Some(name) = &object.former_name {
        search.read_options(catalog.live, name)?;
    }
    let (sql, shape) = stand_in(&search, &object.name)?;
    let former_name = object.former_name.take();
    *object =
        Object { former_name, ..Object::new(&object.name, Kind::Search(search), Some(shape)) };
    Ok(Some(sql))
}

/// The statements that do in a slice what `sql` does to `object`. They differ from `sql` only for a command of FTS5.
pub(crate) fn translate_command(object: &mut Object, sql: ParsedSql) -> Vec<ParsedSql> {
    let Kind::Search(search) = &mut object.kind else { return vec![sql] };
    match search.command(&sql.clauses().table, &sql) {
        None => vec![sql],
        Some(Command::Rows(statements)) => statements.into_iter().map(ParsedSql::new).collect(),
        Some(Command::Configure(options)) => {
            search.options.extend(options);
            Vec::new()
        }
    }
}
