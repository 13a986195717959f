//! Finds the rows with which a file has replaced others, so that a replaced row returns only if its successor is undone.
//!
//! The fingerprints pair rows by rowid, so a `REPLACE` on any other unique key looks like a deletion and an unrelated insert.
//! A former row has a known successor only while some row holds one of its unique values. A temporary table keeps these
//! pairs until the undo records have them.
//!
//! If no row holds those values and the application has written the file's rows, the rollback
//! stops. The replaced row can be missing during the rollback.

use std::path::Path;

use rusqlite::{Connection, params_from_iter};

use super::moved::undo_of;
use super::{WHAT, check_usable};
use crate::analyse::Verb;
use crate::analyse::rehearse::statements;
use crate::cutover::state::Pass;
use crate::db::effects::application_triggers;
use crate::db::foreign_keys::{self, ForeignKey};
use crate::db::quote::{all, ident, list, shown};
use crate::db::schema::Objects;
use crate::db::{DbError, Doing, Position, Sql, Table};
use crate::job::btree::twin::Index;
use crate::job::diagnosis::{Class, Effect};
use crate::job::error::Result;
use crate::job::state::MigrationRow;
use crate::migration::Migration;
use crate::migration::script::Action;
use crate::runner::Runner;
use crate::runner::log::block::Block;
use crate::statement::key::Key;
use crate::text::clauses::Body;
use crate::text::parsed::ParsedSql;
use crate::text::trigger::CreateTrigger;

/// Whether the file has removed a row whose unique values no row holds now.
enum Unpaired {
    None,
    /// Only a `REPLACE` can have removed the row that had this key.
    Replaced(Position),
    /// It may also have been deleted, or the values cannot be compared.
    Unknown,
}

/// Stops a rollback that would restore a replaced row whose successor is gone. Warns if that cannot be decided.
pub(crate) fn check_successors(runner: &Runner<'_, '_>) -> Result<()> {
    let (conn, id) = (runner.job.conn(), runner.job.id());
    let passes = undo_of(&runner.ledger).map_or(&[][..], |undo| &undo.passes);
    for pass in passes {
        let unpaired = pair(runner, pass)?;
        if matches!(unpaired, Unpaired::None) || !is_written(conn, passes, &pass.shape.table)? {
            continue;
        }
        let table = shown(&ident(&pass.shape.table));
        let Unpaired::Replaced(key) = unpaired else {
            runner.job.monitor.warn(&format!(
                "the rollback cannot tell which rows of {table} the file has replaced, so such a \
                 row returns even if the application has deleted its successor; check the table \
                 afterwards"
            ));
            continue;
        };
        let cause = format!(
            "it is not rolled back: the former row ({}) of {table} would return, although the \
             row that replaced it has been deleted or has other unique values",
            shown(&key.to_string())
        );
        let remedy = format!(
            "insert a row with the former unique values, repeat the command and delete the row again, \
             or `dotfill close {id} --db FILE` and undo it with a new file"
        );
        let blocked = Class::Blocked.diagnose(format!("migration {id}"), cause, remedy);
        return Err(blocked.with_effect(Effect::Unchanged).into());
    }
    Ok(())
}

/// Pairs the rows of the tables that [`check_successors`] has not paired.
pub(super) fn pair_remaining(runner: &Runner<'_, '_>) -> Result<()> {
    for pass in undo_of(&runner.ledger).iter().flat_map(|undo| &undo.passes) {
        if !has_pairs(runner.job.conn(), pass)? {
            pair(runner, pass)?;
        }
    }
    Ok(())
}

/// Gives each entry of a pass's block the keys of the rows that it has replaced.
pub(super) fn add_replaced(
    conn: &Connection,
    pass: &Pass,
    block: &mut Block,
) -> Result<(), DbError> {
    if pass.shape.verb == Verb::Delete || !pass.key.is_empty() || !has_pairs(conn, pass)? {
        return Ok(());
    }
    let scan = Table::read_to_index(conn, &pass.shape.table)?.scan;
    let (former, is_successor) = (scan.over('f').columns(), scan.over('k').is_at());
    let sql = format!("SELECT DISTINCT {former} FROM {} WHERE {is_successor}", pairs_table(pass));
    for entry in &mut block.entries {
        let key = params_from_iter(entry.key.position().0);
        let read = |row: &rusqlite::Row<'_>| Ok(Key::in_row(row, 0..scan.terms.len()));
        entry.replaced = conn.all(WHAT, &sql, key, read)?.into();
    }
    Ok(())
}

fn pairs_table(pass: &Pass) -> String {
    format!("{}_successors", pass.fingerprints)
}

fn has_pairs(conn: &Connection, pass: &Pass) -> Result<bool, DbError> {
    Objects::temporary(conn).named(&pairs_table(pass)).exists()
}

/// Whether the application has changed or deleted a row that the file has written to `table`.
fn is_written(conn: &Connection, passes: &[Pass], table: &str) -> Result<bool, DbError> {
    for pass in passes.iter().filter(|pass| pass.shape.table == table) {
        if pass.shape.verb != Verb::Delete && pass.first_written(conn)?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Looks for the successors in the table of a pass of inserts. The pairs are kept only if they are certain.
fn pair(runner: &Runner<'_, '_>, pass: &Pass) -> Result<Unpaired> {
    let (conn, id) = (runner.job.conn(), runner.job.id());
    let (Verb::Insert, Some(former)) = (pass.shape.verb, &pass.former) else {
        return Ok(Unpaired::None);
    };
    check_usable(conn, id, &runner.ledger, pass)?;
    let table = Table::read_to_index(conn, &pass.shape.table)?;
    let mut indexes = Index::of_table(conn, &table.name)?;
    indexes.retain(|index| index.is_unique);
    let Some(row) = MigrationRow::read(conn, id)?.filter(|_| !indexes.is_empty()) else {
        return Ok(Unpaired::None);
    };
    let file = Migration::parse(&row.text, Path::new(id))?;
    if !writes(&file).any(|write| may_replace(write, &table)) {
        return Ok(Unpaired::None);
    }

    let former = Table::read_to_index(conn, former)?;
    let unpaired = store_pairs(conn, pass, [&table, &former], &indexes)?;
    if only_replaces(conn, &file, [&table, &former], &indexes)? {
        return Ok(unpaired);
    }
    conn.run(WHAT, &format!("DELETE FROM {}", pairs_table(pass)), [])?;
    Ok(if matches!(unpaired, Unpaired::None) { unpaired } else { Unpaired::Unknown })
}

fn writes(file: &Migration) -> impl Iterator<Item = &ParsedSql> {
    statements(file).iter().filter(|one| one.action == Action::Rows).map(|one| &one.text)
}

fn may_replace(write: &ParsedSql, table: &Table) -> bool {
    let clauses = write.clauses();
    matches!(clauses.body, Body::Insert { .. } | Body::Values)
        && clauses.table.eq_ignore_ascii_case(&table.name)
        && (clauses.replaces() || clauses.conflict.is_none() && table.resolves_conflicts)
}

/// Whether nothing in the file but a `REPLACE` can take a row or a unique value out of `table`.
fn only_replaces(
    conn: &Connection,
    file: &Migration,
    [table, former]: [&Table; 2],
    indexes: &[Index],
) -> Result<bool, DbError> {
    let terms = indexes.iter().flat_map(|index| {
        index.terms.iter().map(|(term, _)| term).chain(&index.condition).cloned()
    });
    let terms = ParsedSql::new(list(terms.chain(table.keys())));
    let names = table.columns.iter().map(|column| column.name.clone());
    let unique =
        table.with_bases(&names.filter(|name| terms.mentions(&[name])).collect::<Vec<_>>());
    let is_plain = |name: &String| table.column(name).is_some_and(|it| !unique.contains(&it.name));
    let has_actions = ForeignKey::all(conn)?.iter().any(|key| {
        key.child == table.name
            && [key.on_delete, key.on_update] != [foreign_keys::Action::Check; 2]
    });
    let keeps_values = |write: &ParsedSql| match &write.clauses().body {
        _ if !write.clauses().table.eq_ignore_ascii_case(&table.name) => !has_actions,
        Body::Insert { .. } | Body::Values => !write.has_phrase("DO UPDATE"),
        Body::Update { sets, .. } => sets.iter().flat_map(|set| &set.columns).all(is_plain),
        Body::Delete(_) => false,
    };
    let is_in_trigger = application_triggers(conn)?.iter().any(|trigger| {
        CreateTrigger::parse(&trigger.sql)
            .is_none_or(|form| form.statements.iter().any(|sql| sql.mentions(&[&table.name])))
    });
    let alters_keys = unique.iter().any(|name| former.column(name).is_none())
        || statements(file)
            .iter()
            .any(|one| one.text.has_any("RENAME") || one.text.has_phrase("DROP INDEX"));
    Ok(!is_in_trigger && !alters_keys && writes(file).all(keeps_values))
}

/// Stores the key of each removed row, as `f1, ..`, with those of the rows that hold its unique values, as `k1, ..`.
fn store_pairs(
    conn: &Connection,
    pass: &Pass,
    [table, former]: [&Table; 2],
    indexes: &[Index],
) -> Result<Unpaired, DbError> {
    let (pairs, prints) = (pairs_table(pass), Table::read_to_index(conn, &pass.fingerprints)?);
    let create = format!(
        "DROP TABLE IF EXISTS temp.{pairs}; CREATE TEMP TABLE {pairs} ({}, {}); \
         CREATE INDEX temp.{pairs}_key ON {pairs} ({})",
        table.scan_declarations('k'),
        table.scan_declarations('f'),
        table.scan.over('k').order()
    );
    conn.execute_batch(&create).doing(WHAT)?;

    let removed = format!(
        "FROM {} AS old WHERE NOT EXISTS (SELECT 1 FROM {} AS new WHERE {})",
        former.sql(),
        prints.sql(),
        pass.is_pair(&prints, former)
    );
    for index in indexes {
        let select = select_pairs(pass, [table, former], index, &removed);
        let sql = format!("INSERT INTO {pairs} {select}");
        // An index may have a function of the application, or fail for a former value.
        match conn.run(WHAT, &sql, []) {
            Err(error) if error.is_statement_error() => return Ok(Unpaired::Unknown),
            done => done?,
        };
    }
    let (key, paired) = (former.scan.qualified("old").columns(), table.scan.over('f').columns());
    let sql = format!("SELECT {key} {removed} EXCEPT SELECT {paired} FROM {pairs}");
    let key = conn.first(WHAT, &sql, [], |row| Position::from_row(row, former.scan.terms.len()))?;
    Ok(key.map_or(Unpaired::None, Unpaired::Replaced))
}

/// The query for the pairs that collide in one index. `removed` is the `FROM` clause of the former rows.
fn select_pairs(pass: &Pass, [table, former]: [&Table; 2], index: &Index, removed: &str) -> String {
    let stored = pass.origins.iter().map(Option::as_ref).zip(&pass.shape.guards);
    let generated = former.columns.iter().filter(|column| column.generated);
    let cells = stored.chain(generated.map(|column| (Some(&column.name), &column.name)));
    let cells = cells
        .filter_map(|(origin, name)| Some(format!("old.{} AS {}", ident(origin?), ident(name))));
    let key = former.scan.terms.iter().enumerate();
    let key = key.map(|(i, term)| format!("old.{} AS _dotfill_f{i}", term.sql));
    let former_key = list((0..former.scan.terms.len()).map(|i| format!("_dotfill_f{i}")));
    let terms = || index.terms.iter().map(|(term, _)| term).enumerate();
    let condition = index.condition.as_deref().unwrap_or("1");
    format!(
        "SELECT {}, {former_key} FROM (SELECT {former_key}, {} FROM (SELECT {} {removed}) \
         WHERE ({condition})) CROSS JOIN {} AS holder WHERE ({condition}) AND {}",
        table.scan.qualified("holder").columns(),
        list(terms().map(|(i, term)| format!("{term} AS _dotfill_{i}"))),
        list(key.chain(cells)),
        table.sql(),
        all(terms().map(|(i, term)| format!("{term} = _dotfill_{i}")))
    )
}
