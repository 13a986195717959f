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
//! idle session after 10 s. A stalled backend cannot do that, nor can a version before 14. So a lock whose
//! session has been idle for longer does not count, and the next builder takes a spare one. Every step begins
//! with a look for other holders of any of these locks, so the former holder then gives way.
//!
//! # Which indexes are removed
//! One that is INVALID and has the wanted definition, while no other session holds the table lock that a
//! build or a REINDEX needs. Such an index never becomes valid, and its name blocks a new build.

use serde::Deserialize;

use super::seen::Activity;
use super::table::Table;
use super::tokens::{placed, tokens};
use super::{Fault, Session};
use crate::db::quote;
use dotfill_runtime::job::monitor::IndexProgress;

/// The settings of every session, which override those of the server, the database and the role. The join
/// skips settings that this version does not have.
///
/// - Timeouts that suit an application would break every build. The first two are for short queries, and
///   each step of a build sets its own.
/// - A build continues when our process dies. So the server neither checks the connection nor sends notices,
///   because it ends a session that it cannot write to.
/// - A session loses its locks when our process is suspended, or its machine is gone.
/// - Numbers are printed with all their digits, because definitions are compared as text.
pub(super) const SETTINGS: &str =
    "/* configure the session */ SELECT set_config(name, value, false)
  FROM pg_settings JOIN (VALUES ('statement_timeout', '10s'), ('lock_timeout', '2s'),
    ('transaction_timeout', '0'), ('default_transaction_read_only', 'off'),
    ('default_transaction_isolation', 'read committed'), ('jit', 'off'),
    ('client_connection_check_interval', '0'), ('client_min_messages', 'error'),
    ('idle_session_timeout', '10s'), ('idle_in_transaction_session_timeout', '3s'),
    ('tcp_keepalives_idle', '20'), ('tcp_keepalives_interval', '5'), ('tcp_keepalives_count', '3'),
    ('tcp_user_timeout', '30s'), ('extra_float_digits', '3')) AS w(name, value) USING (name)";

/// A table `c`, which the caller selects; `$1` is the name of an index to create. `forbidden` is the
/// privilege error that a build would get, perhaps after hours; `problem` is why the change is impossible.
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
     WHERE o.relnamespace = n.oid AND o.relname = $1 AND i.indrelid IS DISTINCT FROM c.oid)
      END AS problem,
    to_regclass(quote_ident(n.nspname) || '._dotfill_ensure') IS NOT NULL AS has_verdicts
  FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace";

/// Describes the missing table `$1`, and names tables that differ from it only in schema or case. `found`:
/// one of those is on the search path. `CockroachDB` runs this query too.
pub(super) const MISSING: &str = "/* look for similar names */ SELECT 'there is no table \"' || $1
      || '\" on the search path' || coalesce(' (there is '
      || string_agg(n.nspname || '.' || c.relname, ', ') || ')', '') AS problem,
    coalesce(bool_or(c.relname <> w.name AND pg_table_is_visible(c.oid)), false) AS found
  FROM (SELECT regexp_replace($1, '^.*[.]', '') AS name) w JOIN pg_class c
      ON lower(c.relname) = lower(w.name) AND c.relkind IN ('r', 'p', 'm')
    JOIN pg_namespace n ON n.oid = c.relnamespace AND n.nspname !~ '^pg_'";

/// `pid 4711 (dotfill owner-index web-3:12)`, of `a`, a row of `pg_stat_activity`.
const BRIEF: &str =
    "'pid ' || a.pid || coalesce(' (' || nullif(a.application_name, '') || ')', '')";

/// `pid 4711 (psql, user app, idle in transaction since 2026-11-21 12:03:11 UTC: UPDATE ..)`. The statement ends
/// before its first literal, which may be a password or another role's data.
pub(super) const DETAILED: &str = "CASE WHEN a.pid IS NULL
    THEN 'a prepared transaction (pg_prepared_xacts lists them)'
    ELSE 'pid ' || a.pid || ' (' || concat_ws(', ', nullif(a.application_name, ''),
      nullif(a.backend_type, 'client backend'), 'user ' || a.usename,
      coalesce(a.state || to_char(coalesce(a.xact_start, a.query_start) AT TIME ZONE 'UTC',
          '\" since \"YYYY-MM-DD HH24:MI:SS\" UTC: \"')
          || left(regexp_replace(split_part(split_part(a.query, chr(39), 1), chr(36), 1), '\\s+', ' ', 'g'), 120),
        'what it does is hidden from this role; GRANT pg_read_all_stats shows it')) || ')' END";

/// `pid 4711`, if that session waits for an advisory lock, and the one with the lock `l` is it or waits for it,
/// perhaps through others.
pub(super) const ADVISORY_WAITER: &str = "(WITH RECURSIVE chain(pid) AS (
      SELECT l.pid UNION SELECT unnest(pg_blocking_pids(pid)) FROM chain)
    SELECT 'pid ' || min(w.pid) FROM chain JOIN pg_locks w USING (pid)
    WHERE w.locktype = 'advisory' AND NOT w.granted)";

/// The [`Activity`] of the session `a`, which has the lock `l` and the progress `p`. The server reports no
/// progress of a validation, so that is known by its text. A caller that waits for the application's
/// transactions builds nothing. If the text is hidden from this role, the build lock counts as a build.
const ACTIVITY: &str = "CASE WHEN p.pid IS NOT NULL THEN 'building'
    WHEN a.query ~ '^/[*] (look for open transactions|[a-z ]+ [*]/ DO E.DECLARE statements)' THEN 'idle'
    WHEN a.state = 'active' AND a.wait_event IS DISTINCT FROM 'relation'
      AND a.query ~* '(validate|add)[[:space:]]+constraint' THEN 'building'
    WHEN l.locktype <> 'advisory' THEN 'idle'
    WHEN a.state IS NULL THEN 'building' ELSE 'preparing' END";

/// Whether `l` is the build lock of the table `$1`, or one of its three spares. The key is `dotf`, plus the
/// number of the spare, and the table's OID.
const IS_BUILD_LOCK: &str = "l.locktype = 'advisory' AND l.granted AND l.objsubid = 1
  AND l.classid::bigint - 1685025894 BETWEEN 0 AND 3 AND l.objid = $1::oid";

/// Whether the session `a` has outlived its `idle_session_timeout`.
const IS_ABANDONED: &str = "a.state = 'idle' AND a.state_change < now() - interval '12s'";

/// Who has a lock on the tables `$1` and `$2` that a build has to wait for, or the build lock of `$1`;
/// ourselves and the server's own processes apart (autovacuum gives way to whoever waits). Sessions
/// that only wait for such a lock count too: each holds a snapshot, for which a build waits. `queued`:
/// it waits for a weak lock on a table that somebody else has, and not for transactions to end, as a
/// build does for most of its time. `progress` is that of a build of index `$3`, and what it waits for.
/// Counters of an earlier phase stay as they are; the phase says which count.
const BLOCKER: &str = "/* look for other builds */ SELECT
    CASE WHEN l.locktype = 'advisory' THEN {brief} || ' has the build lock'
         WHEN x.relname = $3 THEN {brief} || ' builds it'
         ELSE {detailed} || ' has or wants a lock on the table' END AS who,
    l.locktype = 'advisory' AS has_build_lock,
    {activity} AS activity, {advisory_waiter} AS advisory_waiter,
    EXISTS (SELECT FROM pg_locks WHERE pid = l.pid AND locktype = 'relation' AND NOT granted
        AND mode IN ('AccessShareLock', 'RowShareLock', 'ShareUpdateExclusiveLock'))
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
      OR {is_build_lock} AND ({is_abandoned}) IS NOT TRUE)
  ORDER BY l.locktype = 'advisory' DESC, x.relname = $3 DESC NULLS LAST, p.pid IS NULL, l.pid
  LIMIT 1";

/// A session that builds on a table or blocks a build.
#[derive(Deserialize)]
pub(super) struct Blocker {
    pub who: String,
    pub has_build_lock: bool,
    pub activity: Activity,
    /// See [`ADVISORY_WAITER`].
    pub advisory_waiter: Option<String>,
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
        let sql = sql.replace("{activity}", ACTIVITY).replace("{advisory_waiter}", ADVISORY_WAITER);
        let sql =
            sql.replace("{is_build_lock}", IS_BUILD_LOCK).replace("{is_abandoned}", IS_ABANDONED);
        Ok(session.ask(&sql, &[&table.oid, next, name])?.pop())
    }
}

/// Whether all of these SQL conditions hold in one snapshot.
pub(super) fn holds(session: &Session, conditions: &[String]) -> Result<bool, Fault> {
    if conditions.is_empty() {
        return Ok(true);
    }
    let sql = format!("/* read the catalog again */ SELECT {} AS holds", conditions.join(" AND "));
    Ok(session.value(&sql, &[])?.unwrap_or(false))
}

/// A text literal that means the same whatever `standard_conforming_strings` is.
pub(super) fn literal(text: &str) -> String {
    format!("E{}", quote::text(&text.replace('\\', "\\\\")))
}

/// One statement that runs `statements` in one transaction; `doing` names it in messages.
pub(super) fn block(doing: &str, statements: &[String]) -> String {
    format!("/* {doing} */ DO {}", literal(&format!("BEGIN {}; END", statements.join("; "))))
}

/// Takes the build lock if it is free, or a spare if it is abandoned.
pub(super) fn lock(session: &Session, table: &Table) -> Result<bool, Fault> {
    let sql = format!(
        "/* take the build lock */ SELECT pg_try_advisory_lock(min(class) << 32 | $1::bigint)
         FROM generate_series(1685025894::bigint, 1685025897) AS class WHERE class NOT IN (
           SELECT l.classid::bigint FROM pg_locks l JOIN pg_stat_activity a ON a.pid = l.pid
           WHERE a.datname = current_database() AND {IS_BUILD_LOCK} AND {IS_ABANDONED})"
    );
    Ok(session.value(&sql, &[&table.oid])?.unwrap_or(false))
}

/// Makes an empty temporary copy of a table, partitioned by `key`; returns its name. The copy has the
/// table's own name, so that an expression that says `users.email` means it. Until the transaction ends, it
/// comes last on the search path, so that `'users'::regclass` and a type of that name keep their meaning.
pub(super) fn copy(session: &Session, table: &Table, key: Option<&str>) -> Result<String, Fault> {
    let (copy, like) = (format!("pg_temp.{}", quote::ident(&table.name)), table.quoted());
    let temporary_last = "/* set the search path */ SELECT set_config('search_path',
      concat_ws(', ', nullif(btrim(current_setting('search_path')), ''), 'pg_temp'), true)";
    session.run(temporary_last, &[])?;
    let parted = key.map_or_default(|key| format!("PARTITION BY {key}"));
    let create =
        format!("CREATE TEMPORARY TABLE {copy} (LIKE {like} INCLUDING GENERATED) {parted}");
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
        literal(&format!("SELECT NULL::{like}"))
    );
    let cast = format!(
        "CREATE CAST ({copy} AS {like}) WITH FUNCTION pg_temp._dotfill_row({copy}) AS IMPLICIT"
    );
    session.run(&function, &[])?;
    session.run(&cast, &[])?;
    Ok(copy)
}

/// Rewrites definitions printed for the copy into those for the table. The server prints a whole-row
/// reference as `(t.*)::t` on the copy, and as `t.*` on the table.
pub(super) fn reword_for_table<'a>(
    session: &Session,
    table: &Table,
    texts: impl IntoIterator<Item = &'a mut String>,
) -> Result<(), Fault> {
    let sql =
        "/* read the row type */ SELECT ARRAY[format('%I.*', relname), reltype::regtype::text]
      FROM pg_class WHERE oid = $1::oid";
    let Some([row, row_type]) = session.value::<[String; 2]>(sql, &[&table.oid])? else {
        return Ok(());
    };
    let cast = format!("({row})::{row_type}");
    let cast_tokens = tokens(&cast);
    for text in texts {
        for run in placed(text).windows(cast_tokens.len()).rev() {
            if run.iter().map(|one| &one.token).eq(&cast_tokens) {
                text.replace_range(run[0].bytes.start..run[run.len() - 1].bytes.end, &row);
            }
        }
    }
    Ok(())
}
