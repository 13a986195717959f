//! How a b-tree orders its records, and the imposter table through which one connection reads and writes them.
//!
//! An index has the format of a `WITHOUT ROWID` table whose key is the index's terms and then the row's key. An imposter is
//! such a table that exists only in one connection's copy of the schema; unlike a real one, it accepts NULL in its key.
//! `SQLite`'s RBU extension writes indexes in the same way.

use rusqlite::Connection;
use xxhash_rust::xxh3::xxh3_64;

pub(super) use crate::db::imposter::close_imposters;
use crate::db::imposter::create_imposter;
use crate::db::quote::list;
use crate::db::{DbError, Doing, Sql, collations};

const WHAT: &str = "open the b-tree of an index";

words! {
    /// The collations that every connection has.
    pub(crate) enum Collation {
        /// Compares bytes.
        Binary = "BINARY",
        /// Ignores the case of ASCII letters.
        NoCase = "NOCASE",
        /// Ignores spaces at the end.
        RTrim = "RTRIM",
    }
}

impl Collation {
    /// `None` for a collation that only the application has.
    pub fn known(name: &str) -> Option<Self> {
        let all = [Self::Binary, Self::NoCase, Self::RTrim];
        all.into_iter().find(|one| one.as_str().eq_ignore_ascii_case(name))
    }
}

/// One field of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Field {
    pub collation: Collation,
    pub descending: bool,
}

/// The records of a b-tree, whose fields are called `c0, c1, ..`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Layout {
    /// Empty if the key is a rowid.
    pub key: Vec<Field>,
    /// All fields, including those of the key.
    pub fields: usize,
}

impl Layout {
    /// That of a table or an index; `None` if its order needs a collation of the application or of an extension.
    pub fn read(conn: &Connection, name: &str) -> Result<Option<Self>, DbError> {
        let sql = "SELECT count(*) FROM pragma_table_xinfo(?1) WHERE hidden <> 2";
        let columns: usize = conn.value(WHAT, sql, [name])?;
        let sql =
            "SELECT coll, \"desc\" FROM pragma_index_xinfo(?1) WHERE key OR ?2 = 0 ORDER BY seqno";
        let key = conn.all(WHAT, sql, (name, columns), |row| {
            let (name, descending): (String, bool) = row.try_into()?;
            let built_in =
                Collation::known(&name).filter(|_| !collations::is_replaced(conn, &name));
            Ok(built_in.map(|collation| Field { collation, descending }))
        })?;
        // A key may have a column twice, with two collations.
        let sql = "SELECT count(*) FROM pragma_index_xinfo(?1)";
        let fields = columns.max(conn.value(WHAT, sql, [name])?);
        Ok(key.into_iter().collect::<Option<_>>().map(|key| Self { key, fields }))
    }

    /// The names of the fields of the key.
    pub fn columns(&self) -> impl Iterator<Item = String> + use<> {
        (0..self.key.len()).map(|at| format!("c{at}"))
    }

    /// The key, as `ORDER BY` takes it.
    pub fn order(&self) -> String {
        let terms = self.columns().zip(&self.key);
        list(terms.map(|(name, field)| name + if field.descending { " DESC" } else { "" }))
    }

    /// The same with the opposite order.
    pub fn reversed(&self) -> Self {
        let key = self.key.iter().map(|field| Field { descending: !field.descending, ..*field });
        Self { key: key.collect(), fields: self.fields }
    }

    /// The statement that creates a table with this layout.
    pub fn table(&self, name: &str) -> String {
        let columns = list((0..self.fields).map(|at| match self.key.get(at) {
            Some(field) => format!("c{at} COLLATE {}", field.collation),
            None => format!("c{at}"),
        }));
        if self.key.is_empty() {
            return format!("CREATE TABLE {name} ({columns})");
        }
        format!("CREATE TABLE {name} ({columns}, PRIMARY KEY ({})) WITHOUT ROWID", self.order())
    }

    /// Returns the name of an imposter for the b-tree at `root_page`, which the caller has read in its open transaction.
    /// The imposter lasts until the connection reads the schema again; see [`close_imposters`].
    pub fn open(&self, conn: &Connection, root_page: i64) -> Result<String, DbError> {
        let name =
            format!("_dotfill_imposter_{root_page}_{:x}", xxh3_64(self.table("").as_bytes()));
        if conn.table_exists(Some("main"), name.as_str()).doing(WHAT)? {
            return Ok(name);
        }
        create_imposter(conn, &name, &self.table(&name), root_page)?;
        Ok(name)
    }
}
