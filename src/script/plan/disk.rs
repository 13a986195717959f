//! Estimates the most disk that a run takes: the growth of the file, the WAL, and the temporary files.
//!
//! `tools/bench-disk` compares the estimate with real runs.
//!
//! The estimate can be far off if a full-text index merges its segments, if one transaction changes
//! about 8 MiB and so may need a temporary file, if a shortcut turns out to need a copy, or if the
//! WAL, whose size depends on timing, is most of the peak.

use rusqlite::Connection;

use super::sample::Sample;
use super::trial::scaled;
use super::written::built_indexes;
use crate::analyse::rehearse::Step;
use crate::cutover::Survey;
use crate::db::schema::Objects;
use crate::db::{self, DbError, Table, size};
use crate::in_place::rebuild;
use crate::job::disk::unused_bytes;
use crate::job::options::RunOptions;
use crate::job::report::planned::StatementPlan;
use crate::job::wal;
use crate::locked::estimate::{self, ratio};
use crate::migration::script::Upkeep;
use crate::statement::ledger::Ledger;
use crate::way::Decision;

/// What dotfill's own tables add to the WAL of a short run in batches, and what a cut-over adds to that.
const BOOKKEEPING_BYTES: u64 = 400 << 10;
const CUT_OVER_BYTES: u64 = 700 << 10;
/// The share of a copy that the WAL holds, within its limit. It varies between runs, because the WAL restarts early
/// whenever a checkpoint catches up with the writer.
const COPY_IN_WAL: f64 = 0.75;

/// What a statement, or a whole cut-over, needs of the disk, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Footprint {
    /// The pages that it fills, including its undo log, and those that it frees meanwhile.
    pub grown: u64,
    pub freed: u64,
    /// The pages that it writes, each counted once.
    pub dirtied: u64,
    /// What its batches add to the WAL, unless that restarts.
    pub logged: u64,
    /// The pages of its largest transaction, if that cannot be divided.
    pub indivisible: u64,
    pub temporary: u64,
}

impl Footprint {
    /// Adds a transaction that changes so many bytes of existing pages, and takes this `share` of the work from the batches.
    pub fn add_transaction(&mut self, bytes: u64, share: f64) {
        self.logged = scaled(self.logged, 1.0 - share) + bytes;
        self.indivisible += bytes;
        self.temporary += spilled(bytes);
    }

    /// That of statements which run in one transaction.
    fn at_once(live: &Connection, statements: &[Self]) -> Result<Self, DbError> {
        let sum = |part: fn(&Self) -> u64| statements.iter().map(part).sum::<u64>();
        let (grown, freed) = (sum(|one| one.grown), sum(|one| one.freed));
        let indivisible = sum(|one| one.dirtied).min(db::used_bytes(live)? + grown);
        let journal = statements.iter().map(|one| one.dirtied.saturating_sub(one.grown)).max();
        // The file grows only after the commit, when the journal is gone.
        let temporary = spilled(journal.unwrap_or(0)).saturating_sub(grown);
        Ok(Self { grown, freed, indivisible, temporary, ..Self::default() })
    }

    /// That of the copies and the new indexes of a cut-over, from what its statements have made of the sample.
    fn of_cut_over(
        sample: &Sample,
        survey: &Survey,
        planned: &[StatementPlan],
    ) -> Result<Self, DbError> {
        let (conn, plan, inherited) = (&sample.conn, &survey.plan, survey.inherited_indexes());
        let (mut rows, mut indexes, mut computed_whole) = (0, Vec::new(), 0);
        for copy in &plan.copies {
            let (scale, tables, built) = if let Ok(table) = Table::read_to_index(conn, &copy.name) {
                let built = built_indexes(conn, &table, &inherited)?;
                (
                    sample.scale(&copy.name),
                    Vec::from_iter(copy.kept.is_none().then(|| table.name.into())),
                    built,
                )
            } else {
                let scale =
                    plan.roots_of(copy).iter().map(|root| sample.scale(root)).fold(1.0, f64::max);
                (
                    scale,
                    Objects::tables(conn).prefixed(&format!("{}_", copy.name)).names()?,
                    Vec::new(),
                )
            };

            let size = |tree: &String| Ok(scaled(size::packed(conn, tree)?, scale));
            let mut bytes = tables.iter().map(size).sum::<Result<u64, DbError>>()?;
            bytes += tables.iter().map(|table| sample.unseen.bytes_in_table(table)).sum::<u64>();
            rows += bytes;
            indexes.extend(built.iter().map(size).collect::<Result<Vec<_>, _>>()?);
            // A copy with other keys may be computed whole, beside its sources.
            computed_whole = computed_whole.max(if copy.flow.keeps_keys { 0 } else { 2 * bytes });
        }
        let elsewhere = planned.iter().enumerate().filter(|(at, _)| !survey.computes(*at));
        indexes.extend(elsewhere.filter_map(|(_, one)| Some(one.index_ways.as_ref()?.index_bytes)));

        // The indexes are sorted and built after the rows are stored.
        let (built, sorted) = (indexes.iter().sum::<u64>(), indexes.into_iter().max().unwrap_or(0));
        let copy = Self::of_copy(rows + built, computed_whole.saturating_sub(built).max(sorted));
        let indivisible = plan
            .copies
            .iter()
            .filter(|copy| copy.kept.is_none())
            .map(|copy| sample.unseen.largest(&copy.name))
            .max();
        Ok(Self {
            logged: copy.logged + CUT_OVER_BYTES,
            indivisible: indivisible.unwrap_or(0),
            ..copy
        })
    }

    /// That of new b-trees which are written in order, in batches.
    pub fn of_copy(grown: u64, temporary: u64) -> Self {
        Self { grown, logged: scaled(grown, COPY_IN_WAL), temporary, ..Self::default() }
    }

    /// That of maintenance, of which the sample says nothing.
    fn of_upkeep(live: &Connection, step: &Step) -> Result<Self, DbError> {
        let bytes = match step.upkeep() {
            Some(Upkeep::Vacuum) => db::used_bytes(live)?,
            Some(Upkeep::Reindex) => {
                let indexes =
                    estimate::maintained(live, step)?.into_iter().filter_map(|(_, index)| index);
                size::estimated(live, &indexes.collect::<Vec<_>>())?.iter().sum()
            }
            _ => 0,
        };
        Ok(Self { indivisible: bytes, temporary: spilled(bytes), ..Self::default() })
    }

    /// That of a statement that updates or deletes so many `rows` of a virtual table in batches.
    fn of_virtual_rows(live: &Connection, step: &Step, rows: u64) -> Result<Self, DbError> {
        let table = &step.sql.clauses().table;
        let share = (ratio(rows, 1) / estimate::rows(live, table)?.max(1.0)).min(1.0);
        let inner = Objects::tables(live).stored().prefixed(&format!("{table}_")).names()?;
        let bytes: u64 = size::estimated(live, &inner)?.iter().sum();
        // A full-text index records a deletion as a new entry, and writes each entry again when it merges.
        let dirtied = scaled(bytes, (2.0 * share).min(1.0));
        let logged = dirtied + scaled(bytes, share);
        Ok(Self { grown: scaled(bytes, share / 3.0), dirtied, logged, ..Self::default() })
    }
}

/// The disk that a statement journal or a temporary database takes. `SQLite` keeps a small one in memory.
fn spilled(bytes: u64) -> u64 {
    if bytes > db::JOURNAL_BYTES_MAX.into() { bytes } else { 0 }
}

/// Collects the footprints of a file's statements, and combines them as its way does.
pub(super) struct Stages<'s> {
    live: &'s Connection,
    ledger: Ledger,
    steps: &'s [Step],
    decision: &'s Decision,
    options: &'s RunOptions,
    footprints: Vec<Footprint>,
}

impl<'s> Stages<'s> {
    pub fn new(
        live: &'s Connection,
        ledger: &Ledger,
        (steps, decision): (&'s [Step], &'s Decision),
        options: &'s RunOptions,
    ) -> Self {
        Self { live, ledger: ledger.clone(), steps, decision, options, footprints: Vec::new() }
    }

    /// Adds the next statement, which has just run on `sample`.
    pub fn push(
        &mut self,
        sample: &Sample,
        planned: &StatementPlan,
        tried: Footprint,
    ) -> Result<(), DbError> {
        let (tried_steps, later) = self.steps.split_at(self.footprints.len() + 1);
        let step = &tried_steps[self.footprints.len()];
        let rebuild_of = |step: &Step| step.rebuild.as_ref().map(|part| part.first);
        let rebuild =
            rebuild_of(step).filter(|_| matches!(self.decision, Decision::InPlace { .. }));
        self.footprints.push(match () {
            () if step.walks_virtual_table => {
                Footprint::of_virtual_rows(self.live, step, planned.rows_matching)?
            }
            () if rebuild.is_some() => Footprint::of_copy(planned.copy_bytes, 0),
            () if step.reads_attached && !sample.is_whole => {
                let (added, rewritten) = estimate::written_by_last(self.live, tried_steps)?;
                let (grown, dirtied) = (scaled(1, added), scaled(1, added + rewritten));
                Footprint { grown, dirtied, ..Footprint::default() }
            }
            () => tried,
        });

        // A rebuild is a cut-over of its own, which may take indexes over. As in a run's check, only one at the
        // beginning of the file can be surveyed now.
        if rebuild.is_some()
            && rebuild == rebuild_of(&self.steps[0])
            && rebuild != later.first().and_then(rebuild_of)
            && let Ok(survey) = rebuild::plan(self.live, &self.ledger, tried_steps, self.options)
        {
            self.footprints.fill(Footprint::default());
            self.footprints[0] = Footprint::of_cut_over(sample, &survey, &[])?;
        }
        Ok(())
    }

    /// The estimate, once all statements have run on `sample`.
    pub fn peak(self, sample: &Sample, planned: &[StatementPlan]) -> Result<u64, DbError> {
        let mut stages = match self.decision {
            Decision::InPlace { .. } | Decision::Maintenance { .. } => self.footprints,
            Decision::CutOver { survey, .. } if !survey.plan.is_trivial() => {
                vec![Footprint::of_cut_over(sample, survey, planned)?]
            }
            _ => vec![Footprint::at_once(self.live, &self.footprints)?],
        };
        for step in self.steps {
            stages.push(Footprint::of_upkeep(self.live, step)?);
        }
        peak(self.live, &stages, self.options)
    }
}

/// The most that `stages`, which run in turn on `live`, take beyond the present file.
fn peak(live: &Connection, stages: &[Footprint], options: &RunOptions) -> Result<u64, DbError> {
    let restart = wal::expected_restart_bytes(live, options.tuning.wal_bytes_max);
    let (mut unused, mut file, mut wal, mut peak) = (unused_bytes(live)?, 0, 0, 0);
    let mut logged =
        if stages.iter().any(|stage| stage.logged > 0) { BOOKKEEPING_BYTES } else { 0 };
    for stage in stages {
        unused += stage.freed;
        file += stage.grown.saturating_sub(unused);
        unused = unused.saturating_sub(stage.grown);
        logged += stage.logged;
        wal = wal.max(logged.min(restart)).max(stage.indivisible);
        peak = peak.max(file + wal + stage.temporary);
    }
    Ok(peak)
}
