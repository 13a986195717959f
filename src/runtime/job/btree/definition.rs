//! What an index holds for each row of its table, as SQL that any of our connections can run.

use rusqlite::types::{ToSqlOutput, ValueRef};
use rusqlite::{Connection, Params, params_from_iter};

use super::entry::{self, Encoding, Form};
use super::layout::Layout;
use super::{NewIndex, ValueGuard};
use crate::db::application::characters::count_like_older;
use crate::db::application::settings::{Choice, OWN_FLAG, real_digits, set_real_digits};
use crate::db::quote::{all, ident, list, shown};
use crate::db::record::{self, RecordReader};
use crate::db::replace::{over_stand_ins, stand_in};
use crate::db::schema::Objects;
use crate::db::sql_tokens::{Token, tokens};
use crate::db::{
    self, Affinity, DbError, Doing, Position, Range, Sql, Table, clock, collations, imposter,
};
use crate::job::error::{Result, RunError};
use crate::pages;
use crate::text::index::CreateIndex;

const WHAT: &str = "read the entries of an index";

/// An index that can be built in batches.
#[derive(Debug)]
pub(super) struct Definition {
    pub name: String,
    pub table: Table,
    /// The statement as `sqlite_schema` stores it.
    pub sql: String,
    pub layout: Layout,
    pub encoding: Encoding,
    /// How many fields must differ between rows; 0 unless the index is unique.
    pub unique: usize,
    /// The columns on which an entry depends.
    pub reads: Vec<String>,
    /// The SQL of each field.
    values: Vec<String>,
    /// For each field, whether it is a REAL column. `SQLite` stores a whole value of such a column as an integer.
    pub reals: Vec<bool>,
    filter: String,
    /// Reads the entries from the table's records, if each row has one that consists of columns.
    pub stored: Option<RecordReader>,
    /// For each term of the table's order, the field that holds it.
    row_key: Vec<usize>,
    /// The digits of a REAL as text on the job's connection, which are those of the application.
    real_digits: u8,
    /// Whether that connection has the `length()` and `substr()` of older versions.
    counts_like_older: bool,
    /// A build sets it.
    pub guard: Option<ValueGuard>,
}

impl Definition {
    /// Returns `None` if only the statement itself can build the index, or can say what is wrong with it.
    pub fn read(conn: &Connection, index: &NewIndex) -> Result<Option<Self>, DbError> {
        let table = match Table::read_to_index(conn, &index.table) {
            Err(DbError::Unusable { .. }) => return Ok(None),
            table => table?,
        };
        let scratch = db::open_private(":memory:").doing(WHAT)?;
        db::math::register(&scratch)?;
        let create = db::definition(conn, "table", &table.name)?.unwrap_or_default();
        if [&create, &index.sql].into_iter().any(|sql| db::absent::imitate(&scratch, sql).is_err())
        {
            return Ok(None);
        }
        let stored = super::schema::Object::existing(&scratch, &index.name)?;
        let sql = stored.sql.unwrap_or_default();
        let Some(form) = CreateIndex::parse(&sql) else { return Ok(None) };
        let parts = form.terms.iter().map(|term| term.expression).chain(form.condition);
        let parts: Vec<Vec<Token>> = parts.map(tokens).collect();
        let layout = Layout::read(&scratch, &index.name)?;
        let Some(mut layout) = layout.filter(|_| depends_on_columns_only(&table, &parts)) else {
            return Ok(None);
        };
        if layout.key.iter().any(|field| collations::is_replaced(conn, field.collation.as_str())) {
            return Ok(None);
        }
        if layout.key.iter().any(|field| field.descending)
            && imposter::ignores_descending(conn, &table)?
        {
            layout.key.iter_mut().for_each(|field| field.descending = false);
        }
        let fields = "SELECT cid, name FROM pragma_index_xinfo(?1) ORDER BY seqno";
        let fields: Vec<(i64, Option<String>)> =
            scratch.all(WHAT, fields, [&index.name], |row| row.try_into())?;
        let mut reads: Vec<String> = fields.iter().filter_map(|(_, name)| name.clone()).collect();
        let mut render =
            |part: &str| clock::guarded(&db::replace::expression(&table, part, &mut reads));
        let filter = form.condition.map_or_else(|| "1".to_owned(), &mut render);
        let value = |(at, field): (usize, &(i64, Option<String>))| match (field, form.terms.get(at))
        {
            ((_, Some(column)), _) => ident(column),
            ((-2, _), Some(term)) => render(term.expression),
            _ => table.scan.terms[0].sql.clone(),
        };
        let values: Vec<String> = fields.iter().enumerate().map(value).collect();
        let is_real = |(_, name): &(i64, Option<String>)| {
            let column = name.as_ref().and_then(|name| table.column(name));
            column.is_some_and(|one| Affinity::of(&one.type_name, table.strict) == Affinity::Real)
        };
        let reals = fields.iter().map(is_real).collect();
        let reads = table.with_bases(&reads);
        let is_generated =
            |name: &String| table.column(name).is_some_and(|column| column.generated);
        let generated = if reads.iter().any(is_generated) { tokens(&create) } else { Vec::new() };
        let evaluated = parts.iter().chain([&generated]).map(Vec::as_slice);
        if calls_replaced_function(conn, evaluated)? {
            return Ok(None);
        }
        let field_of = |sql: &String| values.iter().rposition(|value| value == sql);
        let row_key = table.scan.terms.iter().map(|term| field_of(&term.sql));
        let Some(row_key) = row_key.collect() else { return Ok(None) };
        let unique = if form.is_unique { form.terms.len() } else { 0 };
        let encoding = Encoding::of(conn)?;
        let reader = if form.condition.is_none() && encoding == Encoding::Utf8 {
            record_reader(conn, &table, &fields)?
        } else {
            None
        };
        Ok(Some(Self {
            name: stored.name.into(),
            encoding,
            stored: reader,
            reads,
            table,
            sql,
            layout,
            unique,
            values,
            reals,
            filter,
            row_key,
            real_digits: real_digits(conn)?,
            counts_like_older: Choice::CountLikeOlder.is_made(conn),
            guard: None,
        }))
    }

    /// Makes `conn` compute entries as the job's connection does.
    pub fn equip(&self, conn: &Connection) -> Result<(), DbError> {
        if conn.prepare_cached("SELECT ceil(0)").is_err() {
            db::math::register(conn)?;
        }
        if self.counts_like_older {
            count_like_older(conn)?;
        }
        set_real_digits(conn, self.real_digits)
    }

    /// Whether `reader` has every function and collation that the entries need, and [`Self::reads`] every column.
    pub fn can_be_evaluated(&self, reader: &Connection) -> Result<bool, DbError> {
        let key = self.table.scan.terms.iter().map(|term| term.sql.clone());
        let sql = self.select_over(&self.table.sql(), key, |_, name| ident(name));
        match reader.prepare(&sql) {
            Err(error) if db::is_statement_error(&error) => Ok(false),
            prepared => prepared.map(|_| true).doing(WHAT),
        }
    }

    /// Selects the entries of `rows`, which stand for the table, from the SQL for their `key` and for each of [`Self::reads`].
    pub fn select_over(
        &self,
        rows: &str,
        key: impl Iterator<Item = String>,
        read: impl Fn(usize, &str) -> String,
    ) -> String {
        let renamed = |sql: &str| over_stand_ins(sql, &self.reads);
        let reads =
            self.reads.iter().enumerate().map(|(at, name)| (read(at, name), stand_in(name)));
        let key = key.zip(self.table.scan.terms.iter().map(|term| term.sql.clone()));
        let key = key.filter(|(_, name)| !self.reads.iter().any(|read| ident(read) == *name));
        let columns = list(reads.chain(key).map(|(value, name)| format!("{value} AS {name}")));
        let values = list(self.values.iter().map(|value| self.encoding.read(&renamed(value))));
        let (table, filter) = (self.table.sql(), renamed(&self.filter));
        format!("SELECT {values} FROM (SELECT {columns} FROM {rows}) AS {table} WHERE {filter}")
    }

    /// Selects the entries of the rows of `from` that meet `condition`.
    pub fn select(&self, from: &str, condition: &str) -> String {
        let values = list(self.values.iter().map(|value| self.encoding.read(value)));
        format!("SELECT {values} FROM {from} WHERE {condition} AND {}", self.filter)
    }

    /// Whether an entry is known to have a NULL. An expression that fails for a row leaves that unknown.
    pub fn has_null(&self, conn: &Connection) -> Result<bool, DbError> {
        let is_whole = all(self.values.iter().map(|value| format!("({value}) NOT NULL")));
        match conn.has(WHAT, &self.select(&self.table.sql(), &format!("NOT ({is_whole})")), []) {
            Err(error) if error.is_row_error() => Ok(false),
            found => found,
        }
    }

    /// Selects the entries that an imposter holds.
    pub fn select_held(&self, imposter: &str) -> String {
        let values = self.layout.columns().zip(&self.reals).map(|(name, is_real)| {
            let real = format!("iif(typeof({name}) = 'integer', CAST({name} AS REAL), {name})");
            self.encoding.read(if *is_real { &real } else { &name })
        });
        format!("SELECT {} FROM {imposter}", list(values))
    }

    /// As [`Self::select_held`], for one `record` of the index.
    pub fn read_held<'e>(&self, record: &[u8], entry: &'e mut Vec<u8>) -> &'e [u8] {
        entry.clear();
        for (at, value) in record::values(record).enumerate() {
            #[expect(clippy::cast_precision_loss, reason = "SQLite converts in the same way")]
            let value = match value {
                ValueRef::Integer(whole) if self.reals.get(at) == Some(&true) => {
                    ValueRef::Real(whole as f64)
                }
                value => value,
            };
            self.encoding.push_stored(value, entry);
        }
        entry
    }

    /// An entry of that `form` as [`Form::Values`].
    #[inline]
    pub fn values_of<'e>(&self, form: Form, entry: &'e [u8], buffer: &'e mut Vec<u8>) -> &'e [u8] {
        if form == Form::Record { self.read_held(entry, buffer) } else { entry }
    }

    /// Hands the entry of each row in `range` to `take`.
    ///
    /// # Errors
    /// [`RunError::Index`] naming the row for which an expression fails.
    pub fn scan_as(
        &self,
        form: Form,
        conn: &Connection,
        range: &Range,
        take: &mut dyn FnMut(&[u8]),
    ) -> Result<()> {
        let scanned = match form {
            Form::Record => self.scan_records(conn, range, take),
            Form::Values => {
                self.scan_together(conn, range, [self].into_iter(), &mut |_, entry| take(entry))
            }
        };
        if scanned.as_ref().is_err_and(DbError::is_row_error) {
            let mut ranges = db::Splitter::new(&self.table, 1, range.after.clone());
            while let Some(row) = ranges.next_range(conn)? {
                let sql = self.select(&self.table.sql(), &self.table.scan.is_at());
                let found = self.first(conn, &sql, params_from_iter(&row.through.0));
                found.map_err(|error| self.blame_row(conn, &row.through, error))?;
            }
        }
        Ok(scanned?)
    }

    /// A row of a table without affinities has the record that an index has for the same values.
    /// So `SQLite` encodes the entries in a temporary table, whose pages are then read.
    fn scan_records(
        &self,
        conn: &Connection,
        range: &Range,
        take: &mut dyn FnMut(&[u8]),
    ) -> Result<(), DbError> {
        let name = format!("_dotfill_entries_{}", self.layout.fields);
        let columns = list(self.layout.columns());
        conn.run(WHAT, &format!("CREATE TEMP TABLE IF NOT EXISTS {name} ({columns})"), [])?;

        let _rolled_back = conn.unchecked_transaction().doing(WHAT)?;
        let sql = format!(
            "INSERT INTO temp.{name} SELECT {} FROM {} NOT INDEXED WHERE {} AND {}",
            self.values.join(", "),
            self.table.sql(),
            self.table.scan.within(range),
            self.filter
        );
        conn.run(WHAT, &sql, params_from_iter(range.parameters()))?;

        let root = Objects::temporary(conn).named(&name).first()?;
        let root = root.map_or(0, |table| table.root());
        let (mut source, format) = pages::temporary_pages_of(conn)?;
        pages::walk(&mut source, format, root, i64::MIN..=i64::MAX, &mut |_, record| {
            take(record);
            Ok(())
        })
    }

    /// Whether both have an entry for the same rows of one table.
    pub fn has_rows_of(&self, other: &Self) -> bool {
        self.table.name == other.table.name && self.filter == other.filter
    }

    /// Reads `range` once for `all`, which [have its rows](Self::has_rows_of). `take` gets each entry with the place of its index.
    pub fn scan_together<'d>(
        &self,
        conn: &Connection,
        range: &Range,
        all: impl Iterator<Item = &'d Self>,
        take: &mut dyn FnMut(usize, &[u8]),
    ) -> Result<(), DbError> {
        let mut values: Vec<&String> = Vec::new();
        let mut place = |value: &'d String| {
            values.iter().position(|known| *known == value).unwrap_or_else(|| {
                values.push(value);
                values.len() - 1
            })
        };
        let places: Vec<Vec<usize>> =
            all.map(|index| index.values.iter().map(&mut place).collect()).collect();
        let values = list(values.iter().map(|value| self.encoding.read(value)));
        let (table, within) = (self.table.sql(), self.table.scan.within(range));
        let sql =
            format!("SELECT {values} FROM {table} NOT INDEXED WHERE {within} AND {}", self.filter);
        let mut entry = Vec::new();
        db::scan(conn, (WHAT, &sql), params_from_iter(range.parameters()), &mut |row| {
            for (at, places) in places.iter().enumerate() {
                take(at, row.pick(places, &mut entry));
            }
            Ok(true)
        })
    }

    /// The first entry that `sql` selects.
    pub fn first(
        &self,
        conn: &Connection,
        sql: &str,
        values: impl Params,
    ) -> Result<Option<Vec<u8>>, DbError> {
        conn.first(WHAT, sql, values, |row| {
            let mut entry = Vec::new();
            db::encode_row(row, self.layout.fields, &mut entry).map(|()| entry)
        })
    }

    /// The condition that the first `fields` of an entry in an imposter equal the parameters.
    pub fn has_fields(&self, fields: usize) -> String {
        all((0..fields).map(|at| format!("c{at} IS {}", self.encoding.parameter(at + 1))))
    }

    /// Reads the entry that the row of `entry` has now.
    pub fn read_current(
        &self,
        conn: &Connection,
        entry: &[u8],
    ) -> Result<Option<Vec<u8>>, DbError> {
        let terms = self.table.scan.terms.iter().zip(1..);
        let is_at = all(terms.map(|(term, at)| {
            format!("{}{} = {}", term.sql, term.collate, self.encoding.parameter(at))
        }));
        let key = params_from_iter(self.key_values(entry).map(ToSqlOutput::Borrowed));
        self.first(conn, &self.select(&self.table.sql(), &is_at), key)
    }

    /// Whether `entry` is the one that its row has now.
    pub fn is_current(&self, conn: &Connection, entry: &[u8]) -> Result<bool> {
        let found = self.read_current(conn, entry);
        let found = found.map_err(|error| self.blame_row(conn, &self.row_of(entry), error))?;
        Ok(found.is_some_and(|current| current == entry))
    }

    pub fn key_values<'e>(&self, entry: &'e [u8]) -> impl Iterator<Item = ValueRef<'e>> {
        self.row_key.iter().filter_map(|at| entry::values(entry).nth(*at))
    }

    fn row_of(&self, entry: &[u8]) -> Position {
        Position(self.key_values(entry).map(|value| self.encoding.restore(value)).collect())
    }

    /// Whether no other row may have the terms of `entry`.
    pub fn must_be_unique(&self, entry: &[u8]) -> bool {
        self.unique > 0
            && entry::values(entry).take(self.unique).all(|value| value != ValueRef::Null)
    }

    /// The error for two entries with equal terms.
    pub fn duplicate(&self, conn: &Connection, one: &[u8], other: &[u8]) -> Result<RunError> {
        let terms = entry::values(one).take(self.unique).map(|value| self.encoding.restore(value));
        let key = |entry| self.row_of(entry).key(conn, &self.table);
        let example = format!(
            "({}) in rows ({}) and ({})",
            Position(terms.collect()),
            key(one)?,
            key(other)?
        );
        Ok(self.problem(format!(
            "UNIQUE constraint failed: several rows have the same ({}), for example {}; nothing was built: correct the \
             rows, then repeat the command",
            self.values[..self.unique].join(", "),
            shown(&example)
        )))
    }

    /// Names the row in an error of one of its expressions.
    pub fn blame_row(&self, conn: &Connection, row: &Position, error: DbError) -> RunError {
        match (&error, row.key(conn, &self.table)) {
            (DbError::Sql { source, .. }, Ok(key)) if error.is_row_error() => {
                self.problem(format!(
                    "row ({}): {}; correct the row or the expression, then repeat the command",
                    shown(&key.to_string()),
                    db::expr::plain(source)
                ))
            }
            _ => error.into(),
        }
    }

    pub fn problem(&self, problem: String) -> RunError {
        RunError::Index { index: self.name.clone(), table: self.table.name.to_string(), problem }
    }
}

/// `fields` are the column number and the name of each field, as `index_xinfo` has them.
fn record_reader(
    conn: &Connection,
    table: &Table,
    fields: &[(i64, Option<String>)],
) -> Result<Option<RecordReader>, DbError> {
    let rowid = db::ROWID.into_iter().find(|name| table.column(name).is_none());
    let columns =
        fields.iter().map(|(number, name)| name.as_deref().or(rowid.filter(|_| *number == -1)));
    let Some(columns) = columns.collect::<Option<Vec<&str>>>() else { return Ok(None) };
    RecordReader::new(conn, &table.name, &columns)
}

/// Whether `parts` call a function that may differ between `conn` and a reader: one of `SQLite` that an extension has
/// replaced, or `log`, which follows the application's version.
fn calls_replaced_function<'t>(
    conn: &Connection,
    mut parts: impl Iterator<Item = &'t [Token]>,
) -> Result<bool, DbError> {
    let sql = "SELECT name FROM pragma_function_list WHERE name NOT GLOB 'current_*' \
               AND NOT (name IN ('like', 'glob', 'length', 'substr', 'substring') AND flags & ?1) \
               GROUP BY name HAVING min(builtin) < max(builtin) UNION SELECT 'log'";
    let replaced: Vec<String> = conn.all(WHAT, sql, [OWN_FLAG.bits()], |row| row.get(0))?;
    let is_call = |pair: &[Token]| {
        replaced.contains(&pair[0].0)
            && (pair[1].0 == "(" || matches!(&*pair[0].0, "like" | "glob"))
    };
    Ok(parts.any(|part| part.windows(2).any(is_call)))
}

/// Whether these `parts` of an index read neither a hidden rowid nor, through a constant, the clock. `SQLite` refuses the
/// clock in an index but not in a query; [`clock::guarded`] covers values that come from a row.
fn depends_on_columns_only(table: &Table, parts: &[Vec<Token>]) -> bool {
    let is_rowid = |word: &str| db::ROWID.contains(&word) && table.column(word).is_none();
    parts.iter().all(|part| {
        !part.iter().any(|(word, _)| is_rowid(word)) && !clock::is_read_by_constant(part)
    })
}
