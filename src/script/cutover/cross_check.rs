//! Checks the analysis of a file, without relying on it, before anything is written.
//!
//! On a [`Sample`], the file runs in one go. Each copy is then computed from the same rows as the cut-over would compute
//! it: whole, and in slices. If that gives other rows, the file has no online way. [`super::verify`] later checks that the
//! stored copies equal their slices.

use std::collections::BTreeSet;
use std::time::Duration;

use rusqlite::Connection;
use xxhash_rust::xxh3::xxh3_64;

use super::flow::Selection;
use super::numbers::Numbers;
use super::plan::{Copy, Layout};
use super::rows::{self, Rows};
use super::sample::Sample;
use super::shadow::Shadow;
use super::slice::{Input, Limit, Origin, Workshop};
use super::survey::Survey;
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing, KeyKind, Range, Sql};
use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::migration::Migration;
use crate::script::analyse::rehearse::Step;
use crate::script::connection::Equipment;

const WHAT: &str = "compare slices with the whole file";

/// The first rows of each table in a sample, and the time for it. The second is tried if the first decides nothing: a
/// look-up without an index takes quadratic time.
const SAMPLES: [(u64, Duration); 2] =
    [(1000, Duration::from_secs(1)), (150, Duration::from_secs(2))];
/// Into how many slices a copy is cut. Neighbours are apart, so a slice lacks most rows that it does not load on purpose.
const SLICES: u64 = 4;
/// How often a difference must show, and how often if the file may have random values. A random value in one row looks like a
/// difference in 39 % of the attempts at most.
const ATTEMPTS: usize = 3;
const RANDOM_ATTEMPTS: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Agrees,
    /// The number of a copy that has other rows.
    Differs(usize),
    /// The file calls the user's functions, whose answers for a sample would be paid for in vain.
    NotTried,
    /// Why it could not be told, as a sentence without its full stop.
    Undecided(String),
}

/// What is compared of one copy.
struct Subject<'p> {
    shadow: Shadow<'p>,
    /// The values of the facet in the sample's root rows; `None` if the copy is only computed whole.
    roots: Option<Rows>,
    /// The places of the columns whose values the file does not determine.
    open: BTreeSet<usize>,
}

impl Survey {
    /// Gives the plan an obstacle if its copies differ from the file in one go. Does nothing the second time.
    pub(super) fn cross_check(
        &mut self,
        live: &Connection,
        file: (&Migration, &[Step]),
        equipment: &Equipment,
        options: &RunOptions,
    ) -> Result<(), DbError> {
        // Without a WAL the caller's snapshot blocks writers. The run asks again, outside of one.
        let would_block = !live.is_autocommit() && live.setting::<String>("journal_mode")? != "wal";
        if self.verdict.is_some() || self.plan.obstacle.is_some() || would_block {
            return Ok(());
        }
        let verdict =
            judge(&self.workshop(live, file, (equipment, &Numbers::default()), options)?, live);
        if let Verdict::Differs(at) = verdict {
            let copy = &self.plan.copies[at];
            let why = format!(
                "on a sample of the rows, a copy of table {} differs from what the file leaves in one go",
                ident(&copy.name)
            );
            self.plan.obstacle = Some((self.plan.last_step(copy), why));
        }
        self.verdict = Some(verdict);
        Ok(())
    }
}

fn judge(shop: &Workshop<'_>, live: &Connection) -> Verdict {
    if shop.plan.copies.is_empty() {
        return Verdict::Agrees;
    }
    if shop.steps.iter().any(|step| step.calls_functions) {
        return Verdict::NotTried;
    }
    match on_sample(shop, live, SAMPLES[0]) {
        Verdict::Undecided(_) => on_sample(shop, live, SAMPLES[1]),
        verdict => verdict,
    }
}

fn on_sample(shop: &Workshop<'_>, live: &Connection, (rows, time): (u64, Duration)) -> Verdict {
    let mut limit = Limit::strict(time);
    let verdict = Sample::take(shop, live, rows, &limit).and_then(|mut sample| {
        let (origin, numbers) = (Origin::Sample(sample.uri.clone()), &Numbers::default());
        compare(&Workshop { numbers, origin, ..shop.clone() }, &mut sample, (&mut limit, time))
    });
    verdict.unwrap_or_else(|error| {
        let problem = match error {
            _ if limit.is_over() => {
                return Verdict::Undecided(format!(
                    "a sample of the rows takes more than {} s",
                    time.as_secs()
                ));
            }
            RunError::Db(DbError::Sql { source, .. }) => db::expr::plain(&source),
            RunError::Statement { problem, .. } => problem,
            other => other.to_string(),
        };
        Verdict::Undecided(format!(
            "the file fails on a sample, which may lack rows that it needs ({problem})"
        ))
    })
}

/// Each attempt to confirm a difference gets `time` again, so that no difference is lost to the `limit`.
fn compare(
    shop: &Workshop<'_>,
    sample: &mut Sample,
    (limit, time): (&mut Limit, Duration),
) -> Result<Verdict> {
    let subjects = shop.plan.copies.iter().map(|copy| Subject::new(shop, copy, &sample.conn));
    let mut subjects = subjects.collect::<Result<Vec<_>, _>>()?;
    let in_one_go = |sample: &Sample, subjects: &[Subject<'_>]| {
        sample.after(shop, |conn| {
            Ok(subjects.iter().map(|one| one.result(conn)).collect::<Result<Vec<_>, _>>()?)
        })
    };
    let mut expected = in_one_go(sample, &subjects)?;
    shop.remember_ids(limit)?;
    for at in 0..subjects.len() {
        let mut left = if shop.plan.volatile.is_empty() { ATTEMPTS } else { RANDOM_ATTEMPTS };
        while !subjects[at].agrees(shop, &expected[at], limit)? {
            left -= 1;
            if left == 0 {
                return Ok(Verdict::Differs(at));
            }
            *limit = Limit::strict(time);
            shop.limit(&mut sample.conn, limit)?;
            let again = in_one_go(sample, &subjects)?;
            if !subjects[at].leave_open(&expected[at], &again[at]) {
                return Ok(Verdict::Undecided(
                    "the file's rows differ from one run to the next".to_owned(),
                ));
            }
            expected = again;
        }
    }
    Ok(Verdict::Agrees)
}

impl<'p> Subject<'p> {
    fn new(shop: &Workshop<'_>, copy: &'p Copy, sample: &Connection) -> Result<Self, DbError> {
        let (flow, sources, shape) = (&copy.flow, &shop.plan.sources, &copy.shape);
        let is_cut = !flow.is_whole() && !flow.is_vetoed(sample, sources)?;
        let roots = is_cut.then(|| flow.root_values(sample, sources)).transpose()?;
        // A plain copy keeps the hidden rowids of its source, and a search index of it follows those.
        let hides = |one: &Copy| {
            matches!(one.kind, Layout::Table(_)) && one.shape.table.key_kind == KeyKind::Rowid
        };
        let has_hidden_rowid = match copy.kind {
            Layout::Table(_) => hides(copy),
            Layout::Search(_) => shop.plan.copies.iter().any(hides),
        };
        let is_open = |at: usize| {
            let mut values =
                shop.plan.objects[copy.object].parts.iter().map(|part| &part.values[at]);
            let is_rowid = shape.rowid() == Some(at);
            is_rowid && has_hidden_rowid
                || values.any(|value| value.is_random || is_rowid && value.is_assigned)
        };
        let open = (0..copy.columns.len()).filter(|place| is_open(copy.columns[*place])).collect();
        Ok(Self { shadow: Shadow::new(copy, String::new(), None), roots, open })
    }

    /// Whether it is a search index that stores no rows, so that only its entries can be compared.
    fn is_bare_index(&self) -> bool {
        matches!(&self.shadow.copy.kind, Layout::Search(search) if !search.has_content)
    }

    fn rows(&self, conn: &Connection) -> Result<Rows, DbError> {
        self.shadow.read_range(conn, &self.shadow.in_slice(), &Range::beyond(None))
    }

    /// What the file has left in one go.
    fn result(&self, conn: &Connection) -> Result<Rows, DbError> {
        if self.is_bare_index() {
            self.entries(conn, &self.shadow.in_slice())
        } else {
            self.rows(conn)
        }
    }

    fn agrees(&self, shop: &Workshop<'_>, expected: &Rows, limit: &Limit) -> Result<bool> {
        let (shadow, copy, table) = (&self.shadow, self.shadow.copy, self.shadow.in_slice());
        let whole = shop.compute(Input::All(&[copy], false), false, limit)?.conn;
        let all = self.rows(&whole)?;
        let is_right = match &copy.kind {
            Layout::Search(search) if self.is_bare_index() => {
                let index = "_dotfill_index";
                whole.execute_batch(&search.index(index)).doing(WHAT)?;
                Shadow::new(copy, index.to_owned(), None).append(&whole, all.iter())?;
                self.entries(&whole, index)? == *expected
            }
            _ => self.determined(&all) == self.determined(expected),
        };
        let Some(roots) = self.roots.as_ref().filter(|_| is_right) else { return Ok(is_right) };
        if !copy.flow.keeps_keys && copy.flow.facet != copy.shape.key() {
            let index =
                format!("CREATE INDEX _dotfill_facet ON {table} ({})", shadow.facet().join(", "));
            whole.execute_batch(&index).doing(WHAT)?;
        }
        let facets = all.iter().map(|row| shadow.facet_of(row));
        let facets: BTreeSet<Vec<u8>> = facets.chain(roots.iter().map(<[u8]>::to_vec)).collect();
        for n in 0..SLICES {
            let values: Rows = facets
                .iter()
                .map(Vec::as_slice)
                .filter(|value| xxh3_64(value) % SLICES == n)
                .collect();
            if values.is_empty() {
                continue;
            }
            let slice =
                match shop.compute(Input::Part(copy, Selection::Values, &values), false, limit) {
                    // The cut-over stores nothing of such a slice. The wider one that it then tries is not checked here.
                    Err(RunError::Statement { .. }) => continue,
                    slice => slice?.conn,
                };
            let [own, theirs] =
                [&slice, &whole].map(|conn| shadow.read_matching(conn, &table, &values));
            if self.determined(&own?) != self.determined(&theirs?) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The values that the file determines in each of `rows`, sorted.
    fn determined(&self, rows: &Rows) -> Vec<Vec<u8>> {
        let values = |row| {
            let cells = rows::cells(row).enumerate().filter(|(at, _)| !self.open.contains(at));
            cells.flat_map(|(_, (_, bytes))| bytes).copied().collect()
        };
        let mut all: Vec<Vec<u8>> = rows.iter().map(values).collect();
        all.sort_unstable();
        all
    }

    /// Stops comparing the columns in which two runs in one go differ. Returns false if more than columns differ.
    fn leave_open(&mut self, first: &Rows, second: &Rows) -> bool {
        if self.is_bare_index() || first.len() != second.len() {
            return first == second;
        }
        for (first, second) in first.iter().zip(second.iter()) {
            let cells = rows::cells(first).zip(rows::cells(second)).enumerate();
            self.open.extend(cells.filter(|(_, (one, other))| one.1 != other.1).map(|(at, _)| at));
        }
        true
    }

    /// The entries of the FTS5 table `index`, which is a quoted name.
    fn entries(&self, conn: &Connection, index: &str) -> Result<Rows, DbError> {
        let (name, mut rows) = ("_dotfill_entries", Rows::default());
        let create = format!("CREATE VIRTUAL TABLE {name} USING fts5vocab({index}, instance)");
        conn.execute_batch(&create).doing(WHAT)?;
        let rowid = if self.open.contains(&0) { "0" } else { "doc" };
        rows.read(
            conn,
            &format!("SELECT term, {rowid}, col, offset FROM {name} ORDER BY 1, 2, 3, 4"),
            [],
        )?;
        conn.execute_batch(&format!("DROP TABLE {name}")).doing(WHAT)?;
        Ok(rows)
    }
}

#[cfg(test)]
mod tests;
