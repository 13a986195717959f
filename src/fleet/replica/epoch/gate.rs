//! The conditions of a step, each with its evidence and the command that helps if it does not hold.
//! What is true of the database and of the fleet is read first.
//!
//! If the new form is being written before compaction, digests of different moments cannot be
//! compared. Each replica then checks that every element of its old form was either added or
//! removed.

use std::path::Path;
use std::sync::atomic::AtomicBool;

use rusqlite::Connection;
use serde::Serialize;

use super::fleet::Reports;
use super::forms::{Agreement, compare};
use super::old_writes::old_values_of;
use super::old_writes::{NEW_ELEMENT, NOTHING_NEW, REMOVED_ELEMENT};
use super::wording::{counted, object_count};
use super::{Ack, old_writes_of};
use crate::db::cluster::Cluster;
use crate::db::crdt::crsqlite::Publisher;
use crate::db::crdt::environment;
use crate::db::{DbError, Sql, hex};
use crate::derived::kind::set::mode::EpochSet;
use crate::job::error::Result;
use crate::job::state::lease::Holder;
use crate::job::state::{
    self, ChangeRow, ClosedObjects, FleetRow, MigrationRow, Mode, ModeRow, Phase, orphans,
    rows_dirty,
};
use crate::migration::Migration;

/// Replicas that one condition names.
const NAMED_MAX: usize = 5;

/// One condition of a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Condition {
    /// A word for it.
    pub name: &'static str,
    /// Whether it holds.
    pub holds: bool,
    /// What was found.
    pub evidence: String,
    /// What helps, if it does not hold.
    pub remedy: Option<String>,
}

/// What helps if a condition does not hold.
pub(super) enum Remedy {
    /// A replica must run `dotfill ack`.
    Ack(String),
    Other(String),
}

impl<Text: Into<String>> From<Text> for Remedy {
    fn from(text: Text) -> Self {
        Self::Other(text.into())
    }
}

/// Conditions, in order, and the names of those whose remedy is an acknowledgement.
#[derive(Default)]
pub(super) struct Gate(pub Vec<Condition>, Vec<&'static str>);

/// What is wrong with a replica, by its acknowledgement.
type Problem<'f> = &'f dyn Fn(Option<&Ack>) -> Option<String>;

impl Gate {
    pub fn holds(&self) -> bool {
        self.0.iter().all(|condition| condition.holds)
    }

    pub fn check(
        &mut self,
        name: &'static str,
        holds: bool,
        evidence: impl Into<String>,
        remedy: impl Into<Remedy>,
    ) {
        let remedy = match remedy.into() {
            Remedy::Ack(text) => {
                self.1.push(name);
                text
            }
            Remedy::Other(text) => text,
        };
        let (evidence, remedy) = (evidence.into(), (!holds).then_some(remedy));
        self.0.push(Condition { name, holds, evidence, remedy });
    }

    pub fn without_ack_remedies(self) -> Vec<Condition> {
        let Self(mut conditions, needing_ack) = self;
        for condition in conditions.iter_mut().filter(|one| needing_ack.contains(&one.name)) {
            condition.remedy = None;
        }
        conditions
    }

    /// A condition that each replica meets, or is named with its problem.
    fn each(
        &mut self,
        acks: &Reports,
        name: &'static str,
        well: &str,
        remedy: impl Into<Remedy>,
        problem: Problem<'_>,
    ) {
        let total = acks.len();
        let named = acks.iter().filter_map(|(one, ack)| Some((one, problem(ack.as_ref())?)));
        let named: Vec<_> = named.map(|(one, what)| format!("replica {one} {what}")).collect();
        let evidence = match named.len() {
            0 => format!("{total} of {total} replicas {well}"),
            n if n <= NAMED_MAX => named.join("; "),
            n => format!("{}; and {} more", named[..NAMED_MAX].join("; "), n - NAMED_MAX),
        };
        self.check(name, named.is_empty(), evidence, remedy);
    }

    fn nothing_undecided(&mut self, facts: &Facts) {
        let Facts { pending, quarantined, db, own, .. } = facts;
        let remedy = if *pending > 0 {
            format!("`dotfill run {} --db {db}` decides them", own.migration)
        } else {
            format!("`dotfill quarantine list --db {db}` shows them; replay or drop each")
        };
        let writes = counted(*pending, "old write", "old writes");
        let found = format!("{writes} undecided, {quarantined} in quarantine");
        self.check("nothing-undecided", pending + quarantined == 0, found, remedy);
    }
}

/// What is true of this database.
#[derive(Clone, Debug)]
pub(super) struct Facts {
    /// What this replica has to say of itself; its name is empty if nobody has given it one.
    pub own: Ack,
    pub minimum_client: Option<String>,
    /// The database, as the operator named it; for remedies.
    pub db: String,
    /// Whether another site of cr-sqlite has written here.
    pub others_seen: bool,
    pub phase: Phase,
    /// Orphans, and dirty objects unless a job is deriving them.
    pub waiting: u64,
    /// Old writes that dotfill has not looked at.
    pub pending: u64,
    /// Refusals that wait for an operator.
    pub quarantined: u64,
    pub agreement: Agreement,
    /// Whether the new form was written since this replica's last acknowledgement.
    pub view_is_moving: bool,
    /// Whether replication positions show that every old write has arrived that the others accepted.
    pub has_accepted_writes: bool,
}

impl Facts {
    /// Reads them, and compares the forms of every object; those whose epoch is closed before that
    /// of the others only if `all` are wanted.
    pub fn read(
        conn: &Connection,
        db: &Path,
        migration: &Migration,
        sets: &[EpochSet],
        all: bool,
        cancel: &AtomicBool,
    ) -> Result<Self> {
        let id = migration.id.as_str();
        // Read first: an acknowledgement must not claim a later mode than the one that was compared.
        let ModeRow { mode, round, is_closing, .. } = ModeRow::read(conn, id)?;
        // A node's service follows all the time, but gives up the lease for a moment between two jobs.
        let has_follower = Holder::read(conn, id)?.is_some_and(|holder| !holder.is_free())
            || FleetRow::read(conn, id)?.is_some_and(|fleet| Cluster::is_place(&fleet.place));
        let agreement = compare(conn, db, sets, all, has_follower, cancel)?;
        let phase = MigrationRow::read(conn, id)?.map_or(Phase::Filling, |row| row.phase);
        let [waiting, pending] = if has_follower {
            let orphans = sets.iter().map(|set| orphans(conn, set.target.n));
            [orphans.sum::<Result<u64, DbError>>()?, old_values_of(conn, sets)?]
        } else {
            [waiting(conn, id)?, old_writes_of(conn, id)?]
        };
        let quarantined = quarantined(conn, id)?;
        let (replica, others_seen) = called(conn, id)?;
        let [sources_digest, view_digest] = agreement.digests();
        let now = "SELECT strftime('%Y-%m-%dT%H:%M:%fZ', 'now')";
        let own = Ack {
            format: Ack::FORMAT,
            replica: replica.unwrap_or_default(),
            migration: id.to_owned(),
            migration_digest: hex(&migration.digest),
            mode,
            round,
            is_closing,
            verified: phase == Phase::Following && waiting == 0,
            objects: agreement.objects,
            sources_digest,
            view_digest,
            disagreements: agreement.differ,
            undecided: pending + quarantined,
            oldest_client: None,
            readiness: crate::replica::epoch::Readiness::default(),
            dotfill_version: env!("CARGO_PKG_VERSION").to_owned(),
            at: conn.value("read the time", now, [])?,
        };
        let (minimum_client, db) = (migration.minimum_client.clone(), db.display().to_string());
        Ok(Self {
            own,
            minimum_client,
            db,
            others_seen,
            phase,
            waiting,
            pending,
            quarantined,
            agreement,
            view_is_moving: false,
            has_accepted_writes: false,
        })
    }

    /// The facts as a replica's acknowledgement states them, without reading any row.
    pub fn acknowledged(own: Ack, migration: &Migration) -> Self {
        Self {
            own,
            minimum_client: migration.minimum_client.clone(),
            db: "FILE".to_owned(),
            others_seen: true,
            phase: Phase::Following,
            waiting: 0,
            pending: 0,
            quarantined: 0,
            agreement: Agreement::default(),
            view_is_moving: true,
            has_accepted_writes: true,
        }
    }
}

/// Who else has to agree.
#[derive(Clone, Debug)]
pub(super) enum Others {
    /// Nothing was said.
    Unsaid,
    /// The operator says that there is no other replica.
    Alone,
    /// The replicas of a fleet, each with its acknowledgement, if there is one.
    Fleet(Reports),
}

impl Others {
    /// Whether some replica has begun to close the epoch: what its clients write is in the new form alone.
    pub fn is_ahead(&self) -> bool {
        self.acks().any(Ack::is_ahead)
    }

    /// The same, but this replica speaks for itself: what it has acknowledged may be old.
    pub fn beside(mut self, facts: &Facts) -> Self {
        if let Self::Fleet(all) = &mut self {
            for (_, ack) in all.iter_mut().filter(|(one, _)| one.is(&facts.own.replica)) {
                *ack = ack.take().map(|said| facts.own.clone().with_words_of(Some(&said)));
            }
        }
        self
    }

    /// Whether the new form differs from the one that this replica acknowledged last.
    pub fn is_view_moving(&self, facts: &Facts) -> bool {
        let is_own = |ack: &&Ack| ack.replica.eq_ignore_ascii_case(&facts.own.replica);
        self.acks().find(is_own).is_some_and(|ack| ack.view_digest != facts.own.view_digest)
    }

    /// What they have acknowledged.
    pub fn acks(&self) -> impl Iterator<Item = &Ack> {
        let all = match self {
            Self::Fleet(all) => all.as_slice(),
            Self::Unsaid | Self::Alone => &[],
        };
        all.iter().filter_map(|(_, ack)| ack.as_ref())
    }
}

/// Examples behind a count.
fn such_as(examples: &[String]) -> String {
    examples.iter().map(|one| format!("; {one}")).collect()
}

/// The conditions of the step to the mode `to`.
pub(super) fn forward(to: Mode, facts: &Facts, others: &Others) -> Gate {
    let (closes, compacts) = (to == Mode::ReadNewWriteNew, to == Mode::CompactOld);
    // The new form decides already: whatever the old one holds here, others have judged it, or will.
    let joins = !compacts && others.is_ahead();
    let run = format!("`dotfill run {} --db {}`", facts.own.migration, facts.db);
    let (found, waiting, mut gate) = (&facts.agreement, facts.waiting, Gate::default());
    let (objects, differ, examples) =
        (object_count(found.objects), found.differ, such_as(&found.examples));
    let (evidence, remedy) = match facts.phase {
        Phase::Following => (format!("verified over {objects}"), String::new()),
        Phase::Closed => (
            "it is closed".to_owned(),
            "a closed migration is no longer followed: `dotfill forget` it, and run it again \
             without --close"
                .to_owned(),
        ),
        phase => (format!("it is {phase}"), format!("{run} fills and verifies it")),
    };
    gate.check("verified", facts.phase == Phase::Following, evidence, remedy);
    let evidence = counted(waiting, "object is dirty or an orphan", "objects are dirty or orphans");
    gate.check("no-dirty-rows", waiting == 0, evidence, format!("{run} derives them"));
    if !compacts {
        let equal = match differ {
            0 => format!("old and new view are equal over {objects}"),
            n if joins => {
                counted(n, "object differs", "objects differ")
                    + "; others have closed the epoch: the new form decides"
            }
            n => format!("{n} of {objects} differ"),
        };
        let flaws = match found.flaws {
            0 => String::new(),
            n => format!(", {} left out", counted(n, "malformed element", "malformed elements")),
        };
        let remedy = format!(
            "{run} derives dirty objects; what still differs was written to one form only: write it \
             to the other one too"
        );
        gate.check("views-agree", differ == 0 || joins, equal + &flaws + &examples, remedy);
    }
    if closes && !joins {
        let remedy = "add the missing elements to the form that lacks them; an object that agrees again \
             is no longer listed";
        let evidence = counted(differ, "object disagrees", "objects disagree") + &examples;
        gate.check("no-disagreements", differ == 0, evidence, remedy);
    }
    if (closes && !joins) || compacts {
        gate.nothing_undecided(facts);
    }
    let name_it = "name the fleet's folder with --fleet DIR";
    let (holds, evidence, remedy) = match others {
        Others::Fleet(acks) => {
            fleet(&mut gate, to, facts, acks, joins);
            return gate;
        }
        Others::Unsaid => {
            let or = ", or say --alone if this database has no other replica";
            (false, "the other replicas are not named", name_it.to_owned() + or)
        }
        Others::Alone => {
            let evidence = match (facts.others_seen, compacts) {
                (true, _) => "another site of cr-sqlite has written here, so it is not alone",
                (false, true) => {
                    "removing the old form needs acknowledgements, at least this replica's own"
                }
                (false, false) => "the operator says that there is no other replica",
            };
            (!facts.others_seen && !compacts, evidence, name_it.to_owned())
        }
    };
    gate.check("fleet-acknowledged", holds, evidence, remedy);
    gate
}

/// Whether this replica is one of the fleet.
fn listed(gate: &mut Gate, facts: &Facts, acks: &Reports) {
    let (total, Ack { migration: id, replica, .. }) = (acks.len(), &facts.own);
    if replica.is_empty() {
        let evidence = "a plain database has no id of its own, and has not been given a name";
        let give = format!("`dotfill ack {id} --db {} --fleet DIR --replica NAME`", facts.db);
        gate.check("listed", false, evidence, Remedy::Ack(format!("{give} gives it one")));
        return;
    }
    let is_listed = acks.iter().any(|(one, _)| one.is(replica));
    let evidence = if is_listed {
        format!("this replica, {replica}, is one of {total} required")
    } else {
        format!("this replica, {replica}, is not in the fleet's list")
    };
    gate.check("listed", is_listed, evidence, "add it to fleet.toml, or name the right folder");
}

/// Why a replica has clients that are too old, or may have.
fn old_clients(ack: &Ack, minimum: &str) -> Option<String> {
    let Some(oldest) = &ack.oldest_client else {
        return Some("does not say which client is its oldest".to_owned());
    };
    match (version(oldest), version(minimum)) {
        (Ok(oldest), Ok(minimum)) if oldest >= minimum => None,
        (Ok(_), Ok(_)) => Some(format!("still has clients at {oldest}, below {minimum}")),
        (Err(problem), _) | (_, Err(problem)) => Some(format!("says {problem}")),
    }
}

/// Whether the forms that the replicas hold go together.
fn same_data(gate: &mut Gate, closes: bool, facts: &Facts, acks: &Reports, joins: bool) {
    let (own, id, db) = (&facts.own, &facts.own.migration, &facts.db);
    let holds_other = |ack: &Ack| ack.sources_digest != own.sources_digest;
    let has_compacted = |ack: &Ack| closes && ack.mode == Mode::CompactOld;
    // In a closed epoch applications write the new form alone. Digests of different moments then prove nothing,
    // and each replica checks for itself that no element of the old form is lost.
    let is_in_flight = |ack: &Ack| {
        let is_moving = facts.view_is_moving || ack.mode == Mode::CompactOld;
        own.is_ahead() && is_moving && facts.agreement.unaccounted == 0
    };
    let known = || acks.iter().filter_map(|(_, ack)| ack.as_ref());
    let alike = match known().filter(|ack| holds_other(ack)).count() {
        0 => "hold the same data".to_owned(),
        n => format!("do not contradict this one; the old form of {n} is in flight"),
    };
    let remedy = if known().any(has_compacted) {
        Remedy::Other(format!(
            "`dotfill export {id} --deltas DIR` there, then `dotfill apply DIR --db {db}` here, which \
             brings this replica to where the others are"
        ))
    } else {
        Remedy::Ack(format!(
            "let the replicas merge, then run `dotfill ack {id} --db FILE --fleet DIR` there; `dotfill \
             verify --against` finds what differs"
        ))
    };
    gate.each(acks, "same-data", &alike, remedy, &|ack| {
        let problem = match ack? {
            ack if has_compacted(ack) => {
                "has removed the old form, so this replica cannot derive from it"
            }
            ack if holds_other(ack) && closes && ack.has_closed() && !facts.has_accepted_writes => {
                "has closed the epoch with another old form than this one"
            }
            ack if holds_other(ack) || joins || is_in_flight(ack) => return None,
            ack if ack.view_digest != own.view_digest => {
                "has the same old form and shows another new one"
            }
            _ => return None,
        };
        Some(problem.to_owned())
    });
}

/// Refuses a step beside a release up to 2026-12.6 where its rules differ: it gives recreated objects other dots, and
/// leaves a cohort out of the digest by which the epoch is closed.
fn same_rules(gate: &mut Gate, to: Mode, found: &Agreement, acks: &Reports) {
    let objects = if found.recreated > 0 {
        "objects that were deleted and created again"
    } else if found.left_out > 0 && to == Mode::ReadNewWriteNew {
        "objects that entered the epoch first"
    } else {
        return;
    };
    let well = "run release 2026-12.7 or later";
    let remedy = "upgrade dotfill there to 2026-12.7 or later, then repeat `dotfill run` and \
                  `dotfill ack` there";
    gate.each(acks, "same-rules", well, Remedy::Ack(remedy.to_owned()), &|ack| {
        let theirs = &ack?.dotfill_version;
        ack?.predates_lives().then(|| {
            format!(
                "runs dotfill {theirs} (2026-12.6 or earlier), which has other rules for {objects}"
            )
        })
    });
}

/// The conditions that the replicas of a fleet have to meet, by their acknowledgements.
fn fleet(gate: &mut Gate, to: Mode, facts: &Facts, acks: &Reports, joins: bool) {
    let Ack { migration: id, mode, migration_digest, .. } = &facts.own;
    let ack = |flags: &str| format!("run `dotfill ack {id} --db FILE --fleet DIR{flags}` there");
    listed(gate, facts, acks);
    let well = format!("have acknowledged {mode}");
    let remedy = format!("bring it to {mode}; {}", ack(""));
    gate.each(acks, "acknowledged", &well, Remedy::Ack(remedy), &|ack| match ack {
        None => Some("has not acknowledged".to_owned()),
        Some(ack) if ack.mode == *mode || ack.mode.is_after(*mode) => None,
        Some(ack) => Some(format!("has acknowledged {} only", ack.mode)),
    });
    let remedy = "give every replica the same file; a changed one needs an id of its own";
    gate.each(acks, "same-migration", "acknowledge this migration file", remedy, &|ack| {
        let is_other = ack?.migration_digest != *migration_digest;
        is_other.then(|| "follows another migration file under that id".to_owned())
    });
    same_rules(gate, to, &facts.agreement, acks);
    same_data(gate, to == Mode::ReadNewWriteNew, facts, acks, joins);
    let well = "are verified, agree, and have nothing undecided";
    let remedy =
        format!("`dotfill run {id} --db FILE` there, correct what it names, then {}", ack(""));
    gate.each(acks, "replicas-ready", well, Remedy::Ack(remedy), &|ack| match ack? {
        ack if !ack.verified => Some("is not verified".to_owned()),
        _ if joins => None,
        ack if ack.undecided > 0 => {
            Some(format!("has {} undecided", counted(ack.undecided, "old write", "old writes")))
        }
        ack if ack.disagreements == 0 || ack.is_ahead() => None,
        ack => Some(format!("has {} whose forms differ", object_count(ack.disagreements))),
    });
    if !matches!(to, Mode::ReadNewWriteNew | Mode::CompactOld) {
        return;
    }
    if let Some(minimum) = &facts.minimum_client {
        let well = format!("have seen no client older than {minimum}");
        let remedy = format!("upgrade the clients there, then {}", ack(" --oldest-client VERSION"));
        gate.each(acks, "clients", &well, Remedy::Ack(remedy), &|ack| old_clients(ack?, minimum));
    } else {
        gate.check("clients", true, "the migration names no minimum_client", "");
    }
    if to == Mode::CompactOld {
        let remedy = format!(
            "`dotfill run {id} --db FILE` there detects that, once all replicas refuse old writes"
        );
        gate.each(acks, "epoch-closed", "have found the epoch closed everywhere", remedy, &|ack| {
            ack?.is_closing
                .then(|| "is still waiting for the other replicas to refuse old writes".to_owned())
        });
        let remedy = format!("once they are true, {}, with the flags that are missing", ack(""));
        let well = "state all five conditions";
        gate.each(acks, "ready-for-compaction", well, Remedy::Ack(remedy), &|ack| {
            let missing = ack?.readiness.missing();
            (!missing.is_empty()).then(|| format!("does not state {}", missing.join(" ")))
        });
    }
}

/// What the way back depends on, for a replica on which these objects refuse old writes.
pub(super) fn back(closed: ClosedObjects, facts: &Facts, others: &Reports) -> Gate {
    let Agreement { removed, added, examples, .. } = &facts.agreement;
    let (examples, mut gate) = (such_as(examples), Gate::default());
    // If old writes are refused, what differs can be corrected in the new form only.
    let [removes, adds] = match closed {
        ClosedObjects::None => [
            "take the elements out of the old form too, or add them again to the new one",
            "write the elements to the old form too, or remove them from the new one",
        ],
        ClosedObjects::Cohort => [
            "add the elements again to the new form, or return the other objects to \
             read-new-write-both with --keep-guards",
            "remove the elements from the new form, or return the other objects to \
             read-new-write-both with --keep-guards",
        ],
        ClosedObjects::All => [
            "add the elements again to the new form; writes of the old one are refused",
            "remove the elements from the new form; writes of the old one are refused",
        ],
    };
    let hold = counted(*removed, "object holds", "objects hold");
    let evidence = format!("{hold} removes that the old form cannot express{examples}");
    gate.check("removes-expressed", *removed == 0, evidence, removes);
    let show = counted(*added, "object shows", "objects show");
    let evidence = format!("{show} elements that the old form lacks{examples}");
    gate.check("adds-expressed", *added == 0, evidence, adds);
    if closed == ClosedObjects::All {
        gate.nothing_undecided(facts);
    }
    if !others.is_empty() {
        let remedy = "write it again from the new form there, or go forward";
        gate.each(others, "old-form-kept", "have the old form still", remedy, &|ack| {
            (ack?.mode == Mode::CompactOld).then(|| "has removed the old form".to_owned())
        });
    }
    gate
}

/// The numbers of a version such as `4.8.0` or `v4.8`, by which it is ordered: 4.8 and 4.8.0 are
/// the same. Anything else, such as `4.8.0-rc.1`, is refused: whether it is older than `4.8.0` is
/// for people to say.
pub fn version(text: &str) -> Result<Vec<u64>, String> {
    let trimmed = text.trim();
    let number = |part: &str| {
        let digits = part.bytes().all(|byte| byte.is_ascii_digit());
        part.parse::<u64>().ok().filter(|_| digits)
    };
    let numbers = trimmed.strip_prefix('v').unwrap_or(trimmed).split('.').map(number);
    let mut numbers = numbers.collect::<Option<Vec<u64>>>().ok_or_else(|| {
        format!(
            "{text:?} is not a version; write whole numbers with dots between them, such as 4.8.0"
        )
    })?;
    while numbers.last() == Some(&0) {
        numbers.pop();
    }
    Ok(numbers)
}

/// Objects and values that wait to be written, of all changes.
pub(crate) fn waiting(conn: &Connection, id: &str) -> Result<u64, DbError> {
    let waiting = |change: &ChangeRow| Ok(orphans(conn, change.n)? + rows_dirty(conn, change.n)?);
    ChangeRow::of(conn, id)?.iter().map(waiting).sum()
}

/// Refusals of a migration that wait, and meet a condition.
fn refusals(conn: &Connection, id: &str, condition: &str) -> Result<u64, DbError> {
    if !state::knows_quarantine(conn)? {
        return Ok(0);
    }
    let sql = format!(
        "SELECT count(*) FROM _dotfill_quarantine WHERE status = 'waiting' AND migration = ?1 \
         AND {condition}"
    );
    conn.value("count the quarantine", &sql, [id])
}

/// Old writes of a migration that nobody has decided: noted, or held under `quarantine`.
pub fn undecided(conn: &Connection, id: &str) -> Result<u64, DbError> {
    let held = format!(
        "source = 'write' AND reason = '{NEW_ELEMENT}' \
         AND json_extract(detail, '$.policy') = 'quarantine'"
    );
    Ok(refusals(conn, id, &held)? + old_writes_of(conn, id)?)
}

/// Refusals that wait for an operator. A write that brought nothing is listed, and asks for
/// nothing.
pub(super) fn quarantined(conn: &Connection, id: &str) -> Result<u64, DbError> {
    let nothing = format!("source = 'write' AND reason IN ('{NOTHING_NEW}', '{REMOVED_ELEMENT}')");
    refusals(conn, id, &format!("NOT ({nothing})"))
}

/// How this replica is called, and whether another one has written here: by the name of its node in a cluster, by
/// cr-sqlite's site id, or as `ack` was told.
pub(super) fn called(conn: &Connection, id: &str) -> Result<(Option<String>, bool), DbError> {
    let (site, others_seen) = site(conn, id)?;
    let fleet = FleetRow::read(conn, id)?;
    let is_node = fleet.as_ref().is_some_and(|fleet| Cluster::is_place(&fleet.place));
    let named = fleet.map(|fleet| fleet.replica);
    Ok((if is_node { named } else { site.or(named) }, others_seen))
}

/// The site id of this database, and whether another one has written here.
pub fn site(conn: &Connection, id: &str) -> Result<(Option<String>, bool), DbError> {
    if !environment(conn)?.crsqlite {
        return Ok((None, false));
    }
    let sites = "SELECT ordinal, site_id FROM crsql_site_id";
    let sites: Vec<(i64, Option<Vec<u8>>)> =
        conn.all("read the sites of cr-sqlite", sites, [], |row| Ok((row.get(0)?, row.get(1)?)))?;
    let ours = Publisher::ordinals(conn, id)?;
    let others = sites.iter().any(|(ordinal, _)| *ordinal != 0 && !ours.contains(ordinal));
    let local = sites.into_iter().find(|(ordinal, _)| *ordinal == 0).and_then(|(_, site)| site);
    Ok((local.as_deref().map(hex), others))
}
