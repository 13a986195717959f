//! Predicts how a column's affinity converts a value when it is stored.

use rusqlite::Connection;
use rusqlite::types::{ToSqlOutput, ValueRef};

use super::{Affinity, Datum, DbError, Sql, Table};

impl Affinity {
    /// The condition that two values of a column with this affinity are identical. `IS` alone takes 5
    /// for 5.0, and a column without an affinity can hold both.
    #[doc(hidden, alias = "internal")]
    pub fn identical_sql(self, left: &str, right: &str) -> String {
        let is_equal = format!("{left} IS {right} COLLATE BINARY");
        if self == Self::Blob {
            format!("{is_equal} AND typeof({left}) = typeof({right})")
        } else {
            is_equal
        }
    }

    /// The condition that `cell` differs from what storing `value` would leave in it.
    ///
    /// The column's affinity converts the value, once a `+` has taken off one that the value may
    /// have by itself; the one conversion that a comparison does not make is that of large integers,
    /// and of text that holds them, to REAL.
    #[doc(hidden, alias = "internal")]
    pub fn differs_sql(self, cell: &str, value: &str) -> String {
        let differs = format!("{cell} COLLATE BINARY IS NOT +{value}");
        match self {
            Self::Real => format!(
                "({differs} AND NOT (+{value} IS CAST(+{value} AS NUMERIC) \
                 AND {cell} IS CAST(+{value} AS REAL)))"
            ),
            Self::Integer | Self::Text | Self::Blob | Self::Numeric => differs,
        }
    }

    /// The value that a column with this affinity stores for `value`; `None` if it stores it unchanged. Conversions
    /// between text and floating point numbers are left to `SQLite`.
    #[inline]
    #[expect(clippy::cast_precision_loss, reason = "SQLite rounds in the same way")]
    #[expect(clippy::cast_possible_truncation, reason = "the result is compared with the number")]
    #[expect(clippy::float_cmp, reason = "the conversion must be exact")]
    #[doc(hidden, alias = "internal")]
    pub fn convert(self, conn: &Connection, value: ValueRef<'_>) -> Result<Option<Datum>, DbError> {
        let ask = |sql| conn.value::<Datum>("convert a value", sql, [ToSqlOutput::Borrowed(value)]);
        Ok(match (self, value) {
            (Self::Real, ValueRef::Integer(i)) => Some(Datum::Real(i as f64)),
            // A whole number is stored as an integer, which has no negative zero.
            (Self::Real, ValueRef::Real(r)) => Some(Datum::Real(r + 0.0)),
            (Self::Integer | Self::Numeric, ValueRef::Real(r)) => {
                let i = r as i64;
                (i as f64 == r && i != i64::MIN && i != i64::MAX).then_some(Datum::Integer(i))
            }
            (Self::Text, ValueRef::Integer(i)) => Some(Datum::Text(i.to_string().into_bytes())),
            (Self::Text, ValueRef::Real(_)) => Some(ask("SELECT CAST(?1 AS TEXT)")?),
            (Self::Integer | Self::Numeric | Self::Real, ValueRef::Text(_)) => {
                match ask("SELECT CASE WHEN ?1 = CAST(?1 AS NUMERIC) THEN CAST(?1 AS NUMERIC) END")?
                {
                    Datum::Null => None,
                    number => self.convert(conn, number.as_ref())?.or(Some(number)),
                }
            }
            _ => None,
        })
    }
}

impl Table {
    /// The affinity of a column. A name that is no column stands for the rowid.
    #[doc(hidden, alias = "internal")]
    pub fn affinity_of(&self, column: &str) -> Affinity {
        let declared = self.column(column);
        declared.map_or(Affinity::Integer, |one| Affinity::of(&one.type_name, self.strict))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::db::encoded;

    #[test]
    fn the_prediction_is_what_sqlite_stores() {
        let conn = Connection::open_in_memory().expect("a database");
        let values = "NULL; 7; 9007199254740993; 3.0; -0.0; 0.1; 1e19; -9223372036854775808.0; '12'; ' 12 '; \
                      '1.50'; '3.0'; '1e3'; '12x'; ''; '2026-01-02'; x'31'";
        for declared in ["INT", "TEXT", "BLOB", "REAL", "NUMERIC"] {
            let table = format!("DROP TABLE IF EXISTS t; CREATE TABLE t (c {declared})");
            conn.execute_batch(&table).expect("a table");
            for sql in values.split(';') {
                conn.execute_batch(&format!("DELETE FROM t; INSERT INTO t VALUES ({sql})"))
                    .expect("a row");
                let read =
                    |what: &str| conn.value::<Datum>("read", &format!("SELECT {what} FROM t"), []);
                let (value, stored) = (read(sql).expect("the value"), read("c").expect("the cell"));
                let predicted = Affinity::of(declared, false).convert(&conn, value.as_ref());
                let predicted = predicted.expect("a prediction").unwrap_or(value);
                assert_eq!(encoded(&[predicted]), encoded(&[stored]), "{sql} as {declared}");
            }
        }
    }
}
