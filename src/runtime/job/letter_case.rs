//! Reads from the application's indexes whether its `SQLite` converts the case of letters beyond ASCII, as with ICU.

use rusqlite::{Connection, params_from_iter};

use super::btree::twin::Index;
use crate::db::application::letters::Folding;
use crate::db::application::values::list_evaluated;
use crate::db::quote::{all, ident, list};
use crate::db::schema::{Object, Objects};
use crate::db::sql_tokens::tokens;
use crate::db::{self, Datum, DbError, Sql, Table};

const WHAT: &str = "search an index for letters beyond ASCII";
/// The rows with such letters that are searched for, for each column.
const ROWS_MAX: usize = 50;

/// What the indexes show.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LetterCase {
    /// The entries of this index differ from ours for such letters.
    Converted(String),
    /// An index has left them as they are.
    Kept,
    Unknown,
}

impl LetterCase {
    pub fn read(conn: &Connection) -> Result<Self, DbError> {
        let mut known = Self::Unknown;
        for index in Objects::indexes(conn).of_application().defined().all()? {
            match Self::read_index(conn, &index) {
                Ok(Self::Unknown) | Err(DbError::Unusable { .. }) => {}
                Ok(Self::Kept) => known = Self::Kept,
                // Only the application can evaluate this index.
                Err(error) if error.is_statement_error() => {}
                other => return other,
            }
        }
        Ok(known)
    }

    fn read_index(conn: &Connection, object: &Object) -> Result<Self, DbError> {
        let create = db::definition(conn, "table", &object.table)?.unwrap_or_default();
        let (create, sql) = (tokens(&create), tokens(object.definition()));
        let mut known = Self::Unknown;
        for folding in list_evaluated(&create, &sql).into_iter().flat_map(Folding::list) {
            let table = Table::read_to_index(conn, &object.table)?;
            let index = Index::read(conn, &table.name, object)?;
            let key: Vec<String> = table.scan.terms.iter().map(|term| term.sql.clone()).collect();
            let names = folding.names().map(|name| name.trim_matches('"'));
            for column in names.filter_map(|name| table.column(name)) {
                let rows = folding.find_rows(conn, (&table.name, &column.name), &key, ROWS_MAX)?;
                let mut misses = 0;
                for row in &rows {
                    misses += usize::from(!has_our_entry(conn, &table, &index, row)?);
                }
                // ICU converts every such text, so fewer misses have another cause. But most texts give the
                // same result of LIKE, or of a condition, in every build.
                let shows_each_row = folding.function != "like" && index.condition.is_none();
                if misses > 0 && (misses == rows.len() || !shows_each_row) {
                    return Ok(Self::Converted(index.name));
                }
                if misses == 0 && !rows.is_empty() && shows_each_row {
                    known = Self::Kept;
                }
            }
        }
        Ok(known)
    }
}

/// Whether `index` has the entry that we compute for the row at `key`, or none if we compute none.
fn has_our_entry(
    conn: &Connection,
    table: &Table,
    index: &Index,
    key: &[Datum],
) -> Result<bool, DbError> {
    let (name, is_at) = (table.sql(), table.scan.is_at());
    let condition = index.condition.as_deref().unwrap_or("1");
    let terms = || index.terms.iter().map(|(sql, _)| sql.clone());
    let compute = format!(
        "SELECT iif(({condition}\n), 1, 0), {} FROM main.{name} NOT INDEXED WHERE {is_at}",
        list(terms())
    );
    let Some(computed) = conn.first(WHAT, &compute, params_from_iter(key), db::cells)? else {
        return Ok(true);
    };
    // SQLite does not evaluate the condition of a partial index for a row that it finds there.
    let search = format!(
        "SELECT 1 FROM main.{name} INDEXED BY {} WHERE {is_at} AND {} AND ({condition}\n)",
        ident(&index.name),
        all(terms().zip(key.len() + 1..).map(|(sql, at)| format!("{sql} IS ?{at}")))
    );
    let is_found = conn.has(WHAT, &search, params_from_iter(key.iter().chain(&computed[1..])))?;
    Ok(is_found == (computed[0] == Datum::Integer(1)))
}
