//! The migration that goes back: it runs the down file, and builds each former table from the result and its loss.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::down::{Down, Pairing};
use super::is_same;
use super::loss::{Loss, MADE, Match, ORPHANED};
use super::references::Reference;
use super::schema::is_keyless;
use crate::db::application::Definition;
use crate::db::quote::{all, ident, list};
use crate::migration::script::MARKER;
use crate::migration::{Migration, MigrationError};
use crate::script::analyse::rehearse::Step;

/// Its first line.
const HEADER: &str = "-- dotfill way back 1\n";

/// Whether the stored text of a migration is that of a way back.
pub(crate) fn is_way_back(text: &str) -> bool {
    text.strip_prefix(MARKER).is_some_and(|sql| sql.starts_with(HEADER))
}

/// The name under which the way back from the file `id` runs.
pub(crate) fn path(id: &str) -> PathBuf {
    PathBuf::from(format!("{id}-way-back.sql"))
}

/// The way back from the file `id`, from the text that [`write`] has given.
pub(crate) fn migration(id: &str, sql: &str) -> Result<Migration, MigrationError> {
    Migration::parse(&format!("{MARKER}{sql}"), &path(id))
}

/// The text of the migration, and the tables that it creates again, each with its heir.
pub(super) fn write(
    down: &Down<'_>,
    losses: &[Loss],
    references: &[Reference],
) -> (String, BTreeMap<String, Option<String>>) {
    let find =
        |all: &[Definition], name: &str| all.iter().find(|one| one.is("table", name)).cloned();
    let is_rebuilt = |(at, pairing): &(usize, &Pairing<'_>)| {
        let (loss, name) = (&losses[*at], &pairing.table.name);
        let is_in_place = pairing.source.as_ref().is_some_and(|source| source.name == *name);
        !is_in_place
            || find(&down.left, name) != find(&down.target, name)
            || loss.matching == Match::Unknown
            || loss.cells.is_some()
            || loss.rows.is_some()
    };
    let rebuilt: Vec<(usize, &Pairing<'_>)> =
        down.old.iter().enumerate().filter(is_rebuilt).collect();
    let is_replaced = |name: &str| rebuilt.iter().any(|(_, one)| is_same(&one.table.name, name));
    let stays = |one: &Definition| {
        let is_kept = |one: &Definition| down.left.contains(one) && down.target.contains(one);
        let owner = down
            .left
            .iter()
            .find(|owner| ["table", "view"].iter().any(|kind| owner.is(kind, &one.table)));
        is_kept(one) && owner.is_some_and(is_kept) && !is_replaced(&one.table)
    };
    let drop =
        |one: &Definition| format!("DROP {} {}", one.kind.to_ascii_uppercase(), ident(&one.name));
    let mut sql = vec!["PRAGMA foreign_keys = OFF".to_owned()];
    sql.extend(down.silenced.iter().map(drop));
    sql.extend(down.steps.iter().flat_map(with_settings));
    // The other objects keep the names by which they refer to a table.
    sql.push("PRAGMA legacy_alter_table = ON".to_owned());
    let is_read = |(at, _): &&(usize, &Pairing<'_>)| losses[*at].matching != Match::Unknown;
    let sources: Vec<(usize, &String)> = rebuilt
        .iter()
        .filter(is_read)
        .filter_map(|(at, one)| Some((*at, &one.source.as_ref()?.name)))
        .collect();
    for kind in ["trigger", "view", "index", "table"] {
        let is_source =
            |one: &Definition| sources.iter().any(|(_, name)| is_same(name, &one.table));
        let goes = |one: &&Definition| match kind {
            "index" => {
                !down.target.contains(one)
                    && down.left.iter().any(|table| table.is("table", &one.table) && stays(table))
            }
            "table" => !stays(one) && !is_source(one),
            _ => !stays(one),
        };
        sql.extend(down.left.iter().filter(|one| one.kind == kind).filter(goes).map(drop));
    }
    let moved = |at: usize| down.names.work(&format!("down{at}"));
    sql.extend(
        sources
            .iter()
            .map(|(at, name)| format!("ALTER TABLE {} RENAME TO {}", ident(name), moved(*at))),
    );
    for (at, pairing) in &rebuilt {
        let own: Vec<&Reference> = references.iter().filter(|one| one.child == *at).collect();
        sql.extend(find(&down.target, &pairing.table.name).map(|one| one.sql));
        sql.extend(
            sources
                .iter()
                .any(|(source, _)| source == at)
                .then(|| merge(pairing, &losses[*at], &own, &moved(*at))),
        );
        sql.extend(restore(pairing, &losses[*at]));
    }
    sql.extend(sources.iter().map(|(at, _)| format!("DROP TABLE {}", moved(*at))));
    for kind in ["index", "view", "trigger"] {
        sql.extend(
            down.target
                .iter()
                .filter(|one| one.kind == kind && !stays(one))
                .map(|one| one.sql.clone()),
        );
    }
    // A file without statements would have no switch.
    sql.push("SELECT 1".to_owned());
    let heir = |one: &Pairing<'_>| one.heir.map(|at| down.kept.logged[at].clone());
    // The semicolon has its own line, because a definition may end in a comment.
    let text = sql.iter().fold(HEADER.to_owned(), |text, one| {
        text + one + if one.contains("--") { "\n;\n" } else { ";\n" }
    });
    (text, rebuilt.iter().map(|(_, one)| (one.table.name.clone(), heir(one))).collect())
}

/// A statement of the down file, between the pragmas that are in force for it.
fn with_settings(step: &Step) -> Vec<String> {
    let statement = &step.statement;
    let legacy = statement.legacy_alter_table.then_some(("legacy_alter_table", 1, 0));
    let pragmas = statement.settings.pragmas.iter().copied();
    let pragmas: Vec<(&str, i64, i64)> = pragmas.chain(legacy).collect();
    let set = pragmas.iter().map(|(name, value, _)| format!("PRAGMA {name} = {value}"));
    let reset = pragmas.iter().map(|(name, _, default)| format!("PRAGMA {name} = {default}"));
    set.chain([statement.text.to_string()]).chain(reset).collect()
}

/// The head of an `INSERT` of the first `count` columns. A conflict clause of the table must not hide a lost row.
fn insert(pairing: &Pairing<'_>, count: usize) -> String {
    let clause = if pairing.table.resolves_conflicts { "OR ABORT " } else { "" };
    let columns = list(pairing.columns[..count].iter().map(|name| ident(name)));
    format!("INSERT {clause}INTO {} ({columns})", pairing.table.sql())
}

/// The statement that fills a former table from the down file's result in `source`. A cell that is as the down file gave it
/// for the rows of the switch gets its former value.
fn merge(pairing: &Pairing<'_>, loss: &Loss, references: &[&Reference], source: &str) -> String {
    let is_unwritten =
        |at: usize| pairing.cell(at).map(|cell| format!("{cell} IS l.t{at} COLLATE BINARY"));
    let value = |at: usize| {
        let default =
            pairing.table.column(&pairing.columns[at]).and_then(|column| column.default.as_deref());
        let now =
            pairing.cell(at).unwrap_or_else(|| default.map_or("NULL".to_owned(), default_value));
        if !loss.columns.contains(&at) {
            return now;
        }
        format!(
            "iif({}, l.a{at}, {now})",
            all([format!("l.fate <> {MADE}")].into_iter().chain(is_unwritten(at)))
        )
    };
    let keeps_rowids = is_keyless(&pairing.table)
        && pairing.cells[pairing.declared()].is_some()
        && pairing.carrier.is_some();
    let count = pairing.declared() + usize::from(keeps_rowids);
    let rows = format!(
        "{} SELECT {} FROM {source} AS d",
        insert(pairing, count),
        list((0..count).map(value))
    );
    let Some((cells, _)) = &loss.cells else { return rows };
    let on = all(pairing
        .key()
        .into_iter()
        .filter_map(|at| pairing.cell(at))
        .enumerate()
        .map(|(n, key)| format!("l.k{n} = {key}")));
    let unless = |fate: u8, columns: Vec<usize>| {
        format!(
            "NOT ({})",
            all([format!("l.fate IS {fate}")]
                .into_iter()
                .chain(columns.into_iter().filter_map(is_unwritten)))
        )
    };
    let referring: Vec<usize> = loss
        .columns
        .iter()
        .copied()
        .filter(|at| references.iter().any(|one| one.has_column(*at)))
        .collect();
    let made = (loss.made > 0).then(|| unless(MADE, loss.columns.iter().copied().collect()));
    let orphaned = (!referring.is_empty()).then(|| unless(ORPHANED, referring));
    let filter = all(made.into_iter().chain(orphaned));
    format!(
        "{rows} LEFT JOIN {cells} AS l ON {on}{}{filter}",
        if filter.is_empty() { "" } else { " WHERE " }
    )
}

/// A column's `DEFAULT` as an expression. A bare or quoted name there is a text.
fn default_value(sql: &str) -> String {
    let tokens = crate::migration::script::tokens::Tokens::new(sql);
    let is_name = |tokens: &crate::migration::script::tokens::Tokens<'_>| {
        tokens.all().len() == 1
            && sql.starts_with(|first: char| first.is_alphabetic() || "_\"`[".contains(first))
            && !sql.ends_with('\'')
            && !tokens.is_any(0, "null true false current_time current_date current_timestamp")
    };
    tokens
        .ok()
        .filter(is_name)
        .map_or_else(|| format!("({sql}\n)"), |tokens| crate::db::quote::text(&tokens.name(0)))
}

/// The statement that inserts the rows which the file has destroyed. Beside other rows, `SQLite` gives them new hidden rowids.
fn restore(pairing: &Pairing<'_>, loss: &Loss) -> Option<String> {
    let count =
        if loss.matching == Match::Unknown { pairing.columns.len() } else { pairing.declared() };
    let values = list((0..count).map(|at| format!("a{at}")));
    loss.rows
        .as_ref()
        .map(|(rows, _)| format!("{} SELECT {values} FROM {rows}", insert(pairing, count)))
}
