//! Compares tables in which `SQLite` has assigned other ids than the copies have, and the tables that refer to those.
//!
//! The id itself is left out. A column that holds such ids is compared by the rows that they lead to. A foreign key need not
//! be declared: a column counts as a reference if the statement that fills it reads the ids, and if it leads to the same
//! rows on both sides.
//!
//! The order of assigned ids is not proven. Hidden rowids that `SQLite` assigns are compared only
//! if something reads them.

use std::collections::BTreeSet;

use super::digest::Profile;
use super::judge::{Finding, Judge};
use super::parents::{Parent, REFERENCES_PER_ROW};
use super::subject::{References, Source, Stored};
use super::usage::TableId;
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::ident;
use crate::job::error::Result;

/// The most columns of a table that are tried as references, and the most for which that is ambiguous.
const CANDIDATES_MAX: usize = 16;
const AMBIGUOUS_MAX: usize = 4;

/// A subject whose ids differ.
struct Renumbered {
    subject: usize,
    rows: u64,
    /// The tables that statements write while they read its ids, and those that may derive from these.
    direct: BTreeSet<TableId>,
    derived: BTreeSet<TableId>,
    /// The places of the columns that have the same values on both sides.
    stable: Vec<usize>,
}

/// The columns of a table that may refer to renumbered rows.
#[derive(Default)]
struct Candidates {
    /// Those that differ as they are, and agree as references.
    sure: References,
    /// Those that agree in both ways.
    ambiguous: References,
    declared: References,
    /// Whether any value is the id of such a row.
    may_refer: bool,
}

impl Judge<'_> {
    /// Compares the `active` subjects. `assigned` are the tables whose declared ids may differ.
    pub(super) fn compare(
        &mut self,
        active: &[usize],
        assigned: &BTreeSet<TableId>,
    ) -> Result<Vec<Finding>> {
        let mut parents = Vec::new();
        for &at in active {
            self.subjects[at].references.clear();
            parents.extend(self.renumbered(at, assigned)?);
        }
        let keys = if parents.is_empty() { Vec::new() } else { ForeignKey::all(self.plain.0)? };
        let mut findings = Vec::new();
        for &at in active {
            if self.subjects[at].table.is_none() {
                self.leave_out_counters(at, assigned)?;
            }
            findings.push(self.compare_one(at, &parents, &keys)?);
        }
        Ok(findings)
    }

    /// Stops comparing the rowid of a subject if `SQLite` has assigned it, and the subject differs.
    fn renumbered(
        &mut self,
        at: usize,
        assigned: &BTreeSet<TableId>,
    ) -> Result<Option<Renumbered>> {
        let (subject, usage) = (&self.subjects[at], self.usage);
        let (Some(table), Some(rowid), Stored::Copy { .. }) =
            (subject.table, subject.layout.rowid, &subject.stored)
        else {
            return Ok(None);
        };
        let first = usage.writers(table).next().map_or(0, |(at, _)| at);
        let readers = usage.steps[first..].iter().filter(|step| step.reads_ids.contains(&table));
        let direct: BTreeSet<TableId> = readers.flat_map(|step| &step.writes).copied().collect();
        let is_hidden = subject.layout.hidden_rowid().is_some();
        let is_assigned = assigned.contains(&table)
            || is_hidden && usage.steps.iter().any(|step| step.numbers.contains_key(&table));
        if !subject.open.contains(&rowid) {
            if !is_assigned || self.is_equal(at, &References::new())? {
                return Ok(None);
            }
            self.subjects[at].open.insert(rowid);
            self.has_other_ids |= !is_hidden;
        } else if direct.is_empty() && usage.table(table).module.is_none() {
            return Ok(None);
        }
        let [plain, switched] = self.profiles(at, &References::new())?;
        let (subject, differing) =
            (&self.subjects[at], plain.differing(&switched, |one| one.values));
        let is_stable = |place: &usize| !subject.open.contains(place) && !differing.contains(place);
        let stable = (0..subject.layout.columns.len()).filter(is_stable).collect();
        Ok(Some(Renumbered {
            subject: at,
            rows: plain.rows,
            derived: usage.downstream(direct.clone()),
            direct,
            stable,
        }))
    }

    /// A counter has also counted ids that were assigned to rows which have gone since.
    fn leave_out_counters(&mut self, at: usize, assigned: &BTreeSet<TableId>) -> Result<()> {
        if self.is_equal(at, &References::new())? {
            return Ok(());
        }
        for name in assigned.iter().filter_map(|id| self.usage.table(*id).after.as_ref()) {
            let only = self.subjects[at].only.as_mut();
            if only.is_some_and(|only| only.remove(&super::subject::name_value(name))) {
                self.has_other_ids = true;
                self.has_other_counters = true;
            }
        }
        Ok(())
    }

    fn compare_one(
        &mut self,
        at: usize,
        parents: &[Renumbered],
        keys: &[ForeignKey],
    ) -> Result<Finding> {
        let (subject, none) = (&self.subjects[at], References::new());
        // The entries of a search index refer to the rows of its own content.
        let is_content = |parent: &Renumbered| {
            matches!(subject.stored, Stored::Search(_))
                && self.subjects[parent.subject].table == subject.table
        };
        let has = |tables: &BTreeSet<TableId>| subject.table.is_some_and(|id| tables.contains(&id));
        let own: Vec<&Renumbered> =
            parents.iter().filter(|one| has(&one.derived) || is_content(one)).collect();
        let Some(first) = own.first() else {
            return Ok(if self.is_equal(at, &none)? { Finding::Equal } else { Finding::Differs });
        };
        let why = format!(
            "table {} may derive from the ids that SQLite assigns in table {}, and the copy has other ids",
            ident(&subject.name),
            ident(&self.subjects[first.subject].name)
        );
        let reads_ids =
            own.iter().any(|one| one.subject != at && (has(&one.direct) || is_content(one)));
        let Candidates { mut sure, ambiguous, declared, may_refer } =
            self.candidates(at, &own, keys)?;
        let ambiguous: Vec<_> = ambiguous.into_iter().take(AMBIGUOUS_MAX).collect();
        for choice in (0..1_usize << ambiguous.len()).rev() {
            let chosen = ambiguous.iter().enumerate().filter(|(bit, _)| choice >> bit & 1 == 1);
            let mut references = sure.clone();
            references.extend(chosen.map(|(_, one)| one.clone()));
            if !references.is_empty() && self.is_equal(at, &references)? {
                self.subjects[at].references = references;
                return Ok(Finding::Equal);
            }
        }
        if self.is_equal(at, &none)? {
            let is_doubtful = may_refer && (reads_ids || !declared.is_empty());
            return Ok(if is_doubtful { Finding::Undecided(why) } else { Finding::Equal });
        }
        sure.extend(declared);
        let is_explained = !sure.is_empty();
        self.subjects[at].references = sure;
        Ok(if is_explained { Finding::Differs } else { Finding::MayDiffer(why) })
    }

    fn candidates(
        &self,
        at: usize,
        parents: &[&Renumbered],
        keys: &[ForeignKey],
    ) -> Result<Candidates> {
        let (subject, mut found) = (&self.subjects[at], Candidates::default());
        let places = match subject.stored {
            Stored::Copy { .. } => subject.layout.columns.len(),
            Stored::Search(_) => 1,
            Stored::Rows(_) => return Ok(found),
        };
        let [plain, switched] = self.profiles(at, &References::new())?;
        let has_integer =
            |place: &usize| plain.columns.get(*place).is_some_and(|one| one.has_integer);
        let places = (0..places).filter(|place| !subject.open.contains(place)).filter(has_integer);
        let places: Vec<usize> = places.take(CANDIDATES_MAX).collect();
        let values =
            |profile: &Profile, place: usize| profile.columns.get(place).map(|one| one.values);
        for renumbered in parents {
            let Some(parent) = self.parent(renumbered, keys, plain.rows) else { continue };
            let all: References = places.iter().map(|place| (*place, parent.clone())).collect();
            let [plain_parents, switched_parents] = self.profiles(at, &all)?;
            for (&place, looked_up) in places.iter().zip(subject.layout.columns.len()..) {
                let is_declared = refers(
                    keys,
                    &subject.name,
                    &subject.layout.columns[place],
                    Some(&self.subjects[renumbered.subject].name),
                );
                let leads = values(&plain_parents, looked_up) != values(&plain, place);
                found.may_refer |= leads;
                if is_declared {
                    found.declared.insert(place, parent.clone());
                }
                if leads
                    && values(&plain_parents, looked_up) == values(&switched_parents, looked_up)
                {
                    let is_same = values(&plain, place) == values(&switched, place);
                    let kind = if is_same { &mut found.ambiguous } else { &mut found.sure };
                    if is_declared || !kind.contains_key(&place) {
                        kind.insert(place, parent.clone());
                    }
                }
            }
        }
        Ok(found)
    }

    /// What identifies a row of a renumbered table: its stable columns, and the rows that its own references lead to.
    /// So many `children` will look it up.
    fn parent(
        &self,
        renumbered: &Renumbered,
        keys: &[ForeignKey],
        children: u64,
    ) -> Option<Parent> {
        let subject = &self.subjects[renumbered.subject];
        let (Stored::Copy { table, .. }, layout) = (&subject.stored, &subject.layout) else {
            return None;
        };
        let column = |place: usize| {
            let (name, parent) = (&layout.columns[place], subject.references.get(&place));
            let is_stable =
                renumbered.stable.contains(&place) && !refers(keys, &subject.name, name, None);
            (parent.is_some() || is_stable).then(|| (name.clone(), parent.cloned()))
        };
        Some(Parent {
            tables: [format!("main.{}", ident(&subject.name)), format!("live.{table}")],
            rowid: layout.columns[layout.rowid?].clone(),
            columns: (0..layout.columns.len()).filter_map(column).collect(),
            is_listed: children > REFERENCES_PER_ROW * renumbered.rows,
        })
    }

    fn profiles(&self, at: usize, references: &References) -> Result<[Profile; 2]> {
        let subject = &self.subjects[at];
        Ok([self.plain.profile(subject, references)?, self.switched.profile(subject, references)?])
    }
}

/// Whether a column is a declared foreign key to `parent`; or, without one, to its own table.
fn refers(keys: &[ForeignKey], table: &str, column: &str, parent: Option<&str>) -> bool {
    keys.iter().any(|key| {
        key.child == table
            && key.parent == parent.unwrap_or(table)
            && matches!(&key.columns[..], [(own, _)] if own == column)
    })
}
