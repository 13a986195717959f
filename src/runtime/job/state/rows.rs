//! Tables of ours that have one row per migration or per change, and exist only once they are needed.

use rusqlite::{Connection, ToSql};

use crate::db::keys::parameters;
use crate::db::{DbError, Sql, has_table};

/// Defines the row of such a table: its fields are the columns, and the first one is the key.
macro_rules! row {
    ($(#[$about:meta])* pub struct $name:ident in $table:literal {
        $(#[$of_key:meta])* pub $key:ident: $key_type:ty,
        $($(#[$what:meta])* pub $field:ident: $type:ty,)+
    }) => {
        $(#[$about])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct $name {
            $(#[$of_key])* pub $key: $key_type,
            $($(#[$what])* pub $field: $type,)+
        }

        impl $name {
            /// The row with that key, if there is one.
            pub fn read(conn: &Connection, key: impl ToSql) -> Result<Option<Self>, DbError> {
                if !has_table(conn, $table)? {
                    return Ok(None);
                }
                let sql = concat!("SELECT * FROM ", $table, " WHERE ", stringify!($key), " = ?1");
                conn.first(concat!("read ", $table), sql, [key], |row| {
                    Ok(Self { $key: row.get(0)?, $($field: row.get(stringify!($field))?),+ })
                })
            }

            /// Adds the row, or replaces it.
            pub fn save(&self, conn: &Connection) -> Result<(), DbError> {
                let row = rusqlite::params![self.$key, $(self.$field),+];
                let (columns, values) = (stringify!($key, $($field),+), parameters(row.len()));
                let sql = format!("REPLACE INTO {} ({columns}) VALUES ({values})", $table);
                conn.run(concat!("write ", $table), &sql, row).map(drop)
            }

            /// Removes the row with that key, if there is one.
            pub fn remove(conn: &Connection, key: impl ToSql) -> Result<(), DbError> {
                if has_table(conn, $table)? {
                    let sql = concat!("DELETE FROM ", $table, " WHERE ", stringify!($key), " = ?1");
                    conn.run(concat!("write ", $table), sql, [key])?;
                }
                Ok(())
            }
        }
    };
}

row! {
    /// How far a chain has been applied here.
    pub struct AppliedRow in "_dotfill_applied" {
        /// The migration.
        pub migration: String,
        /// Where the chain came from, for people.
        pub place: String,
        /// The last file of the chain; 0 before it was applied.
        pub ordinal: u32,
        /// That file's digest: it also names the whole chain.
        pub digest: Vec<u8>,
        /// Rows of the chain that are done.
        pub rows_done: u64,
        /// True once everything up to a manifest was applied and found in the data.
        pub whole: bool,
    }
}

row! {
    /// A chain that this database feeds.
    pub struct ShippedRow in "_dotfill_shipped" {
        /// The migration.
        pub migration: String,
        /// The folder of the chain, or `-` for a stream.
        pub place: String,
        /// A file of the chain: what was derived again and shipped up to there is not remembered here.
        pub ordinal: u32,
        /// That file's digest: it also names the whole chain up to there.
        pub digest: Vec<u8>,
        /// The largest id of a key that was shipped again and is not remembered any longer.
        pub last_id: i64,
    }
}

row! {
    /// What a change of a set has made.
    pub struct SetRow in "_dotfill_sets" {
        /// The number of the change.
        pub n: i64,
        /// The table of adds.
        pub adds: String,
        /// The table of removes.
        pub removes: String,
        /// The view.
        pub view: String,
        /// Whether we made the table of adds.
        pub adds_made: bool,
        /// Whether we made the table of removes.
        pub removes_made: bool,
    }
}

row! {
    /// What a change of an index has built.
    pub struct IndexRow in "_dotfill_indexes" {
        /// The number of the change.
        pub n: i64,
        /// The index.
        pub name: String,
        /// True if we built it; false while it is not built, and where it was there before.
        pub made: bool,
    }
}
