//! A few rows before and after a column change, so that a wrong expression shows before the run.

use rusqlite::{Connection, params_from_iter};
use serde::Serialize;
use serde_json::{Map, Value};

use crate::db::quote::{ident, list};
use crate::db::{DbError, Position, Sql};
use crate::derived::kind::column::Target;
use crate::derived::kind::column::owner::Filter;
use crate::derived::kind::contents::shown;

/// How many rows are shown.
const ROWS: usize = 3;

/// One row that a run would fill. Long values are shortened.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Example {
    /// The key columns, by name.
    pub key: Map<String, Value>,
    /// The other columns that the value reads, by name.
    pub sources: Map<String, Value>,
    /// The cell now; null if the column does not exist yet.
    pub before: Value,
    /// The cell after the run.
    pub after: Value,
}

/// Fills the first rows of the plan's sample that a run would fill, and returns them. Rows whose
/// expression fails are left out; the plan reports those separately.
pub(super) fn examples(sample: &Connection, target: &Target) -> Result<Vec<Example>, DbError> {
    let what = "preview some rows";
    let (table, column) = (&target.table, target.column_sql());
    let mut names: Vec<&str> = table.key.iter().map(|key| key.name.as_str()).collect();
    names.extend(
        target
            .sources
            .iter()
            .map(String::as_str)
            .filter(|name| table.key.iter().all(|k| k.name != **name)),
    );
    let derives = Target { strategy: crate::job::state::Strategy::Derive, ..target.clone() };
    let open = if target.overwrite { "1".to_owned() } else { target.is_empty(&column) };
    let candidates = format!(
        "SELECT {}, {column}, {} FROM {} WHERE {open}{} LIMIT 1000",
        table.scan.columns(),
        list(names.iter().map(|name| ident(name))),
        table.sql(),
        derives.unclaimed(Filter::ALL)
    );
    let terms = table.scan.terms.len();
    let rows = sample.all(what, &candidates, [], |row| {
        let mut cells = names
            .iter()
            .zip(terms + 1..)
            .map(|(name, at)| Ok::<_, rusqlite::Error>(((*name).to_owned(), shown(row.get(at)?))));
        let key = cells.by_ref().take(table.key.len()).collect::<Result<_, _>>()?;
        let (sources, before) = (cells.collect::<Result<_, _>>()?, shown(row.get(terms)?));
        Ok((Position::from_row(row, terms)?, Example { key, sources, before, after: Value::Null }))
    })?;
    let chosen = target.filter.as_ref().map_or(String::new(), |sql| format!(" AND (\n{sql}\n)"));
    let fill = target.set(&target.derived(), &(table.scan.is_at() + &chosen));
    let fill = format!("{fill} RETURNING {column}");
    let mut examples = Vec::new();
    for (at, example) in rows {
        match sample.first(what, &fill, params_from_iter(&at.0), |row| row.get(0)) {
            Err(error) if error.is_row_error() => {}
            after => {
                examples.extend(after?.map(|after| Example { after: shown(after), ..example }));
            }
        }
        if examples.len() == ROWS {
            break;
        }
    }
    Ok(examples)
}
