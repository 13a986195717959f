//! What one row holds, as it is shown to people.

use rusqlite::{Connection, params_from_iter};
use serde::Serialize;
use serde_json::{Map, Value};

use crate::db::quote::{ident, list};
use crate::db::{Datum, DbError, Sql, Table, to_json};

/// Bytes of a text or blob that are shown.
const VALUE_BYTES: usize = 200;

/// What a replica holds of one row; long texts and blobs are cut.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Held {
    /// The cell; of a set the array of its adds.
    pub cell: Value,
    /// The columns that the expression reads.
    pub sources: Map<String, Value>,
}

/// The value; a long one is cut.
pub(crate) fn shown(mut datum: Datum) -> Value {
    if let Datum::Text(bytes) | Datum::Blob(bytes) = &mut datum
        && bytes.len() > VALUE_BYTES
    {
        let text = std::str::from_utf8(bytes).ok();
        bytes.truncate(text.map_or(VALUE_BYTES, |text| text.floor_char_boundary(VALUE_BYTES)));
        if matches!(datum, Datum::Text(_)) {
            return match to_json(&datum) {
                Value::String(text) => Value::String(format!("{text}...")),
                other => other,
            };
        }
    }
    to_json(&datum)
}

/// These columns of the row with that key; of rows that share a key, one of them.
pub(crate) fn contents(
    conn: &Connection,
    table: &Table,
    (sources, cell): (&[String], Option<&String>),
    key: &[Datum],
) -> Result<Option<Held>, DbError> {
    let columns = sources.iter().chain(cell).map(|name| ident(name)).chain(["NULL".to_owned()]);
    let (columns, is_key) = (list(columns), table.key_match_sql());
    let sql = format!("SELECT {columns} FROM {} WHERE {is_key} LIMIT 1", table.sql());
    let parameters = params_from_iter(key);
    conn.first("look at a row that differs", &sql, parameters, |row| {
        let value = |i: usize| Ok::<_, rusqlite::Error>(shown(row.get(i)?));
        let named = sources.iter().enumerate().map(|(i, name)| Ok((name.clone(), value(i)?)));
        let named = named.collect::<rusqlite::Result<_>>()?;
        Ok(Held { sources: named, cell: value(sources.len())? })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_values_are_cut_where_a_character_ends() {
        let long = Datum::Text("\u{e9}".repeat(300).into_bytes());
        assert_eq!(shown(long), Value::String(format!("{}...", "\u{e9}".repeat(100))));
        assert_eq!(shown(Datum::Text(vec![b'a'; 200])), Value::String("a".repeat(200)));
        assert_eq!(shown(Datum::Blob(vec![0; 201]))["blob"], "00".repeat(200));
    }
}
