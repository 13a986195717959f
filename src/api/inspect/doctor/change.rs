//! One change of a migration: its column, set or index, its triggers and side tables, and the rows
//! that are dirty.

use super::{Doctor, Finding, publication, shell, stamp};
use crate::db::crdt::crsqlite::{self, CrTable};
use crate::db::quote::ident;
use crate::db::{DbError, Table, definition, has_table, spelled_column};
use crate::derived::kind::Kind;
use crate::derived::kind::column::Target;
use crate::derived::kind::column::notes::note_schema;
use crate::derived::kind::column::resolve::resolve_column;
use crate::derived::kind::index::resolve::{Found, ResolvedIndex, resolve_index};
use crate::derived::kind::resolve::{At, Origin};
use crate::derived::kind::set::SetTarget;
use crate::derived::kind::set::mode::EpochSet;
use crate::derived::kind::set::resolve::resolve_set;
use crate::derived::kind::set::view::{ViewStage, view_schema};
use crate::derived::pipeline::tracking::converted;
use crate::job::error::RunError;
use crate::job::standing;
use crate::job::state::{
    ChangeKind, ChangeRow, ClosedObjects, IndexRow, Phase, Strategy, is_noted, rows_dirty,
};
use crate::migration::{Change, ColumnChange, Migration};
use crate::replica::epoch::{is_left, old_write_count};
use crate::text::message::with_database;

/// A change, and what the migration file says of it.
pub(super) struct Case<'c, 'd> {
    pub doctor: &'c mut Doctor<'d>,
    pub migration: &'c Migration,
    pub change: &'c ChangeRow,
    /// Whether a process runs the migration.
    pub at_work: bool,
}

impl Case<'_, '_> {
    pub fn examine(mut self) -> Result<(), DbError> {
        let position = self.change.position;
        let Some(change) = self.migration.changes.get(position) else { return Ok(()) };
        if self.change.phase == Phase::RolledBack || self.has_dropped_old_form()? {
            return Ok(());
        }
        if self.is_converted()? {
            let (id, db) =
                (&self.change.migration, shell::word(&self.doctor.db.display().to_string()));
            let remedy = with_database(&converted::remedy(id), &db);
            self.wrong(self.what("ownership of"), converted::describe(&self.change.table), remedy);
            return Ok(());
        }
        if let Change::Column(wanted) = change
            && !self.column(wanted)?
        {
            return Ok(());
        }
        // If triggers lost their table no write can be prepared, which has been said already.
        let of_change = format!("_dotfill_{}_", self.change.n);
        let is_broken = self.doctor.broken.iter().any(|name| name.starts_with(&of_change));
        if is_broken || !self.doctor.knows_crsqlite {
            return Ok(());
        }
        // What was fed by deltas may lack what values are derived from.
        let origin = if self.is_fed() { Origin::Deltas } else { Origin::Rows };
        let (conn, at) = (&mut self.doctor.conn, At(self.migration, position));
        let examined = match change {
            Change::Column(change) => {
                resolve_column(conn, at, change, origin).map(|column| self.notes(column.target))
            }
            Change::OrSet(change) => {
                resolve_set(conn, at, change, origin).map(|set| self.set(set, position))
            }
            Change::Index(change) => resolve_index(conn, at, change).map(|index| self.index(index)),
            _ => Err(at.needs_server()),
        };
        match examined {
            Ok(done) => done,
            Err(RunError::Db(error)) if error.is_busy() => Err(error),
            Err(refused) => {
                let what = format!("migration {}", self.change.migration);
                let detail = format!(
                    "the migration no longer fits the database, and `run` will refuse it: {refused}"
                );
                self.wrong(what, detail, self.command("plan"));
                Ok(())
            }
        }
    }

    fn ok(&mut self, what: impl Into<String>, detail: impl Into<String>) {
        self.doctor.findings.push(Finding::ok(what, detail));
    }

    fn owed(&mut self, what: String, detail: impl Into<String>, next: impl Into<String>) {
        self.doctor.findings.push(Finding::owed(what, detail, next));
    }

    fn wrong(&mut self, what: String, detail: impl Into<String>, next: impl Into<String>) {
        self.doctor.findings.push(Finding::wrong(what, detail, next));
    }

    /// `WHAT TABLE.COLUMN`.
    fn what(&self, what: &str) -> String {
        format!("{what} {}.{}", self.change.table, self.change.column)
    }

    fn command(&self, verb: &str) -> String {
        self.doctor.command(verb, &self.change.migration)
    }

    /// Whether it is a closed set whose old form was dropped, which is the last step of a rollout.
    fn has_dropped_old_form(&self) -> Result<bool, DbError> {
        let change = self.change;
        let is_finished_set = change.kind == ChangeKind::Set && change.phase == Phase::Closed;
        for old in change.reads.iter().filter(|_| is_finished_set) {
            if spelled_column(&self.doctor.conn, &old.table, &old.column)?.is_none() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether its table became a CRR while its values were derived.
    fn is_converted(&self) -> Result<bool, DbError> {
        let (conn, change) = (&self.doctor.conn, self.change);
        let is_open = matches!(change.phase, Phase::Filling | Phase::Following);
        Ok(change.was_plain
            && is_open
            && is_noted(conn, change.n)?
            && CrTable::exists(conn, &change.table)?)
    }

    /// Whether its values came from deltas: nothing is followed then.
    fn is_fed(&self) -> bool {
        matches!(self.change.phase, Phase::Applying | Phase::Applied)
    }

    /// Looks at the column as the schema has it; whether there may be more to say.
    fn column(&mut self, wanted: &ColumnChange) -> Result<bool, DbError> {
        let (change, db) = (self.change, self.doctor.db);
        let read = Table::read(&self.doctor.conn, &change.table).map_err(|error| {
            (error.to_string(), "restore the table from a backup or a replica".to_owned())
        });
        let present = read.and_then(|table| match table.column(&change.column) {
            None => {
                let (name, column) = (table.sql(), ident(&change.column));
                let add = format!("ALTER TABLE {name} ADD COLUMN {column} {}", wanted.type_name);
                let detail = format!("lost: table {name} no longer has this column");
                Err((detail, shell::sqlite(db, add.trim_end())))
            }
            Some(column) if !column.type_name.eq_ignore_ascii_case(&wanted.type_name) => {
                let (is, wanted) = (&column.type_name, &wanted.type_name);
                let detail = format!("has type {is}, and the migration file says {wanted}");
                Err((detail, self.command("plan")))
            }
            Some(_) => Ok(table),
        });
        let what = self.what("column");
        let table = match present {
            Ok(table) => table,
            Err((detail, next)) => {
                match change.phase {
                    Phase::Closed => self.owed(what, detail, self.command("forget")),
                    _ => self.wrong(what, detail, next),
                }
                return Ok(false);
            }
        };
        let detail = format!(
            "present, {}, {}, {} rows, {} cells written",
            if wanted.type_name.is_empty() { "no type" } else { &wanted.type_name },
            change.strategy,
            change.rows_total,
            change.counters.rows_written
        );
        self.ok(what, detail);
        let strategy = change.strategy;
        if let Some(cr) = CrTable::find(&self.doctor.conn, &table)?
            && self.doctor.knows_crsqlite
        {
            if strategy != Strategy::Generated {
                self.recording(&table);
            }
            if strategy == Strategy::Derive {
                let stamped = stamp::cells(self.doctor, &table, &cr, change)?;
                self.doctor.findings.push(stamped);
                if change.phase == Phase::Closed && !change.was_plain {
                    let triggers = publication::examine_triggers(self.doctor, change)?;
                    self.doctor.findings.extend(triggers);
                }
            }
        }
        Ok(strategy.writes_cells() && change.phase != Phase::Closed)
    }

    /// Whether cr-sqlite's own triggers know the column.
    fn recording(&mut self, table: &Table) {
        let Err(error) = crsqlite::check_triggers(&self.doctor.conn, table) else { return };
        let name = &self.change.table;
        self.wrong(
            format!("cr-sqlite's triggers of {name}"),
            format!("{} may not be recorded: {error}", self.what("changes of")),
            format!(
                "with the extension loaded: SELECT crsql_begin_alter('{name}'); \
                 SELECT crsql_commit_alter('{name}')"
            ),
        );
    }

    /// Looks at what notes the writes of others to a column.
    fn notes(&mut self, target: Target) -> Result<(), DbError> {
        let n = self.change.n;
        // A replica that is fed may have no notes: the clock rows tell whose a cell is.
        if !self.is_fed() || has_table(&self.doctor.conn, &format!("_dotfill_dirty_{n}"))? {
            self.lost(&note_schema(&Target { n, ..target }))?;
        }
        self.dirty()
    }

    /// Says what of a schema of ours is gone: the next run puts it back.
    fn lost(&mut self, schema: &str) -> Result<(), DbError> {
        if let Some(names) = lost_names(self.doctor, schema)? {
            let detail = format!(
                "{names} lost, probably in a table rebuild: the application's writes are neither \
                 tracked nor refused until the next run restores them"
            );
            self.wrong(self.what("triggers of"), detail, self.command("run"));
        }
        Ok(())
    }

    /// Rows that others have changed and that were not derived again.
    fn dirty(&mut self) -> Result<(), DbError> {
        let (rows, what) =
            (rows_dirty(&self.doctor.conn, self.change.n)?, self.what("dirty rows of"));
        match (rows, self.is_fed(), self.at_work) {
            (0, ..) => {}
            (_, true, _) => self.ok(
                what,
                format!(
                    "{rows} were changed by the application; the next `apply` takes that \
                 into account"
                ),
            ),
            (_, _, true) => self.ok(
                what,
                format!("{rows} will be derived again by the process that runs the migration"),
            ),
            _ => {
                let detail = format!(
                    "{rows} were changed by the application, and wait to be \
                 derived again"
                );
                self.owed(what, detail, self.command("run"));
            }
        }
        Ok(())
    }

    /// There as the migration defines it, or not. Counts no entries.
    fn index(&mut self, resolved: ResolvedIndex) -> Result<(), DbError> {
        let (change, name) = (self.change, &resolved.target.name);
        let what = format!("index {name}");
        let made = IndexRow::read(&self.doctor.conn, change.n)?.is_some_and(|row| row.made);
        match (resolved.found, change.phase) {
            (Found::Same, _) => {
                let whose =
                    if made { "built by the migration" } else { "created before the migration" };
                self.ok(what, format!("present on {}, {whose}, as it is defined", change.table));
            }
            (Found::Absent, Phase::Filling | Phase::Failed) => self.ok(what, "not built yet"),
            (Found::Absent, Phase::Closed) => {
                self.owed(what, "dropped since the migration was closed", self.command("forget"));
            }
            (Found::Absent, _) => self.wrong(what, "gone", self.command("run")),
            (Found::Other(differences), _) => {
                let detail = format!("differs from the migration's definition: {differences}");
                let drop = format!("DROP INDEX {}", ident(name));
                self.wrong(what, detail, shell::sqlite(self.doctor.db, &drop));
            }
        }
        Ok(())
    }

    fn set(&mut self, target: SetTarget, position: usize) -> Result<(), DbError> {
        let (change, what) = (self.change, self.what("set"));
        let target = SetTarget { n: change.n, ..target };
        let (adds, removes) = (ident(&target.adds), ident(&target.removes));
        if !target.tables.adds || !target.tables.removes {
            let detail = format!(
                "lost: {adds} or {removes} is gone; without the table of removes, removed \
                 elements reappear"
            );
            let next = format!(
                "restore them from a backup or a replica; `{}` prints their SQL",
                self.command("schema")
            );
            self.wrong(what, detail, next);
            return Ok(());
        }
        let (rows, written) = (change.rows_total, change.counters.rows_written);
        self.ok(what, format!("present as {adds}, {rows} rows, {written} adds written"));
        self.view(&target)?;
        let stamped = stamp::adds(self.doctor, &target, change)?;
        self.doctor.findings.extend(stamped);
        let epoch = EpochSet::new(&self.doctor.conn, self.migration, position, target)?;
        let Some(set) = epoch else { return Ok(()) };
        let is_followed = set.target.is_followed();
        if change.phase == Phase::Closed {
            return if is_followed { Ok(()) } else { self.ended(&set) };
        }
        let is_closed = set.target.closed != ClosedObjects::None;
        if is_closed || !self.is_fed() {
            self.lost(&set.current_schema())?;
        }
        if is_closed {
            self.epoch(&set)?;
        }
        if is_followed && !self.is_fed() { self.dirty() } else { Ok(()) }
    }

    /// The writes that the triggers of a closed epoch have noted.
    fn epoch(&mut self, set: &EpochSet) -> Result<(), DbError> {
        let what = self.what("epoch of");
        match (old_write_count(&self.doctor.conn, self.change.n)?, set.target.is_followed()) {
            (0, true) => self.ok(what, "closed for some of its objects: old writes are refused"),
            (0, false) => self.ok(what, "closed for all its objects: old writes are refused"),
            (pending, _) => {
                let detail = crate::replica::epoch::wording::not_decided(pending);
                self.owed(what, detail, self.command("run"));
            }
        }
        Ok(())
    }

    /// A set whose closed epoch has ended: triggers have stayed, and nobody decides any more what
    /// arrives.
    fn ended(&mut self, set: &EpochSet) -> Result<(), DbError> {
        if let Some(names) = lost_names(self.doctor, &set.kept_triggers())? {
            let detail = format!("{names} lost: old writes are not refused");
            self.wrong(self.what("epoch of"), detail, self.command("close"));
        }
        if is_left(&self.doctor.conn, set)? {
            self.owed(
                self.what("epoch of"),
                "the old form holds data again: an old client wrote it on another replica, and \
                 readers of the new form do not see it",
                "block that client; write the right elements in the new form, and empty the old one",
            );
        }
        Ok(())
    }

    /// Checks that the set will end with its object.
    fn lives(&mut self, target: &SetTarget, stage: ViewStage) -> Result<(), DbError> {
        let (what, conn) = (self.what("recreated objects of"), &self.doctor.conn);
        let next = match self.change.phase {
            Phase::Closed => self.command("close"),
            Phase::Applying | Phase::Applied => "repeat `dotfill apply`".to_owned(),
            _ => self.command("run"),
        };
        if target.is_earlier {
            let detail = format!(
                "may inherit the elements of deleted ones, because an earlier release created the \
                 view. To upgrade it: {next}"
            );
            self.ok(what, detail);
            return Ok(());
        }
        let triggers =
            target.as_guarded(conn, &self.change.migration)?.lasting_triggers(conn, stage)?;
        let lost = triggers.lost(conn)?.join(", ");
        if !lost.is_empty() {
            self.wrong(what, format!("{lost} lost: their sets may be wrong"), next);
        }
        Ok(())
    }

    /// The view is gone, or is not the one that belongs to where the change stands.
    fn view(&mut self, target: &SetTarget) -> Result<(), DbError> {
        let stage = ViewStage::of(target, self.change);
        self.lives(target, stage)?;
        let want = view_schema(target, stage);
        let detail = match definition(&self.doctor.conn, "view", &target.view)? {
            Some(found) if found.trim() == want.trim().trim_end_matches(';') => return Ok(()),
            Some(_) => "differs from the view that dotfill creates: it may show wrong elements",
            None => "lost: reads of it fail",
        };
        let view = ident(&target.view);
        let sql = format!("BEGIN; DROP VIEW IF EXISTS {view}; {want} COMMIT;");
        self.wrong(format!("view {view}"), detail, shell::sqlite(self.doctor.db, &sql));
        Ok(())
    }
}

/// What of a schema of ours does not stand.
fn lost_names(doctor: &Doctor<'_>, schema: &str) -> Result<Option<String>, DbError> {
    let lost = standing::lost(&doctor.conn, schema)?;
    let names: Vec<&str> = lost.iter().map(|(name, _)| *name).collect();
    Ok((!names.is_empty()).then(|| names.join(", ")))
}
