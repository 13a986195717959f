//! A private database in which the prepared migration goes back, and the file runs again.
//!
//! A snapshot of the application's database is attached as `live`. The migration reads the stored
//! losses, and a patched table gets the rows that the switch would give it. So the check sees what
//! would really return, and not a second computation of it.

use rusqlite::Connection;

use super::WHAT;
use super::written::Written;
use crate::db::quote::{all, ident, list};
use crate::db::schema::Objects;
use crate::db::{self, DbError, Sql, Table};
use crate::job::Job;
use crate::job::error::Result;
use crate::job::options::RunOptions;
use crate::migration::script::{Action, Ddl, ParsedSql};
use crate::script::analyse::lookups::LookupIndexes;
use crate::script::analyse::rehearse::{Step, copy_schema, statements};
use crate::script::analyse::settings;
use crate::script::ledger::Ledger;
use crate::script::undo::reversible::down::{Down, drop_all, rehearse_plainly};
use crate::script::undo::reversible::follow::Stop;
use crate::script::undo::reversible::intact::CarriedTable;
use crate::script::undo::reversible::schema::{definitions, is_ordinary_table};
use crate::script::undo::reversible::scratch::{Scratch, loaded_columns};
use crate::script::undo::reversible::{Rollback, is_same, migration, redefine};

/// What the private database gets of the tables that the files use.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Extent {
    /// Enough if each row's result depends on that row alone.
    WrittenRows,
    Tables,
    /// For files that look rows up.
    IndexedTables,
}

pub(super) struct Trial<'t> {
    pub down: &'t Down<'t>,
    pub scratch: Scratch<'t>,
    /// The job's connection, for the present definitions.
    pub live: &'t Connection,
    ledger: &'t Ledger,
    options: &'t RunOptions,
    rollback: &'t Rollback,
    extent: Extent,
    /// The present tables of which it has all rows.
    loaded: Vec<String>,
    /// An empty database in which each file is rehearsed before its first run.
    rehearsal: Connection,
    back: Option<Vec<Step>>,
    up: Option<Vec<Step>>,
}

impl<'t> Trial<'t> {
    pub fn open(
        job: &'t Job<'_>,
        down: &'t Down<'t>,
        ledger: &'t Ledger,
        rollback: &'t Rollback,
        extent: Extent,
    ) -> Result<Self> {
        let (live, scratch) = (job.conn(), Scratch::open(job, down, "")?);
        let rehearsal = copy_schema(live, &down.equipment)?;
        for conn in [&scratch.conn, &rehearsal] {
            let mut triggers = definitions(conn)?;
            triggers.retain(|object| object.kind == "trigger");
            drop_all(conn, &triggers)?;
        }
        scratch.execute("BEGIN")?;

        Ok(Self {
            down,
            scratch,
            live,
            ledger,
            options: job.options,
            rollback,
            extent,
            loaded: Vec::new(),
            rehearsal,
            back: None,
            up: None,
        })
    }

    /// Ends the snapshot, and returns the database, whose table of stops has the noted rows.
    pub fn end(self) -> Result<Connection, DbError> {
        match self.scratch.execute("COMMIT") {
            Err(error) if !error.is_row_error() => Err(error),
            // A statement of the file may have ended the transaction, or left a deferred violation.
            _ => Ok(self.scratch.conn),
        }
    }

    pub fn has(&self, sql: &str) -> Result<bool, DbError> {
        self.scratch.conn.has(WHAT, sql, [])
    }

    /// Notes a stop for each `key` that the query `rows` returns, and counts them.
    pub fn note(&self, table: &str, stop: Stop, why: &str, rows: &str) -> Result<u64, DbError> {
        let stops = self.down.names.work("stops");
        let sql = format!("INSERT INTO main.{stops} SELECT ?1, key, ?2, ?3 FROM ({rows})");
        self.scratch.conn.run(WHAT, &sql, (table, stop as u8, why))
    }

    /// Where a former table has all of its rows after [`Self::go_back`].
    pub fn restored(&self, table: &str) -> String {
        assert!(self.extent != Extent::WrittenRows, "only whole tables can be searched");
        let mut own = self.loaded.iter().chain(self.rollback.rebuilt.keys());
        let is_renamed = self.down.old.iter().any(|pairing| {
            is_same(&pairing.table.name, table)
                && self.down.kept.before.iter().any(|object| object.is("table", table))
        });
        let is_own = is_renamed || own.any(|name| is_same(name, table));
        format!("{}.{}", if is_own { "main" } else { "live" }, ident(table))
    }

    /// Copies the rows that are needed, and their losses.
    pub fn load<'w>(
        &mut self,
        written: impl Iterator<Item = &'w Written<'w>>,
    ) -> Result<(), DbError> {
        if self.extent != Extent::WrittenRows {
            self.loaded = self.used_tables()?;
        }
        for name in &self.loaded {
            self.copy(&Table::read_to_index(self.live, name)?, "1")?;
        }
        for rows in written.filter(|rows| !self.loaded.contains(&rows.log.table.name)) {
            self.copy(&rows.log.table, &rows.selection())?;
        }
        (0..self.down.old.len()).try_for_each(|number| self.load_loss(number))
    }

    /// The present tables that either file changes or names, also through a view or an index.
    fn used_tables(&self) -> Result<Vec<String>, DbError> {
        let (down, present) = (self.down, definitions(self.live)?);
        let files = down.file.into_iter().chain([&down.up]).flat_map(statements);
        let writes = files.filter(|statement| statement.action == Action::Rows);
        let mut texts: Vec<ParsedSql> = writes.map(|statement| statement.text.clone()).collect();
        let contents = down.target.iter().map(|object| ParsedSql::new(object.sql.as_str()));
        let contents = contents.filter_map(|sql| sql.content_table());
        let is_view = |name: &String| down.target.iter().any(|object| object.is("view", name));
        texts.extend(contents.filter(is_view).map(|name| ParsedSql::new(ident(&name))));

        let views = || present.iter().chain(&down.kept.before).filter(|view| view.kind == "view");
        if views().any(|view| texts.iter().any(|sql| sql.mentions(&[&view.name]))) {
            texts.extend(views().map(|view| ParsedSql::new(view.sql.as_str())));
        }

        let tables = present.iter().filter(|table| {
            is_ordinary_table(table)
                && (down.kept.after.contains(table)
                    || self.rollback.rebuilt.values().flatten().any(|heir| *heir == table.name)
                    || texts.iter().any(|sql| sql.mentions(&[&table.name])))
        });
        Ok(tables.map(|table| table.name.clone()).collect())
    }

    fn copy(&self, table: &Table, condition: &str) -> Result<(), DbError> {
        let (name, columns) = (table.sql(), loaded_columns(table));
        self.scratch.execute(&format!(
            "INSERT INTO main.{name} ({columns}) SELECT {columns} FROM live.{name} WHERE {condition}"
        ))
    }

    /// Drops the empty copy of a loss, so that its name refers to the table in `live`. Rows that
    /// the file has deleted matter only beside whole tables.
    fn load_loss(&self, number: usize) -> Result<(), DbError> {
        let rows = (self.extent != Extent::WrittenRows).then_some("rows");
        ["cells"].into_iter().chain(rows).try_for_each(|what| {
            let name = self.down.names.work(&format!("{what}{number}"));
            self.scratch.execute(&format!("DROP TABLE IF EXISTS main.{name}"))
        })
    }

    /// Runs the migration that goes back.
    pub fn go_back(&mut self) -> Result<()> {
        let (down, is_first) = (self.down, self.back.is_none());
        if is_first {
            let file = migration(down.id, &self.rollback.sql)?;
            let steps = rehearse_plainly(&mut self.rehearsal, &file, self.ledger, self.options)?;
            self.back = Some(steps);
            self.redefine(&self.rehearsal)?;
        }

        let patched = self.rollback.patched.iter().filter_map(|patched| {
            CarriedTable::of(down, down.old.iter().find(|old| old.table.name == patched.table)?)
        });
        let fills = patched.enumerate().map(|(at, pair)| self.set_aside(at, &pair, is_first));
        let fills = fills.collect::<Result<Vec<_>, _>>()?;

        self.run(self.back.as_deref().unwrap_or_default())?;
        self.redefine(&self.scratch.conn)?;
        Ok(self.scratch.execute(&fills.join(";"))?)
    }

    /// Runs the file on the restored rows.
    pub fn go_up(&mut self) -> Result<()> {
        if self.up.is_none() {
            let (file, cascades) = (&self.down.up, self.down.relies_on_cascade()?);
            let mut steps = rehearse_plainly(&mut self.rehearsal, file, self.ledger, self.options)?;
            for step in steps.iter_mut().filter(|step| step.begins_with("update")) {
                step.statement.foreign_keys = cascades;
            }
            self.up = Some(steps);
        }
        self.run(self.up.as_deref().unwrap_or_default())
    }

    fn redefine(&self, conn: &Connection) -> Result<(), DbError> {
        let mut tables = self.rollback.redefined.clone();
        tables.retain(is_ordinary_table);
        redefine::apply(conn, &tables)
    }

    /// Saves the rows that a patched table gets, and returns the statement that inserts them.
    /// They are the patched former rows; on a second way back, with the cells of the file's result.
    fn set_aside(&self, at: usize, pair: &CarriedTable<'_>, is_first: bool) -> Result<String> {
        let (table, present) = (&pair.pairing.table, pair.log.table.sql());
        let (saved, columns) = (format!("_dotfill_patched{at}"), loaded_columns(table));
        let mut names: Vec<String> = table.columns.iter().map(|one| ident(&one.name)).collect();
        names.extend((table.key_kind == db::KeyKind::Rowid).then(|| table.scan.columns()));

        let sql = if is_first {
            let values = list(names.iter().map(|name| format!("a.{name} AS {name}")));
            let terms = table.scan.terms.iter();
            let is_pair =
                all(terms.map(|term| format!("a.{0} = d.{0}{1}", term.sql, term.collate)));
            format!(
                "CREATE TEMP TABLE {saved} AS SELECT {values} \
                 FROM main.{present} AS d CROSS JOIN live.{} AS a ON {is_pair}",
                pair.former_rows
            )
        } else {
            let cell = |at: usize| ident(&pair.log.columns[at]);
            let sets = pair.carried().map(|(old, at)| format!("{} = d.{}", names[old], cell(at)));
            let is_pair = pair.log.has_key("d.", &|at| format!("+{saved}.{}", cell(at)));
            format!("UPDATE {saved} SET {} FROM main.{present} AS d WHERE {is_pair}", list(sets))
        };
        self.scratch.execute(&sql)?;
        Ok(format!("INSERT INTO main.{} ({columns}) SELECT * FROM {saved}", table.sql()))
    }

    fn run(&self, steps: &[Step]) -> Result<()> {
        let conn = &self.scratch.conn;
        for step in steps {
            if self.is_needless(step)? {
                continue;
            }
            let indexes = match step.statement.action {
                Action::Rows => LookupIndexes::create(conn, &step.whole_sql())?,
                _ => LookupIndexes::default(),
            };
            self.scratch.run(step)?;
            indexes.remove(conn)?;
        }
        Ok(settings::drop_temporary_objects(conn)?)
    }

    /// Whether `step` builds an index that nothing needs, or drops what only `live` has.
    fn is_needless(&self, step: &Step) -> Result<bool, DbError> {
        Ok(match step.ddl() {
            Some(Ddl::Drop { name, .. }) => {
                !Objects::of(&self.scratch.conn).named(name).exists()?
            }
            _ => self.extent != Extent::IndexedTables && step.sql.has_phrase("create index"),
        })
    }
}
