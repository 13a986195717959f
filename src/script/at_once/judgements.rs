//! Caches *judgements*, the results of checking a file and choosing its way, so that a command over many databases
//! judges each schema only once.
//!
//! The first database with a given [`basis`](super::basis) (a hash of its schema and settings) is judged in full.
//! Whatever follows from the files, the options and the schema alone is remembered. Every database, including that
//! first one, then gets the checks that read rows. Estimates of how long a cut-over or batches would hold the lock are
//! discarded, because these databases take the *short way*, which runs each file in one transaction and times that. The
//! *usual way* is a job with a lease.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use rusqlite::Connection;

use super::{File, Judged, judge_new, weighs_losses};
use crate::analyse::rehearse::{Step, copy_schema};
use crate::application::Schemas;
use crate::check::{check_assumed_keys, check_statements, continued};
use crate::db::Sql;
use crate::db::application::Definition;
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::ident;
use crate::job::error::Result;
use crate::job::journal::is_small_and_idle;
use crate::job::options::RunOptions;
use crate::job::thresholds::thresholds;
use crate::migration::Migration;
use crate::migration::script::Ddl;
use crate::review::LOSSES;
use crate::statement::ledger::Ledger;
use crate::text::name::SqlName;
use crate::warning::Concern;
use crate::way::{Decision, Fallback, Pending, Recorded, Way};

/// The approximate limit for the memory of all judgements. Once they exceed it, all of them are forgotten.
const BYTES_MAX: usize = 24 << 20;
/// Estimates of the memory that the cache needs: per entry (`Slot`), per byte of the schema's SQL, and per byte of a
/// migration.
const SLOT_BYTES: usize = 512;
const BYTES_PER_DEFINITION_BYTE: usize = 10;
const BYTES_PER_FILE_BYTE: usize = 64;

/// The warnings that are never cached, because they depend on more than the schema. Each database gets them from its
/// own checks, or not at all.
const OF_ROWS: [Concern; 4] = [
    Concern::AssumedForeignKeys,
    Concern::ApplicationSqlite,
    Concern::LetterCase,
    Concern::BlocksWriters,
];

/// The judgements that the databases of one command share. The command's files and flags must be the same for all of
/// them.
#[derive(Default)]
pub struct Judgements {
    slots: Mutex<HashMap<blake3::Hash, Arc<Slot>>>,
    bytes: AtomicUsize,
}

/// The judgements for one schema and the files of one transaction.
#[derive(Default)]
struct Slot {
    /// The cached judgements, as a list with one entry for each file. There are several such lists if the rows decide
    /// which way a file takes.
    known: Mutex<Vec<Arc<[Verdict]>>>,
    /// The worker that is judging holds this lock, so that the other workers wait for its result. The value becomes
    /// true once a result could not be shared; after that, no worker waits.
    turn: Mutex<bool>,
}

/// The part of a file's judgement that follows from the schema alone.
pub(super) struct Verdict {
    steps: Vec<Step>,
    way: Recorded,
    schemas: Schemas,
    /// The foreign keys of the schema after the file. They are needed if it is unknown whether the file's own migration
    /// tool enforces foreign keys.
    keys: Vec<ForeignKey>,
    /// Queries about the rows. `way` is valid for any database that gives the same `answers` to them.
    questions: Vec<String>,
    answers: Answers,
}

/// What a database's rows say about the way. The first part is the line of the first statement that needs a cut-over
/// because its rows depend on each other by a foreign key. The second says for each of `Verdict::questions` whether it
/// finds a row.
type Answers = (Option<usize>, Vec<bool>);

/// The judgement of the files of one transaction.
pub(super) enum Findings {
    Whole(Vec<Judged>),
    /// Only the schema was judged. The rows are checked just before each file runs.
    OfSchema(Arc<[Verdict]>),
}

impl Findings {
    /// The judgement of the next `file`, whose position is `at`. Returns `None` if the file needs the usual way.
    pub fn take(
        &mut self,
        conn: &Connection,
        at: usize,
        file: &File<'_>,
    ) -> Result<Option<Judged>> {
        match self {
            Self::Whole(all) => Ok(Some(std::mem::take(&mut all[at]))),
            Self::OfSchema(verdicts) => verdicts[at].check_rows(conn, file),
        }
    }
}

impl Judgements {
    /// Checks each of the `files` of one transaction and chooses its way, as [`judge_new`] does, but reuses an earlier
    /// result if it can. `basis` is the hash of the database's schema and settings. The database must not be
    /// replicated, and must have no unfinished migration.
    pub(super) fn judge(
        &self,
        (conn, basis): (&Connection, &[u8; 32]),
        scratch: &mut Option<Connection>,
        files: &[File<'_>],
    ) -> Result<Option<Findings>> {
        // While another process has the database open, a file may take another way, so that is part of the cache's key.
        let is_idle = is_small_and_idle(conn);
        let slot = self.slot(conn, (basis, is_idle), files);
        let find = || {
            let known = slot.known.lock().clone();
            let applies =
                |(verdict, file): (&Verdict, _)| verdict.ask(conn, file) == verdict.answers;
            known.into_iter().find(|verdicts| verdicts.iter().zip(files).all(applies))
        };
        let (mut found, mut turn) = (find(), None);
        if found.is_none() {
            turn = Some(slot.turn.lock()).filter(|was_useless| !**was_useless);
            found = find();
        }
        if let Some(verdicts) = found {
            // The copy of the schema is dropped, because only a fresh judgement would keep it current.
            *scratch = None;
            return Ok(Some(Findings::OfSchema(verdicts)));
        }

        let findings = Self::judge_afresh((conn, is_idle), scratch, files);
        if let Ok(Some(Findings::OfSchema(verdicts))) = &findings {
            let bytes = verdicts.iter().zip(files).map(|(verdict, (file, _))| verdict.bytes(file));
            self.bytes.fetch_add(bytes.sum(), Ordering::Relaxed);
            slot.known.lock().push(Arc::clone(verdicts));
        } else if let Some(was_useless) = &mut turn {
            **was_useless = true;
        }
        findings
    }

    fn slot(
        &self,
        conn: &Connection,
        (basis, is_idle): (&[u8; 32], bool),
        files: &[File<'_>],
    ) -> Arc<Slot> {
        let mut key = blake3::Hasher::new();
        key.update(basis).update(&[is_idle.into()]);
        for (file, options) in files {
            add_file(&mut key, file, options);
            key.update(&[weighs_losses(conn, file, options).into()]);
        }
        let mut slots = self.slots.lock();
        if self.bytes.load(Ordering::Relaxed) > BYTES_MAX {
            self.bytes.store(0, Ordering::Relaxed);
            slots.clear();
        }
        Arc::clone(slots.entry(key.finalize()).or_insert_with(|| {
            self.bytes.fetch_add(SLOT_BYTES, Ordering::Relaxed);
            Arc::default()
        }))
    }

    fn judge_afresh(
        (conn, is_idle): (&Connection, bool),
        scratch: &mut Option<Connection>,
        files: &[File<'_>],
    ) -> Result<Option<Findings>> {
        let (mut whole, mut verdicts) = (Vec::new(), Vec::new());
        for placed in files.iter().enumerate() {
            let Some((judged, verdict)) = Verdict::reach(conn, scratch, placed)? else {
                return Ok(None);
            };
            whole.push(judged);
            verdicts.extend(verdict);
        }
        let holds = verdicts.len() == files.len() && is_small_and_idle(conn) == is_idle;
        Ok(Some(if holds { Findings::OfSchema(verdicts.into()) } else { Findings::Whole(whole) }))
    }
}

/// Adds a file to the hash `key`, with those of its options that can differ between the databases of a command.
fn add_file(key: &mut blake3::Hasher, file: &Migration, options: &RunOptions) {
    let sql = &options.sql;
    let choices = (
        sql.foreign_keys,
        sql.engine.foreign_keys_doubt.is_some(),
        sql.atomic,
        sql.engine.deploy.is_some(),
    );
    key.update(&[sql.double_quoted_text.into()]);
    key.update(format!("{} {choices:?}\n", file.id).as_bytes()).update(&file.digest);
}

impl Verdict {
    /// Judges a file in full. Also returns a cacheable verdict, if the judgement is known to hold for databases with
    /// the same schema and other rows.
    fn reach(
        conn: &Connection,
        scratch: &mut Option<Connection>,
        placed @ (_, file @ (migration, options)): (usize, &File<'_>),
    ) -> Result<Option<(Judged, Option<Self>)>> {
        let before = match scratch {
            Some(schema) => Definition::all(schema)?,
            None => Definition::all(&copy_schema(conn, &Ledger::new(conn)?.equipment(options))?)?,
        };
        let Some((judged, decision)) = judge_new(conn, scratch, placed)? else { return Ok(None) };
        let mut steps = judged.1.clone();
        let is_among = |concerns: &[Concern], name: &str| {
            concerns.iter().any(|concern| concern.as_str() == name)
        };
        for step in &mut steps {
            step.warnings.retain(|warning| !is_among(&OF_ROWS, &warning.name));
        }
        let is_of_schema =
            |name: &str| is_among(&LOSSES, name) || name == Concern::DropWouldCascade.as_str();
        let holds =
            steps.iter().flat_map(|step| &step.warnings).all(|warning| is_of_schema(&warning.name))
                && matches!(
                    decision,
                    Decision::InPlace { .. }
                        | Decision::Locked { .. }
                        | Decision::CutOver { fallback: Fallback::Locked, .. }
                );
        let Some(schema) = scratch.as_ref().filter(|_| holds) else {
            return Ok(Some((judged, None)));
        };

        let shows_way = options.sql.engine.folder.is_none() && decision.way() != Way::InPlace;
        let mut verdict = Self {
            schemas: Schemas::new(
                conn,
                (before, Definition::all(schema)?),
                migration,
                &steps,
                options,
            )?,
            keys: ForeignKey::all(schema)?,
            questions: if shows_way { ask_for_sizes(&steps) } else { Vec::new() },
            answers: Answers::default(),
            way: decision.recorded(),
            steps,
        };
        verdict.answers = verdict.ask(conn, file);
        Ok(Some((judged, Some(verdict))))
    }

    fn ask(&self, conn: &Connection, (migration, options): &File<'_>) -> Answers {
        let (ledger, steps) = (&Ledger::default(), &self.steps[..]);
        let pending = Pending { conn, schema: None, migration, ledger, steps, options };
        // A query that fails counts as finding no row, because the file itself may be about to create the table.
        let has_row = |sql: &String| conn.has("look for a row", sql, []).unwrap_or(false);
        let related = pending.first_with_related_rows().and_then(|reason| reason.line);
        (related, self.questions.iter().map(has_row).collect())
    }

    /// Repeats, for this database, those checks of [`judge_new`] that read the rows or dotfill's records.
    fn check_rows(
        &self,
        conn: &Connection,
        (migration, options): &File<'_>,
    ) -> Result<Option<Judged>> {
        if continued(conn, migration, options)?.is_some() {
            return Ok(None);
        }
        let (mut ledger, mut steps) = (Ledger::new(conn)?, self.steps.clone());
        ledger.adopt(conn, migration.id.as_str(), options)?;
        check_statements(conn, migration, &steps, options)?;
        check_assumed_keys(conn, &|| Ok(self.keys.clone()), migration, &mut steps, options)?;
        self.schemas.check_rows(conn, migration, &mut steps, (&[], 0), options)?;
        ledger.way = Some(self.way.clone());
        Ok(Some((ledger, steps)))
    }

    fn bytes(&self, file: &Migration) -> usize {
        self.schemas.text_bytes() * BYTES_PER_DEFINITION_BYTE
            + file.text.len() * BYTES_PER_FILE_BYTE
    }
}

/// Returns one query for each table that `steps` use. It finds a row if that table is too large for a cut-over to
/// compute it within its final transaction. Only a statement that needs such a table can prevent a cut-over.
fn ask_for_sizes(steps: &[Step]) -> Vec<String> {
    let mut tables = BTreeSet::new();
    for step in steps {
        tables.extend(step.reads().into_keys());
        let changed = step.ddl().and_then(Ddl::changed_table).map(SqlName::as_str);
        tables.extend(step.written_tables().chain(changed).map(str::to_owned));
    }
    let small = thresholds().small_rows;
    let ask =
        |table: &String| format!("SELECT 1 FROM main.{} LIMIT 1 OFFSET {small}", ident(table));
    tables.iter().map(ask).collect()
}
