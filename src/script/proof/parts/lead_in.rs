//! The *lead-in* of a file: first statements that change a large table in which later ones look rows up,
//! and the [subqueries](super::subqueries) that have one result for all rows.
//!
//! Every part needs all rows of that table, so it is not split, and the lead-in runs only once, in the template.
//! Its result mixes own pages with those of one snapshot. So parts that make a copy read a private copy of all
//! tables that are not split, and their [memory](super::memory) holds only while those tables have the same rows.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use xxhash_rust::xxh3::Xxh3;

use super::template::OverlayPages;
use super::{Division, Steps};
use crate::analyse::rehearse::Step;
use crate::db::{DbError, Doing};
use crate::job::btree::schema::Object;
use crate::migration::script::{Ddl, Temporary};
use crate::pages::{self, Format};
use crate::proof::kept::{self, KeptDigests};
use crate::proof::usage::{StepUsage, TableId, Usage};
use crate::proof::{Candidate, File, Halt, Proof, WHAT, Watch};

/// The largest size of the tables that are not split. One thread copies those, and runs the lead-in.
const SHARED_BYTES_MAX: u64 = 256 << 20;
/// The temporary disk for those tables with their indexes, and again for what the lead-in writes.
pub(super) const STORE_BYTES: u64 = 4 * SHARED_BYTES_MAX;

#[derive(Default)]
pub(super) struct LeadIn {
    /// The numbers of its steps.
    pub steps: BTreeSet<usize>,
    pub has_subqueries: bool,
    /// The size of the tables that are not split.
    pub bytes: u64,
    /// The digests of their kept columns from before it ran.
    pub kept: OnceLock<KeptDigests>,
}

impl LeadIn {
    pub fn is_empty(&self) -> bool {
        self.steps.is_empty() && !self.has_subqueries
    }
}

/// Whether a step gives the same result on another connection, and before the split tables have their rows.
fn may_lead(step: &Step, used: &StepUsage, split: &BTreeSet<TableId>) -> bool {
    let mut tables = used.reads.iter().chain(&used.writes).chain(&used.outline.redefined);
    let is_known = match step.ddl() {
        None | Some(Ddl::Create { .. } | Ddl::AddColumn { .. } | Ddl::DropColumn { .. }) => true,
        Some(Ddl::Drop { kind, .. }) => kind == "index",
        Some(_) => false,
    };
    // Only the slices know which ids the copies have kept.
    is_known
        && used.numbers.is_empty()
        && used.outline.triggers.is_empty()
        && step.statement.temporary == Temporary::No
        && tables.all(|id| !split.contains(id))
}

impl Proof<'_> {
    /// If a statement looks rows up in one of the `split` tables: the others, and the lead-in that changes that one.
    pub(super) fn find_lead_in(
        &self,
        split: &BTreeSet<TableId>,
    ) -> Option<(BTreeSet<TableId>, LeadIn)> {
        let mut rest = split.clone();
        for used in &self.usage.steps {
            let is_scanned = |id: &TableId| used.outline.driver == Some(*id);
            rest.retain(|id| {
                !used.reads.contains(id) || used.writes.contains(id) || is_scanned(id)
            });
        }
        if rest.is_empty() || rest.len() == split.len() {
            return None;
        }

        let mut steps = BTreeSet::new();
        for (at, (step, used)) in self.file.steps.iter().zip(&self.usage.steps).enumerate() {
            if may_lead(step, used, &rest) {
                steps.insert(at);
            } else if !matches!(step.ddl(), Some(Ddl::AddColumn { .. })) {
                // A new column of a split table does not concern the statements that leave that table alone.
                break;
            }
        }
        let lead_in = self.lead_in_beside(&rest).filter(|_| !steps.is_empty())?;
        Some((rest, LeadIn { steps, ..lead_in }))
    }

    /// An empty lead-in, unless the tables that are not `split` are too large for one.
    pub(super) fn lead_in_beside(&self, split: &BTreeSet<TableId>) -> Option<LeadIn> {
        let shared = self.sources.iter().filter(|(id, _)| !split.contains(id));
        let bytes = shared.map(|(_, source)| source.bytes).sum();
        (bytes <= SHARED_BYTES_MAX).then(|| LeadIn { bytes, ..LeadIn::default() })
    }

    /// The hash of all rows of the snapshot that the lead-in of `division` can read; `None` if it has none.
    pub(super) fn hash_shared_rows(
        &self,
        division: &Division<'_>,
    ) -> Result<Option<u128>, DbError> {
        if division.lead_in.is_empty() {
            return Ok(None);
        }
        let (format, mut hash) = (Format::of(&self.scratch)?, Xxh3::new());
        let mut snapshot = OverlayPages(self.overlay.clone());
        for (_, source) in self.sources.iter().filter(|(id, _)| !division.split.contains(id)) {
            let (root, mut rows) = (Object::existing(&self.scratch, &source.name)?.root(), 0_u64);
            pages::walk(&mut snapshot, format, root, i64::MIN..=i64::MAX, &mut |rowid, record| {
                // A record tells its own length.
                hash.update(&rowid.to_le_bytes());
                hash.update(record);
                rows += 1;
                Ok(())
            })?;
            hash.update(&rows.to_le_bytes());
        }
        Ok(Some(hash.digest128()))
    }

    /// Copies the tables that are not split, ends the snapshot, and runs the lead-in.
    pub(super) fn freeze_shared_rows(&self, division: &Division<'_>) -> Result<(), Halt> {
        let split = division.template.tables.values().map(|split| split.table.name.as_str());
        self.overlay.leave_out(&split.chain(division.unused_trees()).collect::<Vec<_>>());
        self.overlay.limit(STORE_BYTES);
        self.overlay.detach()?;
        division.run_lead_in(self.file, &self.usage, &Candidate::default(), &self.watch)
    }
}

impl Division<'_> {
    /// Changes the template, so call it once, before any part begins.
    pub(in crate::proof) fn run_lead_in(
        &self,
        file: &File<'_>,
        usage: &Usage,
        candidate: &Candidate,
        watch: &Arc<Watch>,
    ) -> Result<(), Halt> {
        if self.lead_in.is_empty() {
            return Ok(());
        }
        let mut conn = self.template.edit()?;
        watch.follow(&mut conn)?;
        let is_split =
            |name: &str| self.template.tables.values().any(|split| split.table.name == name);
        let is_shared = |table: &str| {
            let copy = candidate.copies.iter().find(|copy| copy.table == table);
            copy.and_then(|copy| copy.kept.as_ref()).is_some_and(|kept| !is_split(&kept.source))
        };
        let kept = kept::of_sources(&conn, "main", candidate, &is_shared)?;
        assert!(self.lead_in.kept.set(kept).is_ok(), "the lead-in runs once");
        self.run_steps(&conn, (file, usage), Steps::LeadIn, Duration::ZERO)?;
        Ok(conn.execute_batch("COMMIT").doing(WHAT)?)
    }
}
