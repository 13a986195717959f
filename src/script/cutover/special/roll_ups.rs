//! A roll-up combines many rows, so computing one of its groups again is costly. Beside a steady writer it would never
//! catch up if each new row caused that. But most writes are of rows that its `WHERE` leaves out, and those change nothing.

use std::collections::BTreeSet;

use rusqlite::Connection;

use crate::analyse::rehearse::Step;
use crate::cutover::analyse::plan::{CopyPlan, Plan};
use crate::cutover::tables::write_log::Images;
use crate::db::quote::ident;
use crate::db::{COLLATIONS, DbError, ROWID, Sql};
use crate::lineage::index_types::{SourceId, StepId};
use crate::lineage::{Source, Use};
use crate::migration::script::{Ddl, ParsedSql};
use crate::text::clauses::Body;
use crate::text::select::{Select, join_terms};

/// The only way in which a copy depends on a source.
#[derive(Clone, Debug)]
pub(crate) struct RollUp {
    pub source: SourceId,
    /// The columns that the terms read, which the log must have.
    pub columns: BTreeSet<usize>,
    alias: String,
    /// Terms of the `WHERE` clause that judge a row by its own cells.
    terms: Vec<String>,
}

impl RollUp {
    pub fn of(plan: &Plan, copy: &CopyPlan, steps: &[Step]) -> Option<Self> {
        let step_of = |used: &Use| match used {
            Use::Operation(at) => Some(plan.operations[*at].step),
            Use::Trigger(_) | Use::View(_) | Use::Numbering(_) => None,
        };
        let object = &plan.objects[copy.object];
        let used: BTreeSet<StepId> = object.uses.iter().map(step_of).collect::<Option<_>>()?;
        let (at, select) = used.iter().find_map(|at| {
            let select = parse_insert(&steps[*at])?;
            (copy.flow.is_whole() || !select.group.is_empty()).then_some((*at, select))
        })?;
        let (name, alias) = (&select.sources[0].name, &select.sources[0].alias);
        let is_source = |other: &str| other == name;
        let source = plan.sources.position(|one| is_source(&one.table.name))?;

        let keeps_names = |step: &Step| {
            (step.batched().is_some() || matches!(step.ddl(), Some(Ddl::Create { .. })))
                && !step.given_name().is_some_and(|given| is_source(&given))
        };
        let leaves_source_alone = |other: &StepId| {
            let (step, is_roll_up) = (&steps[*other], *other == at);
            let tokens = step.sql.tokens();
            let is_table = |at: &usize| is_source(&tokens.name(*at)) && !tokens.is(at + 1, ".");
            // A foreign key reads rows of its parent.
            let mut written = plan.definitions.iter().filter(|one| step.changes(&one.name));
            tokens.all().filter(is_table).count() == usize::from(is_roll_up)
                && !step.changes(name)
                && !written.any(|one| one.sql.mentions(&[name]))
        };
        if !steps[..=used.last()?.index()].iter().all(keeps_names)
            || !used.iter().all(leaves_source_alone)
        {
            return None;
        }

        let mut roll_up =
            Self { source, columns: BTreeSet::new(), alias: alias.clone(), terms: Vec::new() };
        for term in &select.conditions {
            if let Some(columns) = columns_read(term, &plan.sources[source], alias) {
                roll_up.columns.extend(columns);
                roll_up.terms.push(term.clone());
            }
        }
        (!roll_up.terms.is_empty()).then_some(roll_up)
    }

    /// Whether it is known to leave out each of these images of its source. `conn` must have the file's instant.
    pub fn ignores(&self, conn: &Connection, images: Images<'_>) -> Result<bool, DbError> {
        let rows = format!("({}) AS {}", images.select("*"), ident(&self.alias));
        let query = |condition: &str| format!("SELECT 1 FROM {rows} WHERE {condition}");
        // A term that needs another table of a join does not compile.
        let mut terms = self.terms.clone();
        terms.retain(|term| conn.prepare(&query(term)).is_ok());
        match conn.has("compare written rows with a condition", &query(&join_terms(&terms)), []) {
            // The slices report a row that fails.
            Err(error) if error.is_row_error() => Ok(false),
            found => found.map(|is_selected| !is_selected),
        }
    }
}

/// The query of an `INSERT`, if its terms mean the same on any connection and each time.
fn parse_insert(step: &Step) -> Option<Select> {
    let batched = step.batched()?;
    let Body::Insert { select, .. } = &batched.clauses.body else { return None };
    let is_plain = batched.is_repeatable
        && batched.clauses.with.is_empty()
        && !step.calls_functions
        && !step.reads_attached
        && step.statement.settings.pragmas.iter().all(|(_, value, default)| value == default);
    Select::parse(select).filter(|_| is_plain)
}

/// The columns that `term` reads of `source`; `None` if it might judge an image otherwise than its row.
fn columns_read(term: &str, source: &Source, alias: &str) -> Option<Vec<usize>> {
    let term = ParsedSql::new(term);
    let tokens = term.tokens();
    let reads = |at: &usize| term.mentions(&[&source.columns[*at].name]);
    let columns: Vec<usize> = (0..source.columns.len()).filter(reads).collect();
    let is_known = |at: usize| {
        let name = tokens.name(at);
        let is_own = name == alias || source.table.column(&name).is_some();
        // An unknown name in double quotes would pass for a text, and `IN` may name a table.
        (is_own || !tokens.word(at).starts_with('"'))
            && (!tokens.is(at, "in") || tokens.is(at + 1, "("))
    };
    let is_logged_alike = |at: &usize| COLLATIONS.contains(&source.columns[*at].collation.as_str());
    (!term.has_subquery()
        && !term.mentions(&ROWID)
        && tokens.all().all(is_known)
        && columns.iter().all(is_logged_alike))
    .then_some(columns)
}
