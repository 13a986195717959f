//! The SQL that only `PostgreSQL` has: its catalog, its locks, and temporary copies.
//!
//! # One build per table
//! The build lock is an advisory lock named after the table. A concurrent build waits for every older
//! snapshot, including that of a CREATE or DROP that is queued for the table's lock, so two of them would
//! deadlock. Therefore a table has one build at a time, across migrations, and none while any session holds
//! or awaits a lock that a build would wait for. A waiting caller closes its connection and polls.
//!
//! The session that builds also holds the lock. If our process dies, the server continues the build, and the
//! lock stays taken until it ends. If our process is suspended between two statements, the server ends its
//! idle session after 30 s (`PostgreSQL` 14 and later).
//!
//! # Which indexes are removed
//! One that is INVALID and has the wanted definition, while no other session holds the table lock that a
//! build or a REINDEX needs. Such an index never becomes valid, and its name blocks a new build.

use std::time::{Duration, Instant};

use serde::Deserialize;

use super::table::Table;
use super::{Fault, Nature, Session};
use crate::db::quote;
use crate::job::monitor::IndexProgress;

/// How long [`await_idle`] gives open transactions to end, and the time between its looks.
const IDLE_MAX: Duration = Duration::from_secs(1);
const IDLE_LOOK_EVERY: Duration = Duration::from_millis(50);

/// The settings for short queries, which override those of the server, the database and the role. The join
/// skips settings that this version does not have.
pub(super) const LOOK: &str = "/* configure the session */ SELECT set_config(name, value, false)
  FROM pg_settings JOIN (VALUES ('statement_timeout', '10s'), ('lock_timeout', '2s'),
    ('idle_session_timeout', '0'), ('default_transaction_read_only', 'off')) AS w(name, value)
    USING (name)";

/// The settings for a build. Timeouts that suit an application would break every build and leave an INVALID
/// index. The build continues when our process dies (`client_connection_check_interval`), but an idle
/// session loses the build lock when its process is suspended or its machine is gone.
const BUILD: &str = "/* configure the session for a build */ SELECT set_config(name, value, false)
  FROM pg_settings JOIN (VALUES ('transaction_timeout', '0'),
    ('idle_in_transaction_session_timeout', '0'), ('client_connection_check_interval', '0'),
    ('idle_session_timeout', '30s'), ('tcp_keepalives_idle', '20'), ('tcp_keepalives_interval', '5'),
    ('tcp_keepalives_count', '3')) AS w(name, value) USING (name)";

/// The table named `$1`, or else `$2`; `$3` is the name of an index to create. `forbidden` is the privilege
/// error that a build would get, perhaps after hours; `problem` is why the change is impossible.
pub(super) const TABLE: &str = "/* look for the table */ SELECT c.oid::text, n.nspname AS schema,
    current_database() AS database, c.relname AS name,
    pg_get_userbyid(c.relowner) AS owner, pg_get_partkeydef(c.oid) AS partitioned_by,
    CASE WHEN NOT pg_has_role(c.relowner, 'USAGE') THEN 'must be owner of table '
           || c.relname || ' (' || pg_get_userbyid(c.relowner) || ', or a member of it)'
         WHEN NOT has_schema_privilege(n.oid, 'CREATE') THEN 'permission denied for schema '
           || n.nspname || '; GRANT CREATE ON SCHEMA allows it' END AS forbidden,
    CASE WHEN c.relkind NOT IN ('r', 'p', 'm') THEN c.relname || CASE c.relkind WHEN 'v' THEN ' is a view'
        WHEN 'f' THEN ' is a foreign table' ELSE ' is not a table' END || '; name an ordinary table'
      ELSE (SELECT CASE WHEN o.relkind IN ('i', 'I')
              THEN 'another table of the schema has an index of this name'
              WHEN o.relkind IN ('r', 'p') THEN 'a table of the schema has this name'
              ELSE 'a view, sequence or type of the schema has this name' END
     FROM pg_class o LEFT JOIN pg_index i ON i.indexrelid = o.oid
     WHERE o.relnamespace = n.oid AND o.relname = $3 AND i.indrelid IS DISTINCT FROM c.oid)
      END AS problem,
    to_regclass(quote_ident(n.nspname) || '._dotfill_ensure') IS NOT NULL AS has_verdicts
  FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
  WHERE c.oid = coalesce(to_regclass($1), to_regclass($2))";

/// Describes the missing table `$1`, and names tables that differ from it only in schema or case. `found`:
/// one of those is on the search path. `CockroachDB` runs this query too.
pub(super) const MISSING: &str = "/* look for similar names */ SELECT 'there is no table \"' || $1
      || '\" on the search path' || coalesce(' (there is '
      || string_agg(n.nspname || '.' || c.relname, ', ') || ')', '') AS problem,
    coalesce(bool_or(c.relname <> w.name AND pg_table_is_visible(c.oid)), false) AS found
  FROM (SELECT regexp_replace($1, '^.*[.]', '') AS name) w JOIN pg_class c
      ON lower(c.relname) = lower(w.name) AND c.relkind IN ('r', 'p', 'm')
    JOIN pg_namespace n ON n.oid = c.relnamespace AND n.nspname !~ '^pg_'";

/// The table `$1` and its partitions, each with its indexes. Parents come before their partitions.
/// Tables that only inherit are no partitions. `parts` is what an index is, in the server's words;
/// storage parameters, the tablespace and comments are no part of it: they are the operator's.
/// `indnullsnotdistinct` exists since 15; by way of JSON it may be absent. Indexes that belong to one
/// that is not valid, or to another one of the table than `$2`, cannot become parts of ours.
///
/// The rows come from a snapshot, but the server prints an index as it is now: as NULL if it was dropped
/// since. Such an index is left out. `statement` is asked for last, and once (`OFFSET 0`): if it is there,
/// the index was there for all of `parts`.
pub(super) const TREE: &str = "/* read the indexes */ WITH RECURSIVE tree(oid, level) AS (
    SELECT to_regclass($1)::oid, 0 UNION ALL SELECT i.inhrelid, level + 1
    FROM tree t JOIN pg_class p ON p.oid = t.oid AND p.relkind = 'p'
      JOIN pg_inherits i ON i.inhparent = t.oid)
  SELECT t.oid::text, c.relkind::text AS kind, n.nspname AS schema, c.relname AS name,
    coalesce((SELECT json_agg(x) FROM (
      SELECT r.relname AS name, i.indisvalid AND i.indisready AND i.indislive AS whole,
        coalesce(pg_partition_root(i.indexrelid) <> i.indexrelid, false) AS attached,
        (SELECT conname FROM pg_constraint WHERE conindid = i.indexrelid
           AND contype IN ('p', 'u', 'x')) AS constraint,
        i.indnkeyatts AS terms,
        ARRAY[CASE WHEN i.indisexclusion THEN 'an exclusion constraint'
            WHEN NOT i.indisunique THEN 'not unique' WHEN NOT i.indimmediate THEN 'unique, deferrable'
            WHEN (to_jsonb(i) ->> 'indnullsnotdistinct')::bool THEN 'unique, NULLs not distinct'
            ELSE 'unique' END,
          a.amname::text,
          (SELECT '(' || string_agg(pg_get_indexdef(i.indexrelid, k, false)
               || CASE i.indoption[k - 1] & 3 WHEN 1 THEN ' DESC NULLS LAST' WHEN 2 THEN ' NULLS FIRST'
                  WHEN 3 THEN ' DESC' ELSE '' END, ', ' ORDER BY k) || ')'
             FROM generate_series(1, i.indnkeyatts::int) k),
          coalesce((SELECT '(' || string_agg(pg_get_indexdef(i.indexrelid, k, false), ', ' ORDER BY k)
               || ')' FROM generate_series(i.indnkeyatts + 1, i.indnatts::int) k), 'nothing'),
          coalesce(pg_get_expr(i.indpred, i.indrelid), 'none'),
          i.indclass::text, i.indcollation::text] AS parts,
        pg_get_indexdef(i.indexrelid) AS statement
      FROM pg_index i JOIN pg_class r ON r.oid = i.indexrelid JOIN pg_am a ON a.oid = r.relam
      WHERE i.indrelid = t.oid AND NOT EXISTS (
        SELECT FROM pg_index o JOIN pg_class oc ON oc.oid = o.indexrelid
        WHERE o.indexrelid = pg_partition_root(i.indexrelid) AND o.indexrelid <> i.indexrelid
          AND CASE WHEN o.indrelid = to_regclass($1) THEN oc.relname <> $2 ELSE NOT o.indisvalid END)
      OFFSET 0) x WHERE statement IS NOT NULL), '[]') AS indexes
  FROM tree t JOIN pg_class c ON c.oid = t.oid JOIN pg_namespace n ON n.oid = c.relnamespace
  ORDER BY level, 3, 4";

/// `pid 4711 (dotfill owner-index web-3:12)`, of `a`, a row of `pg_stat_activity`.
const BRIEF: &str =
    "'pid ' || a.pid || coalesce(' (' || nullif(a.application_name, '') || ')', '')";

/// `pid 4711 (psql, user app, idle in transaction since 2026-11-21 12:03:11 UTC: UPDATE ..)`.
const DETAILED: &str = "CASE WHEN a.pid IS NULL
    THEN 'a prepared transaction (pg_prepared_xacts lists them)'
    ELSE 'pid ' || a.pid || ' (' || concat_ws(', ', nullif(a.application_name, ''),
      nullif(a.backend_type, 'client backend'), 'user ' || a.usename,
      coalesce(a.state || to_char(coalesce(a.xact_start, a.query_start) AT TIME ZONE 'UTC',
          '\" since \"YYYY-MM-DD HH24:MI:SS\" UTC: \"')
          || left(regexp_replace(a.query, '\\s+', ' ', 'g'), 120),
        'what it does is hidden from this role; GRANT pg_read_all_stats shows it')) || ')' END";

/// Who has a lock on the tables `$1` and `$2` that a build has to wait for, or the build lock of `$1`;
/// ourselves and the server's own processes apart (autovacuum gives way to whoever waits). Sessions
/// that only wait for such a lock count too: each holds a snapshot, for which a build waits. `queued`:
/// it waits for a lock on a table that somebody else has, and not for transactions to end, as a build
/// does for most of its time. `progress` is that of a build of index `$3`, and what it waits for.
/// Counters of an earlier phase stay as they are; the phase says which count.
const BLOCKER: &str = "/* look for other builds */ SELECT
    CASE WHEN l.locktype = 'advisory' THEN {brief} || ' has the build lock'
         WHEN x.relname = $3 THEN {brief} || ' builds it'
         ELSE {detailed} || ' has or wants a lock on the table' END AS who,
    EXISTS (SELECT FROM pg_locks WHERE pid = l.pid AND locktype = 'relation' AND NOT granted)
      AND EXISTS (SELECT FROM unnest(pg_blocking_pids(l.pid)) b LEFT JOIN pg_stat_activity o
        ON o.pid = b WHERE b = 0 OR o.usesysid IS NOT NULL) AS queued,
    CASE WHEN p.pid IS NOT NULL OR cardinality(pg_blocking_pids(l.pid)) > 0 THEN json_build_object(
      'index', $3, 'by', {brief}, 'phase', coalesce(p.phase || CASE
        WHEN c.relispartition THEN ' of ' || c.oid::regclass ELSE '' END, 'waiting to begin'),
      'done', coalesce(CASE WHEN p.phase LIKE 'waiting%' THEN p.lockers_done
        WHEN p.phase LIKE '%scanning%' THEN p.blocks_done ELSE p.tuples_done END, 0),
      'total', coalesce(CASE WHEN p.phase LIKE 'waiting%' THEN p.lockers_total
        WHEN p.phase LIKE '%scanning%' THEN p.blocks_total ELSE p.tuples_total END, 0),
      'unit', CASE WHEN p.phase LIKE 'waiting%' THEN 'transactions'
        WHEN p.phase LIKE '%scanning%' THEN 'blocks' ELSE 'rows' END,
      'waits', (SELECT string_agg({detailed}, ', and ')
        FROM (SELECT DISTINCT unnest(pg_blocking_pids(l.pid)) AS pid LIMIT 3) b
          LEFT JOIN pg_stat_activity a ON a.pid = b.pid)) END AS progress
  FROM pg_locks l LEFT JOIN pg_stat_activity a ON a.pid = l.pid
    LEFT JOIN pg_stat_progress_create_index p ON p.pid = l.pid
    LEFT JOIN pg_class x ON x.oid = p.index_relid LEFT JOIN pg_class c ON c.oid = p.relid
  WHERE l.pid IS DISTINCT FROM pg_backend_pid() AND (l.pid IS NULL OR a.usesysid IS NOT NULL)
    AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database())
    AND (l.locktype = 'relation' AND l.relation IN ($1::oid, $2::oid) AND l.mode IN (
           'ShareUpdateExclusiveLock', 'ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock',
           'AccessExclusiveLock')
      OR l.locktype = 'advisory' AND l.granted AND l.objsubid = 1 AND l.classid = 1685025894
         AND l.objid = $1::oid)
  ORDER BY l.locktype = 'advisory' DESC, x.relname = $3 DESC NULLS LAST, p.pid IS NULL, l.pid
  LIMIT 1";

/// The transactions that hold a lock on one of the tables `$1`; those that only read count if `$2` is true.
const HOLDERS: &str = "/* look for open transactions */ SELECT l.virtualtransaction AS id,
    {detailed} AS who
  FROM pg_locks l LEFT JOIN pg_stat_activity a ON a.pid = l.pid
  WHERE l.locktype = 'relation' AND l.granted AND l.relation = ANY (string_to_array($1, ',')::oid[])
    AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database())
    AND l.pid IS DISTINCT FROM pg_backend_pid() AND (l.pid IS NULL OR a.usesysid IS NOT NULL)
    AND ($2::bool OR l.mode NOT IN ('AccessShareLock', 'RowShareLock')) ORDER BY l.pid";

/// A session that builds on a table or blocks a build.
#[derive(Deserialize)]
pub(super) struct Blocker {
    pub who: String,
    /// Whether it waits for a lock on the table itself.
    pub queued: bool,
    pub progress: Option<IndexProgress>,
}

impl Blocker {
    /// Looks at `table` and at its partition with the OID `next`; `name` is the object to build.
    pub fn find(
        session: &Session,
        table: &Table,
        next: &str,
        name: &str,
    ) -> Result<Option<Self>, Fault> {
        let sql = BLOCKER.replace("{brief}", BRIEF).replace("{detailed}", DETAILED);
        Ok(session.ask(&sql, &[&table.oid, next, name])?.pop())
    }
}

/// Waits, without taking a lock, until the transactions that now use `tables` have ended. If one of them
/// lasts, the fault names it. Queueing for an exclusive lock behind it would only stall the application.
pub(super) fn await_idle(
    session: &Session,
    tables: &[String],
    counts_readers: bool,
    may_continue: &mut dyn FnMut() -> Result<bool, Fault>,
) -> Result<(), Fault> {
    #[derive(Deserialize)]
    struct Holder {
        id: String,
        who: String,
    }
    let (sql, tables) = (HOLDERS.replace("{detailed}", DETAILED), tables.join(","));
    let holders = || session.ask::<Holder>(&sql, &[&tables, &counts_readers.to_string()]);
    let (mut lasting, began) = (holders()?, Instant::now());
    while let Some(Holder { who, .. }) = lasting.first() {
        if began.elapsed() >= IDLE_MAX || !may_continue().unwrap_or(false) {
            return Err(Fault::new(Nature::Queued, format!("{who} has a lock on the table")));
        }
        std::thread::sleep(IDLE_LOOK_EVERY);
        let now = holders()?;
        lasting.retain(|old| now.iter().any(|holder| holder.id == old.id));
    }
    Ok(())
}

/// One statement that runs `statements` in one transaction; `doing` names it in messages.
pub(super) fn block(doing: &str, statements: &[String]) -> String {
    let body = format!("BEGIN {}; END", statements.join("; "));
    format!("/* {doing} */ DO E{}", quote::text(&body.replace('\\', "\\\\")))
}

/// Takes the build lock if it is free. Its key is `dotf` and the table's OID.
pub(super) fn lock(session: &Session, table: &Table) -> Result<bool, Fault> {
    let sql = "SELECT pg_try_advisory_lock(1685025894::bigint << 32 | $1::bigint)";
    let taken = session.value(sql, &[&table.oid])?.unwrap_or(false);
    if taken {
        session.run(BUILD, &[])?;
    }
    Ok(taken)
}

/// Makes an empty temporary copy of a table; returns its name. The copy has the table's own name, so
/// that an expression that says `users.email` means it.
pub(super) fn copy(session: &Session, table: &Table) -> Result<String, Fault> {
    let (copy, like) = (format!("pg_temp.{}", quote::ident(&table.name)), table.quoted());
    // A unique index of a partitioned table has to hold what the table is partitioned by.
    let parted = table.partitioned_by.as_ref().map(|key| format!("PARTITION BY {key}"));
    let create =
        format!("CREATE TEMPORARY TABLE {copy} (LIKE {like}) {}", parted.unwrap_or_default());
    session.run(&create, &[]).map_err(|fault| {
        let why = "dotfill tries the definition on an empty temporary copy of the table; \
                   GRANT TEMPORARY ON DATABASE allows it";
        if fault.is("42501") { fault.and(&why) } else { fault }
    })?;
    // Functions that take a row of the table take one of the copy. With a setting of its own, the
    // server never puts the function's body in its place.
    let function = format!(
        "CREATE FUNCTION pg_temp._dotfill_row({copy}) RETURNS {like} LANGUAGE sql IMMUTABLE
           SET search_path = pg_catalog AS {}",
        quote::text(&format!("SELECT NULL::{like}"))
    );
    let cast = format!(
        "CREATE CAST ({copy} AS {like}) WITH FUNCTION pg_temp._dotfill_row({copy}) AS IMPLICIT"
    );
    session.run(&function, &[])?;
    session.run(&cast, &[])?;
    Ok(copy)
}

/// Rewrites definitions printed for the copy into those for the table. The server prints a whole-row
/// reference as `(t.*)::s.t` on the copy, and as `t.*` on the table.
pub(super) fn reword_for_table<'a>(
    session: &Session,
    table: &Table,
    texts: impl IntoIterator<Item = &'a mut String>,
) -> Result<(), Fault> {
    let row = "SELECT format('(%1$I.*)::%2$I.%1$I', $1, $2)";
    let row: String = session.value(row, &[&table.name, &table.schema])?.unwrap_or_default();
    if let Some((plain, _)) = row.strip_prefix('(').and_then(|row| row.split_once(")::")) {
        texts.into_iter().for_each(|text| *text = text.replace(&row, plain));
    }
    Ok(())
}
