//! What the down file does to each table, and where it leaves the cells of each former one. Without a down file, this is
//! only the correspondence of names.

use std::collections::BTreeSet;

use rusqlite::Connection;

use super::flow::{Direction, Flow};
use super::log::Log;
use super::loss::Loss;
use super::references::Enforcement;
use super::schema::{self, definitions, is_ordinary_table, is_virtual};
use super::untouched::Untouched;
use super::{Names, blocked, is_same, kept_of};
use crate::analyse::rehearse::{Step, copy_schema, place, rehearse, statements};
use crate::connection::Equipment;
use crate::db::application::Definition;
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, Sql, Table};
use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::job::state::MigrationRow;
use crate::migration::Migration;
use crate::migration::script::{Action, Ddl};
use crate::statement::ledger::Ledger;
use crate::statement::ledger::way_back::{Kept, OldTable, Successor};
use crate::text::name::SqlName;

/// A rollback as far as the schemas tell it.
pub(super) struct Down<'d> {
    pub id: &'d str,
    pub names: Names,
    pub kept: &'d Kept,
    pub equipment: Equipment,
    pub file: Option<&'d Migration>,
    /// The file itself, as it has run.
    pub up: Migration,
    pub up_flow: Flow,
    pub back_flow: Flow,
    pub enforcement: Enforcement,
    /// The statements of the down file that change tables, rows, indexes or views.
    pub steps: Vec<Step>,
    /// The triggers that go before those statements, so that none fires.
    pub silenced: Vec<Definition>,
    /// An empty database with the schema after them.
    pub left_schema: Connection,
    /// The schema to return to.
    pub target: Vec<Definition>,
    /// An empty database with the tables of the latter.
    pub former_schema: Connection,
    pub new: Vec<NewTable>,
    pub old: Vec<Pairing<'d>>,
    /// The tables that it reads, and whose writes are not recorded.
    pub unlogged: BTreeSet<String>,
}

/// A table after the file, whose writes are recorded.
pub(super) struct NewTable {
    pub log: Log,
    /// Its names after the down file; `None` if that drops it.
    pub successor: Option<Successor>,
    /// The numbers of the columns that the down file reads; `None` if it does not read the table.
    pub read: Option<BTreeSet<usize>>,
    /// Whether the down file writes its rows, and whether it may insert some.
    pub is_written: bool,
    pub is_filled: bool,
}

/// A table before the file, and where its cells are afterwards.
pub(super) struct Pairing<'d> {
    pub old: &'d OldTable,
    pub table: Table,
    /// Its stored columns, and its rowid if it has no key.
    pub columns: Vec<String>,
    /// Their names among the former rows.
    kept_columns: Vec<String>,
    /// The number of the table in which the new version has its rows.
    pub heir: Option<usize>,
    /// For each of `columns`, its number in the log of that table.
    pub heir_columns: Vec<Option<usize>>,
    /// The table that has its rows after the down file.
    pub source: Option<Table>,
    /// The number of the new table that has become `source`, unless the down file has created that.
    pub carrier: Option<usize>,
    /// For each of `columns`, its name in `source`.
    pub cells: Vec<Option<String>>,
    /// Its loss, if [`super::intact`] has found that.
    pub known_loss: Option<Loss>,
    pub untouched: Untouched,
}

impl<'d> Down<'d> {
    pub fn new(
        conn: &Connection,
        id: &'d str,
        ledger: &'d Ledger,
        options: &'d RunOptions,
    ) -> Result<Self> {
        let (names, kept, file) = (Names(ledger.n), kept_of(ledger), options.sql.down.as_ref());
        let present = definitions(conn)?;
        let logs = intact_logs(conn, id, ledger)?;
        let is_changed = |one: &&Definition| is_ordinary_table(one) && !present.contains(one);
        if let Some(one) = kept.after.iter().find(is_changed) {
            return Err(altered(id, &one.name));
        }
        let equipment = Equipment {
            now: Ledger::new(conn)?.settings.now,
            skips_triggers: false,
            ..ledger.equipment(options)
        };
        let is_silenced = |one: &&Definition| {
            one.kind == "trigger" && (kept.after.contains(one) || kept.logged.contains(&one.table))
        };
        let silenced: Vec<Definition> = present.iter().filter(is_silenced).cloned().collect();
        let mut scratch = copy_schema(conn, &equipment)?;
        drop_all(&scratch, &silenced)?;
        let steps =
            file.map(|file| rehearse_plainly(&mut scratch, file, ledger, options)).transpose()?;
        let target = schema::target(&present, kept);
        let back_flow = Flow::of(
            logs.iter().map(|log| &log.table),
            file.map_or_default(statements),
            Direction::Down,
        );
        let new = logs.into_iter().map(|log| NewTable {
            successor: Some(Successor::of(&log.table)),
            log,
            read: None,
            is_written: false,
            is_filled: false,
        });
        let mut down = Self {
            id,
            names,
            kept,
            equipment,
            file,
            up: stored_file(conn, id)?,
            up_flow: Flow::default(),
            back_flow,
            enforcement: Enforcement::of(ledger, options),
            steps: Vec::new(),
            silenced,
            left_schema: scratch,
            former_schema: schema::with_tables(&target)?,
            target,
            new: new.collect(),
            old: Vec::new(),
            unlogged: BTreeSet::new(),
        };
        for step in steps.unwrap_or_default() {
            down.follow(&step, &present)?;
            down.steps.push(step);
        }
        let left = definitions(&down.left_schema)?;
        down.old =
            kept.tables.iter().map(|old| down.pair(conn, &left, old)).collect::<Result<_, _>>()?;
        down.up_flow =
            Flow::of(down.old.iter().map(|old| &old.table), statements(&down.up), Direction::Up);
        let keys = [ForeignKey::all(&down.former_schema)?, ForeignKey::all(conn)?].concat();
        for at in 0..down.old.len() {
            down.old[at].untouched = Untouched::find(&down, &down.old[at], &keys);
        }
        Ok(down)
    }

    /// The number of the new table `name`.
    pub fn logged(&self, name: &str) -> Option<usize> {
        self.kept.logged.iter().position(|table| table == name)
    }

    /// The error for a statement of the down file.
    pub fn refusal(&self, step: &Step, problem: &str, remedy: &str) -> crate::job::error::RunError {
        let at = self.file.map_or_default(|file| place(file, &step.statement));
        blocked(self.id, format!("{at}: {problem}"), remedy)
    }

    /// Notes what a statement of the down file reads and changes.
    fn follow(&mut self, step: &Step, present: &[Definition]) -> Result<()> {
        if step.sql.is_random() || step.calls_functions {
            let problem =
                "random values and your own functions would pass for writes of the application";
            return Err(self.refusal(step, problem, "use a constant"));
        }
        if step.attaches() || step.is_locked_only() {
            return Err(self.refusal(
                step,
                "a down file cannot attach a database or write sqlite_schema",
                "",
            ));
        }
        let reads = step.reads();
        let is_logged = |name: &SqlName| self.kept.logged.contains(name);
        for other in present.iter().filter(|one| one.kind == "table" && !is_logged(&one.name)) {
            let (name, is_read) = (ident(&other.name), reads.contains_key(other.name.as_str()));
            if step.changes(&other.name) && !self.kept.after.contains(other) {
                let problem = format!("it changes table {name}, which the file has not used");
                return Err(self.refusal(step, &problem, "remove that statement"));
            }
            if is_read && is_virtual(other) {
                return Err(self.refusal(
                    step,
                    &format!("it reads the virtual table {name}, whose writes are unknown"),
                    "",
                ));
            }
            self.unlogged.extend(is_read.then(|| other.name.to_string()));
        }
        let is_rows = step.statement.action == Action::Rows;
        for new in &mut self.new {
            let Some(now) = new.successor.take() else { continue };
            if let Some((_, columns)) = reads.iter().find(|(table, _)| *table == now.table) {
                let read = columns.iter().filter_map(|name| new.log.position(now.origin(name)?));
                new.read.get_or_insert_default().extend(read);
            }
            if is_rows && step.changes(&now.table) {
                new.is_written = true;
                new.is_filled |= !step.begins_with("update") && !step.begins_with("delete");
            }
            new.successor = match step.ddl().filter(|_| step.is_effective) {
                Some(ddl) => now.after(ddl),
                None => Some(now),
            };
        }
        Ok(())
    }

    /// Finds the cells of a former table in `left`, the schema that the down file leaves.
    fn pair(
        &self,
        live: &Connection,
        left: &[Definition],
        old: &'d OldTable,
    ) -> Result<Pairing<'d>, DbError> {
        let table = Table::read_to_index(&self.former_schema, &old.name)?;
        let (columns, heir) = (Log::columns_of(&table), self.kept.heir_of(old));
        let carrier_of = |name: &str| {
            let is_named =
                |new: &NewTable| new.successor.as_ref().is_some_and(|one| one.table == name);
            self.new.iter().position(is_named)
        };
        // A name that the down file has given counts before one that it has only left.
        let is_given = left.iter().any(|one| is_ordinary_table(one) && one.is("table", &old.name))
            && carrier_of(&old.name).is_none_or(|at| self.new[at].log.table.name != old.name);
        let inherited =
            heir.and_then(|at| self.new[at].successor.as_ref()).map(|one| one.table.as_str());
        let name = if is_given { Some(old.name.as_str()) } else { inherited };
        let source = name.map(|name| Table::read_to_index(&self.left_schema, name)).transpose()?;
        let carrier = name.and_then(carrier_of);
        let cell = |column: &String| {
            let source = source.as_ref()?;
            if table.column(column).is_none() {
                return match source.key_kind {
                    db::KeyKind::Integer => Some(source.key[0].name.to_string()),
                    db::KeyKind::Rowid => Some(source.scan.terms[0].sql.clone()),
                    db::KeyKind::WithoutRowid => None,
                };
            }
            let namesake = source.column(column).map(|one| one.name.to_string());
            let Some((new, now)) =
                carrier.and_then(|at| Some((&self.new[at], self.new[at].successor.as_ref()?)))
            else {
                return namesake;
            };
            if namesake.is_some()
                && now.origin(column).is_none_or(|origin| !is_same(origin, column))
            {
                return namesake;
            }
            now.columns.get(&old.heir_column(&new.log.table, column)?).cloned()
        };
        let cells = columns.iter().map(cell).collect();
        let kept_columns = kept_columns(live, old, &table)?;
        let in_heir = |column: &String| {
            let log = &self.new[heir?].log;
            log.position(&old.heir_column(&log.table, column)?)
        };
        Ok(Pairing {
            heir_columns: columns.iter().map(in_heir).collect(),
            old,
            table,
            columns,
            kept_columns,
            heir,
            source,
            carrier,
            cells,
            known_loss: None,
            untouched: Untouched::default(),
        })
    }
}

impl Pairing<'_> {
    /// The numbers of its key's columns.
    pub fn key(&self) -> Vec<usize> {
        let position = |key: &db::KeyColumn| self.columns.iter().position(|one| *one == key.name);
        self.table.key.iter().filter_map(position).collect()
    }

    /// How many of `columns` are declared.
    pub fn declared(&self) -> usize {
        self.columns.len() - usize::from(self.table.is_keyless())
    }

    /// The names of its rowid and of that of `source`, if both are hidden.
    pub fn hidden_rowids(&self) -> Option<[&str; 2]> {
        let tables = [&self.table, self.source.as_ref()?];
        let are_hidden = tables.iter().all(|table| table.key_kind == db::KeyKind::Rowid);
        are_hidden.then(|| tables.map(|table| table.scan.terms[0].sql.as_str()))
    }

    /// The value of column number `at` in the former row `a`.
    pub fn former_cell(&self, at: usize) -> String {
        format!("a.{}", ident(&self.kept_columns[at]))
    }

    /// The value of column number `at` in the row `d` of `source`.
    pub fn cell(&self, at: usize) -> Option<String> {
        self.cells[at].as_ref().map(|name| format!("d.{}", ident(name)))
    }

    /// The number of the column in the log of the heir that continues `column`.
    pub fn in_heir(&self, column: &str) -> Option<usize> {
        self.heir_columns[self.columns.iter().position(|own| is_same(own, column))?]
    }
}

/// The text that has run. The file on disk may have been corrected since.
fn stored_file(conn: &Connection, id: &str) -> Result<Migration> {
    let db = std::path::Path::new(conn.path().unwrap_or_default());
    let row = MigrationRow::read(conn, id)?.ok_or_else(|| RunError::never_run(id, db))?;
    Ok(Migration::parse(&row.text, std::path::Path::new("file.sql"))?)
}

/// The names that the columns of `table` have among its former rows. The switch retires a dropped table just before its
/// `DROP`, when the file may have renamed them.
fn kept_columns(live: &Connection, old: &OldTable, table: &Table) -> Result<Vec<String>, DbError> {
    let mut names = Log::columns_of(table);
    if let Some(twin) = &old.rows {
        let sql = "SELECT name FROM pragma_table_info(?1, 'main') ORDER BY cid";
        let kept = live.all("read the former rows", sql, [twin], |row| row.get::<_, String>(0))?;
        for (name, kept) in names.iter_mut().zip(kept).take(table.stored_columns().count()) {
            *name = kept;
        }
    }
    Ok(names)
}

/// Drops objects of a private database.
pub(super) fn drop_all(scratch: &Connection, objects: &[Definition]) -> Result<(), DbError> {
    let drop = |one: &Definition| {
        scratch.execute_batch(&format!("DROP {} IF EXISTS {}", one.kind, ident(&one.name)))
    };
    objects.iter().try_for_each(drop).doing("copy the schema")
}

/// Rehearses the statements that change tables, rows, indexes or views, with foreign keys off.
pub(super) fn rehearse_plainly(
    scratch: &mut Connection,
    file: &Migration,
    ledger: &Ledger,
    options: &RunOptions,
) -> Result<Vec<Step>> {
    let file = file.retaining(|statement| {
        (statement.foreign_keys, statement.settings.sets_foreign_keys) = (false, true);
        match &statement.action {
            Action::Schema(Ddl::Create { kind, .. } | Ddl::Drop { kind, .. }) => kind != "trigger",
            Action::Rows | Action::Schema(_) | Action::Attach(_) => true,
            _ => false,
        }
    });
    let mut unbegun = ledger.clone();
    unbegun.done = Ledger::default().done;
    rehearse(scratch, &file, unbegun.start(), options)
}

/// The logs of a file, unless one of them may lack a write.
pub(super) fn intact_logs(conn: &Connection, id: &str, ledger: &Ledger) -> Result<Vec<Log>> {
    let (kept, mut logs) = (kept_of(ledger), Vec::new());
    for (number, table) in kept.logged.iter().enumerate() {
        let log = match Log::read(conn, Names(ledger.n), number, table) {
            Err(DbError::Unusable { .. }) => return Err(altered(id, table)),
            log => log?,
        };
        // A tool that rebuilds a table may create our triggers again; the table is then younger than its log.
        let place = |name: &str| {
            crate::job::btree::schema::Object::named(conn, name).map(|one| one.map(|it| it.rowid))
        };
        // A witness with an index does not notice a `VACUUM`.
        let lacks_anchor = log.table.is_keyless()
            && !ledger.anchors(conn).on_table(table).exists()?
            && Objects::indexes(conn).on_table(&Names(ledger.n).kept("witness")).exists()?;
        if lacks_anchor || !log.is_intact(conn)? || place(table)? > place(&log.name)? {
            return Err(altered(id, table));
        }
        logs.push(log);
    }
    for twin in kept.tables.iter().filter_map(|old| old.rows.as_ref()) {
        if !db::has_table(conn, twin)? {
            return Err(blocked(
                id,
                format!("table {twin}, which had the former rows, was dropped"),
                "restore a backup",
            ));
        }
    }
    Ok(logs)
}

fn altered(id: &str, table: &str) -> crate::job::error::RunError {
    let problem = format!(
        "table {} was altered, rebuilt or dropped since, or has lost dotfill's triggers or index, so the application's writes are \
         unknown",
        ident(table)
    );
    let remedy =
        format!("undo that change, or `dotfill close {id} --db FILE` and go back with a new file");
    blocked(id, problem, remedy)
}
