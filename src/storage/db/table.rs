//! The description of one table: its columns, what identifies a row, and in which order rows can
//! be walked cheaply. Read once from the schema; loads no rows.

use rusqlite::Connection;

use super::expr::plain;
use super::quote::{ident, list};
use super::sql_tokens::{as_token, tokens};
use super::{DbError, Doing, Sql};
use crate::text::name::SqlName;
use crate::text::table::{ConstraintKind, CreateTable};
use crate::text::type_name::one_spelling;

/// The most columns that `SQLite` allows a table, and also the result of a query.
pub const COLUMNS_MAX: usize = 2000;

/// The collations that every connection has.
pub const COLLATIONS: [&str; 3] = ["BINARY", "NOCASE", "RTRIM"];

/// A column as the schema declares it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    pub name: SqlName,
    /// Possibly empty; spelled as in a migration file.
    pub type_name: String,
    pub not_null: bool,
    /// The SQL text of its DEFAULT.
    pub default: Option<String>,
    /// Position in the primary key from 1, or 0.
    pub key_position: i64,
    /// VIRTUAL or STORED.
    pub generated: bool,
    /// The columns that a generated one is computed from.
    pub reads: Vec<String>,
}

impl Column {
    #[doc(hidden, alias = "internal")]
    pub fn is_declared_blob(&self) -> bool {
        self.type_name.to_ascii_uppercase().contains("BLOB")
    }
}

/// Type affinity, by the rules of `SQLite`'s document "Datatypes" section 3.1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Affinity {
    /// Stores integers and text that looks like them as integers.
    Integer,
    /// Stores text.
    Text,
    /// Stores what it is given.
    Blob,
    /// Stores floating point numbers.
    Real,
    /// Stores numbers if the text looks like one.
    Numeric,
}

impl Affinity {
    /// The affinity of a declared type; in a STRICT table, ANY has none.
    pub fn of(type_name: &str, strict: bool) -> Self {
        let parts = [
            ("INT", Self::Integer),
            ("CHAR", Self::Text),
            ("CLOB", Self::Text),
            ("TEXT", Self::Text),
            ("BLOB", Self::Blob),
            ("REAL", Self::Real),
            ("FLOA", Self::Real),
            ("DOUB", Self::Real),
        ];
        let name = type_name.to_ascii_uppercase();
        if name.is_empty() || strict && name == "ANY" {
            return Self::Blob;
        }
        let found = parts.into_iter().find(|(part, _)| name.contains(part));
        found.map_or(Self::Numeric, |(_, affinity)| affinity)
    }

    /// A type name that declares this affinity; empty for none.
    pub fn declaration(self) -> &'static str {
        match self {
            // Not INTEGER: a lone INTEGER PRIMARY KEY would become the rowid.
            Self::Integer => "INT",
            Self::Text => "TEXT",
            Self::Blob => "",
            Self::Real => "REAL",
            Self::Numeric => "NUMERIC",
        }
    }
}

/// One column of what identifies a row.
#[derive(Clone, Debug, Eq)]
pub struct KeyColumn {
    pub name: SqlName,
    /// Our side tables copy it, so that look-ups by key use their index.
    pub affinity: Affinity,
    /// Upper case.
    pub collation: String,
}

/// A column that is renamed to another case makes another key, because triggers and deltas spell its name.
impl PartialEq for KeyColumn {
    fn eq(&self, other: &Self) -> bool {
        (self.name.as_str(), self.affinity, &self.collation)
            == (other.name.as_str(), other.affinity, &other.collation)
    }
}

words! {
    /// What kind of key a table has, for people.
    pub enum KeyKind {
        /// An INTEGER PRIMARY KEY: the rowid itself.
        Integer = "integer",
        /// Rows identified by other key columns, stored in the order of a hidden rowid.
        Rowid = "key columns, walked by rowid",
        /// A WITHOUT ROWID table: stored in the order of its primary key.
        WithoutRowid = "primary key (WITHOUT ROWID)",
    }
}

/// One term of the order in which rows are walked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanTerm {
    /// The quoted SQL name.
    pub sql: String,
    /// What follows it when it is compared: a COLLATE clause, or nothing.
    pub collate: String,
    pub descending: bool,
}

/// The order in which the table's own b-tree stores its rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanKey {
    /// Outermost first.
    pub terms: Vec<ScanTerm>,
    /// Whether positions survive VACUUM (an INTEGER PRIMARY KEY or WITHOUT ROWID).
    pub stable: bool,
}

/// A table, as the schema describes it.
#[derive(Clone, Debug)]
pub struct Table {
    /// As stored in the schema.
    #[doc(hidden, alias = "internal")]
    pub name: SqlName,
    /// In declared order, generated ones included.
    #[doc(hidden, alias = "internal")]
    pub columns: Vec<Column>,
    /// What identifies a row.
    #[doc(hidden, alias = "internal")]
    pub key: Vec<KeyColumn>,
    #[doc(hidden, alias = "internal")]
    pub key_kind: KeyKind,
    #[doc(hidden, alias = "internal")]
    pub scan: ScanKey,
    #[doc(hidden, alias = "internal")]
    pub strict: bool,
    /// Whether a constraint declares an ON CONFLICT clause.
    #[doc(hidden, alias = "internal")]
    pub resolves_conflicts: bool,
}

/// The names of the rowid, unless a column has them.
pub const ROWID: [&str; 3] = ["rowid", "_rowid_", "oid"];

/// Counts the rows of the table that `sql` names.
pub fn count_rows(conn: &Connection, sql: &str) -> Result<u64, DbError> {
    let count = |how: &str| {
        conn.query_row(&format!("SELECT count(*) FROM {sql}{how}"), [], |row| row.get(0))
    };
    // The smallest index answers, unless its collation is one that only the application has.
    match count("") {
        Err(error) if plain(&error).starts_with("no such collation") => count(" NOT INDEXED"),
        counted => counted,
    }
    .doing(format!("count the rows of {sql}"))
}

impl Table {
    /// Reads the description of `name`, whatever its case.
    pub fn read(conn: &Connection, name: &str) -> Result<Self, DbError> {
        Self::read_as(conn, name, true)
    }

    /// As [`Self::read`], for an index of the table: rows need no name that lasts, so one without a
    /// key has its rowid for one.
    pub fn read_to_index(conn: &Connection, name: &str) -> Result<Self, DbError> {
        Self::read_as(conn, name, false)
    }

    fn read_as(conn: &Connection, name: &str, lasting: bool) -> Result<Self, DbError> {
        let refused = |problem: String, remedy: &str| Err(refused(conn, problem, remedy));
        let (name, create) = find(conn, name)?;
        let sql = ident(&name);
        let Some(form) = CreateTable::parse(&create) else {
            let problem = format!("the definition of table {sql} is not understood");
            return refused(problem, "please report this, with that definition");
        };
        let (without_rowid, strict) = (form.is_without_rowid, form.is_strict);
        let what = format!("read the definition of {sql}");
        let columns = read_columns(conn, &what, &name, &form)?;
        let (terms, is_rowid) = read_key(conn, &what, &sql, &columns)?;
        if lasting && terms.is_empty() {
            return refused(
                format!("table {sql} has no usable key"),
                "give it a PRIMARY KEY, or a UNIQUE index over NOT NULL columns, so that rows \
                 can be identified after a VACUUM",
            );
        }
        let key = terms.into_iter().map(|(column, descending, collation)| {
            let affinity = Affinity::of(&column.type_name, strict);
            (KeyColumn { name: column.name.clone(), affinity, collation }, descending)
        });
        let (key, descending): (Vec<KeyColumn>, Vec<bool>) = key.unzip();
        let is_known = |key: &&KeyColumn| COLLATIONS.contains(&&*key.collation);
        if let Some(KeyColumn { name, collation, .. }) = key.iter().find(|key| !is_known(key))
            && (lasting || without_rowid)
        {
            let key = ident(name);
            return refused(
                format!(
                    "key column {key} of table {sql} uses the collation {collation}, which only \
                     the application knows"
                ),
                "dotfill can order keys by BINARY, NOCASE and RTRIM",
            );
        }
        let key_kind = match (is_rowid, without_rowid) {
            (true, _) => KeyKind::Integer,
            (false, true) => KeyKind::WithoutRowid,
            (false, false) => KeyKind::Rowid,
        };
        let scan = ScanKey { terms: Vec::new(), stable: false };
        let resolves_conflicts = form.has(ConstraintKind::OnConflict);
        let mut table =
            Self { name: name.into(), columns, key, key_kind, scan, strict, resolves_conflicts };
        if key_kind != KeyKind::Rowid {
            table.scan = table.by_key(descending);
            return Ok(table);
        }
        let Some(rowid) = ROWID.into_iter().find(|name| table.column(name).is_none()) else {
            return refused(
                format!("table {sql} hides all three names of its rowid"),
                "rename one of its columns rowid, oid or _rowid_",
            );
        };
        table.scan.terms.push(ScanTerm { sql: rowid.to_owned(), ..ScanTerm::default() });
        if table.key.is_empty() {
            let (affinity, collation) = (Affinity::Integer, "BINARY".to_owned());
            table.key.push(KeyColumn { name: rowid.into(), affinity, collation });
        }
        Ok(table)
    }

    fn by_key(&self, descending: Vec<bool>) -> ScanKey {
        let term = |(key, descending): (&KeyColumn, bool)| ScanTerm {
            sql: ident(&key.name),
            collate: self.collate(key),
            descending,
        };
        ScanKey { terms: self.key.iter().zip(descending).map(term).collect(), stable: true }
    }

    /// Compares a key column as the key does, whose collation may be another one than the column's.
    #[doc(hidden, alias = "internal")]
    pub fn collate(&self, key: &KeyColumn) -> String {
        match self.key_kind {
            KeyKind::Integer => String::new(),
            KeyKind::Rowid | KeyKind::WithoutRowid => format!(" COLLATE {}", key.collation),
        }
    }

    /// Whether only its hidden rowid tells its rows apart.
    #[doc(hidden, alias = "internal")]
    pub fn is_keyless(&self) -> bool {
        self.column(&self.key[0].name).is_none()
    }

    /// The column called `name`, whatever its ASCII case.
    pub fn column(&self, name: &str) -> Option<&Column> {
        self.columns.iter().find(|c| c.name == name)
    }

    /// The columns that are not generated, in declared order.
    #[doc(hidden, alias = "internal")]
    pub fn stored_columns(&self) -> impl Iterator<Item = &Column> + Clone {
        self.columns.iter().filter(|column| !column.generated)
    }

    /// These columns and all from which generated ones among them are computed, in declared order:
    /// `SQLite` names only what a statement sets, so this is what a trigger has to hear of.
    pub fn with_bases(&self, names: &[String]) -> Vec<String> {
        let mut all: Vec<&String> = names.iter().collect();
        let mut next = 0;
        while let Some(name) = all.get(next) {
            let reads = self.column(name).map_or(&[][..], |column| &column.reads);
            let new: Vec<_> = reads.iter().filter(|read| !all.contains(read)).collect();
            all.extend(new);
            next += 1;
        }
        let declared = self.columns.iter().map(|column| column.name.to_string());
        declared.filter(|name| all.contains(&name)).collect()
    }

    /// The event of a trigger that hears every UPDATE of these columns, by whatever name it sets them.
    #[doc(hidden, alias = "internal")]
    pub fn update_of(&self, columns: &[String]) -> String {
        let mut names = self.with_bases(columns);
        if self.key_kind == KeyKind::Integer && names.iter().any(|name| name == self.key[0].name) {
            // Also those that a column has taken, so that adding one does not change the text.
            names.extend(ROWID.map(str::to_owned));
        }
        format!("UPDATE OF {}", list(names.iter().map(|name| ident(name))))
    }

    /// The same of its key.
    #[doc(hidden, alias = "internal")]
    pub fn update_of_key(&self) -> String {
        self.update_of(&self.key.iter().map(|key| key.name.to_string()).collect::<Vec<_>>())
    }

    /// Whether a key column of that name may hold NULL: rows may share such a key.
    pub fn may_be_null(&self, key: &str) -> bool {
        self.key_kind == KeyKind::Rowid && self.column(key).is_some_and(|c| !c.not_null)
    }

    /// A key column, quoted, that holds a NULL in some row.
    #[doc(hidden, alias = "internal")]
    pub fn null_key(&self, conn: &Connection) -> Result<Option<String>, DbError> {
        for key in self.key.iter().filter(|key| self.may_be_null(&key.name)) {
            let sql = format!("SELECT 1 FROM {} WHERE {} IS NULL", self.sql(), ident(&key.name));
            if conn.has("look for rows without a key", &sql, [])? {
                return Ok(Some(ident(&key.name)));
            }
        }
        Ok(None)
    }

    /// Has the table walked by what identifies a row, which means the same on every replica,
    /// instead of by a rowid that does not.
    pub fn walk_by_key(&mut self) {
        if self.key_kind == KeyKind::Rowid {
            self.scan = self.by_key(vec![false; self.key.len()]);
        }
    }

    /// Whether it declares a BLOB column that the application could write through a BLOB handle.
    #[doc(hidden, alias = "internal")]
    pub fn has_blobs(&self) -> bool {
        self.key_kind != KeyKind::WithoutRowid && self.columns.iter().any(Column::is_declared_blob)
    }

    /// The table's name, quoted.
    pub fn sql(&self) -> String {
        ident(&self.name)
    }

    /// How many rows it has.
    pub fn count_rows(&self, conn: &Connection) -> Result<u64, DbError> {
        count_rows(conn, &self.sql())
    }

    /// The number of its rows, or `limit` if it has more.
    #[doc(hidden, alias = "internal")]
    pub fn count_rows_up_to(&self, conn: &Connection, limit: u64) -> Result<u64, DbError> {
        let (what, table) = ("count rows", self.sql());
        // An index has far fewer pages, but may be damaged or need a collation of the application.
        let beyond = format!("SELECT 1 FROM {table} LIMIT 1 OFFSET {limit}");
        let sql = match conn.has(what, &beyond, []) {
            Ok(true) => return Ok(limit),
            // This counts the cells of each page, which is several times faster than passing rows.
            Ok(false) => format!("SELECT count(*) FROM {table} NOT INDEXED"),
            Err(_) => {
                format!("SELECT count(*) FROM (SELECT 1 FROM {table} NOT INDEXED LIMIT {limit})")
            }
        };
        conn.value(what, &sql, []).map(|rows: u64| rows.min(limit))
    }

    /// The beginning of an UPDATE of ours, which fails where a constraint does, whatever the table
    /// declares: ON CONFLICT REPLACE would delete another row, IGNORE skip this one, and FAIL leave
    /// half a statement. A table that declares none needs no clause of ours, which would hold
    /// inside the triggers of the application too.
    pub fn update(&self) -> String {
        let clause = if self.resolves_conflicts { "OR ABORT " } else { "" };
        format!("UPDATE {clause}{}", self.sql())
    }
}

/// The name of a column as its table spells it; `None` if there is no such column.
pub fn spelled_column(
    conn: &Connection,
    table: &str,
    column: &str,
) -> Result<Option<String>, DbError> {
    let sql = "SELECT name FROM pragma_table_xinfo(?1) WHERE name = ?2 COLLATE NOCASE";
    conn.first("look for a column", sql, [table, column], |row| row.get(0))
}

/// Whether a table of exactly that name exists.
pub fn has_table(conn: &Connection, name: &str) -> Result<bool, DbError> {
    if name.starts_with("_dotfill_") {
        return Ok(super::schema::own_definition(conn, name)?.is_some());
    }
    let sql = "SELECT 1 FROM sqlite_schema WHERE name = ?1 AND type = 'table' ORDER BY rowid DESC";
    conn.has("look for a table", sql, [name])
}

/// How many rows a table of ours has; 0 if it is not there.
pub fn rows_of(conn: &Connection, name: &str) -> Result<u64, DbError> {
    if !has_table(conn, name)? {
        return Ok(0);
    }
    conn.value("count what is noted", &format!("SELECT count(*) FROM {name}"), [])
}

fn refused(conn: &Connection, problem: String, remedy: &str) -> DbError {
    let path = conn.path().unwrap_or_default().into();
    DbError::Unusable { path, problem, remedy: remedy.to_owned() }
}

/// What is called `name`, whatever its case: `table`, `view`, `virtual` or `shadow`, its stored name, and the
/// statement that made it.
pub fn relation(conn: &Connection, name: &str) -> Result<Option<[String; 3]>, DbError> {
    let what = "list the tables";
    let sql = "SELECT type, name, sql, EXISTS (SELECT 1 FROM sqlite_schema \
               WHERE type = 'table' AND NOT coalesce(rootpage, 0)) FROM sqlite_schema \
               WHERE name = ?1 COLLATE NOCASE AND type IN ('table', 'view')";
    let found: Option<(String, String, String, bool)> =
        conn.first(what, sql, [name], |row| row.try_into())?;
    let Some((mut kind, name, create, any_virtual)) = found else { return Ok(None) };
    // This pragma compiles every view.
    if any_virtual {
        kind = conn.value(what, "SELECT type FROM pragma_table_list(?1)", [&name])?;
    }
    if kind == "shadow" && super::full_text::is_namesake(conn, &name)? {
        "table".clone_into(&mut kind);
    }
    Ok(Some([kind, name, create]))
}

/// The stored name of an ordinary table, and the statement that made it.
fn find(conn: &Connection, name: &str) -> Result<(String, String), DbError> {
    match relation(conn, name)? {
        None => Err(refused(
            conn,
            format!("no table {}", ident(name)),
            "check the name in the migration file against the database given with --db",
        )),
        Some([kind, name, create]) if kind == "table" => Ok((name, create)),
        Some([kind, name, _]) => Err(refused(
            conn,
            format!("{} is a {kind}{}", ident(&name), if kind == "view" { "" } else { " table" }),
            "dotfill changes ordinary tables only: name the table that stores the rows",
        )),
    }
}

/// A column of a key, whether it descends, and its collation.
type KeyTerm<'c> = (&'c Column, bool, String);

/// What identifies a row, and whether that is the rowid: the primary key, or else the oldest UNIQUE index over
/// stored NOT NULL columns.
fn read_key<'c>(
    conn: &Connection,
    what: &str,
    table: &str,
    columns: &'c [Column],
) -> Result<(Vec<KeyTerm<'c>>, bool), DbError> {
    let indexes: Vec<(i64, String, bool, String, bool)> =
        conn.all(what, &format!("PRAGMA index_list({table})"), [], |row| row.try_into())?;
    let primary = columns.iter().find(|column| column.key_position == 1);
    for (_, index, is_unique, origin, is_partial) in indexes.into_iter().rev() {
        if !is_unique || is_partial || primary.is_some() != (origin == "pk") {
            continue;
        }
        let terms =
            conn.all(what, &format!("PRAGMA index_xinfo({})", ident(&index)), [], |row| {
                let column =
                    usize::try_from(row.get::<_, i64>(1)?).ok().and_then(|at| columns.get(at));
                let column =
                    column.filter(|one| primary.is_some() || one.not_null && !one.generated);
                let (descending, collation, is_key): (_, String, bool) =
                    (row.get(3)?, row.get(4)?, row.get(5)?);
                Ok(is_key.then(|| Some((column?, descending, collation.to_ascii_uppercase()))))
            })?;
        if let Some(terms) = terms.into_iter().flatten().collect() {
            return Ok((terms, false));
        }
    }
    let alias = primary.map(|column| (column, false, "BINARY".to_owned()));
    Ok((Vec::from_iter(alias), primary.is_some()))
}

/// The columns of a table. Only its `form` tells what generated ones are computed from.
fn read_columns(
    conn: &Connection,
    what: &str,
    table: &str,
    form: &CreateTable<'_>,
) -> Result<Vec<Column>, DbError> {
    let mut columns =
        conn.all(what, &format!("PRAGMA table_xinfo({})", ident(table)), [], |row| {
            let (name, mut type_name): (String, _) =
                (row.get(1)?, one_spelling(&row.get::<_, String>(2)?));
            // The pragma shows the type `""` like a missing one, but its affinity is NUMERIC.
            if type_name.is_empty()
                && conn.column_metadata(None, table, name.as_str()).is_ok_and(|it| it.0.is_some())
            {
                type_name = ident("");
            }
            Ok(Column {
                name: name.into(),
                type_name,
                not_null: row.get(3)?,
                default: row.get(4)?,
                key_position: row.get(5)?,
                generated: row.get::<_, i64>(6)? >= 2,
                reads: Vec::new(),
            })
        })?;
    if !columns.iter().any(|column| column.generated) {
        return Ok(columns);
    }
    let name = |column: &Column| as_token(&column.name);
    let names: Vec<(String, String)> =
        columns.iter().map(|column| (name(column), column.name.to_string())).collect();
    for (number, column) in columns.iter_mut().enumerate() {
        let mut clauses = form.constraints_of(number);
        let generated = clauses.find(|one| matches!(one.kind, ConstraintKind::Generated { .. }));
        let Some(expression) = generated.map(|one| tokens(one.argument)) else { continue };
        let is_read = |(spelling, _): &&(String, String)| {
            expression.iter().enumerate().any(|(at, (token, _))| {
                let next = expression.get(at + 1).map(|(next, _)| next.as_str());
                token == spelling && !matches!(next, Some("(" | "."))
            })
        };
        column.reads = names.iter().filter(is_read).map(|(_, name)| name.clone()).collect();
    }
    Ok(columns)
}

/// The statement that made the `table`, `view` or `trigger` of that name, if there is one.
pub fn definition(conn: &Connection, kind: &str, name: &str) -> Result<Option<String>, DbError> {
    if kind == "table" && name.starts_with("_dotfill_") {
        return super::schema::own_definition(conn, name);
    }
    let sql = "SELECT sql FROM sqlite_schema WHERE type = lower(?1) AND name = ?2 COLLATE NOCASE";
    conn.first("read the schema", sql, [kind, name], |row| row.get(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_generated_column_reads_is_found_through_others() {
        let conn = Connection::open_in_memory().expect("memory");
        conn.execute_batch(
            "CREATE TABLE \"t (\" (id INTEGER PRIMARY KEY, a TEXT DEFAULT ('b, c'), \"B c\" TEXT,
               upper TEXT CHECK (upper <> 'x, y'),
               g TEXT GENERATED ALWAYS AS (upper(\"b C\") || 'a') STORED, -- as (a)
               h TEXT AS (CASE WHEN g IS NULL THEN (a) END) NOT NULL);
             ALTER TABLE \"t (\" ADD COLUMN i AS (length(h))",
        )
        .expect("a table");
        let table = Table::read(&conn, "t (").expect("a table");
        let bases = |name: &str| table.with_bases(&[name.to_owned()]);
        assert_eq!(bases("a"), ["a"]);
        assert_eq!(bases("g"), ["B c", "g"]);
        assert_eq!(bases("i"), ["a", "B c", "g", "h", "i"]);
    }
}
