//! A private database in which the prepared migration goes back, and the file runs again.
//!
//! A snapshot of the application's database is attached as `live`. The migration reads the stored
//! losses, and a patched table gets the rows that the switch would give it. So the check sees what
//! would really return, and not a second computation of it.

use rusqlite::Connection;

use super::gate::Note;
use super::marks::Marks;
use super::written::Written;
use super::{Subject, WHAT, cause_of};
use crate::analyse::lookups::LookupIndexes;
use crate::analyse::rehearse::{Step, copy_schema, statements};
use crate::analyse::settings;
use crate::db::quote::{all, ident, list};
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, Sql, Table};
use crate::job::Job;
use crate::job::error::Result;
use crate::migration::script::{Action, Ddl, ParsedSql};
use crate::migration::{Migration, MigrationError};
use crate::proof::BulkWrite;
use crate::reversible::down::{Down, drop_all, rehearse_plainly};
use crate::reversible::follow::Stop;
use crate::reversible::intact::CarriedTable;
use crate::reversible::log::Log;
use crate::reversible::schema::{definitions, is_ordinary_table};
use crate::reversible::scratch::{Scratch, loaded_columns};
use crate::reversible::{is_same, migration, redefine};
use crate::text::name::SqlName;

/// What the private database gets of the tables that the files use.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Extent {
    /// Enough if each row's result depends on that row alone.
    WrittenRows,
    Tables,
    /// For files that look rows up.
    IndexedTables,
    /// The rows that the latest writes concern: see [`super::recent`].
    Recent,
}

/// The steps of a file, or why it cannot run here.
type Rehearsed = Result<Vec<Step>, String>;

pub(super) struct Trial<'t> {
    pub subject: &'t Subject<'t>,
    pub down: &'t Down<'t>,
    pub live: &'t Connection,
    pub scratch: Scratch<'t>,
    extent: Extent,
    /// The present tables of which it has all rows; in a partial trial, all that are needed.
    pub loaded: Vec<String>,
    /// It checks the writes between these.
    since: Marks,
    until: Marks,
    pub has_gone_back: bool,
    back: Rehearsed,
    up: Rehearsed,
}

/// Rehearses the migration that goes back, and then the file.
fn rehearse_both(conn: &mut Connection, subject: &Subject<'_>) -> Result<[Rehearsed; 2]> {
    let Subject { down, ledger, rollback, options, .. } = subject;
    let rehearse = |conn: &mut Connection, file: &Migration| {
        rehearse_plainly(conn, file, ledger, options)
            .map_err(|error| cause_of(error).unwrap_or_else(|other| other.to_string()))
    };
    let back = rehearse(conn, &migration(down.id, &rollback.sql)?);
    if back.is_ok() {
        redefine_tables(conn, subject)?;
    }

    let (mut up, cascades) = (rehearse(conn, &down.up), down.relies_on_cascade()?);
    for step in up.iter_mut().flatten().filter(|step| step.begins_with("update")) {
        step.statement.foreign_keys = cascades;
    }
    Ok([back, up])
}

fn redefine_tables(conn: &Connection, subject: &Subject<'_>) -> Result<(), DbError> {
    let mut tables = subject.rollback.redefined.clone();
    tables.retain(is_ordinary_table);
    redefine::apply(conn, &tables)
}

impl<'t> Trial<'t> {
    pub fn open(job: &Job<'_>, subject: &'t Subject<'t>) -> Result<Self> {
        let Subject { down, live, .. } = subject;
        let scratch = Scratch::open(job, down, "")?;
        let mut rehearsal = copy_schema(job.conn(), &down.equipment)?;
        for conn in [&scratch.conn, &rehearsal] {
            let mut triggers = definitions(conn)?;
            triggers.retain(|object| object.kind == "trigger");
            drop_all(conn, &triggers)?;
        }
        let [back, up] = rehearse_both(&mut rehearsal, subject)?;

        Ok(Self {
            subject,
            down,
            live,
            scratch,
            extent: Extent::Tables,
            loaded: Vec::new(),
            since: Marks::default(),
            until: Marks::default(),
            has_gone_back: false,
            back,
            up,
        })
    }

    /// Restricts it to the latest writes. It drops the tables that neither file changes, so that
    /// their names refer to `live`, and so that `ALTER TABLE` has less to parse under the lock.
    pub fn make_partial(&mut self) -> Result<(), DbError> {
        let (conn, used) = (&self.scratch.conn, self.used_tables()?);
        let steps = || self.back.iter().chain(&self.up).flatten();
        let mut objects = definitions(conn)?;
        // A view reads only the tables of its own database.
        let views = objects.iter().chain(&self.down.kept.before).filter(|one| one.kind == "view");
        let names: Vec<&str> = views.map(|view| view.name.as_str()).chain(["main"]).collect();
        let needs_all = steps().any(|step| match step.ddl() {
            Some(Ddl::Create { kind, .. }) => kind == "view" && !self.is_unread_view(step),
            Some(_) => false,
            None => step.sql.mentions(&names),
        });

        let is_changed = |table: &str| {
            self.subject.rollback.rebuilt.values().flatten().any(|heir| heir == table)
                || steps().any(|step| step.changes(table))
        };
        objects.retain(|one| {
            !needs_all && (one.kind == "view" || is_ordinary_table(one) && !is_changed(&one.name))
        });
        drop_all(conn, &objects)?;

        let left = definitions(conn)?
            .into_iter()
            .filter(is_ordinary_table)
            .map(|one| String::from(one.name));
        self.loaded = left.filter(|name| used.contains(name) || is_changed(name)).collect();
        self.extent = Extent::Recent;
        Ok(())
    }

    /// Whether `step` creates a view, and no statement that writes rows names a view that either file creates.
    fn is_unread_view(&self, step: &Step) -> bool {
        let view = |step: &Step| match step.ddl() {
            Some(Ddl::Create { kind, name }) if kind == "view" => Some(name.clone()),
            _ => None,
        };
        let steps = || self.back.iter().chain(&self.up).flatten();
        let is_read =
            |name: SqlName| steps().any(|step| step.ddl().is_none() && step.sql.mentions(&[&name]));
        view(step).is_some() && !steps().filter_map(view).any(is_read)
    }

    pub fn is_partial(&self) -> bool {
        self.extent == Extent::Recent
    }

    /// Whether it has its own rows of a present table.
    pub fn owns(&self, table: &str) -> bool {
        !self.is_partial() || self.loaded.iter().any(|name| is_same(name, table))
    }

    /// Begins a snapshot, and returns its marks. A partial trial leaves out the `checked` writes.
    pub fn begin(&mut self, checked: &Marks) -> Result<Marks, DbError> {
        self.scratch.execute("BEGIN")?;
        if self.is_partial() {
            self.since = checked.clone();
        }
        (self.until, self.has_gone_back) = (Marks::read(&self.scratch.conn, self.down)?, false);
        Ok(self.until.clone())
    }

    /// A subquery for the entries of `log` that it checks.
    pub fn entries(&self, log: &Log) -> String {
        self.since.entries_after(log)
    }

    pub fn has_entries(&self, log: &Log) -> bool {
        self.until.of(log) > self.since.of(log)
    }

    /// Whether the application has written any row since the switch.
    pub fn is_written(&self) -> bool {
        self.until.total() > 0
    }

    /// Ends the snapshot, undoes everything since [`Self::begin`], and returns the noted rows.
    pub fn reset(&self) -> Result<Vec<Note>, DbError> {
        let (conn, stops) = (&self.scratch.conn, self.down.names.work("stops"));
        let notes = conn.all(WHAT, &format!("SELECT * FROM main.{stops}"), [], db::cells)?;
        if conn.is_autocommit() {
            self.scratch.execute(&format!("DELETE FROM main.{stops}"))?;
        } else {
            self.scratch.execute("ROLLBACK")?;
        }
        Ok(notes)
    }

    /// Ends the snapshot, and returns the database, whose table of stops has the noted rows.
    pub fn end(self) -> Result<Connection, DbError> {
        match db::commit_private(&self.scratch.conn).doing(WHAT) {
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
        let mut own = self.loaded.iter().chain(self.subject.rollback.rebuilt.keys());
        let is_renamed = self.down.old.iter().any(|pairing| {
            pairing.table.name == table
                && self.down.kept.before.iter().any(|object| object.is("table", table))
        });
        let is_own = is_renamed || own.any(|name| is_same(name, table));
        format!("{}.{}", if is_own { "main" } else { "live" }, ident(table))
    }

    /// Copies the rows that are needed, and their losses.
    pub fn load<'w>(
        &mut self,
        extent: Extent,
        written: impl Iterator<Item = &'w Written<'w>>,
    ) -> Result<(), DbError> {
        let is_whole = extent != Extent::WrittenRows;
        (self.extent, self.loaded) =
            (extent, if is_whole { self.used_tables()? } else { Vec::new() });
        for name in &self.loaded {
            self.scratch.copy_rows(&Table::read_to_index(self.live, name)?, "NOT INDEXED")?;
        }
        for rows in
            written.filter(|rows| !self.loaded.iter().any(|name| name == rows.log.table.name))
        {
            self.scratch.copy_rows(&rows.log.table, &format!("WHERE {}", rows.selection()))?;
        }
        (0..self.down.old.len()).try_for_each(|number| self.load_loss(number, is_whole))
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
                    || self
                        .subject
                        .rollback
                        .rebuilt
                        .values()
                        .flatten()
                        .any(|heir| *heir == table.name)
                    || texts.iter().any(|sql| sql.mentions(&[&table.name])))
        });
        Ok(tables.map(|table| table.name.to_string()).collect())
    }

    /// Copies the rows of `table` that `rows` selects after `FROM`, unless it has them already.
    pub fn add_rows(&self, table: &Table, rows: &str) -> Result<(), DbError> {
        if !self.owns(&table.name) {
            return Ok(());
        }
        let (name, columns) = (table.sql(), loaded_columns(table));
        self.scratch.execute(&format!(
            "INSERT OR IGNORE INTO main.{name} ({columns}) SELECT {columns} FROM {rows}"
        ))
    }

    /// Drops the empty copy of a loss, so that its name refers to the table in `live`. Rows that
    /// the file has deleted matter only beside whole tables.
    pub fn load_loss(&self, number: usize, with_rows: bool) -> Result<(), DbError> {
        let rows = with_rows.then_some("rows");
        ["cells"].into_iter().chain(rows).try_for_each(|what| {
            let name = self.down.names.work(&format!("{what}{number}"));
            self.scratch.execute(&format!("DROP TABLE IF EXISTS main.{name}"))
        })
    }

    /// Runs the migration that goes back.
    pub fn go_back(&mut self) -> Result<()> {
        let down = self.down;
        let patched = self.subject.rollback.patched.iter().filter_map(|patched| {
            CarriedTable::of(
                down,
                down.old.iter().find(|old| old.table.name.as_str() == patched.table)?,
            )
        });
        let fills = patched.enumerate().map(|(at, pair)| self.set_aside(at, &pair));
        let fills = fills.collect::<Result<Vec<_>, _>>()?;

        self.run(&self.back)?;
        redefine_tables(&self.scratch.conn, self.subject)?;
        for (table, sql) in fills {
            if self.is_partial() {
                self.scratch.execute(&sql)?;
            } else {
                BulkWrite::filling(&table).run(&self.scratch.conn, &sql)?;
            }
        }
        self.has_gone_back = true;
        Ok(())
    }

    /// Runs the file on the restored rows.
    pub fn go_up(&self) -> Result<()> {
        self.run(&self.up)
    }

    /// Saves the rows that a patched table gets, and returns its name with the statement that inserts them.
    /// They are the patched former rows; on a second way back, with the cells of the file's result.
    fn set_aside(&self, at: usize, pair: &CarriedTable<'_>) -> Result<(String, String)> {
        let (table, present) = (&pair.pairing.table, pair.log.table.sql());
        let (saved, columns) = (format!("_dotfill_patched{at}"), loaded_columns(table));
        let mut names: Vec<String> = table.columns.iter().map(|one| ident(&one.name)).collect();
        names.extend((table.key_kind == db::KeyKind::Rowid).then(|| table.scan.columns()));

        let is_first = !self.has_gone_back;
        let sql = if is_first {
            let values = list(names.iter().map(|name| format!("a.{name} AS {name}")));
            let terms = table.scan.terms.iter();
            let is_pair =
                all(terms.map(|term| format!("a.{0} = d.{0}{1}", term.sql, term.collate)));
            // A covering index would give the keys in another order than that in which they are stored.
            format!(
                "CREATE TEMP TABLE {saved} AS SELECT {values} \
                 FROM main.{present} AS d NOT INDEXED CROSS JOIN live.{} AS a ON {is_pair}",
                pair.former_rows
            )
        } else {
            let cell = |at: usize| ident(&pair.log.columns[at]);
            let sets = pair.carried().map(|(old, at)| format!("{} = d.{}", names[old], cell(at)));
            let is_pair = pair.log.has_key("d.", &|at| format!("+{saved}.{}", cell(at)));
            format!("UPDATE {saved} SET {} FROM main.{present} AS d WHERE {is_pair}", list(sets))
        };
        self.scratch.execute(&sql)?;
        let insert = format!("INSERT INTO main.{} ({columns}) SELECT * FROM {saved}", table.sql());
        Ok((table.name.to_string(), insert))
    }

    fn run(&self, steps: &Rehearsed) -> Result<()> {
        let conn = &self.scratch.conn;
        let refuse =
            |cause: &String| MigrationError { at: self.down.id.to_owned(), problem: cause.clone() };
        for step in steps.as_ref().map_err(refuse)? {
            if self.is_needless(step)? {
                continue;
            }
            let indexes = match step.statement.action {
                Action::Rows => LookupIndexes::create(conn, &step.whole_sql())?,
                _ => LookupIndexes::default(),
            };
            if matches!(self.extent, Extent::Tables | Extent::IndexedTables) && indexes.is_empty() {
                self.scratch.run_in_bulk(step)?;
            } else {
                self.scratch.run(step)?;
            }
            indexes.remove(conn)?;
        }
        Ok(settings::drop_temporary_objects(conn)?)
    }

    fn has_object(&self, name: &str) -> Result<bool, DbError> {
        let conn = &self.scratch.conn;
        Ok(Objects::of(conn).named(name).exists()?
            || Objects::temporary(conn).named(name).exists()?)
    }

    /// Whether `step` creates what nothing needs, or drops what only `live` has.
    fn is_needless(&self, step: &Step) -> Result<bool, DbError> {
        Ok(match step.ddl() {
            Some(Ddl::Drop { name, .. }) => !self.has_object(name)?,
            _ if self.is_partial() => match step.indexed_table() {
                Some(table) => !self.has_object(&table)?,
                None => step.ddl().is_some() && !step.is_effective || self.is_unread_view(step),
            },
            _ => self.extent != Extent::IndexedTables && step.sql.has_phrase("create index"),
        })
    }
}
