//! Decides whether the records of a table may be edited without `SQLite`, and describes them.
//!
//! That is allowed only where the equal statement would do nothing but store the record: its
//! bytecode must consist of known instructions. A trigger, a check, a foreign key or a further
//! index adds others.

use std::sync::Arc;

use rusqlite::Connection;
use rusqlite::types::{Type, ValueRef};

use crate::db::explain::{Instruction, bytecode};
use crate::db::keys::parameters;
use crate::db::quote::{ident, list};
use crate::db::record::stored_columns;
use crate::db::schema::Object;
use crate::db::{self, Affinity, Datum, DbError, Doing, KeyKind, Sql, Table};
use crate::pages::access::{Pages, Purpose};
use crate::pages::place::LENDER;

const WHAT: &str = "find out whether pages can be edited";

/// Instructions that only find a row, move values, and store a record.
const PLAIN: &str = "Init Goto Transaction TableLock Noop Halt HaltIfNull OpenWrite Close Variable \
    Null SoftNull IsNull Integer Int64 Real String8 Copy SCopy IntCopy Column Rowid RealAffinity \
    Affinity TypeCheck MakeRecord SeekRowid NotExists SeekGE IdxGT NotFound NoConflict \
    FinishSeek Insert IdxInsert IdxDelete Delete";
/// The result codes with which those may end: success, and a violated primary key.
const PLAIN_HALTS: [i64; 2] = [0, 1555];

/// One field of a record.
pub(super) struct Field {
    /// The place of its value among those of an edit.
    pub given: Option<usize>,
    /// What it holds in a record that is older than its column; `None` if that is not known.
    pub default: Option<Datum>,
    /// A `REAL` column stores a whole number as an integer.
    pub is_real: bool,
    not_null: bool,
    /// The only type that a `STRICT` table allows.
    only: Option<Type>,
}

impl Field {
    /// Whether storing `value` violates no constraint.
    #[inline]
    pub fn admits(&self, value: ValueRef<'_>) -> bool {
        match value.data_type() {
            Type::Null => !self.not_null,
            other => self.only.is_none_or(|only| only == other),
        }
    }

    /// What it holds after an insert of `values`.
    #[inline]
    pub fn inserted<'v>(&'v self, values: &[ValueRef<'v>]) -> ValueRef<'v> {
        let default = || self.default.as_ref().map_or(ValueRef::Null, Datum::as_ref);
        self.given.map_or_else(default, |at| values[at])
    }
}

pub(super) struct Index {
    pub tree: Arc<Tree>,
    /// The fields of the table's record that make an entry.
    pub fields: Vec<usize>,
}

/// A b-tree whose records may be edited, for as long as the schema stays as it is.
pub struct Tree {
    pub(super) root: u32,
    /// The root of the table through which pages are borrowed.
    pub(super) lender: u32,
    schema_version: u32,
    /// The fields that order the records, ascending and by their bytes; 0 in a tree with rowids.
    pub(super) key_fields: usize,
    /// Whether edits add records. Otherwise they set fields.
    pub(super) adds: bool,
    /// All fields of an added record, or those up to the last one that is set.
    pub(super) fields: Vec<Field>,
    pub(super) indexes: Vec<Index>,
}

impl Tree {
    /// For edits that set these `columns`. The values of `compared` columns follow theirs, and are
    /// the same before and after. Triggers count if they fire on `conn`.
    pub fn for_update(
        conn: &Connection,
        table: &str,
        columns: &[String],
        compared: &[String],
    ) -> Result<Option<Arc<Self>>, DbError> {
        let _snapshot = db::ensure_snapshot(conn)?;
        let table = Table::read_to_index(conn, table)?;
        let given = [columns, compared].concat();
        let Some(mut tree) = Self::describe(conn, &table, &given)? else { return Ok(None) };
        let is_key = |name: &String| table.column(name).is_none_or(|it| it.key_position > 0);
        let row = list(table.scan.terms.iter().map(|term| term.sql.clone()));
        let sql = format!(
            "UPDATE main.{} SET {} WHERE ({row}) = ({})",
            table.sql(),
            list(columns.iter().map(|name| format!("{} = ?", ident(name)))),
            list(table.scan.terms.iter().map(|_| "?".to_owned())),
        );
        if columns.iter().any(is_key) || !is_plain(conn, &sql, &[tree.root])? {
            return Ok(None);
        }
        let last = tree.fields.iter().rposition(|field| field.given.is_some());
        tree.fields.truncate(last.map_or(0, |last| last + 1));
        Ok(Some(Arc::new(tree)))
    }

    /// For edits that add rows with these `columns` to a table without rowids, and to its indexes.
    pub fn for_insert(
        conn: &Connection,
        table: &str,
        columns: &[String],
    ) -> Result<Option<Arc<Self>>, DbError> {
        let _snapshot = db::ensure_snapshot(conn)?;
        let table = Table::read_to_index(conn, table)?;
        let Some(mut tree) = Self::describe(conn, &table, columns)? else { return Ok(None) };
        let is_known = |field: &Field| field.given.is_some() || field.default.is_some();
        if tree.key_fields == 0 || !tree.fields.iter().all(is_known) {
            return Ok(None);
        }
        tree.adds = true;

        let stored = stored_columns(conn, &table)?;
        let sql = "SELECT name, \"unique\" OR partial FROM pragma_index_list(?1, 'main') \
                   WHERE origin <> 'pk'";
        let indexes: Vec<(String, bool)> =
            conn.all(WHAT, sql, [&table.name], |row| row.try_into())?;
        for (name, is_special) in indexes {
            match tree.describe_index(conn, &stored, &name)? {
                Some(index) if !is_special => tree.indexes.push(index),
                _ => return Ok(None),
            }
        }

        let names = list(columns.iter().map(|name| ident(name)));
        let values = parameters(columns.len());
        let sql = format!("INSERT INTO main.{} ({names}) VALUES ({values})", table.sql());
        let roots: Vec<u32> =
            tree.indexes.iter().map(|index| index.tree.root).chain([tree.root]).collect();
        Ok(is_plain(conn, &sql, &roots)?.then(|| Arc::new(tree)))
    }

    fn describe(
        conn: &Connection,
        table: &Table,
        columns: &[String],
    ) -> Result<Option<Self>, DbError> {
        let has_plain_order = table.key_kind != KeyKind::WithoutRowid
            || table.key.iter().all(|key| key.collation == "BINARY")
                && table.scan.terms.iter().all(|term| !term.descending);
        if !has_plain_order
            || table.columns.iter().any(|column| column.generated)
            || conn.setting::<String>("encoding")? != "UTF-8"
            || crate::pages::obstacle(conn)?.is_some()
        {
            return Ok(None);
        }
        let Some(lender) = Object::named(conn, LENDER)? else { return Ok(None) };

        let field = |name: &String| {
            let column = table.column(name)?;
            let affinity = Affinity::of(&column.type_name, table.strict);
            let only = match affinity {
                _ if !table.strict || column.type_name.eq_ignore_ascii_case("ANY") => None,
                Affinity::Integer | Affinity::Numeric => Some(Type::Integer),
                Affinity::Real => Some(Type::Real),
                Affinity::Text => Some(Type::Text),
                Affinity::Blob => Some(Type::Blob),
            };
            Some(Field {
                given: columns.iter().position(|given| given.eq_ignore_ascii_case(name)),
                default: db::default_value(affinity, column.default.as_deref()),
                is_real: affinity == Affinity::Real,
                not_null: column.not_null,
                only,
            })
        };
        let fields: Option<Vec<Field>> = stored_columns(conn, table)?.iter().map(field).collect();
        // A key may name a column twice, and a statement may set one twice.
        let is_one_to_one = |fields: &Vec<Field>| {
            fields.len() == table.columns.len()
                && fields.iter().filter(|field| field.given.is_some()).count() == columns.len()
        };
        let Some(fields) = fields.filter(is_one_to_one) else { return Ok(None) };
        Ok(Some(Self {
            root: Object::existing(conn, &table.name)?.root(),
            lender: lender.root(),
            schema_version: Pages::open(conn, Purpose::Migrating)?.header.schema_version,
            key_fields: if table.key_kind == KeyKind::WithoutRowid { table.key.len() } else { 0 },
            adds: false,
            fields,
            indexes: Vec::new(),
        }))
    }

    /// Returns `None` unless each term of the index is one of the `stored` columns, in plain order.
    fn describe_index(
        &self,
        conn: &Connection,
        stored: &[String],
        name: &str,
    ) -> Result<Option<Index>, DbError> {
        let sql = "SELECT iif(NOT \"desc\" AND upper(coll) = 'BINARY', name, NULL) \
                   FROM pragma_index_xinfo(?1, 'main') ORDER BY seqno";
        let terms: Vec<Option<String>> = conn.all(WHAT, sql, [name], |row| row.get(0))?;
        let field = |term: &Option<String>| stored.iter().position(|it| Some(it) == term.as_ref());
        let Some(fields) = terms.iter().map(field).collect::<Option<Vec<_>>>() else {
            return Ok(None);
        };
        let any =
            |_| Field { given: None, default: None, is_real: false, not_null: false, only: None };
        let tree = Self {
            root: Object::existing(conn, name)?.root(),
            key_fields: fields.len(),
            fields: (0..fields.len()).map(any).collect(),
            indexes: Vec::new(),
            ..*self
        };
        Ok(Some(Index { tree: Arc::new(tree), fields }))
    }

    pub(super) fn has_rowids(&self) -> bool {
        self.key_fields == 0
    }

    /// The pages of the open transaction of `conn`, unless this description is outdated.
    pub(super) fn open<'c>(&self, conn: &'c Connection) -> Result<Option<Pages<'c>>, DbError> {
        let pages = Pages::open(conn, Purpose::Migrating)?;
        Ok(self.is_current(&pages).then_some(pages))
    }

    pub(super) fn is_current(&self, pages: &Pages<'_>) -> bool {
        pages.header.schema_version == self.schema_version && pages.header.is_in_wal_mode
    }
}

/// Whether `sql` only stores records, in exactly the trees with these `roots`.
fn is_plain(conn: &Connection, sql: &str, roots: &[u32]) -> Result<bool, DbError> {
    let program = match bytecode(conn, sql) {
        // It needs a function or a collation that only the application has.
        Err(error) if db::is_statement_error(&error) => return Ok(false),
        program => program.doing(WHAT)?,
    };
    let is_known = |one: &Instruction| {
        PLAIN.split_whitespace().any(|name| name == one.opcode)
            && (one.opcode != "Halt" || PLAIN_HALTS.contains(&one.p1))
    };
    let opened = program.iter().filter(|one| one.opcode == "OpenWrite");
    let mut opened: Vec<i64> = opened.map(|one| one.p2).collect();
    let mut roots: Vec<i64> = roots.iter().copied().map(i64::from).collect();
    opened.sort_unstable();
    roots.sort_unstable();
    Ok(opened == roots && program.iter().all(is_known))
}
