//! Estimates how long statements hold the write lock if they run as written, from the sizes of their tables.
//!
//! Conditions are not evaluated: a statement counts as writing every row that it may write.

use std::collections::HashMap;
use std::time::Duration;

use rusqlite::{Connection, OpenFlags};

use crate::analyse::rehearse::Step;
use crate::db::quote::{ident, list};
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, Sql, Table};
use crate::job::btree;
use crate::migration::script::{Action, Ddl, ParsedSql, Upkeep};

// Assumed costs in seconds, on the slow side of a server with an SSD.
const STATEMENT: f64 = 100e-6;
const ROW_READ: f64 = 0.2e-6;
/// With its undo record.
const ROW_WRITTEN: f64 = 3e-6;
const INDEX_ENTRY: f64 = 2e-6;
const BYTE_READ: f64 = 1e-9;
const BYTE_WRITTEN: f64 = 10e-9;
const BYTE_TOKENISED: f64 = 60e-9;

/// The assumed size of an index entry, and of what a row takes besides its values.
const ENTRY_BYTES: f64 = 16.0;

/// The suffixes of the tables in which virtual tables keep one row for each of theirs.
const ROW_TABLES: [&str; 4] = ["content", "docsize", "rowid", "rowids"];

/// The rows, from all over a table, whose mean size is taken for all.
const ROWS_MEASURED: u64 = 32;

#[derive(Clone, Copy, Debug, Default)]
struct Size {
    rows: f64,
    bytes: f64,
    indexes: f64,
}

impl Size {
    fn read(self) -> f64 {
        self.rows * ROW_READ + self.bytes * BYTE_READ
    }

    fn entries(self) -> f64 {
        self.rows * self.indexes
    }

    fn stored(self) -> f64 {
        self.bytes + (self.rows + self.entries()) * ENTRY_BYTES
    }

    fn write(self) -> f64 {
        self.rows * (ROW_WRITTEN + self.indexes * INDEX_ENTRY) + self.bytes * BYTE_WRITTEN
    }
}

/// The sizes of tables as the statements so far leave them, by their names in lower case.
struct Sizes<'c> {
    conn: &'c Connection,
    known: HashMap<String, Size>,
    /// The content table of each full-text table that the file has created.
    contents: HashMap<String, String>,
    attached: Vec<Connection>,
    /// `known` at each savepoint that the file will roll back to.
    saved: Vec<HashMap<String, Size>>,
    /// The bytes of the rows that the last statement has added, and of those that it has rewritten.
    written: (f64, f64),
}

/// How long `steps` take in one transaction, without those that run afterwards.
pub(crate) fn estimate(conn: &Connection, steps: &[Step]) -> Result<Duration, DbError> {
    let each = steps.iter().zip(each(conn, steps)?);
    Ok(each.filter(|(step, _)| step.upkeep().is_none()).map(|(_, time)| time).sum())
}

/// How long each of `steps` holds the lock. `conn` has the tables as the first one finds them.
pub(crate) fn each(conn: &Connection, steps: &[Step]) -> Result<Vec<Duration>, DbError> {
    let mut sizes = Sizes::new(conn);
    steps.iter().map(|step| Ok(duration(STATEMENT + sizes.seconds(step)?))).collect()
}

/// The bytes of the rows that the last of `steps` adds, and of those that it rewrites.
pub(crate) fn written_by_last(conn: &Connection, steps: &[Step]) -> Result<(f64, f64), DbError> {
    let mut sizes = Sizes::new(conn);
    steps.iter().try_for_each(|step| sizes.seconds(step).map(drop))?;
    Ok(sizes.written)
}

/// Each table and index that an `ANALYZE` or a `REINDEX` is about.
pub(crate) fn maintained(
    conn: &Connection,
    step: &Step,
) -> Result<Vec<(String, Option<String>)>, DbError> {
    let tokens = step.sql.tokens();
    let named = tokens.all().skip(1).rfind(|at| !tokens.is(*at, ";")).map(|at| tokens.name(at));
    let stored = Objects::tables(conn).stored().subquery();
    let sql = format!(
        "SELECT t.name, i.name FROM {stored} AS t LEFT JOIN pragma_index_list(t.name) AS i \
         WHERE ?1 COLLATE NOCASE IN ('main', t.name, i.name) \
         OR ?1 COLLATE NOCASE IN (SELECT coll FROM pragma_index_xinfo(i.name) WHERE key)"
    );
    conn.all("read the schema", &sql, [named.as_deref().unwrap_or("main")], |row| row.try_into())
}

/// How long `VACUUM` takes, which writes the database twice.
pub(crate) fn vacuum(conn: &Connection) -> Result<Duration, DbError> {
    Ok(duration(2.0 * BYTE_WRITTEN * ratio(db::used_bytes(conn)?, 1)))
}

/// How long reading all rows of a table takes.
pub(crate) fn scan(conn: &Connection, table: &str) -> Result<Duration, DbError> {
    Ok(duration(measure(conn, table)?.read()))
}

/// The rows of a table, also of a virtual one.
pub(crate) fn rows(conn: &Connection, table: &str) -> Result<f64, DbError> {
    Ok(measure(conn, table)?.rows)
}

/// How long writing one row of a table takes.
pub(crate) fn row(conn: &Connection, table: &str) -> Result<Duration, DbError> {
    Ok(duration(size_of_rows(conn, table, 1)?.write()))
}

fn duration(seconds: f64) -> Duration {
    Duration::from_secs_f64(seconds.min(1e9))
}

impl<'c> Sizes<'c> {
    fn new(conn: &'c Connection) -> Self {
        let (known, contents, attached, saved, written) = Default::default();
        Self { conn, known, contents, attached, saved, written }
    }

    fn seconds(&mut self, step: &Step) -> Result<f64, DbError> {
        self.written = (0.0, 0.0);
        match &step.statement.action {
            Action::Afterwards(Upkeep::Vacuum) => Ok(vacuum(self.conn)?.as_secs_f64()),
            Action::Afterwards(Upkeep::Analyze)
                if !step.statement.settings.is_on("analysis_limit") =>
            {
                Ok(self
                    .maintained(step)?
                    .iter()
                    .map(|size| size.read() + size.entries() * ROW_READ)
                    .sum())
            }
            Action::Afterwards(Upkeep::Reindex) => {
                let build =
                    |size: &Size| size.indexes * btree::statement_seconds(size.rows, size.bytes);
                Ok(self.maintained(step)?.iter().map(build).sum())
            }
            Action::Afterwards(_) | Action::Header(_) | Action::Detach(_) => Ok(0.0),
            Action::Attach(attachment) => {
                let other = crate::db::open_with_our_vfs(
                    attachment.path.as_ref(),
                    OpenFlags::SQLITE_OPEN_READ_ONLY,
                );
                self.attached.push(other.doing("attach a database")?);
                Ok(0.0)
            }
            Action::RolledBack(marked) => {
                self.saved.extend(std::iter::repeat_n(&self.known, marked.opens).cloned());
                let seconds =
                    step.trial.as_ref().map_or(Ok(0.0), |trial| self.seconds(&trial.step));
                let outermost = self.saved.len().saturating_sub(marked.closes);
                if let Some(known) = self.saved.drain(outermost..).next() {
                    self.known = known;
                }
                seconds
            }
            Action::Schema(ddl) => self.change_schema(step, ddl),
            Action::Rows | Action::Other => self.write_rows(step),
        }
    }

    /// The tables that an `ANALYZE` or a `REINDEX` goes through, each with only the indexes that it is about.
    fn maintained(&mut self, step: &Step) -> Result<Vec<Size>, DbError> {
        let mut tables: HashMap<String, f64> = HashMap::new();
        for (table, index) in maintained(self.conn, step)? {
            *tables.entry(table).or_default() += f64::from(index.is_some());
        }
        tables
            .into_iter()
            .map(|(table, indexes)| Ok(Size { indexes, ..*self.of(&table)? }))
            .collect()
    }

    fn change_schema(&mut self, step: &Step, ddl: &Ddl) -> Result<f64, DbError> {
        Ok(match ddl {
            _ if !step.is_effective => 0.0,
            Ddl::Create { kind, name } if kind == "table" => {
                let content = step.sql.content_table();
                self.contents.extend(content.map(|table| (name.to_ascii_lowercase(), table)));
                *self.of(name)? = Size::default();
                0.0
            }
            Ddl::Create { .. } => {
                let Some(table) = step.indexed_table() else { return Ok(0.0) };
                let size = self.of(&table)?;
                size.indexes += 1.0;
                btree::statement_seconds(size.rows, size.bytes)
            }
            Ddl::Drop { kind, name } if kind == "table" => {
                let size = std::mem::take(self.of(name)?);
                size.read() * (1.0 + size.indexes)
            }
            Ddl::Drop { kind, name } if kind == "index" => {
                match Objects::indexes(self.conn).named(name).first()? {
                    Some(index) => self.of(&index.table)?.rows * ROW_READ,
                    None => 0.0,
                }
            }
            Ddl::DropColumn { table, .. } => Size { indexes: 0.0, ..*self.of(table)? }.write(),
            Ddl::AddColumn { table, .. } if step.sql.checks_rows() => self.of(table)?.read(),
            Ddl::Alter { table } => self.of(table)?.read(),
            Ddl::RenameTable { from, to } => {
                let size = std::mem::take(self.of(from)?);
                *self.of(to)? = size;
                0.0
            }
            Ddl::Drop { .. } | Ddl::AddColumn { .. } | Ddl::RenameColumn { .. } => 0.0,
        })
    }

    fn write_rows(&mut self, step: &Step) -> Result<f64, DbError> {
        let (mut seconds, mut source) = (0.0, Size::default());
        for table in step.reads().keys() {
            let mut size = *self.of(table)?;
            for other in self.attached.iter().filter(|_| step.reads_attached) {
                size =
                    Some(measure(other, table)?).filter(|it| it.rows > size.rows).unwrap_or(size);
            }
            seconds += size.read();
            source = if size.rows > source.rows { size } else { source };
        }
        if step.statement.action != Action::Rows {
            return Ok(seconds);
        }
        let target = step.sql.clauses().table.clone();
        if let Some(content) = self.reindexed(step, &target) {
            let size = *self.of(&content)?;
            return Ok(size.write() + size.bytes * BYTE_TOKENISED);
        }
        let Some(effects) = step.effects() else { return Ok(seconds) };
        for (table, writes) in &effects.direct {
            let size = self.of(table)?;
            if writes.inserts {
                (size.rows, size.bytes) = (size.rows + source.rows, size.bytes + source.bytes);
                let added = Size { indexes: size.indexes, ..source };
                seconds += added.write();
                self.written.0 += added.stored();
            } else {
                source = if size.rows > source.rows { *size } else { source };
                seconds += size.write();
                let stored = size.stored();
                self.written.1 += stored;
            }
        }
        let by_triggers = effects.triggers.values().flatten().count();
        Ok(seconds + ratio(by_triggers as u64, 1) * source.write())
    }

    /// The table whose rows `step` indexes, if it is a command to a full-text table that goes through all of them.
    fn reindexed(&self, step: &Step, target: &str) -> Option<String> {
        if !step.sql.is_search_command() {
            return None;
        }
        let content = self.contents.get(&target.to_ascii_lowercase());
        Some(content.map_or(target, String::as_str).to_owned())
    }

    fn of(&mut self, table: &str) -> Result<&mut Size, DbError> {
        let name = table.to_ascii_lowercase();
        let size = self.known.get(&name).copied().map_or_else(|| measure(self.conn, table), Ok)?;
        Ok(self.known.entry(name).or_insert(size))
    }
}

/// The size of a table; zero if there is none of that name.
fn measure(conn: &Connection, name: &str) -> Result<Size, DbError> {
    let what = "measure a table";
    let Some([kind, name, definition]) = db::relation(conn, name)? else {
        return Ok(Size::default());
    };
    if kind == "virtual" {
        let own = ROW_TABLES.map(|suffix| format!("{name}_{suffix}"));
        for table in ParsedSql::new(definition).content_table().into_iter().chain(own) {
            if db::relation(conn, &table)?
                .is_some_and(|[kind, ..]| kind == "table" || kind == "shadow")
            {
                return measure(conn, &table);
            }
        }
        return Ok(Size::default());
    }
    let rows: u64 = match Table::read_to_index(conn, &name) {
        Ok(table) => table.estimate_rows(conn)?,
        Err(_) if kind == "shadow" => {
            conn.value(what, &format!("SELECT count(*) FROM {}", ident(&name)), [])?
        }
        Err(_) => 0,
    };
    size_of_rows(conn, &name, rows)
}

fn size_of_rows(conn: &Connection, name: &str, rows: u64) -> Result<Size, DbError> {
    let indexes = Objects::indexes(conn).on_table(name).names()?.len();
    let (rows, indexes) = (ratio(rows, 1), ratio(indexes as u64, 1));
    let measured: Vec<u64> = match Table::read_to_index(conn, name) {
        _ if rows < 1.0 => Vec::new(),
        Ok(table) => {
            let sampled = table.sample_lengths(conn, ROWS_MEASURED)?;
            sampled.iter().map(|lengths| lengths.iter().sum()).collect()
        }
        Err(_) => measure_first_rows(conn, name)?,
    };
    let bytes = rows * ratio(measured.iter().sum(), measured.len() as u64);
    // One huge row among those would stand for very many.
    Ok(Size { rows, bytes: bytes.min(ratio(db::used_bytes(conn)?, 1)), indexes })
}

/// The bytes of some rows of a table that cannot be divided, such as a virtual table's own.
fn measure_first_rows(conn: &Connection, name: &str) -> Result<Vec<u64>, DbError> {
    let (what, columns) = ("measure a table", "SELECT name FROM pragma_table_info(?1)");
    let columns = conn.all(what, columns, [name], |row| row.get::<_, String>(0))?;
    let lengths = list(columns.iter().map(|column| format!("octet_length({})", ident(column))));
    let sql = format!("SELECT {lengths} FROM {} LIMIT {ROWS_MEASURED}", ident(name));
    conn.all(what, &sql, [], |row| {
        (0..columns.len()).map(|at| Ok(row.get::<_, Option<u64>>(at)?.unwrap_or(0))).sum()
    })
}

#[expect(clippy::cast_precision_loss, reason = "an estimate")]
pub(crate) fn ratio(part: u64, whole: u64) -> f64 {
    part as f64 / whole.max(1) as f64
}
