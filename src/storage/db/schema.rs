//! The reader of `sqlite_schema`. The proof has its own, so that it shares no defect with the code
//! that it checks.
//!
//! Nothing is cached: each query sees the schema of the connection's current transaction.

use rusqlite::{Connection, Row, params_from_iter};

use super::application::settings::Bookmark;
use super::quote::{ident, text};
use super::{DbError, Doing, Sql};
use crate::text::name::SqlName;

const WHAT: &str = "read the schema";

/// Selects the application's definitions, in an order in which they can be created. Frameworks
/// run this query too, so it uses the name that every version of `SQLite` knows.
pub const DEFINITIONS: &str = "SELECT sql FROM sqlite_master WHERE sql IS NOT NULL \
    AND substr(name, 1, 7) <> 'sqlite_' AND substr(name, 1, 8) <> '_dotfill' \
    ORDER BY type <> 'table', type = 'table' AND rootpage <> 0, rowid";

/// What follows `FROM` to read the temporary objects of a framework's connection.
pub const TEMPORARY_OBJECTS: &str = "sqlite_temp_master WHERE substr(name, 1, 7) <> 'sqlite_'";

/// The SQL condition that the application has a table or a view other than `table`.
pub fn other_table_condition(table: &str) -> String {
    format!(
        "EXISTS (SELECT 1 FROM sqlite_schema WHERE tbl_name NOT GLOB '_dotfill*' \
         AND tbl_name NOT GLOB 'sqlite_*' AND tbl_name <> {})",
        text(table)
    )
}

/// The SQL condition that no object has this name. It is for triggers, so every version of `SQLite` must know its table.
pub fn absence_condition(name: &str) -> String {
    format!("NOT EXISTS (SELECT 1 FROM sqlite_master WHERE name = {})", text(name))
}

/// The definition of one of dotfill's tables. Every file asks for these many times, and `sqlite_schema` has no index. So the
/// connection remembers the table's row, and scans only for a table that exists and is not in that row.
pub fn own_definition(conn: &Connection, table: &str) -> Result<Option<String>, DbError> {
    let find = |rows: &str, rowid: i64| {
        let sql = format!(
            "SELECT rowid, sql FROM main.sqlite_schema WHERE {rows} AND name = ?2 COLLATE NOCASE AND type = 'table' \
             ORDER BY rowid DESC"
        );
        conn.first(WHAT, &sql, (rowid, table), |row| <(i64, String)>::try_from(row))
    };
    let bookmark = Bookmark::of_table(conn, table);
    // This query also makes `SQLite` notice a change of the schema by another connection.
    let mut found = find("rowid = ?1", bookmark.rowid())?;
    if found.is_none() && conn.table_exists(Some("main"), table).doing(WHAT)? {
        found = find("rowid >= ?1", i64::MIN)?;
        found.iter().try_for_each(|(rowid, _)| bookmark.move_to(*rowid))?;
    }
    Ok(found.map(|(_, sql)| sql))
}

/// The number of tables, indexes, views and triggers.
pub fn count_objects(conn: &Connection) -> Result<u64, DbError> {
    conn.value(WHAT, "SELECT count(*) FROM main.sqlite_schema", [])
}

/// Has `SQLite` parse the schema after an edit. Fails if a definition is malformed.
pub fn parse(conn: &Connection) -> rusqlite::Result<()> {
    conn.execute_batch("SELECT 1 FROM main.sqlite_schema LIMIT 0")
}

/// The names of two objects that have the same root page.
pub fn find_shared_root(conn: &Connection) -> Result<Option<(String, String)>, DbError> {
    let sql = "SELECT min(name), max(name) FROM main.sqlite_schema \
               WHERE rootpage <> 0 GROUP BY rootpage HAVING count(*) > 1";
    conn.first("compare the root pages", sql, [], |row| row.try_into())
}

/// A row of `sqlite_schema`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object {
    pub rowid: i64,
    /// `table`, `index`, `view` or `trigger`.
    pub kind: String,
    pub name: SqlName,
    pub table: SqlName,
    /// 0 for a view, a trigger or a virtual table.
    pub root_page: i64,
    /// An automatic index has none.
    pub sql: Option<String>,
}

impl Object {
    /// The table or index of that name, whatever its case.
    pub fn named(conn: &Connection, name: &str) -> Result<Option<Self>, DbError> {
        Objects::of(conn).kinds(&["table", "index"]).named(name).first()
    }

    /// As [`Self::named`], of one that must exist.
    pub fn existing(conn: &Connection, name: &str) -> Result<Self, DbError> {
        let found = Self::named(conn, name)?.ok_or(rusqlite::Error::QueryReturnedNoRows);
        found.doing(format!("find {name} in the schema"))
    }

    /// The root page of its b-tree; 0, which is no page, if it has none.
    pub fn root(&self) -> u32 {
        u32::try_from(self.root_page).unwrap_or(0)
    }

    /// A table and then its indexes.
    pub fn of_table(conn: &Connection, table: &str) -> Result<Vec<Self>, DbError> {
        Objects::of(conn).kinds(&["table", "index"]).on_table(table).all()
    }

    /// The statement that creates the object; empty for an automatic index.
    pub fn definition(&self) -> &str {
        self.sql.as_deref().unwrap_or_default()
    }
}

/// A query for objects of the schema. It returns them in the order of their creation.
#[derive(Clone)]
#[must_use]
pub struct Objects<'c> {
    conn: &'c Connection,
    database: &'c str,
    conditions: String,
    values: Vec<String>,
}

impl<'c> Objects<'c> {
    /// All objects of the main database.
    pub fn of(conn: &'c Connection) -> Self {
        Self::in_database(conn, "main")
    }

    pub fn temporary(conn: &'c Connection) -> Self {
        Self::in_database(conn, "temp")
    }

    pub fn in_database(conn: &'c Connection, database: &'c str) -> Self {
        Self { conn, database, conditions: "1".to_owned(), values: Vec::new() }
    }

    /// The ordinary and virtual tables of the main database.
    pub fn tables(conn: &'c Connection) -> Self {
        Self::of(conn).kinds(&["table"])
    }

    pub fn virtual_tables(conn: &'c Connection) -> Self {
        Self::tables(conn).and("NOT coalesce(rootpage, 0)", &[])
    }

    pub fn indexes(conn: &'c Connection) -> Self {
        Self::of(conn).kinds(&["index"])
    }

    pub fn triggers(conn: &'c Connection) -> Self {
        Self::of(conn).kinds(&["trigger"])
    }

    pub fn kinds(self, kinds: &[&str]) -> Self {
        self.and(&format!("type IN ({})", vec!["?"; kinds.len()].join(", ")), kinds)
    }

    /// Ignores the case of ASCII letters, as `SQLite` does when it resolves a name.
    pub fn named(self, name: &str) -> Self {
        self.and("name = ? COLLATE NOCASE", &[name])
    }

    /// Keeps a table or a view, with its indexes and triggers.
    pub fn on_table(self, table: &str) -> Self {
        self.and("tbl_name = ? COLLATE NOCASE", &[table])
    }

    /// Keeps the names that begin with `prefix`, in which no character is a wildcard.
    pub fn prefixed(self, prefix: &str) -> Self {
        self.and("instr(name, ?) = 1", &[prefix])
    }

    pub fn not_prefixed(self, prefix: &str) -> Self {
        self.and("instr(name, ?) <> 1", &[prefix])
    }

    /// Keeps the names that match a `GLOB` pattern.
    pub fn matching(self, pattern: &str) -> Self {
        self.and("name GLOB ?", &[pattern])
    }

    /// Leaves out the objects of `SQLite` and of dotfill.
    pub fn of_application(self) -> Self {
        self.not_prefixed("sqlite_").not_prefixed("_dotfill")
    }

    /// Keeps the objects whose definition contains `text`, whatever its case.
    pub fn mentioning(self, text: &str) -> Self {
        self.and("instr(lower(sql), lower(?))", &[text])
    }

    /// Leaves out automatic indexes.
    pub fn defined(self) -> Self {
        self.and("sql NOT NULL", &[])
    }

    /// Keeps the objects that have a b-tree.
    pub fn stored(self) -> Self {
        self.and("rootpage > 0", &[])
    }

    pub fn created_after(self, rowid: i64) -> Self {
        self.and("rowid > CAST(? AS INTEGER)", &[&rowid.to_string()])
    }

    pub fn exists(&self) -> Result<bool, DbError> {
        self.conn.has(WHAT, &self.select("1"), params_from_iter(&self.values))
    }

    pub fn all(&self) -> Result<Vec<Object>, DbError> {
        self.read("rowid, type, name, tbl_name, coalesce(rootpage, 0), sql", |row| {
            let (rowid, kind, name, table, root_page, sql) = row.try_into()?;
            Ok(Object { rowid, kind, name, table, root_page, sql })
        })
    }

    /// Calls `visit` with the name, the table and the definition of each object, without copying them.
    pub fn each_raw(&self, visit: &mut dyn FnMut([&[u8]; 3])) -> Result<(), DbError> {
        let sql = self.select("name, tbl_name, sql");
        super::each_row(self.conn, (WHAT, &sql), params_from_iter(&self.values), &mut |row| {
            let text = |at| row.get_ref(at).map(|value| value.as_bytes().unwrap_or_default());
            visit([text(0)?, text(1)?, text(2)?]);
            Ok(true)
        })
    }

    /// The objects that have a b-tree, without their definitions. Invalid UTF-8 in a name is replaced.
    pub fn trees(self) -> Result<Vec<Object>, DbError> {
        self.stored().read("rowid, type, name, tbl_name, rootpage", |row| {
            Ok(Object {
                rowid: row.get(0)?,
                kind: row.get(1)?,
                name: lossy_text(row, 2)?.into(),
                table: lossy_text(row, 3)?.into(),
                root_page: row.get(4)?,
                sql: None,
            })
        })
    }

    /// Replaces the `error` of reading these objects by one that names a definition that is not
    /// UTF-8.
    pub fn explain(self, error: DbError) -> DbError {
        let path = self.conn.path().unwrap_or_default();
        let titles = self.defined().read("type, name, sql", |row| {
            let title = format!("{} {}", lossy_text(row, 0)?, ident(&lossy_text(row, 1)?));
            Ok(row.get_ref(2)?.as_str().is_err().then_some(title))
        });
        let Some(title) = titles.into_iter().flatten().flatten().next() else { return error };
        let source = std::io::Error::other(format!("the definition of {title} is not valid UTF-8"));
        DbError::Io { path: path.into(), doing: "read its schema", source }
    }

    pub fn first(&self) -> Result<Option<Object>, DbError> {
        Ok(self.all()?.into_iter().next())
    }

    /// As [`Self::first`], of an object that must exist.
    pub fn one(&self) -> Result<Object, DbError> {
        self.first()?.ok_or(rusqlite::Error::QueryReturnedNoRows).doing(WHAT)
    }

    pub fn names(&self) -> Result<Vec<String>, DbError> {
        self.read("name", |row| row.get(0))
    }

    pub fn lowercase_names(&self) -> Result<Vec<String>, DbError> {
        self.read("lower(name)", |row| row.get(0))
    }

    /// The statements that create the objects.
    pub fn definitions(self) -> Result<Vec<String>, DbError> {
        self.defined().read("sql", |row| row.get(0))
    }

    /// The name of each object, and the statement that creates it.
    pub fn named_definitions(self) -> Result<Vec<(String, String)>, DbError> {
        self.defined().read("name, sql", |row| row.try_into())
    }

    /// Each column of these tables, after the name of its table. Hidden columns are included.
    pub fn columns(&self) -> Result<Vec<(String, String)>, DbError> {
        let tables = self.select("name");
        let sql =
            format!("SELECT t.name, c.name FROM ({tables}) AS t, pragma_table_xinfo(t.name) AS c");
        self.conn.all(WHAT, &sql, params_from_iter(&self.values), |row| row.try_into())
    }

    /// These objects as a subquery, to join them with a pragma or to use them in a write. It has no
    /// parameters, and the columns of `sqlite_schema` with `rowid`.
    pub fn subquery(&self) -> String {
        let literals = self.values.iter().map(|value| text(value)).chain([String::new()]);
        let parts = self.conditions.split('?').zip(literals);
        let conditions: String = parts.map(|(part, literal)| format!("{part}{literal}")).collect();
        let database = ident(self.database);
        format!("(SELECT rowid AS rowid, * FROM {database}.sqlite_schema WHERE {conditions})")
    }

    fn and(mut self, condition: &str, values: &[&str]) -> Self {
        self.conditions.extend([" AND ", condition]);
        self.values.extend(values.iter().map(|value| (*value).to_owned()));
        self
    }

    fn select(&self, columns: &str) -> String {
        let (database, conditions) = (ident(self.database), &self.conditions);
        format!("SELECT {columns} FROM {database}.sqlite_schema WHERE {conditions} ORDER BY rowid")
    }

    fn read<T>(
        &self,
        columns: &str,
        read: fn(&Row<'_>) -> rusqlite::Result<T>,
    ) -> Result<Vec<T>, DbError> {
        self.conn.all(WHAT, &self.select(columns), params_from_iter(&self.values), read)
    }
}

fn lossy_text(row: &Row<'_>, column: usize) -> rusqlite::Result<String> {
    Ok(String::from_utf8_lossy(row.get_ref(column)?.as_bytes()?).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_own_table_is_found_as_another_connection_has_left_it()
    -> Result<(), Box<dyn std::error::Error>> {
        let open = || Connection::open("file:/own_tables?vfs=memdb");
        let (conn, other) = (open()?, open()?);
        for (change, column) in [
            ("CREATE TABLE t (a)", None),
            ("CREATE TABLE _dotfill_x (a)", Some("a")),
            ("DROP TABLE _dotfill_x; CREATE TABLE u (a); CREATE TABLE _dotfill_x (b)", Some("b")),
            ("ALTER TABLE _dotfill_x RENAME TO v", None),
        ] {
            other.execute_batch(change)?;
            let wanted = column.map(|column| format!("CREATE TABLE _dotfill_x ({column})"));
            assert_eq!(own_definition(&conn, "_dotfill_x")?, wanted);
        }
        Ok(())
    }

    #[test]
    fn a_query_selects_by_kind_name_table_and_text() -> Result<(), Box<dyn std::error::Error>> {
        let conn = Connection::open_in_memory()?;
        conn.execute_batch(
            "CREATE TABLE \"T*\" (a UNIQUE); CREATE INDEX Tb ON \"t*\" (a DESC);
             CREATE TABLE _dotfill_x (b); CREATE TEMP TABLE hidden (c)",
        )?;
        let all = || Objects::of(&conn);

        assert_eq!(all().of_application().names()?, ["T*", "Tb"]);
        assert_eq!(all().prefixed("T*").names()?, ["T*"]);
        assert_eq!(all().mentioning("desc").names()?, ["Tb"]);
        assert_eq!(all().created_after(all().named("TB").one()?.rowid).names()?, ["_dotfill_x"]);
        assert_eq!(Objects::indexes(&conn).on_table("t*").all()?.len(), 2);
        assert_eq!(Objects::indexes(&conn).definitions()?.len(), 1);
        assert_eq!(Objects::temporary(&conn).columns()?, [("hidden".into(), "c".into())]);
        assert!(!Objects::virtual_tables(&conn).exists()?);

        let objects = all().not_prefixed("it's").matching("T?").kinds(&["index"]).subquery();
        let sql = format!("SELECT group_concat(rowid || name) FROM {objects}");
        assert_eq!(conn.value::<String>("", &sql, [])?, "3Tb");
        Ok(())
    }
}
