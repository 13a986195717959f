//! Compares the plain result with what the switch would leave, and leaves out only what `SQLite` leaves open.
//!
//! Usually the digests of the first run are equal. If not, further runs show which columns are random and which ids are
//! assigned; the other columns must then be equal.

use std::collections::{BTreeMap, BTreeSet};

use super::chance::{CONFIRMING_DRAWS, DRAWS};
use super::differences::Differences;
use super::digest::{Digest, Profile};
use super::fixed_cells::{FirstRun, WrongCells};
use super::plain::{Run, Runner};
use super::subject::{PlainRows, References, Source, Stored, Subject, SwitchedRows};
use super::usage::{TableId, Usage};
use super::{Halt, Ids};
use crate::db::quote::ident;
use crate::db::{self, KeyKind};
use crate::job::error::Result;
use crate::text::clauses::{Body, Filter};

/// How one subject compares.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Finding {
    Equal,
    Differs,
    /// Its rows differ, and this may explain that.
    MayDiffer(String),
    Undecided(String),
}

pub(super) struct Judge<'j> {
    pub subjects: Vec<Subject>,
    pub usage: &'j Usage,
    pub plain: PlainRows<'j>,
    pub switched: SwitchedRows<'j>,
    /// Whether declared ids were left out, and whether their counters were.
    pub has_other_ids: bool,
    pub has_other_counters: bool,
    /// For each subject that differs only in cells of its random columns, those cells.
    wrong_cells: BTreeMap<usize, WrongCells>,
}

/// What runs with other random values have shown of one subject.
struct Variation {
    first: Profile,
    /// The digest of the previous run, with the columns that were open then.
    previous: Option<(BTreeSet<usize>, Digest)>,
    /// Whether more than the open columns differs between runs.
    is_unstable: bool,
}

impl<'j> Judge<'j> {
    pub fn new(
        subjects: Vec<Subject>,
        usage: &'j Usage,
        plain: PlainRows<'j>,
        switched: SwitchedRows<'j>,
    ) -> Self {
        Self {
            subjects,
            usage,
            plain,
            switched,
            has_other_ids: false,
            has_other_counters: false,
            wrong_cells: BTreeMap::new(),
        }
    }

    /// Explains why the `differing` subjects differ after the first `run`, which it may replace by a later one. Returns the
    /// findings; a subject without one is equal.
    pub fn explain(
        &mut self,
        runner: &Runner<'_>,
        run: &mut Run,
        differing: &[usize],
        ids: Ids,
    ) -> Result<Vec<(usize, Finding)>, Halt> {
        if differing.is_empty() {
            return Ok(Vec::new());
        }
        let watched = if ids == Ids::MayDiffer { self.numbered_tables() } else { BTreeSet::new() };
        let is_renumbered = |at: &usize| {
            let subject = &self.subjects[*at];
            subject
                .table
                .is_none_or(|id| watched.contains(&id) || self.usage.table(id).module.is_some())
                || subject.layout.hidden_rowid().is_some_and(|at| !subject.open.contains(&at))
        };
        // A table that is equal as it is may still refer to other rows.
        let has_ids = differing.iter().any(is_renumbered);
        let active: Vec<usize> =
            if has_ids { (0..self.subjects.len()).collect() } else { differing.to_vec() };
        let mut assigned =
            if ids == Ids::MayDiffer { self.numbered_searches(runner) } else { BTreeSet::new() };
        let watched = if has_ids { watched } else { BTreeSet::new() };
        if !run.has_drawn {
            if !watched.is_empty() {
                *run = runner.run(0, &watched)?;
                assigned.extend(&run.assigned);
            }
            return Ok(active.iter().copied().zip(self.compare(&active, &assigned)?).collect());
        }
        let mut first_runs = BTreeMap::new();
        for &at in differing {
            if !matches!(self.subjects[at].stored, Stored::Search(_)) {
                first_runs.insert(at, FirstRun::record(&self.plain, &self.subjects[at])?);
            }
        }
        let findings = self.compare_random(runner, run, &active, &watched, assigned)?;
        // Other ids can explain any cell that is computed from them.
        if self.has_other_ids || findings.iter().any(|(_, finding)| *finding != Finding::Equal) {
            return Ok(findings);
        }
        self.find_wrong_cells(runner, run, first_runs)?;
        Ok(self.wrong_cells.keys().map(|at| (*at, Finding::Differs)).collect())
    }

    /// Compares the fixed cells of random columns, in the subjects whose rows have the same keys on both sides.
    fn find_wrong_cells(
        &mut self,
        runner: &Runner<'_>,
        run: &mut Run,
        first_runs: BTreeMap<usize, FirstRun>,
    ) -> Result<(), Halt> {
        for (at, first) in first_runs {
            let subject = &self.subjects[at];
            if subject.layout.key.iter().all(|place| !subject.open.contains(place)) {
                let cells = WrongCells::find(first, subject, [&self.plain, &self.switched])?;
                self.wrong_cells.insert(at, cells);
            }
        }
        for draw in CONFIRMING_DRAWS {
            if self.wrong_cells.values().all(WrongCells::is_empty) {
                break;
            }
            *run = runner.run(draw, &BTreeSet::new())?;
            for (at, cells) in &mut self.wrong_cells {
                cells.confirm(&self.subjects[*at], &self.plain)?;
            }
        }
        self.wrong_cells.retain(|_, cells| !cells.is_empty());
        for (at, cells) in &self.wrong_cells {
            self.subjects[*at].open.retain(|place| !cells.has_column(*place));
        }
        Ok(())
    }

    /// Runs the file with other random values, and compares the `active` subjects without the columns that vary.
    fn compare_random(
        &mut self,
        runner: &Runner<'_>,
        run: &mut Run,
        active: &[usize],
        watched: &BTreeSet<TableId>,
        mut assigned: BTreeSet<TableId>,
    ) -> Result<Vec<(usize, Finding)>, Halt> {
        let mut variations = BTreeMap::new();
        for &at in active {
            let first = self.plain.profile(&self.subjects[at], &References::new())?;
            variations.insert(at, Variation { first, previous: None, is_unstable: false });
        }
        let mut findings = Vec::new();
        for draw in 1..DRAWS {
            *run = runner.run(draw, watched)?;
            assigned.extend(&run.assigned);
            for (at, variation) in &mut variations {
                self.open_random_columns(*at, variation)?;
            }
            findings = self.compare(active, &assigned)?;
            if findings.iter().all(|finding| *finding == Finding::Equal) {
                break;
            }
        }
        let judged = |((at, variation), finding): ((usize, Variation), Finding)| {
            let subject = &self.subjects[at];
            let is_all_open =
                variation.first.rows > 0 && subject.compared(&subject.references).is_empty();
            let why = || {
                format!(
                    "the rows of table {} differ from one run of the file to the next",
                    ident(&subject.name)
                )
            };
            let is_undecided = is_all_open || variation.is_unstable && finding != Finding::Equal;
            (at, if is_undecided { Finding::Undecided(why()) } else { finding })
        };
        Ok(variations.into_iter().zip(findings).map(judged).collect())
    }

    pub(super) fn is_equal(&self, at: usize, references: &References) -> Result<bool> {
        let subject = &self.subjects[at];
        Ok(self.plain.digest(subject, references)? == self.switched.digest(subject, references)?)
    }

    /// Stops comparing the columns in which the present run differs from the first.
    fn open_random_columns(&mut self, at: usize, variation: &mut Variation) -> Result<()> {
        let none = References::new();
        let now = self.plain.profile(&self.subjects[at], &none)?;
        if now.rows != variation.first.rows {
            variation.is_unstable = true;
            return Ok(());
        }
        let subject = &mut self.subjects[at];
        subject.open.extend(variation.first.differing(&now, |one| one.values));
        let mut moved = variation.first.differing(&now, |one| one.by_key);
        moved.retain(|place| !subject.open.contains(place));
        // The same values are in other rows: either the rows got their ids in a random order, or the values were shuffled.
        if !moved.is_empty() && subject.layout.key.iter().all(|place| !subject.open.contains(place))
        {
            let is_numbered =
                |id| self.usage.steps.iter().any(|step| step.numbers.contains_key(&id));
            let rowid = subject.layout.rowid.filter(|_| subject.table.is_some_and(is_numbered));
            let is_new = rowid.is_some_and(|rowid| subject.open.insert(rowid));
            if !is_new || !self.is_equal(at, &none)? {
                let open = &mut self.subjects[at].open;
                open.retain(|place| !is_new || Some(*place) != rowid);
                open.extend(moved);
            }
        }
        let subject = &self.subjects[at];
        let current = (subject.open.clone(), self.plain.digest(subject, &none)?);
        let previous = variation.previous.as_ref();
        variation.is_unstable |=
            previous.is_some_and(|(open, digest)| *open == current.0 && *digest != current.1);
        variation.previous = Some(current);
        Ok(())
    }

    /// The copied tables with a declared id that a statement may leave to `SQLite`.
    fn numbered_tables(&self) -> BTreeSet<TableId> {
        let copies = self.subjects.iter().filter(|one| {
            matches!(one.stored, Stored::Copy { .. }) && one.layout.key_kind == KeyKind::Integer
        });
        let is_numbered =
            |id: &TableId| self.usage.steps.iter().any(|step| step.numbers.contains_key(id));
        copies.filter_map(|one| one.table).filter(is_numbered).collect()
    }

    /// The new or emptied search indexes that are filled without naming a rowid. A virtual table has no triggers that could tell.
    fn numbered_searches(&self, runner: &Runner<'_>) -> BTreeSet<TableId> {
        let names_rowid = |at: usize| {
            let tokens = runner.file.steps[at].sql.tokens();
            let columns = tokens.find(tokens.all(), "(").filter(|open| !tokens.is_subquery(*open));
            let mut names =
                columns.into_iter().flat_map(|open| tokens.inside(open)).map(|at| tokens.name(at));
            names.any(|name| db::ROWID.iter().any(|id| *id == name))
        };
        let searches = self.subjects.iter().filter(|one| matches!(one.stored, Stored::Search(_)));
        let begins_empty = |id: TableId| {
            let Some(name) = &self.usage.table(id).before else { return true };
            self.usage.writers(id).next().is_some_and(|(at, _)| {
                let sql = &runner.file.steps[at].sql;
                sql.clauses().table == name
                    && (sql.clauses().body == Body::Delete(Filter::default())
                        || sql.is_command("delete-all"))
            })
        };
        let is_numbered = |id: &TableId| {
            begins_empty(*id) && !self.usage.writers(*id).any(|(at, _)| names_rowid(at))
        };
        searches.filter_map(|one| one.table).filter(is_numbered).collect()
    }

    /// The columns that were not compared, as `table.column`.
    pub fn left_out(&self) -> Vec<String> {
        let mut all = Vec::new();
        for Subject { name, layout, open, .. } in &self.subjects {
            let declared = open.iter().filter(|at| layout.hidden_rowid() != Some(**at));
            all.extend(declared.map(|at| format!("{name}.{}", layout.columns[*at])));
        }
        all.extend(self.has_other_counters.then(|| "sqlite_sequence.seq".to_owned()));
        all
    }

    /// Adds the rows in which a subject differs to `differences`.
    pub fn list(&self, at: usize, differences: &mut Differences) -> Result<()> {
        let subject = &self.subjects[at];
        let table = subject.table.and_then(|id| self.usage.table(id).after.as_ref());
        let (table, plain, switched) =
            (table.unwrap_or(&subject.name), &self.plain, &self.switched);
        match self.wrong_cells.get(&at) {
            Some(cells) => {
                differences.add(table, subject, [&cells.rows_of(plain), &cells.rows_of(switched)])
            }
            None => differences.add(table, subject, [plain, switched]),
        }
    }
}
