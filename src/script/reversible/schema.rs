//! The application's schema before and after a file, and how names follow `ALTER TABLE`.

use rusqlite::Connection;

use super::{Names, WORK, is_same};
use crate::db::application::Definition;
use crate::db::{self, DbError, Doing, Sql, Table};
use crate::migration::script::Ddl;
use crate::statement::ledger::way_back::{Kept, OldTable, Successor};

const WHAT: &str = "read the schema";

/// The objects that the application has declared, in the order of their creation.
pub(super) fn definitions(conn: &Connection) -> Result<Vec<Definition>, DbError> {
    let mut all = Definition::all(conn)?;
    all.retain(|one| !one.name.starts_with("sqlite_") && !one.name.starts_with(WORK));
    if all.iter().any(is_virtual) {
        let sql = "SELECT name FROM pragma_table_list WHERE schema = 'main' AND type = 'shadow'";
        for inner in conn.all(WHAT, sql, [], |row| row.get::<_, String>(0))? {
            if !db::full_text::is_namesake(conn, &inner)? {
                all.retain(|one| one.table.as_str() != inner);
            }
        }
    }
    Ok(all)
}

pub(super) fn is_virtual(definition: &Definition) -> bool {
    definition.sql.starts_with("CREATE VIRTUAL")
}

pub(super) fn is_ordinary_table(definition: &Definition) -> bool {
    definition.kind == "table" && !is_virtual(definition)
}

/// Whether hidden rowids may have changed since the switch: by a restored dump, or by a `VACUUM` if 2026-12.6 has switched.
pub(super) fn was_renumbered(conn: &Connection, names: Names) -> Result<bool, DbError> {
    db::witness::was_renumbered(conn, &names.kept("witness"))
}

/// A digest of the schema on which a prepared rollback relies.
pub(super) fn digest(conn: &Connection, names: Names) -> Result<String, DbError> {
    let mut texts: Vec<String> = definitions(conn)?.into_iter().map(|one| one.sql).collect();
    texts.sort();
    texts.push(was_renumbered(conn, names)?.to_string());
    Ok(blake3::hash(texts.join("\0").as_bytes()).to_hex().to_string())
}

/// The schema to which a rollback returns: the `present` one without the file's changes.
pub(super) fn target(present: &[Definition], kept: &Kept) -> Vec<Definition> {
    let is_of_file = |one: &Definition| {
        kept.after.iter().chain(&kept.before).any(|other| other.is(&one.kind, &one.name))
    };
    present.iter().filter(|one| !is_of_file(one)).chain(&kept.before).cloned().collect()
}

/// An empty database with the ordinary tables of `definitions`, and their indexes.
pub(super) fn with_tables(definitions: &[Definition]) -> Result<Connection, DbError> {
    let conn = crate::db::open_in_memory().doing(WHAT)?;
    for one in definitions.iter().filter(|one| is_ordinary_table(one)) {
        db::absent::imitate(&conn, &one.sql).doing(WHAT)?;
    }
    for one in definitions.iter().filter(|one| one.kind == "index") {
        // The migration that goes back reports an index that the application has added, and that does not fit.
        let _ = db::absent::imitate(&conn, &one.sql);
    }
    Ok(conn)
}

impl Successor {
    /// A table that no statement has changed yet.
    pub(super) fn of(table: &Table) -> Self {
        let columns = table.columns.iter().map(|one| (one.name.to_string(), one.name.to_string()));
        Self { table: table.name.clone(), columns: columns.collect() }
    }

    /// The names after `ddl`; `None` if that drops the table.
    pub(super) fn after(mut self, ddl: &Ddl) -> Option<Self> {
        if ddl.removes_from().is_none_or(|table| table != self.table) {
            return Some(self);
        }
        match ddl {
            Ddl::RenameTable { to, .. } => self.table.clone_from(to),
            Ddl::RenameColumn { from, to, .. } => {
                let renamed = self.columns.values_mut().filter(|name| **name == from);
                renamed.for_each(|name| *name = to.to_string());
            }
            Ddl::DropColumn { column, .. } => self.columns.retain(|_, name| *name != column),
            _ => return None,
        }
        Some(self)
    }

    /// The earlier name of a column.
    pub(super) fn origin(&self, column: &str) -> Option<&String> {
        self.columns.iter().find(|(_, name)| is_same(name, column)).map(|(origin, _)| origin)
    }
}

impl Kept {
    /// The table in which the new version has the rows of `old`: a new one of the same name, or else its successor.
    pub(super) fn heir_of(&self, old: &OldTable) -> Option<usize> {
        let logged = |name: &str| self.logged.iter().position(|one| one == name);
        let is_taken = self.tables.iter().any(|other| {
            other.name != old.name
                && other.successor.as_ref().is_some_and(|one| one.table == old.name)
        });
        let renamed = old.successor.as_ref().and_then(|one| logged(&one.table));
        match logged(&old.name) {
            Some(namesake) if !is_taken || renamed.is_none() && self.is_replacement(namesake) => {
                Some(namesake)
            }
            _ => renamed,
        }
    }

    /// Whether a logged table has got the name of a dropped one, and no other table continues in it.
    fn is_replacement(&self, logged: usize) -> bool {
        let continues = |old: &OldTable| {
            old.successor.as_ref().is_some_and(|one| one.table == self.logged[logged])
                && !self.logged.contains(&old.name)
        };
        !self.tables.iter().any(continues)
    }
}

impl OldTable {
    /// The column of `heir` that continues one of its own: a new one of the same name, or else the renamed one.
    pub(super) fn heir_column(&self, heir: &Table, column: &str) -> Option<String> {
        let successor = self.successor.as_ref().filter(|one| one.table == heir.name);
        let is_taken = successor.and_then(|one| one.origin(column)).is_some();
        let namesake = heir.column(column).filter(|_| !is_taken).map(|one| one.name.to_string());
        namesake.or_else(|| Some(heir.column(successor?.columns.get(column)?)?.name.to_string()))
    }
}
