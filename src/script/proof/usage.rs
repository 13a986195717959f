//! Finds the tables, indexes and functions that each statement uses, by asking `SQLite`.
//!
//! The file is rehearsed on empty tables. The bytecode of a statement names every b-tree that it opens, also in triggers,
//! views and foreign key actions. The authorizer adds virtual tables, and the columns that are read.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::mpsc;

use rusqlite::Connection;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};

use super::parts::{OpenedTree, Outline};
use super::plain::{Parts, execute};
use super::unindexed::BulkWrite;
use super::{File, WHAT};
use crate::analyse::rehearse::Step;
use crate::analyse::settings;
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing, Sql};
use crate::job::error::Result;
use crate::migration::script::Ddl;
use crate::text::tokens::Tokens;

/// A table, whatever its name is at one statement. It indexes [`Usage::tables`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TableId(usize);

#[derive(Debug)]
pub(super) struct TableNames {
    /// `None` if the file creates it.
    pub before: Option<String>,
    /// `None` if the file drops it, or if it is temporary.
    pub after: Option<String>,
    /// The module of a virtual table, in lower case.
    pub module: Option<String>,
}

/// What one statement can do, with its triggers and foreign key actions.
#[derive(Debug, Default)]
pub(super) struct StepUsage {
    pub reads: BTreeSet<TableId>,
    pub writes: BTreeSet<TableId>,
    /// The tables in which `SQLite` may assign rowids, each with its quoted name at this statement.
    pub numbers: BTreeMap<TableId, String>,
    /// The tables whose rowid it reads, under any name.
    pub reads_ids: BTreeSet<TableId>,
    /// Whether it reads a description of the database, which is another one in a private database.
    pub reads_schema: bool,
    pub sorts: bool,
    pub bulk_write: Option<BulkWrite>,
    pub instructions: u64,
    pub outline: Outline,
}

#[derive(Debug, Default)]
pub(super) struct Usage {
    tables: Vec<TableNames>,
    pub steps: Vec<StepUsage>,
    /// The names in lower case of the indexes that can affect a result: unique ones, and those that a statement reads.
    pub indexes: BTreeSet<String>,
    /// Whether a statement calls `random()`, `randomblob()` or a date function.
    pub draws: bool,
    /// Whether one calls another function whose value may differ each time.
    pub calls_volatile: bool,
}

/// A row of `sqlite_schema` or of `sqlite_temp_schema`.
struct Entry {
    /// The number of its database, and its rowid, which survives a renaming.
    place: (i64, i64),
    name: String,
    table: String,
    root_page: i64,
    sql: Option<String>,
    is_unique: bool,
}

/// The schema at one statement.
#[derive(Default)]
struct Catalog {
    entries: Vec<Entry>,
    ids: BTreeMap<(i64, i64), TableId>,
    /// Places in `entries`: by database and root page, and by database and name in lower case.
    by_root: HashMap<(i64, i64), usize>,
    by_name: HashMap<(i64, String), usize>,
}

impl Catalog {
    fn named(&self, database: Option<i64>, name: &str) -> Option<&Entry> {
        let find = |database| self.by_name.get(&(database, name.to_ascii_lowercase()));
        database.map_or_else(|| find(1).or_else(|| find(0)), find).map(|at| &self.entries[*at])
    }

    /// Describes the index that only this catalog has, if there is one.
    fn note_index_missing_from(&self, other: &Self, outline: &mut Outline) {
        if let Some((_, at)) =
            self.by_name.iter().find(|(name, _)| !other.by_name.contains_key(name))
        {
            let index = &self.entries[*at];
            (outline.redefined, outline.is_unique_index) = (self.table_of(index), index.is_unique);
        }
    }

    /// The table that `entry` is, or that it indexes.
    fn table_of(&self, entry: &Entry) -> Option<TableId> {
        self.ids.get(&self.named(Some(entry.place.0), &entry.table)?.place).copied()
    }
}

impl Usage {
    /// Rehearses the file's changes of the schema on `conn`, whose tables are empty.
    pub fn rehearse(conn: &mut Connection, file: &File<'_>) -> Result<Self> {
        let sql = "SELECT name FROM pragma_function_list WHERE type = 's' AND NOT builtin AND NOT flags & 0x800";
        let volatile: Vec<String> = conn.all(WHAT, sql, [], |row| row.get(0))?;
        let mut usage = Self::default();
        let mut catalog = usage.read_catalog(conn, &Catalog::default())?;
        for entry in catalog.entries.iter().filter(|entry| entry.place.0 == 0) {
            if let Some(id) = catalog.ids.get(&entry.place) {
                usage.tables[id.0].before = Some(entry.name.clone());
            }
        }
        for step in file.steps {
            let (parts, mut used) = (Parts::of(step), StepUsage::default());
            if let Some(sql) = &parts.schema {
                settings::with(conn, &step.statement, || execute(conn, sql))?;
                let altered = step.ddl().and_then(Ddl::changed_table);
                let altered = altered.and_then(|name| catalog.named(None, name));
                used.outline.redefined = altered.and_then(|entry| catalog.table_of(entry));
                if changes_catalog(step) {
                    let after = usage.read_catalog(conn, &catalog)?;
                    if matches!(step.ddl(), Some(Ddl::Create { kind, .. } | Ddl::Drop { kind, .. }) if kind == "index")
                    {
                        catalog.note_index_missing_from(&after, &mut used.outline);
                        after.note_index_missing_from(&catalog, &mut used.outline);
                    }
                    if let Some(Ddl::Create { name, .. }) = step.ddl() {
                        let place = after.named(None, name).map(|entry| entry.place);
                        let place = place.filter(|place| !catalog.ids.contains_key(place));
                        used.outline.created = place.and_then(|at| after.ids.get(&at).copied());
                    }
                    catalog = after;
                }
            }
            if let Some(sql) = &parts.rows {
                settings::set_up(conn, &step.statement)?;
                let functions = usage.compile(conn, &catalog, sql, &mut used)?;
                settings::restore(conn, &step.statement)?;
                usage.draws |= functions.iter().any(|name| super::chance::may_draw(name));
                let is_volatile =
                    |name: &String| volatile.contains(name) && !super::chance::may_draw(name);
                usage.calls_volatile |= functions.iter().any(is_volatile)
                    || !file.functions.volatile_calls(sql)?.is_empty();
            }
            usage.steps.push(used);
        }
        for entry in catalog.entries.iter().filter(|entry| entry.place.0 == 0) {
            if let Some(id) = catalog.ids.get(&entry.place) {
                usage.tables[id.0].after = Some(entry.name.clone());
            }
        }
        Ok(usage)
    }

    pub fn table(&self, id: TableId) -> &TableNames {
        &self.tables[id.0]
    }

    /// The table that has this name after the file.
    pub fn find(&self, name: &str) -> Option<TableId> {
        let is_named =
            |one: &TableNames| one.after.as_ref().is_some_and(|it| it.eq_ignore_ascii_case(name));
        self.tables.iter().position(is_named).map(TableId)
    }

    /// The steps that write a table, each with its number.
    pub fn writers(&self, id: TableId) -> impl Iterator<Item = (usize, &StepUsage)> {
        self.steps.iter().enumerate().filter(move |(_, step)| step.writes.contains(&id))
    }

    pub fn written(&self) -> BTreeSet<TableId> {
        self.steps.iter().flat_map(|step| &step.writes).copied().collect()
    }

    /// `tables`, and all into which statements may carry something from them.
    pub fn downstream(&self, mut tables: BTreeSet<TableId>) -> BTreeSet<TableId> {
        for step in &self.steps {
            if !step.reads.is_disjoint(&tables) || !step.writes.is_disjoint(&tables) {
                tables.extend(&step.writes);
            }
        }
        tables
    }

    /// Reads the schema, and gives an id to each table that `earlier` does not have.
    fn read_catalog(&mut self, conn: &Connection, earlier: &Catalog) -> Result<Catalog, DbError> {
        let columns = "rowid, name, tbl_name, rootpage, iif(rootpage, NULL, sql), type, sql LIKE 'CREATE UNIQUE%'";
        let sql = format!(
            "SELECT 0, {columns} FROM main.sqlite_schema WHERE type <> 'trigger' \
             UNION ALL SELECT 1, {columns} FROM sqlite_temp_schema WHERE type <> 'trigger'"
        );
        let mut catalog = Catalog::default();
        db::each_row(conn, (WHAT, &sql), [], &mut |row| {
            let (database, rowid, name, table, root_page, sql, kind, is_unique) = row.try_into()?;
            let (kind, is_unique): (String, Option<bool>) = (kind, is_unique);
            let is_unique = is_unique == Some(true);
            let entry = Entry { place: (database, rowid), name, table, root_page, sql, is_unique };
            if kind == "table" {
                let id = earlier.ids.get(&entry.place).copied().unwrap_or_else(|| {
                    let module = entry.sql.as_deref().and_then(module_of);
                    self.tables.push(TableNames { before: None, after: None, module });
                    TableId(self.tables.len() - 1)
                });
                catalog.ids.insert(entry.place, id);
            }
            self.indexes.extend(is_unique.then(|| entry.name.to_ascii_lowercase()));
            let at = catalog.entries.len();
            catalog.by_root.insert((database, root_page), at);
            catalog.by_name.insert((database, entry.name.to_ascii_lowercase()), at);
            catalog.entries.push(entry);
            Ok(true)
        })?;
        Ok(catalog)
    }

    /// Adds what `sql` uses to `used`. Returns the functions that it calls.
    fn compile(
        &mut self,
        conn: &mut Connection,
        catalog: &Catalog,
        sql: &str,
        used: &mut StepUsage,
    ) -> Result<BTreeSet<String>, DbError> {
        let (program, accesses) = explain(conn, sql)?;
        let functions = self.read_program(catalog, &program, used);
        used.outline.read_program(&program, &|database, root| {
            let entry = &catalog.entries[*catalog.by_root.get(&(database, root))?];
            let (table, name) = (catalog.table_of(entry)?, entry.table.to_ascii_lowercase());
            Some(OpenedTree { table, name, is_index: entry.name != entry.table })
        });
        for Access { database, table, column } in accesses {
            used.outline.names_internal_table |= table.to_ascii_lowercase().starts_with("sqlite_");
            let Some(entry) = catalog.named(database, &table) else {
                let name = table.to_ascii_lowercase();
                used.reads_schema |= name.starts_with("pragma_") || name == "dbstat";
                continue;
            };
            let Some(id) = catalog.table_of(entry) else { continue };
            match &column {
                None => _ = used.writes.insert(id),
                Some(column) if is_rowid(conn, entry, column)? => _ = used.reads_ids.insert(id),
                Some(_) => {}
            }
            if entry.root_page == 0 && used.reads.insert(id) {
                self.add_sources(conn, catalog, entry, used)?;
            }
        }
        let is_only_written = |entry: &&Entry| used.writes.iter().eq(catalog.ids.get(&entry.place));
        if used.writes.len() == 1
            && !used.reads_schema
            && let Some(table) =
                catalog.entries.iter().find(is_only_written).filter(|entry| entry.place.0 == 0)
        {
            used.bulk_write = BulkWrite::of(conn, &table.name, &program)?;
        }
        Ok(functions)
    }

    fn read_program(
        &mut self,
        catalog: &Catalog,
        program: &[Instruction],
        used: &mut StepUsage,
    ) -> BTreeSet<String> {
        let (mut cursors, mut functions) = (HashMap::new(), BTreeSet::new());
        let tree = |place| catalog.by_root.get(&place).map(|at| &catalog.entries[*at]);
        for Instruction { address, opcode, operands: [p1, p2, p3], text } in program {
            // The program of a trigger has cursors of its own.
            if *address == 0 {
                cursors.clear();
            }
            let opened: Option<&Entry> = cursors.get(p1).copied();
            match opcode.as_str() {
                "OpenRead" | "ReopenIdx" | "OpenWrite" => {
                    let entry = tree((*p3, *p2));
                    used.reads_schema |= entry.is_none_or(|it| it.name.starts_with("sqlite_stat"));
                    let Some(entry) = entry else { continue };
                    cursors.insert(*p1, entry);
                    // Every insert into an AUTOINCREMENT table opens the counters.
                    if entry.name == "sqlite_sequence" {
                        continue;
                    }
                    used.reads.extend(catalog.table_of(entry));
                    if opcode == "OpenWrite" {
                        used.writes.extend(catalog.table_of(entry));
                    } else {
                        self.indexes.insert(entry.name.to_ascii_lowercase());
                    }
                }
                "Clear" => used.writes.extend(tree((*p2, *p1)).and_then(|it| catalog.table_of(it))),
                "SeekGE" | "SeekGT" | "SeekLE" | "SeekLT" | "Rewind" | "Last" => {
                    self.indexes.extend(opened.map(|entry| entry.name.to_ascii_lowercase()));
                }
                "NewRowid" => {
                    let own = opened.filter(|entry| entry.name != "sqlite_sequence");
                    used.numbers.extend(own.and_then(|it| Some((catalog.table_of(it)?, it.sql()))));
                }
                "SorterOpen" => used.sorts = true,
                "Function" | "PureFunc" => {
                    functions.extend(text.split('(').next().map(str::to_ascii_lowercase));
                }
                _ => {}
            }
        }
        used.instructions += program.len() as u64;
        functions
    }

    /// Adds the tables that a virtual table reads while a statement runs: its inner tables, and those that its arguments name.
    fn add_sources(
        &mut self,
        conn: &mut Connection,
        catalog: &Catalog,
        table: &Entry,
        used: &mut StepUsage,
    ) -> Result<(), DbError> {
        let sql = "SELECT name FROM pragma_table_list WHERE type = 'shadow' \
                   AND substr(name, 1, length(?1) + 1) = ?1 || '_' COLLATE NOCASE";
        let mut names: Vec<String> = conn.all(WHAT, sql, [&table.name], |row| row.get(0))?;
        let definition = table.sql.as_deref().unwrap_or_default();
        let is_view_of_index = module_of(definition)
            .is_some_and(|module| ["fts5vocab", "fts4aux"].contains(&module.as_str()));
        if let Ok(tokens) = Tokens::new(definition) {
            let arguments = tokens.find(tokens.all(), "(").unwrap_or(0)..tokens.all().end;
            let named =
                arguments.filter(|at| is_view_of_index || tokens.is(at.wrapping_sub(1), "="));
            names.extend(named.map(|at| tokens.name(at).into()));
        }
        for source in names.iter().filter_map(|name| catalog.named(Some(table.place.0), name)) {
            if source.name == source.table {
                used.reads_ids.extend(catalog.table_of(source));
                self.compile(conn, catalog, &format!("SELECT * FROM {}", source.sql()), used)?;
            }
        }
        Ok(())
    }
}

impl Entry {
    fn schema(&self) -> &'static str {
        if self.place.0 == 0 { "main" } else { "temp" }
    }

    fn sql(&self) -> String {
        format!("{}.{}", self.schema(), ident(&self.name))
    }
}

/// Whether a statement may add, remove or rename a table, an index or a view.
fn changes_catalog(step: &Step) -> bool {
    !matches!(step.ddl(), Some(Ddl::RenameColumn { .. } | Ddl::DropColumn { .. }))
}

fn module_of(definition: &str) -> Option<String> {
    let tokens = Tokens::new(definition).ok().filter(|tokens| tokens.is(1, "virtual"))?;
    Some(tokens.name(tokens.find(tokens.all(), "using")? + 1).to_ascii_lowercase())
}

/// Whether the authorizer's name of a column stands for the rowid of `table`.
fn is_rowid(conn: &Connection, table: &Entry, column: &str) -> Result<bool, DbError> {
    let sql = "SELECT 1 FROM pragma_table_info(?1, ?2) WHERE name = ?3 AND pk AND upper(type) = 'INTEGER'";
    Ok(column == "ROWID" || conn.has(WHAT, sql, (&table.name, table.schema(), column))?)
}

pub(super) struct Instruction {
    /// It begins again at 0 in each trigger and foreign key action.
    pub address: i64,
    pub opcode: String,
    pub operands: [i64; 3],
    pub text: String,
}

/// The instructions that copy a whole record without decoding it.
pub(super) const COPIES_RECORD: &[&str] = &["RowCell", "RowData"];

impl From<db::explain::Instruction> for Instruction {
    fn from(one: db::explain::Instruction) -> Self {
        let operands = [one.p1, one.p2, one.p3];
        Self { address: one.address.into(), opcode: one.opcode, operands, text: one.p4 }
    }
}

impl Instruction {
    pub fn is_any(&self, opcodes: &[&str]) -> bool {
        opcodes.contains(&self.opcode.as_str())
    }
}

/// A table that the authorizer has named.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Access {
    database: Option<i64>,
    table: String,
    /// The column that is read; `None` for a write.
    column: Option<String>,
}

/// The bytecode of `sql` and of its triggers, and what the authorizer hears while they are compiled.
pub(super) fn explain(
    conn: &mut Connection,
    sql: &str,
) -> Result<(Vec<Instruction>, BTreeSet<Access>), DbError> {
    let sql = format!("EXPLAIN {sql}");
    // This also connects virtual tables, which compile statements of their own.
    db::absent::naming_functions(conn, || conn.prepare(&sql).map(drop)).doing(WHAT)?;
    let (sender, accesses) = mpsc::channel();
    conn.authorizer(Some(move |context: AuthContext<'_>| {
        let (table, column) = match context.action {
            AuthAction::Read { table_name, column_name } => (table_name, Some(column_name)),
            AuthAction::Insert { table_name }
            | AuthAction::Delete { table_name }
            | AuthAction::Update { table_name, .. } => (table_name, None),
            _ => return Authorization::Allow,
        };
        let access = Access {
            database: context.database_name.map(|name| i64::from(name == "temp")),
            table: table.to_owned(),
            column: column.map(str::to_owned),
        };
        sender.send(access).map_or(Authorization::Deny, |()| Authorization::Allow)
    }))
    .doing(WHAT)?;
    let read = |row: &rusqlite::Row<'_>| {
        let text = row.get_ref(5)?.as_bytes_or_null().ok().flatten().unwrap_or_default();
        Ok(Instruction {
            address: row.get(0)?,
            opcode: row.get(1)?,
            operands: [row.get(2)?, row.get(3)?, row.get(4)?],
            text: String::from_utf8_lossy(text).into_owned(),
        })
    };
    let program = conn.prepare(&sql).and_then(|mut listing| listing.query_map([], read)?.collect());
    conn.authorizer(None::<fn(AuthContext<'_>) -> Authorization>).doing(WHAT)?;
    Ok((program.doing(WHAT)?, accesses.try_iter().collect()))
}
