//! The one rule for statements that lock the application out of a table: adding and dropping constraints, and
//! creating and attaching the index of a partitioned table.
//!
//! Writers queue behind a request for such a lock, so the request must not wait behind a long transaction.
//! 1. [`await_idle`] waits, without a lock, until the transactions that use the tables have ended.
//! 2. The statement takes `SHARE UPDATE EXCLUSIVE`, which blocks no reader or writer. Waiting for it longer
//!    than `deadlock_timeout` makes autovacuum give way.
//! 3. For a second, it asks for its locks with `NOWAIT`, which never queues.
//! 4. If transactions overlap so that the tables are never free, and every one of them was short, it waits
//!    for those that are open, 0.5 s at most in all.
//!
//! Steps 2 to 4 are one statement, so a suspended caller cannot prolong them.

use std::time::{Duration, Instant};

use serde::Deserialize;

use super::deadlock::Deadlock;
use super::postgres::{ADVISORY_WAITER, DETAILED, literal};
use super::step::{Step, StepKind};
use super::{Fault, Nature, Session};
use crate::db::quote;

/// How long [`await_idle`] gives open transactions to end, and the time between its looks.
const IDLE_MAX: Duration = Duration::from_secs(1);
const IDLE_LOOK_EVERY: Duration = Duration::from_millis(50);
/// How long the build lock is kept after step 4 has failed, so that callers do not take turns at it.
const PAUSE_AFTER_QUEUE: Duration = Duration::from_secs(4);

/// The `statement_timeout` of a brief statement: its own work, and the waits for autovacuum.
pub(super) const TIMEOUT: &str =
    "(SELECT least(10000 + 4 * setting::bigint, 3600000)::text FROM pg_settings
      WHERE name = 'deadlock_timeout')";

/// The locks `l` of other transactions that conflict with the claims `{shared}` and `{exclusive}`.
const CONFLICTS: &str = "l.locktype = 'relation' AND l.granted
  AND l.pid IS DISTINCT FROM pg_backend_pid()
  AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database())
  AND l.mode <> 'SIReadLock' AND (l.relation = ANY ({exclusive})
    OR l.relation = ANY ({shared}) AND l.mode NOT IN ('AccessShareLock', 'RowShareLock'))";

/// Steps 2 to 4. `LOCK` takes neither indexes, nor foreign tables, nor tables that the role may only refer
/// to: the statements lock those themselves, with the least `lock_timeout` until step 4. A wait for two
/// unrelated tables ends before the server could take a writer for the victim of a deadlock.
const ATTEMPTS: &str = "
  deadlock_ms CONSTANT bigint := (SELECT setting FROM pg_settings WHERE name = 'deadlock_timeout');
  tables CONSTANT regclass[] := ARRAY(SELECT c.oid FROM unnest(claimed) WITH ORDINALITY u(id, n)
    JOIN pg_class c ON c.oid = u.id WHERE c.relkind IN ('r', 'p')
      AND has_table_privilege(c.oid, 'UPDATE, DELETE, TRUNCATE') ORDER BY n);
  one regclass; statement text; holders text[]; next_look timestamptz; late timestamptz; looks int := 0;
BEGIN
  PERFORM set_config('lock_timeout', least(deadlock_ms + 2000, 3600000)::text, true);
  FOREACH one IN ARRAY tables LOOP
    EXECUTE format('LOCK TABLE ONLY %s IN SHARE UPDATE EXCLUSIVE MODE', one);
  END LOOP;
  IF ({is_unchanged}) IS NOT TRUE THEN
    RAISE object_in_use USING MESSAGE = 'another session has changed the partitions';
  END IF;
  LOOP
    late := clock_timestamp() + interval '1ms' * CASE WHEN looks < 3 THEN 0
      WHEN has_two_roots THEN least(500, 0.8 * deadlock_ms) ELSE 500 END;
    BEGIN
      FOREACH one IN ARRAY tables LOOP
        CONTINUE WHEN one <> ALL (shared) AND one <> ALL (exclusive);
        {set_timeout}
        EXECUTE format('LOCK TABLE ONLY %s IN %s EXCLUSIVE MODE %s', one,
          CASE WHEN one = ANY (exclusive) THEN 'ACCESS' ELSE 'SHARE ROW' END,
          CASE WHEN looks < 3 THEN 'NOWAIT' END);
      END LOOP;
      FOREACH statement IN ARRAY statements LOOP
        {set_timeout}
        EXECUTE statement;
      END LOOP;
      RETURN;
    EXCEPTION WHEN lock_not_available THEN
      IF looks = 3 THEN RAISE; END IF;
    END;
    PERFORM pg_sleep(0.01);
    CONTINUE WHEN clock_timestamp() < next_look;
    IF holders && {holders} THEN
      RAISE object_in_use USING MESSAGE = 'another session has a lock on the table';
    END IF;
    holders := {holders};
    next_look := clock_timestamp() + interval '500ms';
    looks := looks + 1;
  END LOOP;
END";

/// A table or an index that a statement locks, by its OID.
#[derive(Clone, PartialEq)]
pub(super) struct Claim(pub String, pub Blocks);

/// Whom a lock keeps out.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Blocks {
    /// Only autovacuum, which locks the table's indexes too.
    Vacuum,
    Writers,
    Everyone,
}

/// Statements that read no rows, as one transaction.
#[derive(Default)]
pub(super) struct Brief {
    /// What they do, for messages.
    pub doing: &'static str,
    pub statements: Vec<String>,
    /// In the order in which writers lock them: a parent before its partitions.
    pub claims: Vec<Claim>,
    /// Whether the claims are on two tables of which neither is a partition of the other.
    pub has_two_roots: bool,
    /// An SQL condition, without which the statements would read rows while they hold their locks.
    pub is_unchanged: Option<String>,
}

impl Brief {
    /// The step for the table with this OID.
    pub fn into_step(self, table: &str) -> Step {
        let Self { doing, statements, claims, has_two_roots, is_unchanged } = self;
        let conflicts = CONFLICTS.replace("{shared}", "shared").replace("{exclusive}", "exclusive");
        let holders = format!("ARRAY(SELECT virtualtransaction FROM pg_locks l WHERE {conflicts})");
        let set_timeout = "PERFORM set_config('lock_timeout',
          greatest(1, 1000 * extract(epoch FROM late - clock_timestamp()))::int::text, true);";
        let attempts = ATTEMPTS
            .replace("{holders}", &holders)
            .replace("{set_timeout}", set_timeout)
            .replace("{is_unchanged}", is_unchanged.as_deref().unwrap_or("true"));
        let body = format!(
            "DECLARE statements CONSTANT text[] := ARRAY[{}];
  claimed CONSTANT oid[] := {}; shared CONSTANT oid[] := {}; exclusive CONSTANT oid[] := {};
  has_two_roots CONSTANT bool := {has_two_roots};{attempts}",
            quote::list(statements.iter().map(|statement| literal(statement))),
            oids(claims.iter().map(|claim| claim.0.as_str())),
            claimed(&claims, Blocks::Writers),
            claimed(&claims, Blocks::Everyone),
        );
        Step::new(StepKind::Brief(claims), table, format!("/* {doing} */ DO {}", literal(&body)))
    }
}

/// An SQL array of OIDs.
pub(super) fn oids<'a>(oids: impl Iterator<Item = &'a str>) -> String {
    format!("'{{{}}}'::oid[]", oids.collect::<Vec<_>>().join(","))
}

fn claimed(claims: &[Claim], blocks: Blocks) -> String {
    oids(claims.iter().filter(|claim| claim.1 == blocks).map(|claim| claim.0.as_str()))
}

/// Waits, without taking a lock, until the transactions that now conflict with `claims` have ended. If one of
/// them lasts, the fault names it.
pub(super) fn await_idle(
    session: &Session,
    claims: &[Claim],
    deadlock: &Deadlock<'_>,
    may_continue: &mut dyn FnMut() -> bool,
) -> Result<(), Fault> {
    #[derive(Deserialize)]
    struct Holder {
        id: String,
        who: String,
        advisory_waiter: Option<String>,
    }
    let conflicts = CONFLICTS
        .replace("{shared}", &claimed(claims, Blocks::Writers))
        .replace("{exclusive}", &claimed(claims, Blocks::Everyone));
    let sql = format!(
        "/* look for open transactions */ SELECT l.virtualtransaction AS id, {DETAILED} AS who,
           {ADVISORY_WAITER} AS advisory_waiter
         FROM pg_locks l LEFT JOIN pg_stat_activity a ON a.pid = l.pid
         WHERE {conflicts} AND (l.pid IS NULL OR a.usesysid IS NOT NULL) ORDER BY l.pid"
    );
    let holders = || session.ask::<Holder>(&sql, &[]);
    let (mut lasting, began) = (holders()?, Instant::now());
    while let Some(Holder { who, .. }) = lasting.first() {
        if began.elapsed() >= IDLE_MAX || !may_continue() {
            deadlock.observe(lasting.iter().find_map(|holder| holder.advisory_waiter.clone()));
            return Err(Fault::new(Nature::Queued, format!("{who} has a lock on the table")));
        }
        std::thread::sleep(IDLE_LOOK_EVERY);
        let now = holders()?;
        lasting.retain(|old| now.iter().any(|holder| holder.id == old.id));
    }
    Ok(())
}

/// What the failure of a brief statement means. Pauses first if writers may have waited for it.
pub(super) fn judge(fault: Fault, may_continue: &mut dyn FnMut() -> bool) -> Fault {
    let began = Instant::now();
    while fault.is("55P03") && began.elapsed() < PAUSE_AFTER_QUEUE && may_continue() {
        std::thread::sleep(IDLE_LOOK_EVERY);
    }
    match fault.nature {
        _ if fault.is_busy() || fault.is("55006") || fault.is("40P01") => Fault::queued(),
        Nature::Data => Fault { nature: Nature::Definition, ..fault },
        _ => fault,
    }
}
