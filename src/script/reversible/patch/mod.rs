//! Takes a table back by applying the logged writes to its former rows, which then return with their b-tree. The rollback
//! reads both tables once, and writes only the rows that the application has written.
//!
//! | file | what it does |
//! |---|---|
//! | this one | decides for which tables that is known to be right |
//! | [`apply`] | applies each write to the former rows, and reverts that if the rollback is given up |
//! | [`exchange`] | in the switch, gives the former rows and their indexes to the table |
//!
//! `SQLite` checks no constraint on the way, so all of this must hold:
//!
//! - The file has kept every row under its key and its rowid, and the down file does not use the table.
//! - Each former `CHECK` and foreign key is still in force, on unchanged columns. [`apply`] checks `NOT NULL` and `UNIQUE`.
//! - Each former index exists on unchanged columns of the present table, or has stayed with the former rows.
//! - A write to the former rows evaluates no expression. It runs in the application's transaction, and must not fail.

mod apply;
mod exchange;

use rusqlite::Connection;

pub(super) use self::apply::{has_mismatch, revert};
pub(super) use self::exchange::{hand_over, set_indexes_aside};
use super::down::{Down, Pairing};
use super::intact::CarriedTable;
use super::is_same;
use super::loss::Loss;
use super::redefine::Form;
use super::references::Reference;
use super::scratch::Scratch;
use crate::db::quote::ident;
use crate::db::{self, Affinity, COLLATIONS, DbError, KeyKind, Table};
use crate::job::btree::twin::Index;
use crate::statement::ledger::way_back::Patched;
use crate::text::tokens::Tokens;

const WHAT: &str = "apply later writes to the former rows";

/// A table that goes back in this way.
pub(super) struct Patch {
    /// Its number among the former tables.
    pub number: usize,
    /// What differs. It has no tables, because the former rows have the lost values.
    pub loss: Loss,
    pub stored: Patched,
    /// The former unique indexes that the present table does not enforce.
    unique: Vec<Index>,
    /// The indexes of the former rows that do not return.
    unused: Vec<String>,
}

/// A former table and the present one, with their definitions.
struct Candidate<'c> {
    down: &'c Down<'c>,
    pair: &'c CarriedTable<'c>,
    old: Form,
    new: Form,
}

impl Patch {
    /// `None` if former table number `number` must go back in another way. `scratch` has the written rows of `pair`.
    pub fn find(
        live: &Connection,
        scratch: &Scratch<'_>,
        (number, pair): (usize, &CarriedTable<'_>),
        references: &[Reference],
    ) -> Result<Option<Self>, DbError> {
        let down = scratch.down;
        let candidate = Candidate {
            down,
            pair,
            old: Form::read(&down.former_schema, &pair.pairing.table.name)?,
            new: Form::read(live, &pair.log.table.name)?,
        };
        if !candidate.is_left_alone() || !candidate.stores_rows_alike(live)? {
            return Ok(None);
        }
        let Some(loss) = pair.loss(scratch)? else { return Ok(None) };
        // The former rows lack a write that has fired no trigger.
        if !loss.columns.is_disjoint(&pair.pairing.untouched.columns) {
            return Ok(None);
        }
        let refers =
            |at: usize| references.iter().any(|one| one.child == number && one.has_column(at));
        let is_lost = |at: &usize| pair.columns[*at].is_none() || loss.columns.contains(at);
        if (0..pair.columns.len()).filter(is_lost).any(refers) || !candidate.has_constraints(&loss)
        {
            return Ok(None);
        }
        candidate.with_indexes(live, number, loss)
    }
}

impl Candidate<'_> {
    /// Whether the down file does not use the table, and no trigger that was created since can reorder its log.
    fn is_left_alone(&self) -> bool {
        let (Down { steps, silenced, kept, new, .. }, name) = (self.down, &self.new.table.name);
        self.pair.pairing.carrier.is_some_and(|at| new[at].read.is_none())
            && !steps.iter().any(|step| step.changes(name))
            && silenced.iter().all(|one| one.table != name || kept.after.contains(one))
    }

    /// Whether a row has the same position in both tables, and the former rows have the layout of their table.
    fn stores_rows_alike(&self, live: &Connection) -> Result<bool, DbError> {
        let (old, new) = (&self.old.table, &self.new.table);
        let twin = Table::read_to_index(live, self.pair.former_rows)?;
        let names = |table: &Table| table.columns.iter().map(|one| one.name.to_string()).collect();
        let names: [Vec<String>; 2] = [old, &twin].map(names);
        let was_renumbered = super::schema::was_renumbered(live, self.down.names)?;
        // The copy of a small table is no twin: it has neither the key nor the defaults.
        Ok(!twin.name.starts_with(&self.down.names.kept(""))
            && names[0] == names[1]
            && !self.pair.pairing.old.may_move_rows
            && (old.key_kind, &old.key, &old.scan) == (new.key_kind, &new.key, &new.scan)
            && (old.key_kind != KeyKind::Rowid || !was_renumbered)
            && old.key.iter().all(|key| COLLATIONS.contains(&key.collation.as_str()))
            && old.scan.terms.iter().all(|term| !term.descending)
            && old.columns.iter().all(|one| !one.generated))
    }

    /// Whether each written row is known to have the former types and to pass the former `CHECK`s.
    fn has_constraints(&self, loss: &Loss) -> bool {
        let (old, new) = (&self.old.table, &self.new.table);
        let fits = |(was, now): (&db::Column, &Option<usize>)| {
            let Some(now) = now.and_then(|at| new.column(&self.pair.log.columns[at])) else {
                let affinity = Affinity::of(&was.type_name, old.strict);
                return was.default.is_none()
                    || !old.strict
                        && db::default_value(affinity, was.default.as_deref()).is_some();
            };
            !old.strict || new.strict && is_same(&now.type_name, &was.type_name)
        };
        self.old.clauses.is_some()
            && self.new.clauses.is_some()
            && (self.new.has_counter || !self.old.has_counter)
            && old.columns.iter().zip(&self.pair.columns).all(fits)
            && self.new.checks.is_superset(&self.old.checks)
            && self.old.checks.iter().all(|check| self.is_unchanged(&check.join(" "), loss))
    }

    /// Whether each column that `sql` names has the same values, affinity and collation in both tables.
    fn is_unchanged(&self, sql: &str, loss: &Loss) -> bool {
        let Ok(tokens) = Tokens::new(sql) else { return false };
        tokens.all().map(|at| tokens.name(at)).all(|name| {
            let at = self.pair.pairing.columns.iter().position(|one| one == name);
            self.old.comparison(&name) == self.new.comparison(&name)
                && at.is_none_or(|at| {
                    !loss.columns.contains(&at)
                        && self.pair.columns[at] == self.pair.log.position(&name)
                })
        })
    }

    /// Finds a b-tree for each former index.
    fn with_indexes(
        &self,
        live: &Connection,
        number: usize,
        loss: Loss,
    ) -> Result<Option<Patch>, DbError> {
        let (Pairing { table, .. }, rows) = (self.pair.pairing, self.pair.former_rows);
        let (mut present, mut kept) =
            (Index::of_table(live, &self.new.table.name)?, Index::of_table(live, rows)?);
        let mut stored =
            Patched { table: table.name.to_string(), rows: rows.to_owned(), ..Patched::default() };
        let mut unique = Vec::new();
        for index in Index::of_table(&self.down.former_schema, &table.name)? {
            let is_alike =
                |one: &Index| (&one.terms, &one.condition) == (&index.terms, &index.condition);
            let mut texts = index.terms.iter().map(|(sql, _)| sql).chain(&index.condition);
            let is_unchanged = texts.all(|sql| self.is_unchanged(sql, &loss));
            let passes =
                |one: &Index| is_unchanged && is_alike(one) && (one.is_unique || !index.is_unique);
            if let Some(at) = present.iter().position(passes) {
                stored.present_indexes.insert(index.name, present.remove(at).name);
            } else if let Some(at) = kept.iter().position(|one| is_alike(one) && is_plain(one)) {
                stored.kept_indexes.insert(index.name.clone(), kept.remove(at).name);
                unique.extend(index.is_unique.then_some(index));
            } else {
                return Ok(None);
            }
        }
        // The empty index keeps a `VACUUM` from renumbering the former rows.
        kept.retain(|one| one.condition.as_deref() != Some("0"));
        let unused = kept.into_iter().map(|one| one.name).collect();
        Ok(Some(Patch { number, loss, stored, unique, unused }))
    }
}

/// Whether every connection can write an entry of `index`, for any row.
fn is_plain(index: &Index) -> bool {
    let has_known_collation = |(sql, _): &(String, bool)| {
        COLLATIONS.iter().any(|name| sql.to_ascii_uppercase().ends_with(&ident(name)))
    };
    !index.has_expression() && index.terms.iter().all(has_known_collation)
}
