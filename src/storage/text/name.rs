//! The name of something in a database.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Deref;

use serde::{Deserialize, Serialize};

/// The name of a table, column, index, trigger, alias, collation or function, without quotes. It keeps its spelling, but
/// compares, hashes and sorts as in `SQLite`, which ignores the case of ASCII letters. Compare [`Self::as_str`] where the
/// spelling matters.
///
/// It must not implement `Borrow<str>`, because a `str` hashes and sorts by its spelling.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SqlName(String);

impl SqlName {
    /// The name as it is spelled.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    fn folded_bytes(&self) -> impl Iterator<Item = u8> {
        self.0.bytes().map(|byte| byte.to_ascii_lowercase())
    }
}

impl Deref for SqlName {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl AsRef<str> for SqlName {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

impl From<String> for SqlName {
    fn from(name: String) -> Self {
        Self(name)
    }
}

impl From<&str> for SqlName {
    fn from(name: &str) -> Self {
        Self(name.to_owned())
    }
}

impl From<SqlName> for String {
    fn from(name: SqlName) -> Self {
        name.0
    }
}

impl fmt::Display for SqlName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, formatter)
    }
}

impl fmt::Debug for SqlName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, formatter)
    }
}

/// Implements `==` between a name and each of these types, in both directions.
macro_rules! compare {
    ($($name:ty: $($other:ty),+;)+) => {$($(
        impl PartialEq<$other> for $name {
            fn eq(&self, other: &$other) -> bool {
                self.0.eq_ignore_ascii_case(other)
            }
        }

        impl PartialEq<$name> for $other {
            fn eq(&self, name: &$name) -> bool {
                name.0.eq_ignore_ascii_case(self)
            }
        }
    )+)+};
}

compare! {
    SqlName: str, &str, String, &String, &SqlName;
    &SqlName: String;
}

impl PartialEq for SqlName {
    fn eq(&self, other: &Self) -> bool {
        self.0.eq_ignore_ascii_case(other)
    }
}

impl Eq for SqlName {}

impl Ord for SqlName {
    fn cmp(&self, other: &Self) -> Ordering {
        self.folded_bytes().cmp(other.folded_bytes())
    }
}

impl PartialOrd for SqlName {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Hash for SqlName {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_usize(self.0.len());
        self.folded_bytes().for_each(|byte| state.write_u8(byte));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn names_compare_as_in_sqlite_and_keep_their_spelling() {
        let conn = rusqlite::Connection::open_in_memory().expect("memory");
        let sql = "SELECT (?1 > ?2 COLLATE NOCASE) - (?1 < ?2 COLLATE NOCASE)";
        let texts = ["users", "Users", "user", "_a", "Zone", "\u{e9}", "\u{c9}", ""];
        for left in texts {
            let name = SqlName::from(left);
            assert_eq!(format!("{name} {name:?}"), format!("{left} {left:?}"));
            assert_eq!(serde_json::json!(name), serde_json::json!(left));
            for right in texts {
                let sign: i64 =
                    conn.query_row(sql, [left, right], |row| row.get(0)).expect("a sign");
                assert_eq!(name.cmp(&right.into()), sign.cmp(&0), "{left} and {right}");
                assert_eq!(name == right, sign == 0);
                assert_eq!(HashSet::from([name.clone()]).contains(&right.into()), sign == 0);
            }
        }
    }
}
