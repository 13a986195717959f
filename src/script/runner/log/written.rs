//! What a file has written: tables, verbs and columns. The headers of its undo log say that, on every way.

use rusqlite::Connection;

use super::block::{Block, Shape};
use super::schema_undo::Inverse;
use crate::db::{self, DbError};
use crate::migration::script::Rename;
use crate::statement::ledger::Ledger;

impl Ledger {
    /// The shapes that have entries in its undo log, each once, with the names that the file has left.
    pub fn logged_shapes(&self, conn: &Connection) -> Result<Vec<Shape>, DbError> {
        self.read_shapes(conn, &self.list_renames(conn)?, "1")
    }

    /// The same, and what its switch may have done to the tables whose records are not in the log yet.
    pub fn written_shapes(&self, conn: &Connection) -> Result<Vec<Shape>, DbError> {
        let mut shapes = self.logged_shapes(conn)?;
        shapes.extend(self.copied_shapes().cloned());
        Ok(shapes)
    }

    /// What it may have done to the tables that its switch has replaced by copies.
    pub fn copied_shapes(&self) -> impl Iterator<Item = &Shape> {
        let undo = self.cutover().into_iter().flat_map(|state| &state.undo);
        undo.flat_map(|undo| &undo.passes).map(|pass| &pass.shape)
    }

    /// The renamings that it has done, each with the id of its record.
    pub fn list_renames(&self, conn: &Connection) -> Result<Vec<(i64, Rename)>, DbError> {
        let inverses = Inverse::all(conn, self)?.into_iter().rev();
        Ok(inverses.filter_map(|(id, inverse)| Some((id, inverse.undone_rename()?))).collect())
    }

    /// The shapes of the records that meet a `condition`. Each follows those of `renames` that come after it.
    pub fn read_shapes(
        &self,
        conn: &Connection,
        renames: &[(i64, Rename)],
        condition: &str,
    ) -> Result<Vec<Shape>, DbError> {
        let log = self.table("undo");
        let sql = format!("SELECT id, data FROM {log} WHERE kind = 'rows' AND {condition}");
        let mut shapes = Vec::new();
        db::each_row(conn, ("read the undo log", &sql), [], &mut |row| {
            let (id, data) = (row.get(0)?, row.get_ref(1)?.as_bytes().unwrap_or_default());
            for mut shape in Block::decode_used_shapes(data).unwrap_or_default() {
                // A kept record has the present names.
                for (_, rename) in renames.iter().filter(|(at, _)| (0..*at).contains(&id)) {
                    shape.rename(rename);
                }
                if !shape.is_witness() && !shapes.contains(&shape) {
                    shapes.push(shape);
                }
            }
            Ok(true)
        })?;
        Ok(shapes)
    }
}
