//! The migration that goes back: it runs the down file, and builds each former table from the result and its loss.

use std::collections::BTreeMap;
use std::path::PathBuf;

use rusqlite::Connection;

use super::down::{Down, Pairing};

use super::loss::{Loss, MADE, Match, ORPHANED};
use super::redefine::Redefinitions;
use super::references::Reference;
use super::schema::definitions;
use crate::analyse::rehearse::{Step, statements};
use crate::db::application::Definition;
use crate::db::quote::{all, ident, list};
use crate::db::{DbError, KeyKind, Table};
use crate::migration::script::MARKER;
use crate::migration::{Migration, MigrationError};

/// Its first line.
const HEADER: &str = "-- dotfill way back 1\n";

/// The most lost columns of a table that are looked up one by one.
const LOOKUPS_MAX: usize = 4;

/// Whether the stored text of a migration is that of a way back.
pub fn is_way_back(text: &str) -> bool {
    text.strip_prefix(MARKER).is_some_and(|sql| sql.starts_with(HEADER))
}

const SUFFIX: &str = "-way-back";

/// The id of the reversible file whose way back is the migration `id`, if there is one.
pub fn file_undone_by<'i>(conn: &Connection, id: &'i str) -> Result<Option<&'i str>, DbError> {
    let Some(file) = id.strip_suffix(SUFFIX) else { return Ok(None) };
    Ok(super::is_kept(conn, file)?.then_some(file))
}

/// The name under which the way back from the file `id` runs.
pub fn path(id: &str) -> PathBuf {
    PathBuf::from(format!("{id}{SUFFIX}.sql"))
}

/// The way back from the file `id`, from the text that [`Script::write`] has given.
pub fn migration(id: &str, sql: &str) -> Result<Migration, MigrationError> {
    Migration::parse(&format!("{MARKER}{sql}"), &path(id))
}

/// The migration that goes back. The members are those of [`super::Rollback`].
pub(super) struct Script {
    pub sql: String,
    pub rebuilt: BTreeMap<String, Option<String>>,
    pub redefined: Vec<Definition>,
}

impl Script {
    pub fn write(
        down: &Down<'_>,
        losses: &[Loss],
        references: &[Reference],
    ) -> Result<Self, DbError> {
        let kept = Redefinitions::find(down, losses)?;
        let mut writer = Writer {
            down,
            losses,
            kept,
            left: definitions(&down.left_schema)?,
            changed: Vec::new(),
        };
        writer.changed = (0..down.old.len()).filter(|at| writer.is_changed(*at)).collect();
        let mut sql = vec!["PRAGMA foreign_keys = OFF".to_owned()];
        // Its copies have the values that the file has deleted.
        let all = down.file.into_iter().chain([&down.up]).flat_map(statements);
        if let Some(is_on) = all.filter_map(|statement| statement.settings.secure_delete).max() {
            sql.push(format!("PRAGMA secure_delete = {}", if is_on { "ON" } else { "OFF" }));
        }
        sql.extend(down.silenced.iter().map(drop_statement));
        sql.extend(down.steps.iter().flat_map(with_settings));
        sql.extend(writer.kept.renames.clone());
        // The other objects keep the names by which they refer to a table.
        sql.push("PRAGMA legacy_alter_table = ON".to_owned());
        for kind in ["trigger", "view", "index", "table"] {
            let gone = writer.left.iter().filter(|one| one.kind == kind && writer.is_dropped(one));
            sql.extend(gone.map(drop_statement));
        }
        sql.extend(writer.restore_tables(references));
        for kind in ["index", "view", "trigger"] {
            let missing = down.target.iter().filter(|one| one.kind == kind && !writer.stays(one));
            sql.extend(missing.map(|one| one.sql.clone()));
        }
        // A file without statements would have no switch.
        sql.push("SELECT 1".to_owned());
        // The semicolon has its own line, because a definition may end in a comment.
        let sql = sql.iter().fold(HEADER.to_owned(), |text, one| {
            text + one + if one.contains("--") { "\n;\n" } else { ";\n" }
        });
        let with_heir = |at: &usize| {
            let Pairing { table, heir, .. } = &down.old[*at];
            (table.name.to_string(), heir.map(|at| down.kept.logged[at].to_string()))
        };
        let rebuilt = writer.changed.iter().map(with_heir).collect();
        Ok(Self { sql, rebuilt, redefined: writer.redefined() })
    }
}

/// Decides what becomes of each object that the down file leaves.
struct Writer<'w> {
    down: &'w Down<'w>,
    losses: &'w [Loss],
    kept: Redefinitions,
    /// The schema after the down file and the renames of `kept`.
    left: Vec<Definition>,
    /// The numbers of the former tables that are not yet as they were.
    changed: Vec<usize>,
}

impl Writer<'_> {
    fn is_changed(&self, at: usize) -> bool {
        let Pairing { table: Table { name, .. }, source, .. } = &self.down.old[at];
        source.as_ref().is_none_or(|source| source.name.as_str() != name.as_str())
            || find_table(&self.left, name) != find_table(&self.down.target, name)
            || !self.losses[at].is_empty()
    }

    /// The changed tables that get rows from the down file's result, each with the name of that result.
    fn sources(&self) -> impl Iterator<Item = (usize, &str)> {
        let read = self.changed.iter().filter(|at| self.losses[**at].uses_result());
        read.filter_map(|at| Some((*at, self.down.old[*at].source.as_ref()?.name.as_str())))
    }

    /// Whether a table or a view needs no statement.
    fn is_settled(&self, name: &str) -> bool {
        let Down { target, old, kept, .. } = self.down;
        let Some(owner) =
            self.left.iter().find(|one| one.is("table", name) || one.is("view", name))
        else {
            return false;
        };
        // A table that was created since keeps its rows, even if a rename has changed its foreign keys.
        let is_later = owner.kind == "table"
            && find_table(target, name).is_some()
            && find_table(&kept.before, name).is_none();
        (is_later || target.contains(owner))
            && !self.changed.iter().any(|at| old[*at].table.name == name)
    }

    /// Whether an index, a view or a trigger is neither dropped nor created.
    fn stays(&self, one: &Definition) -> bool {
        one.kind == "index" && self.kept.indexes.iter().any(|name| name == one.name.as_str())
            || self.left.contains(one)
                && self.down.target.contains(one)
                && self.is_settled(&one.table)
    }

    /// Whether an object of `left` has a `DROP` of its own before the tables are restored.
    fn is_dropped(&self, one: &Definition) -> bool {
        let source = self.sources().find(|(_, name)| *name == one.table);
        let keeps_table = source.is_some_and(|(at, _)| self.kept.tables.contains(&at));
        match one.kind.as_str() {
            "table" => !self.is_settled(&one.name) && source.is_none(),
            "index" => !self.stays(one) && (keeps_table || self.is_settled(&one.table)),
            _ => !self.stays(one),
        }
    }

    /// The statements that give each changed table its former name and its rows.
    fn restore_tables(&self, references: &[Reference]) -> Vec<String> {
        let (down, is_kept) = (self.down, |at: &usize| self.kept.tables.contains(at));
        let aside = |at: usize| down.names.work(&format!("down{at}"));
        let moved: BTreeMap<usize, &str> = self
            .sources()
            .filter(|(at, name)| !is_kept(at) || *name != down.old[*at].table.name.as_str())
            .collect();
        let rename = |from: String, to: String| format!("ALTER TABLE {from} RENAME TO {to}");
        let mut sql: Vec<String> =
            moved.iter().map(|(at, name)| rename(ident(name), aside(*at))).collect();
        for &at in &self.changed {
            let (pairing, loss, is_moved) =
                (&down.old[at], &self.losses[at], moved.contains_key(&at));
            if is_kept(&at) {
                sql.extend(is_moved.then(|| rename(aside(at), pairing.table.sql())));
                continue;
            }
            let own: Vec<&Reference> = references.iter().filter(|one| one.child == at).collect();
            sql.extend(find_table(&down.target, &pairing.table.name).map(|one| one.sql.clone()));
            sql.extend(is_moved.then(|| merge(pairing, loss, &own, &aside(at))));
            sql.extend(restore(pairing, loss));
        }
        sql.extend(
            moved.keys().filter(|at| !is_kept(at)).map(|at| format!("DROP TABLE {}", aside(*at))),
        );
        sql
    }

    /// The former definitions of the tables and indexes that keep their b-trees, and have another text.
    fn redefined(&self) -> Vec<Definition> {
        let tables =
            self.kept.tables.iter().map(|at| ("table", self.down.old[*at].table.name.as_str()));
        let all = tables.chain(self.kept.indexes.iter().map(|name| ("index", name.as_str())));
        all.filter_map(|(kind, name)| self.down.target.iter().find(|one| one.is(kind, name)))
            .filter(|one| !self.left.contains(one) || !self.is_settled(&one.table))
            .cloned()
            .collect()
    }
}

fn find_table<'d>(all: &'d [Definition], name: &str) -> Option<&'d Definition> {
    all.iter().find(|one| one.is("table", name))
}

fn drop_statement(one: &Definition) -> String {
    format!("DROP {} {}", one.kind.to_ascii_uppercase(), ident(&one.name))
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

/// The head of an `INSERT`. A conflict clause of the table must not hide a lost row.
fn insert(pairing: &Pairing<'_>, columns: &[impl AsRef<str>]) -> String {
    let clause = if pairing.table.resolves_conflicts { "OR ABORT " } else { "" };
    let columns = list(columns.iter().map(|name| ident(name.as_ref())));
    format!("INSERT {clause}INTO {} ({columns})", pairing.table.sql())
}

/// The statement that fills a former table from the down file's result in `source`. A cell that is as the down file gave it
/// for the rows of the switch gets its former value.
fn merge(pairing: &Pairing<'_>, loss: &Loss, references: &[&Reference], source: &str) -> String {
    let keys = pairing.key().into_iter().filter_map(|at| pairing.cell(at)).enumerate();
    let on = all(keys.map(|(n, key)| format!("l.k{n} = {key}")));
    let cells = loss.cells.as_ref().map_or("", |(name, _)| name);
    let filter = returning_rows(pairing, loss, references);
    // Only without a join does the cut-over know that every row stays, so that the copy can take the indexes over.
    let joins = !filter.is_empty() || loss.columns.len() > LOOKUPS_MAX;
    let value = |at: usize| {
        let default =
            pairing.table.column(&pairing.columns[at]).and_then(|column| column.default.as_deref());
        let now =
            pairing.cell(at).unwrap_or_else(|| default.map_or("NULL".to_owned(), default_value));
        let returns =
            all([format!("l.fate <> {MADE}")].into_iter().chain(is_unwritten(pairing, at)));
        match () {
            () if !loss.columns.contains(&at) => now,
            () if joins => format!("iif({returns}, l.a{at}, {now})"),
            () => format!(
                "(SELECT iif(max({returns}), max(l.a{at}), {now}) FROM {cells} AS l WHERE {on})"
            ),
        }
    };
    let mut columns: Vec<&str> =
        pairing.columns[..pairing.declared()].iter().map(String::as_str).collect();
    let mut values: Vec<String> = (0..columns.len()).map(value).collect();
    // Rows that keep their rowids are copied range by range.
    let has_room = loss.rows.is_none() || loss.highest_rowid.is_some();
    let keeps_rowids = pairing.carrier.is_some() && (pairing.table.is_keyless() || has_room);
    if let Some([old, new]) = pairing.hidden_rowids().filter(|_| keeps_rowids) {
        columns.push(old);
        values.push(format!("d.{new}"));
    }
    let rows = format!("{} SELECT {} FROM {source} AS d", insert(pairing, &columns), list(values));
    match () {
        () if !joins => rows,
        () if filter.is_empty() => format!("{rows} LEFT JOIN {cells} AS l ON {on}"),
        () => format!("{rows} LEFT JOIN {cells} AS l ON {on} WHERE {filter}"),
    }
}

/// The condition that column number `at` of the row `d` is as its loss `l` has noted it.
fn is_unwritten(pairing: &Pairing<'_>, at: usize) -> Option<String> {
    let affinity = pairing.source.as_ref()?.affinity_of(pairing.cells[at].as_ref()?);
    Some(affinity.identical_sql(&pairing.cell(at)?, &format!("l.t{at}")))
}

/// The condition that a row of the result belongs in the former table; empty if all do.
fn returning_rows(pairing: &Pairing<'_>, loss: &Loss, references: &[&Reference]) -> String {
    let unless = |fate: u8, columns: Vec<&usize>| {
        let cells = columns.into_iter().filter_map(|at| is_unwritten(pairing, *at));
        format!("NOT ({})", all([format!("l.fate IS {fate}")].into_iter().chain(cells)))
    };
    let refers = |at: &&usize| references.iter().any(|one| one.has_column(**at));
    let referring: Vec<&usize> = loss.columns.iter().filter(refers).collect();
    let made = (loss.made > 0).then(|| unless(MADE, loss.columns.iter().collect()));
    let orphaned = (!referring.is_empty()).then(|| unless(ORPHANED, referring));
    all(made.into_iter().chain(orphaned))
}

/// A column's `DEFAULT` as an expression. A bare or quoted name there is a text.
fn default_value(sql: &str) -> String {
    let tokens = crate::text::tokens::Tokens::new(sql);
    let is_name = |tokens: &crate::text::tokens::Tokens<'_>| {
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

/// The statement that inserts the rows which the file has destroyed.
fn restore(pairing: &Pairing<'_>, loss: &Loss) -> Option<String> {
    let (rows, _) = loss.rows.as_ref()?;
    let mut columns = pairing.columns[..pairing.declared()].to_vec();
    let mut values: Vec<String> = (0..columns.len()).map(|at| format!("a{at}")).collect();
    let has_places = loss.matching == Match::Unknown || loss.highest_rowid.is_some();
    if has_places && pairing.table.key_kind == KeyKind::Rowid {
        columns.push(pairing.table.scan.columns());
        values.push("place".to_owned());
    }
    Some(format!("{} SELECT {} FROM {rows}", insert(pairing, &columns), list(values)))
}
