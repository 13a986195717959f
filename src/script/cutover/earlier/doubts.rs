//! Finds the cases in which only a guess could tell which present row is which former one.

use rusqlite::Connection;

use super::passes::read_present;
use super::passes_of;
use crate::analyse::Verb;
use crate::cutover::state::Pass;
use crate::cutover::tables::rows;
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::{ident, shown};
use crate::db::{DbError, KeyKind, Table};
use crate::job::diagnosis::Class;
use crate::job::error::Result;
use crate::runner::log::block::{Fingerprint, Shape, fingerprint};
use crate::runner::log::emptied::Defaults;
use crate::runner::log::likeness::reuses_ids;
use crate::statement::key::{Key, values};
use crate::statement::ledger::Ledger;

pub(super) struct Doubt {
    pub table: String,
    /// A clause about that table.
    why: String,
}

/// What has become of the rows that one pass has changed. Each key is that of one such row.
#[derive(Default)]
struct Findings {
    has_rows: bool,
    /// The application has changed or deleted the file's values, or has taken the key of a deleted row.
    overwritten: Option<Key>,
    /// It has the file's values and other changed cells, as a new row under the same key could.
    ambiguous: Option<Key>,
}

/// Stops a rollback that could give former values to another row. Writes nothing.
pub(crate) fn check_rows_are_known(conn: &Connection, id: &str, ledger: &Ledger) -> Result<()> {
    let Some(Doubt { table, why }) = find(conn, ledger)? else { return Ok(()) };
    let why = shown(&format!(
        "an earlier release has cut it over, and the rows of {} cannot be matched with the former ones: {why}",
        ident(&table)
    ));
    let remedy = "pass a down migration with --down FILE, or roll it back with dotfill 0.1.12";
    Err(Class::Blocked.no_rollback(id, &why, remedy.to_owned()))
}

pub(super) fn find(conn: &Connection, ledger: &Ledger) -> Result<Option<Doubt>, DbError> {
    let passes = passes_of(ledger);
    let mut tables: Vec<&str> = passes.iter().map(|pass| pass.shape.table.as_str()).collect();
    tables.sort_unstable();
    tables.dedup();
    for table in tables {
        let own: Vec<&Pass> =
            passes.iter().filter(|pass| pass.shape.table.as_str() == table).collect();
        if let Some(why) = find_in_table(conn, ledger, &Table::read_to_index(conn, table)?, &own)? {
            return Ok(Some(Doubt { table: table.to_owned(), why }));
        }
    }
    Ok(None)
}

fn find_in_table(
    conn: &Connection,
    ledger: &Ledger,
    table: &Table,
    passes: &[&Pass],
) -> Result<Option<String>, DbError> {
    let examine = |verb: Verb| {
        let pass = passes.iter().find(|pass| pass.shape.verb == verb);
        pass.map_or_else(|| Ok(Findings::default()), |pass| pass.examine(conn, table))
    };
    let (deleted, updated) = (examine(Verb::Delete)?, examine(Verb::Update)?);
    let inserted = examine(Verb::Insert)?;
    let is_parent = ForeignKey::all(conn)?
        .iter()
        .any(|key| key.parent == table.name && !key.child.starts_with("_dotfill"));
    let moves_rows = passes.iter().any(|pass| pass.sets_key || pass.moves_rows)
        && (updated.has_rows || inserted.has_rows);

    let about = |key: Key, what: &str| Some(format!("row ({}) {what}", key.position()));
    Ok(if moves_rows && is_parent {
        Some("the file may have changed keys that other rows refer to".to_owned())
    } else if !ledger.list_moved(conn, &table.name, 1)?.is_empty() {
        Some("the rollback of a later migration has given some of them other rowids".to_owned())
    } else if let Some(key) = updated.ambiguous {
        about(key, "has changed since, and may be a new row with the same key")
    } else if let Some(key) = updated.overwritten.filter(|_| moves_rows) {
        about(key, "may have had another key, and was changed or deleted since")
    } else if let Some(key) = inserted.overwritten.filter(|_| deleted.has_rows) {
        about(key, "may have replaced another row, and was changed or deleted since")
    } else if let Some(key) = deleted.overwritten.filter(|_| is_parent) {
        about(key, "is new, and has the key of a deleted row whose children would return")
    } else {
        None
    })
}

impl Pass {
    fn examine(&self, conn: &Connection, table: &Table) -> Result<Findings, DbError> {
        let (verb, guards) = (self.shape.verb, self.shape.guards.len());
        let names = table.stored_columns().map(|column| column.name.to_string()).collect();
        let whole = Shape { guards: names, columns: Vec::new(), ..self.shape.clone() };
        let defaults = Defaults::of(table, &self.shape.columns);
        let reuses_ids = reuses_ids(conn, table)? && !self.shape.has_key_of(table);
        // An added column has no former value that a new row must be spared.
        let has_former_values = self.has_former_values();

        let (mut findings, mut at_end, mut after) = (Findings::default(), None, None);
        while let Some((switched, through)) = self.next_rows(conn, after)? {
            let present = read_present(conn, table, &self.shape, &switched)?;
            let present_whole = read_present(conn, table, &whole, &switched)?;
            for ((row, cells), all_cells) in switched.into_iter().zip(present).zip(present_whole) {
                let is_as_stored = all_cells.is_some_and(|cells| begins_with(&cells, row.whole));
                // `SQLite` cannot have used an id again that is below a row which has stayed.
                at_end = at_end.filter(|_| !is_as_stored);
                if !self.has_changed(&row) {
                    continue;
                }
                findings.has_rows = true;
                let is_overwritten = match verb {
                    Verb::Delete => cells.is_some() && table.key_kind != KeyKind::Rowid,
                    Verb::Insert => !is_as_stored,
                    Verb::Update => cells.as_deref().map(fingerprint) != Some(row.written),
                };
                if is_overwritten {
                    findings.overwritten.get_or_insert(row.key);
                } else if let Some(cells) = cells
                    && verb == Verb::Update
                    && has_former_values
                    && !is_as_stored
                {
                    let [old, new] = [&row.old, &cells].map(|row| rows::split(row, guards).1);
                    if defaults.is_emptied(old, values(new)) {
                        findings.ambiguous.get_or_insert(row.key);
                    } else if reuses_ids {
                        at_end.get_or_insert(row.key);
                    }
                }
            }
            after = Some(through);
        }
        Ok(Findings { ambiguous: findings.ambiguous.or(at_end), ..findings })
    }

    /// Whether one of its columns is older than the file.
    pub(super) fn has_former_values(&self) -> bool {
        self.origins.iter().skip(self.shape.guards.len()).any(Option::is_some)
    }
}

/// Whether the first cells of an encoded row have the fingerprint `whole`. Columns may have been added since the switch.
fn begins_with(row: &[u8], whole: Fingerprint) -> bool {
    let mut ends = rows::cells(row).scan(0, |end, (_, bytes)| {
        *end += bytes.len();
        Some(*end)
    });
    ends.any(|end| fingerprint(&row[..end]) == whole)
}
