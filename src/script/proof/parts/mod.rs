//! The proof in parts: if the file treats each row by itself, its result on all rows is the union
//! of its results on any division of them. Parts run on all threads, and each fits into memory.
//!
//! Some tables are *split*: each of their rows is in one part. A new table that gets rows from a
//! split one is split too. Every part sees all other tables whole.
//!
//! | file | what it does |
//! |---|---|
//! | [`outline`] | notes what each statement does with the application's own schema |
//! | [`template`] | makes the database of a part, from pages of the snapshot |
//! | [`lead_in`] | runs once what the file first does to a large table in which it then looks rows up |
//! | [`subqueries`] | has the lead-in compute the subqueries that no row affects |
//! | [`rehearsal`] | checks the file, statement by statement |
//! | [`row_wise`], [`program`], [`opcodes`] | check the bytecode of one statement |
//! | [`own_row`] | checks the bytecode of its triggers |
//! | [`run`], [`stamps`] | run the parts, and add their digests without the cells that follow the clock |
//! | [`numbering`] | compares the ids that `SQLite` assigns in a new table |
//! | [`maker`], [`memory`] | run a part whose result goes into a copy, and remember what it has seen |
//! | [`changed`] | proves such a copy, by running only the parts whose input has changed |
//!
//! Parts can only pass. After a refusal, an error or a difference, the whole proof decides.
//!
//! A file is usually proven whole because it:
//! - combines or orders rows (`GROUP BY`, `DISTINCT`, `LIMIT`, a window, a sort), or looks at other
//!   rows of a table that is divided, also through a foreign key;
//! - changes a unique key, resolves conflicts, or reads ids that it leaves to `SQLite`;
//! - fires a foreign key action or a trigger that uses other rows, or uses a virtual table, the
//!   user's functions or unseeded random values;
//! - has an `UPDATE .. FROM` in which several rows may match, joins ranges of rowids by `OR`, or
//!   would make every part scan another large table or repeat many `ALTER TABLE` statements;
//! - makes the rows of one part larger than about 6 MiB.
//!
//! A `WITHOUT ROWID` table is also proven whole in a UTF-16 database, and if a statement limits its
//! key to a range or updates it with `FROM`.

mod changed;
mod lead_in;
mod maker;
mod memory;
mod numbering;
mod opcodes;
mod outline;
mod own_row;
mod program;
mod rehearsal;
mod row_wise;
mod run;
mod stamps;
mod subqueries;
mod template;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

pub(super) use self::changed::Recall;
use self::lead_in::LeadIn;
pub(crate) use self::maker::{CopyMaker, PartMaker};
pub(crate) use self::memory::Memory;
pub(super) use self::outline::{OpenedTree, Outline};
use self::rehearsal::{Origin, PartStep, Rehearsal};
pub(super) use self::run::PartRunner;
pub(super) use self::template::OverlayPages;
use self::template::{Part, Template};
use super::plain::Parts;
use super::usage::{StepUsage, TableId};
use super::{Halt, Proof};
use crate::analyse::keyless::without_keys;
use crate::analyse::rehearse::Step;
use crate::db::KeyKind;
use crate::job::thresholds::thresholds;
use crate::migration::script::ParsedSql;

/// Each `ALTER TABLE` parses the schema several times. Beyond this product of statements and bytes
/// of schema, that takes a part longer than its rows, which matters unless the parts are few.
const PARSED_BYTES_MAX: usize = 200_000;
const FEW_PARTS: u64 = 4;

const FIRES_TRIGGER: &str = "has a trigger or a foreign key action";

/// The error says why a statement cannot run in parts, as a clause that follows "line 3".
type Checked<T> = Result<T, String>;

fn require(holds: bool, otherwise: &str) -> Checked<()> {
    if holds { Ok(()) } else { Err(otherwise.to_owned()) }
}

/// By the number of a step, the statement that writes its rows in place of the author's.
pub(crate) type Rewrites = BTreeMap<usize, ParsedSql>;

/// How a file runs in parts.
pub(super) struct Division<'d> {
    template: Template<'d>,
    steps: Vec<PartStep>,
    /// The tables that are split when the file ends.
    split: BTreeSet<TableId>,
    origins: BTreeMap<TableId, Origin>,
    lead_in: LeadIn,
}

/// Which statements of the file run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Steps {
    LeadIn,
    OfPart,
}

impl Division<'_> {
    /// About what it writes to temporary files.
    pub fn changed_bytes(&self) -> u64 {
        self.lead_in.bytes
    }

    /// The b-trees of the snapshot that no part reads.
    pub fn unused_trees(&self) -> Vec<&str> {
        self.template.removed_indexes.iter().map(String::as_str).collect()
    }
}

impl<'p> Proof<'p> {
    /// Divides the snapshot. Before the overlay has that, the result only serves an estimate.
    pub(super) fn divide(&self) -> Result<Division<'p>, Halt> {
        self.divide_with(&Rewrites::new())
    }

    fn divide_with(&self, rewrites: &Rewrites) -> Result<Division<'p>, Halt> {
        for (step, used) in self.file.steps.iter().zip(&self.usage.steps) {
            self.check_outline(step, used)
                .map_err(|why| Halt::NotInParts(format!("line {} {why}", step.statement.line)))?;
        }
        let split = self.choose_split_tables().map_err(Halt::NotInParts)?;
        let with_lead_in = |found: Option<(BTreeSet<TableId>, LeadIn)>, has_subqueries: bool| {
            let (split, lead_in) = found?;
            self.divide_by(&split, LeadIn { has_subqueries, ..lead_in }, rewrites).ok()
        };
        let division = with_lead_in(self.find_lead_in(&split), false)
            .map_or_else(|| self.divide_by(&split, LeadIn::default(), rewrites), Ok);
        if division.is_ok() || !self.file.steps.iter().any(|step| step.sql.has_subquery()) {
            return division;
        }
        // This comes last, since a write to any shared table outdates all that parts remember of a lead-in.
        let only_subqueries = || Some((split.clone(), self.lead_in_beside(&split)?));
        with_lead_in(self.find_lead_in(&split), true)
            .or_else(|| with_lead_in(only_subqueries(), true))
            .map_or(division, Ok)
    }

    fn divide_by(
        &self,
        split: &BTreeSet<TableId>,
        mut lead_in: LeadIn,
        rewrites: &Rewrites,
    ) -> Result<Division<'p>, Halt> {
        let template = Template::create(self, split, !lead_in.is_empty())?;

        let alters = self.file.steps.iter().filter(|step| step.begins_with("alter")).count();
        let bytes: u64 = split.iter().map(|id| self.sources[id].bytes).sum();
        let is_cheap = bytes <= FEW_PARTS * thresholds().part_bytes
            || alters * template.schema_bytes <= PARSED_BYTES_MAX;
        require(is_cheap, "each part would repeat too many changes of the schema")
            .map_err(Halt::NotInParts)?;

        let rehearse = |statements: Vec<Parts>| -> Result<_, Halt> {
            let mut conn = template.open(&Part::default())?;
            self.watch.end_with(&mut conn)?;
            let mut rehearsal = Rehearsal::new(self, conn, split.clone(), lead_in.has_subqueries)?;
            let steps = self.file.steps.iter().zip(&self.usage.steps).zip(statements);
            let steps = steps.enumerate().map(|(at, ((step, used), own))| {
                let among = if lead_in.steps.contains(&at) { Steps::LeadIn } else { Steps::OfPart };
                rehearsal.check_step((at, step), used, own, among)
            });
            Ok((steps.collect::<Result<Vec<_>, _>>()?, rehearsal))
        };
        let mut statements: Vec<Parts> = self.file.steps.iter().map(Parts::of).collect();
        for (at, sql) in rewrites {
            statements[*at].rows = Some(sql.clone());
        }
        let mut rehearsed = rehearse(statements.clone())?;
        if self.leave_out_keys(&mut statements, &rehearsed.1.split) {
            // A foreign key that refers to such a table does not compile without its key.
            rehearsed = rehearse(statements).unwrap_or(rehearsed);
        }
        let (steps, Rehearsal { split, origins, .. }) = rehearsed;
        lead_in.has_subqueries = steps.iter().any(|step| !step.subqueries.is_empty());
        Ok(Division { template, steps, split, origins, lead_in })
    }

    /// Has the parts create the `split` tables that have copies without their unique keys, whose
    /// indexes would take half of their time. The copies check those keys in any case. Returns
    /// whether it has changed a statement.
    fn leave_out_keys(&self, statements: &mut [Parts], split: &BTreeSet<TableId>) -> bool {
        let keyless = |sql: &ParsedSql, id: TableId| {
            self.candidate.copy_of(self.usage.table(id).after.as_ref()?)?;
            let key = self.results.key_kind(id).filter(|key| *key != KeyKind::WithoutRowid)?;
            // The key of a STRICT table also refuses NULL.
            let is_plain = split.contains(&id) && !sql.mentions(&["strict"]);
            without_keys(sql, key).filter(|own| is_plain && **own != **sql)
        };
        let mut has_changed = false;
        for (own, used) in statements.iter_mut().zip(&self.usage.steps) {
            let created = own.schema.as_ref().zip(used.outline.created);
            if let Some(sql) = created.and_then(|(sql, id)| keyless(sql, id)) {
                own.schema = Some(ParsedSql::new(sql));
                has_changed = true;
            }
        }
        has_changed
    }

    /// The names in lower case of the triggers that the file may fire.
    fn list_fired_triggers(&self) -> BTreeSet<&str> {
        let all = self.usage.steps.iter().flat_map(|used| &used.outline.triggers);
        all.filter_map(Option::as_deref).collect()
    }

    fn check_outline(&self, step: &Step, used: &StepUsage) -> Checked<()> {
        let is_ordinary = |id: &TableId| self.usage.table(*id).module.is_none();
        require(!step.calls_functions, "calls your functions")?;
        let only_writes_own_table =
            |name: &Option<String>| name.is_some() && used.writes.len() == 1;
        require(used.outline.triggers.iter().all(only_writes_own_table), FIRES_TRIGGER)?;
        require(used.reads.union(&used.writes).all(is_ordinary), "uses a virtual table")?;
        require(!used.reads_schema && !used.outline.names_internal_table, "uses an internal table")
    }

    /// The existing tables that have copies, or from which copies are computed. Any choice would be
    /// sound, because the rehearsal checks each statement against it.
    fn choose_split_tables(&self) -> Checked<BTreeSet<TableId>> {
        let copies = &self.candidate.copies;
        require(self.narrowed.is_empty() && !copies.is_empty(), "no table is copied")?;
        let is_covered = self.coverage.gap.is_none() && self.coverage.untouched.is_empty();
        require(is_covered, "the file may write a large table that has no copy")?;

        let computed = self.candidate.left_out_steps.iter().map(|at| &self.usage.steps[*at]);
        let drivers = computed.filter_map(|used| used.outline.driver);
        let copied = copies.iter().filter_map(|copy| self.usage.find(&copy.table));
        let mut split: BTreeSet<TableId> =
            drivers.chain(copied).filter(|id| self.sources.contains_key(id)).collect();

        // Beside a larger table, a small one stays whole, so that statements may search it.
        for rows_max in [thresholds().small_rows, thresholds().shared_rows] {
            let is_larger = |id: &TableId| self.sources[id].rows > rows_max;
            if split.iter().any(is_larger) {
                split.retain(is_larger);
            }
        }
        require(!split.is_empty(), "no existing table can be split").map(|()| split)
    }
}
