//! An *anchor* is an empty index that keeps `VACUUM` from renumbering the rows of a table without a key, while a file is rolled
//! back. A table gets one only when its rowids are those that the ledger's records name.

use rusqlite::Connection;

use super::Ledger;
use super::cutover::prefix;
use crate::db::quote::ident;
use crate::db::schema::{Object, Objects};
use crate::db::{DbError, Doing};
use crate::job::btree::schema;

const WHAT: &str = "keep the rowids of a table without a key";

impl Ledger {
    /// The beginning of the names of its anchors. Whatever forgets a cut-over drops them.
    pub fn anchor_prefix(&self) -> String {
        prefix(self.n) + "anchor"
    }

    pub fn anchors<'c>(&self, conn: &'c Connection) -> Objects<'c> {
        Objects::indexes(conn).prefixed(&self.anchor_prefix())
    }

    /// Gives `table` an anchor, inside the caller's transaction.
    pub fn anchor(&self, conn: &Connection, table: &str) -> Result<(), DbError> {
        let owner = Object::existing(conn, table)?;
        let taken = self.anchors(conn).names()?;
        let mut names = (0..=taken.len()).map(|at| format!("{}{at}", self.anchor_prefix()));
        let name = names.find(|name| !taken.contains(name)).expect("one of these names is free");
        let create = |table: &str| format!("CREATE INDEX {name} ON {} (0) WHERE 0", ident(table));
        // On the table itself, the statement would read all rows.
        conn.execute_batch(&create(&self.table("rowids"))).doing(WHAT)?;
        let sql = Some(create(&owner.name));
        schema::write(conn, &[Object { table: owner.name, sql, ..Object::existing(conn, &name)? }])
    }

    pub fn drop_anchors(&self, conn: &Connection) -> Result<(), DbError> {
        let names = self.anchors(conn).names()?;
        names
            .iter()
            .try_for_each(|name| conn.execute_batch(&format!("DROP INDEX {name}")))
            .doing(WHAT)
    }
}
