//! What a proof costs: for `plan`, for its progress, and to tell whether the disk suffices.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::Connection;

use super::scratch::Source;
use super::usage::{StepUsage, TableId};
use super::{Ids, Proof, plain};
use crate::analyse::rehearse::Step;
use crate::db::{self, DbError};
use crate::migration::script::Ddl;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cost {
    /// The rows that it passes, each once for every time.
    pub rows: u64,
    /// The size of the snapshot, and of the scratch database at most, about.
    pub snapshot_bytes: u64,
    pub scratch_bytes: u64,
    /// The part of that which the file writes. The rest is needed only if the snapshot must end early.
    changed_bytes: u64,
    /// Whether it writes no table that exists.
    only_adds_tables: bool,
    /// Whether the file is known to run in parts.
    pub is_in_parts: bool,
}

impl Cost {
    /// The time on an idle server, about: that of the rows, and that of the pages.
    #[expect(clippy::cast_precision_loss, reason = "an estimate")]
    pub fn seconds(&self) -> f64 {
        self.rows as f64 * 0.5e-6 + self.changed_bytes as f64 * 10e-9
    }

    /// Its cost if the copies are known to take at most so many `bytes`. New tables may be far smaller than their sources.
    pub fn for_copies_of(self, bytes: u64) -> Self {
        let most = if self.only_adds_tables { bytes } else { u64::MAX };
        Self { changed_bytes: self.changed_bytes.min(most), ..self }
    }

    /// What it writes, about. A small scratch database stays in its cache.
    pub fn bytes_written(&self) -> u64 {
        self.changed_bytes.saturating_sub(u64::from(plain::CACHE_KIB) << 10)
    }
}

/// The sizes that this run has already measured, by the names of the b-trees. They may be outdated,
/// so they decide only what a proof costs, and never its verdict.
#[derive(Clone, Debug, Default)]
pub(crate) struct Measured {
    pub rows: BTreeMap<String, u64>,
    pub bytes: BTreeMap<String, u64>,
}

impl Measured {
    pub(super) fn count_rows(&mut self, live: &Connection, table: &str) -> Result<u64, DbError> {
        if !self.rows.contains_key(table) {
            let rows = db::count_rows(live, &format!("main.{}", db::quote::ident(table)))?;
            self.rows.insert(table.to_owned(), rows);
        }
        Ok(self.rows[table])
    }

    fn estimate_bytes(&mut self, live: &Connection, trees: &[String]) -> Result<Vec<u64>, DbError> {
        if !trees.iter().all(|tree| self.bytes.contains_key(tree)) {
            self.bytes.extend(trees.iter().cloned().zip(db::size::estimated(live, trees)?));
        }
        Ok(trees.iter().map(|tree| self.bytes[tree]).collect())
    }
}

impl Proof<'_> {
    /// Its cost if it may run in parts, which write little. The disk remains that of the whole
    /// proof, which has to decide if they do not pass.
    pub fn cost_with_parts(&self) -> Cost {
        if let Ok(division) = self.divide() {
            Cost { changed_bytes: division.changed_bytes(), is_in_parts: true, ..self.cost }
        } else {
            self.cost
        }
    }

    pub(super) fn estimate(
        &mut self,
        live: &Connection,
        copied: &BTreeSet<TableId>,
    ) -> Result<Cost, DbError> {
        let sizes = self.measured.estimate_bytes(live, &self.trees)?;
        let snapshot_bytes: u64 = sizes.iter().sum();
        for source in self.sources.values_mut() {
            let own = self.trees.iter().position(|tree| *tree == source.name);
            source.bytes = own.map_or(0, |at| sizes[at]);
        }
        // New tables take about as much as their sources, and so does a journal.
        let grows = self.usage.steps.iter().any(|step| !step.numbers.is_empty())
            || copied.iter().any(|id| self.usage.table(*id).before.is_none());
        let factor = 1 + u64::from(grows) + u64::from(self.needs_journal(Ids::Exact));
        let (all, written) = (self.sources.iter(), self.usage.written());
        let rows = |(_, source): (_, &Source)| source.rows;
        let is_changed = |(id, _): &(&TableId, _)| {
            copied.contains(id) || !copied.is_empty() && (grows || written.contains(id))
        };
        let changed_percent = 100 * all.clone().filter(is_changed).map(rows).sum::<u64>()
            / all.map(rows).sum::<u64>().max(1);
        Ok(Cost {
            rows: self.step_rows().iter().sum::<u64>() + self.result_rows(),
            snapshot_bytes,
            scratch_bytes: snapshot_bytes * factor,
            changed_bytes: snapshot_bytes * factor * changed_percent / 100,
            only_adds_tables: !self
                .sources
                .keys()
                .any(|id| copied.contains(id) || written.contains(id)),
            is_in_parts: false,
        })
    }

    /// For each step, about how many rows it goes through.
    pub(super) fn step_rows(&self) -> Vec<u64> {
        let largest = self.sources.values().map(|source| source.rows).max().unwrap_or(0);
        let rows_of = |(step, used): (&Step, &StepUsage)| {
            let own = used
                .reads
                .iter()
                .map(|id| self.sources.get(id).map_or(largest, |source| source.rows));
            let rewrites = matches!(step.ddl(), Some(Ddl::DropColumn { .. }));
            if rewrites { largest } else { own.max().unwrap_or(0) }
        };
        self.file.steps.iter().zip(&self.usage.steps).map(rows_of).collect()
    }

    /// About how many rows are compared.
    pub(super) fn result_rows(&self) -> u64 {
        self.step_rows().into_iter().max().unwrap_or(0)
    }
}
