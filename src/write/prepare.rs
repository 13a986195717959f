//! The first transaction of a change: its column or its tables, the side tables, the triggers and the change's own row
//! come into being together, or not at all.

use rusqlite::Connection;

use super::Session;
use crate::db::quote::ident;
use crate::db::{Datum, Doing, Table, has_table};
use crate::error::Result;
use crate::layout::crsqlite::add_column;
use crate::layout::or_set::{
    SetLayout, SetTarget, ViewStage, adds_schema, removes_schema, set_note_schema, view_schema,
    view_schema_drop,
};
use crate::layout::{
    Layout, Strategy, Subject, Target, note_indexes, note_schema, note_schema_drop, refused_schema,
    standing,
};
use crate::plan::{Resolved, ResolvedSet};
use crate::state::{self, ChangeRow, MigrationRow, ModeRow, Phase, SetRow};

/// A change that is ready to be worked on.
#[derive(Clone, Debug)]
pub struct Prepared {
    /// What it is about, with its number.
    pub subject: Subject,
    /// Its state.
    pub change: ChangeRow,
}

/// The row of change number `position` of a migration, made by `create` unless there is one.
pub(super) fn known_or(
    session: &mut Session<'_>,
    migration: &str,
    position: usize,
    create: impl FnOnce(&Connection, i64) -> Result<ChangeRow>,
) -> Result<ChangeRow> {
    let position = i64::try_from(position).unwrap_or(i64::MAX);
    let mut known = ChangeRow::of(session.conn(), migration)?.into_iter();
    match known.find(|change| change.position == position) {
        Some(change) => Ok(change),
        None => Ok(session.transact(|conn| create(conn, position))?.value),
    }
}

/// Makes a column ready, or finds it as an earlier run left it.
pub fn prepare(
    session: &mut Session<'_>,
    resolved: Resolved,
    migration: &str,
    position: usize,
) -> Result<Prepared> {
    let Resolved { mut target, column_exists, .. } = resolved;
    let change = known_or(session, migration, position, |conn, position| {
        let change = create(conn, &mut target, !column_exists, migration, position)?;
        let added = if change.column_added { "added and " } else { "" };
        let (table, column) = (target.table.sql(), ident(&target.column));
        let detail = format!("{table}.{column} {added}prepared, strategy {}", target.strategy);
        state::event(conn, migration, "change-prepared", &detail)?;
        Ok(change)
    })?;
    target.recorded(&change);
    // What was done at once has none.
    let indexes = note_indexes(&target);
    if has_table(session.conn(), &target.dirty_table())?
        && has_table(session.conn(), &target.user_table())?
        && !standing::lost(session.conn(), &indexes)?.is_empty()
    {
        session.transact(|conn| Ok(conn.execute_batch(&indexes).doing("index dirty rows")?))?;
    }
    target.set_table(Table::read(session.conn(), &target.table.name)?);
    Ok(Prepared { subject: Subject::Column(Box::new(target)), change })
}

impl Target {
    /// Takes over what was recorded when the change began.
    pub(crate) fn recorded(&mut self, change: &ChangeRow) {
        self.n = change.n;
        self.strategy = Strategy::named(&change.strategy).unwrap_or(self.strategy);
        self.overwrite = !change.column_added && (self.overwrite || !self.layout.is_plain());
    }
}

/// Adds the column, the triggers and the change's own row, inside the caller's transaction.
pub(super) fn create(
    conn: &Connection,
    target: &mut Target,
    add: bool,
    migration: &str,
    position: i64,
) -> Result<ChangeRow> {
    target.n = state::next_change_number(conn)?;
    if add {
        let (definition, table) = (definition(target), target.table.sql());
        match (&target.layout, target.strategy) {
            // cr-sqlite does not know generated columns: its triggers stay as they are.
            (Layout::Plain, _) | (Layout::CrSqlite(_), Strategy::Generated) => conn
                .execute_batch(&format!("ALTER TABLE {table} ADD COLUMN {definition}"))
                .doing(format!("add a column to {table}"))?,
            (Layout::CrSqlite(_), _) => add_column(conn, &target.table, &definition)?,
        }
        target.set_table(Table::read(conn, &target.table.name)?);
    }
    let cells = target.strategy.writes_cells();
    if cells {
        // A table that was copied from another database may have brought triggers along.
        let schema = note_schema_drop(target.n) + &note_schema(target);
        conn.execute_batch(&schema).doing("create the triggers that mark dirty rows")?;
        conn.execute_batch(&refused_schema(target)).doing("create the table of refused values")?;
    }
    let phase = match MigrationRow::read(conn, migration)?.map(|row| row.phase) {
        Some(Phase::Applying) => Phase::Applying,
        _ => Phase::Filling,
    };
    let change = ChangeRow {
        strategy: target.strategy.as_str().to_owned(),
        phase,
        column_added: add,
        // If every row is recomputed, no cell of a plain table is a user's yet.
        seeded: add || !cells || target.recomputes_all(),
        filled: !cells,
        ..ChangeRow::new(target.n, migration, position, &target.table.name, &target.column)
    };
    change.insert(conn)?;
    Ok(change)
}

/// The definition of the column that is added.
fn definition(target: &Target) -> String {
    let name = format!("{} {}", ident(&target.column), target.type_name);
    match (target.strategy, &target.constant) {
        (Strategy::Generated, _) => {
            format!("{name} GENERATED ALWAYS AS (\n{}\n) VIRTUAL", target.derived())
        }
        (Strategy::Default, Some(value)) if *value != Datum::Null => {
            format!("{name} DEFAULT {value}")
        }
        _ => name,
    }
}

/// Makes a set ready, or finds it as an earlier run left it. The caller has checked that tables of
/// cr-sqlite that are missing can be made: the extension is loaded. If it does not derive (`derives`), because its adds
/// come from elsewhere, nothing is noted, and the view shows the new form alone, so that the old form need not be here.
pub fn prepare_set(
    session: &mut Session<'_>,
    resolved: &ResolvedSet,
    migration: &str,
    position: usize,
    derives: bool,
) -> Result<Prepared> {
    let change = known_or(session, migration, position, |conn, position| {
        create_set(conn, resolved, (migration, position), derives)
    })?;
    let conn = session.conn();
    let mut table = Table::read(conn, &resolved.target.table.name)?;
    table.walk_by_key();
    let closed = ModeRow::read(conn, migration)?.closed();
    let target = SetTarget { n: change.n, closed, table, ..resolved.target.clone() };
    Ok(Prepared { subject: Subject::OrSet(Box::new(target)), change })
}

fn create_set(
    conn: &Connection,
    resolved: &ResolvedSet,
    (migration, position): (&str, i64),
    derives: bool,
) -> Result<ChangeRow> {
    let target = SetTarget { n: state::next_change_number(conn)?, ..resolved.target.clone() };
    let made = SetRow {
        n: target.n,
        adds: target.adds.clone(),
        removes: target.removes.clone(),
        view: target.view.clone(),
        adds_made: !resolved.tables.adds,
        removes_made: !resolved.tables.removes,
    };
    make_tables(conn, &target, &made)?;
    made.insert(conn)?;
    if derives {
        let schema = note_schema_drop(target.n) + &set_note_schema(&target);
        conn.execute_batch(&schema).doing("create the triggers that mark dirty rows")?;
    }
    let stage = if derives { ViewStage::Filling } else { ViewStage::Alone };
    replace_view(conn, &target, stage)?;
    let change = ChangeRow::new(target.n, migration, position, &target.table.name, target.source());
    change.insert(conn)?;
    let detail = format!(
        "{}.{} prepared, as {}, {} and {}",
        target.table.sql(),
        ident(target.source()),
        ident(&target.adds),
        ident(&target.removes),
        ident(&target.view)
    );
    state::event(conn, migration, "change-prepared", &detail)?;
    Ok(change)
}

fn make_tables(conn: &Connection, target: &SetTarget, made: &SetRow) -> Result<()> {
    let replicated = matches!(target.layout, SetLayout::CrSqlite { .. });
    let adds = adds_schema(&target.table, &target.adds, replicated);
    let removes = removes_schema(&target.removes, replicated);
    for (name, schema, make) in
        [(&target.adds, adds, made.adds_made), (&target.removes, removes, made.removes_made)]
    {
        let what = format!("create table {}", ident(name));
        if make {
            conn.execute_batch(&schema).doing(&what)?;
        }
        if make && replicated {
            conn.query_row("SELECT crsql_as_crr(?1)", [name], |_| Ok(())).doing(&what)?;
        }
    }
    Ok(())
}

/// Makes the view anew, for `stage`. The caller holds a write transaction.
pub(crate) fn replace_view(conn: &Connection, target: &SetTarget, stage: ViewStage) -> Result<()> {
    let sql = view_schema_drop(target) + &view_schema(target, stage);
    Ok(conn.execute_batch(&sql).doing(format!("create view {}", ident(&target.view)))?)
}
