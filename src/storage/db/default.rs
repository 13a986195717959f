//! What a cell holds if an insert does not name its column, or its row is older than the column. `SQLite` itself says it.

use super::{Affinity, Datum};

/// The value that a column of this affinity stores for the SQL text of its DEFAULT: NULL without
/// one, and `None` if rows may get different values (`CURRENT_TIMESTAMP`, `random()`).
pub fn default_value(affinity: Affinity, default: Option<&str>) -> Option<Datum> {
    let Some(text) = default else { return Some(Datum::Null) };
    let declared = affinity.declaration();
    // ALTER TABLE takes no default that may differ, and no expression in parentheses; what a
    // generated column takes is the same for every row.
    [
        format!(
            "CREATE TABLE t (k INTEGER PRIMARY KEY); INSERT INTO t VALUES (1);
             ALTER TABLE t ADD COLUMN c {declared} DEFAULT {text}\n"
        ),
        format!(
            "CREATE TABLE t (k INTEGER PRIMARY KEY, c {declared} AS (\n{text}\n) STORED);
             INSERT INTO t (k) VALUES (1)"
        ),
    ]
    .iter()
    .find_map(|schema| {
        let conn = crate::db::open_in_memory().ok()?;
        conn.execute_batch(schema).ok()?;
        let value: Datum = conn.query_row("SELECT c FROM t", [], |row| row.get(0)).ok()?;
        // Statements hold it as a literal, which no text with a NUL character has.
        let literal = format!("SELECT {value}");
        let read: Datum = conn.query_row(&literal, [], |row| row.get(0)).ok()?;
        (read == value).then_some(value)
    })
}

/// What `SQLite` shows for such a column in a record that lacks it. It does not evaluate an expression for that, so this
/// is NULL for `DEFAULT (json_array())`. Returns `None` if it does not accept the text.
pub(crate) fn value_in_older_rows(affinity: Affinity, default: Option<&str>) -> Option<Datum> {
    let Some(text) = default else { return Some(Datum::Null) };
    // The text has lost its parentheses. Only a bare name, which stands for a string, must not get them back.
    [format!("(\n{text}\n)"), format!("{text}\n")].iter().find_map(|default| {
        let table = format!("CREATE TABLE t (k, c {} DEFAULT {default})", affinity.declaration());
        let conn = crate::db::open_in_memory().ok()?;
        conn.prepare(&table).ok()?;
        let older = "CREATE TABLE t (k); INSERT INTO t VALUES (1); PRAGMA writable_schema = ON";
        conn.execute_batch(older).ok()?;
        conn.execute("UPDATE sqlite_schema SET sql = ?1", [table]).ok()?;
        conn.execute_batch("PRAGMA writable_schema = RESET").ok()?;
        conn.query_row("SELECT c FROM t", [], |row| row.get(0)).ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_default_is_what_the_column_stores_and_the_same_for_every_row() {
        let text = |text: &str| Some(Datum::Text(text.into()));
        let cases = [
            (Affinity::Text, "''", text("")),
            (Affinity::Text, "\"\"", text("")),
            (Affinity::Text, "unnamed", text("unnamed")),
            (Affinity::Text, "0", text("0")),
            (Affinity::Text, "'a' || 'b' -- why", text("ab")),
            (Affinity::Integer, "'7'", Some(Datum::Integer(7))),
            (Affinity::Integer, "-1", Some(Datum::Integer(-1))),
            (Affinity::Integer, "true", Some(Datum::Integer(1))),
            (Affinity::Real, "0", Some(Datum::Real(0.0))),
            (Affinity::Numeric, "'1.5'", Some(Datum::Real(1.5))),
            (Affinity::Blob, "x'00ff'", Some(Datum::Blob(vec![0, 255]))),
            (Affinity::Blob, "NULL", Some(Datum::Null)),
            (Affinity::Text, "CURRENT_TIMESTAMP", None),
            (Affinity::Text, "datetime('now')", None),
            (Affinity::Integer, "random()", None),
            (Affinity::Text, "a_function_of_the_application()", None),
            (Affinity::Text, "char(0)", None),
        ];
        for (affinity, default, value) in cases {
            assert_eq!(default_value(affinity, Some(default)), value, "{default}");
        }
        assert_eq!(default_value(Affinity::Text, None), Some(Datum::Null));
    }

    #[test]
    fn an_older_row_shows_a_literal_default_and_null_for_an_expression() {
        let text = |text: &str| Datum::Text(text.into());
        for (affinity, default, value) in [
            (Affinity::Text, "unnamed", text("unnamed")),
            (Affinity::Text, "\"quoted\"", text("quoted")),
            (Affinity::Text, "7 -- why", text("7")),
            (Affinity::Real, "-2", Datum::Real(-2.0)),
            (Affinity::Blob, "CAST('5' AS INT)", Datum::Integer(5)),
            (Affinity::Text, "json_array()", Datum::Null),
            (Affinity::Integer, "1 + 2", Datum::Null),
            (Affinity::Text, "'a' COLLATE NOCASE", Datum::Null),
            (Affinity::Text, "CURRENT_TIMESTAMP", Datum::Null),
        ] {
            assert_eq!(value_in_older_rows(affinity, Some(default)), Some(value), "{default}");
        }
    }
}
