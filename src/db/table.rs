//! The description of one table: its columns, what identifies a row, and in which order rows can
//! be walked cheaply. Read once from the schema; loads no rows.

use rusqlite::Connection;

use super::expr::plain;
use super::quote::ident;
use super::sql_tokens::{items, spelling, tokens};
use super::{DbError, Doing, Sql};
use crate::migration::one_spelling;

/// A column as the schema declares it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    pub name: String,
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
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyColumn {
    pub name: String,
    /// Our side tables copy it, so that look-ups by key use their index.
    pub affinity: Affinity,
    /// Upper case.
    pub collation: String,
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
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanTerm {
    /// The quoted SQL name.
    pub sql: String,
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
    pub(crate) name: String,
    /// In declared order, generated ones included.
    pub(crate) columns: Vec<Column>,
    /// What identifies a row.
    pub(crate) key: Vec<KeyColumn>,
    pub(crate) key_kind: KeyKind,
    pub(crate) scan: ScanKey,
    pub(crate) strict: bool,
    /// Whether a constraint may declare an ON CONFLICT clause.
    resolves_conflicts: bool,
}

/// The columns of what identifies a row of table ?1: name, direction, collation, and whether they
/// are its primary key. Without one, those of the newest UNIQUE index over stored NOT NULL columns.
const KEY: &str = "WITH by(name, is_primary) AS (SELECT l.name, l.origin = 'pk' \
    FROM pragma_index_list(?1) AS l WHERE l.\"unique\" AND NOT l.partial AND (l.origin = 'pk' \
    OR NOT EXISTS (SELECT 1 FROM pragma_index_xinfo(l.name) AS t \
    LEFT JOIN pragma_table_xinfo(?1) AS c ON c.cid = t.cid \
    WHERE t.key AND (c.cid IS NULL OR NOT c.\"notnull\" OR c.hidden >= 2))) \
    ORDER BY l.origin = 'pk' DESC, l.seq DESC LIMIT 1) \
    SELECT t.name, t.\"desc\", upper(t.coll), by.is_primary FROM by, pragma_index_xinfo(by.name) AS t \
    WHERE t.key ORDER BY t.seqno";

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
        let (name, without_rowid, strict, create) = find(conn, name)?;
        let table = ident(&name);
        let what = format!("read the definition of {table}");
        let columns = read_columns(conn, &what, &name, &create)?;
        let mut terms = conn.all(&what, KEY, [&name], |row| {
            Ok((row.get::<_, String>(0)?, row.get(1)?, row.get(2)?, row.get::<_, bool>(3)?))
        })?;
        let has_index = terms.first().is_some_and(|(.., is_primary)| *is_primary);
        let alias = columns.iter().find(|column| column.key_position == 1 && !has_index);
        if let Some(alias) = alias {
            terms = vec![(alias.name.clone(), false, "BINARY".to_owned(), true)];
        }
        if lasting && terms.is_empty() {
            return refused(
                format!("table {table} has no usable key"),
                "give it a PRIMARY KEY, or a UNIQUE index over NOT NULL columns, by which a row can \
                 be found again after VACUUM",
            );
        }
        let key = terms.iter().filter_map(|(name, _, collation, _)| {
            let column = columns.iter().find(|column| column.name == *name)?;
            let affinity = Affinity::of(&column.type_name, strict);
            Some(KeyColumn { name: name.clone(), affinity, collation: collation.clone() })
        });
        let mut key: Vec<KeyColumn> = key.collect();
        let is_known = |key: &&KeyColumn| ["BINARY", "NOCASE", "RTRIM"].contains(&&*key.collation);
        if let Some(KeyColumn { name, collation, .. }) = key.iter().find(|key| !is_known(key))
            && (lasting || without_rowid)
        {
            let key = ident(name);
            return refused(
                format!(
                    "key column {key} of table {table} uses the collation {collation}, which only \
                     the application knows"
                ),
                "dotfill can order keys by BINARY, NOCASE and RTRIM",
            );
        }
        let key_kind = match (alias, without_rowid) {
            (Some(_), _) => KeyKind::Integer,
            (None, true) => KeyKind::WithoutRowid,
            (None, false) => KeyKind::Rowid,
        };
        let mut scan = ScanKey { terms: Vec::new(), stable: key_kind != KeyKind::Rowid };
        if scan.stable {
            let term = |(name, descending, ..): &(String, bool, _, _)| ScanTerm {
                sql: ident(name),
                descending: *descending,
            };
            scan.terms = terms.iter().map(term).collect();
        } else {
            let is_free = |name: &&str| !columns.iter().any(|c| c.name.eq_ignore_ascii_case(name));
            let Some(rowid) = ["rowid", "_rowid_", "oid"].into_iter().find(is_free) else {
                return refused(
                    format!("table {table} hides all three names of its rowid"),
                    "rename one of its columns rowid, oid or _rowid_",
                );
            };
            scan.terms.push(ScanTerm { sql: rowid.to_owned(), descending: false });
            if key.is_empty() {
                let (name, collation) = (rowid.to_owned(), "BINARY".to_owned());
                key.push(KeyColumn { name, affinity: Affinity::Integer, collation });
            }
        }
        let resolves_conflicts = create.to_ascii_lowercase().contains("conflict");
        Ok(Self { name, columns, key, key_kind, scan, strict, resolves_conflicts })
    }

    /// The column called `name`, whatever its ASCII case.
    pub fn column(&self, name: &str) -> Option<&Column> {
        self.columns.iter().find(|c| c.name.eq_ignore_ascii_case(name))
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
        let declared = self.columns.iter().map(|column| &column.name);
        declared.filter(|name| all.contains(name)).cloned().collect()
    }

    /// Whether a key column of that name may hold NULL: rows may share such a key.
    pub fn may_be_null(&self, key: &str) -> bool {
        self.key_kind == KeyKind::Rowid && self.column(key).is_some_and(|c| !c.not_null)
    }

    /// Has the table walked by what identifies a row, which means the same on every replica,
    /// instead of by a rowid that does not.
    pub fn walk_by_key(&mut self) {
        if self.key_kind == KeyKind::Rowid {
            let term = |key: &KeyColumn| ScanTerm { sql: ident(&key.name), descending: false };
            self.scan = ScanKey { terms: self.key.iter().map(term).collect(), stable: true };
        }
    }

    /// The table's name, quoted.
    pub fn sql(&self) -> String {
        ident(&self.name)
    }

    /// How many rows it has.
    pub fn count_rows(&self, conn: &Connection) -> Result<u64, DbError> {
        let count = |how: &str| {
            conn.query_row(&format!("SELECT count(*) FROM {}{how}", self.sql()), [], |row| {
                row.get(0)
            })
        };
        // The smallest index answers, unless its collation is one that only the application has.
        match count("") {
            Err(error) if plain(&error).starts_with("no such collation") => count(" NOT INDEXED"),
            counted => counted,
        }
        .doing(format!("count the rows of {}", self.sql()))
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

/// Whether a table of exactly that name exists.
pub fn has_table(conn: &Connection, name: &str) -> Result<bool, DbError> {
    let sql = "SELECT 1 FROM sqlite_schema WHERE type = 'table' AND name = ?1";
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

/// The stored name of a table, whether it is WITHOUT ROWID and STRICT, and the statement that made
/// it.
fn find(conn: &Connection, name: &str) -> Result<(String, bool, bool, String), DbError> {
    let sql = "SELECT type, name, wr, strict, (SELECT sql FROM sqlite_schema AS s \
               WHERE s.type = 'table' AND s.name = l.name) \
               FROM pragma_table_list AS l WHERE schema = 'main' AND name = ?1 COLLATE NOCASE";
    let found = conn.first("list the tables", sql, [name], |row| {
        let create: Option<String> = row.get(4)?;
        let about = (row.get(1)?, row.get(2)?, row.get(3)?, create.unwrap_or_default());
        Ok((row.get::<_, String>(0)?, about))
    })?;
    match found {
        None => Err(refused(
            conn,
            format!("no table {}", ident(name)),
            "check the name in the migration file against the database given with --db",
        )),
        Some((kind, about)) if kind == "table" => Ok(about),
        Some((kind, (name, ..))) => Err(refused(
            conn,
            format!("{} is a {kind}{}", ident(&name), if kind == "view" { "" } else { " table" }),
            "dotfill changes ordinary tables only: name the table that stores the rows",
        )),
    }
}

/// The columns of `table`, which the statement `create` has made: only that tells what generated
/// ones are computed from.
fn read_columns(
    conn: &Connection,
    what: &str,
    table: &str,
    create: &str,
) -> Result<Vec<Column>, DbError> {
    let sql = "SELECT name, type, \"notnull\", dflt_value, pk, hidden >= 2 \
               FROM pragma_table_xinfo(?1) ORDER BY cid";
    let mut columns = conn.all(what, sql, [table], |row| {
        Ok(Column {
            name: row.get(0)?,
            type_name: one_spelling(&row.get::<_, String>(1)?),
            not_null: row.get(2)?,
            default: row.get(3)?,
            key_position: row.get(4)?,
            generated: row.get(5)?,
            reads: Vec::new(),
        })
    })?;
    if !columns.iter().any(|column| column.generated) {
        return Ok(columns);
    }
    let name = |column: &Column| spelling(&tokens(&ident(&column.name)));
    let names: Vec<(String, String)> =
        columns.iter().map(|column| (name(column), column.name.clone())).collect();
    for definition in items(&tokens(create)).0 {
        let begins = definition.windows(2).position(|pair| pair[0].0 == "as" && pair[1].0 == "(");
        let column = columns.iter_mut().find(|column| name(column) == definition[0].0);
        let (Some(at), Some(column)) = (begins, column) else { continue };
        let expression = items(&definition[at..]).0.concat();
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
