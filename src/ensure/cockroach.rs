//! `CockroachDB`: an index is built by a job of the server.
//!
//! # What was never run
//! No `CockroachDB` was at hand: nothing here has met one. It is written from the documentation. What
//! decides (who builds, who waits for how long, which verdict counts) is the same code that the tests
//! run against `PostgreSQL`; the SQL of lease and verdicts and the reading of jobs are tested without
//! a `CockroachDB`.
//!
//! # How an index comes to be there
//! An index counts as there when `crdb_internal.table_indexes` lists it, which it does when its
//! backfill has ended; before that, and while a failed one is taken back, a job of `SHOW JOBS`
//! names it. So there are no invalid indexes to remove: a job that fails takes back what it has
//! done itself. A job belongs to the server: it goes on when our process or connection ends.
//! `CREATE INDEX` returns when its job has ended, but `CREATE INDEX IF NOT EXISTS` of a second caller
//! returns at once while the first one's job still runs, and may yet fail and be reverted.
//!
//! `pg_try_advisory_lock` is there and locks nothing; who builds is decided by a row with a
//! heartbeat ([`lease`]). Should two build all the same, the server refuses the second one the
//! name, and that one looks again.

pub mod lease;

use lease::Lease;
use serde::Deserialize;

use super::server::{AtIt, Table};
use super::{Fault, Session};
use crate::db::quote;
use crate::monitor::IndexProgress;

pub(super) const LOOK: &str = "SET statement_timeout = '10s'";

/// As on `PostgreSQL`; the table of verdicts stays, and belongs to whoever has made it.
pub(super) const TABLE: &str = "/* look for the table */ SELECT c.oid::text, n.nspname AS schema,
    c.relname AS name, $3 IS NOT NULL AS has_verdicts
  FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
  WHERE c.oid = coalesce(to_regclass($1), to_regclass($2))";

/// Table `$1` with its index `$2`. Only indexes whose backfill has ended are listed by `crdb_internal`.
pub(super) const TREE: &str = "/* read the indexes */ SELECT c.oid::text, 'r' AS kind,
    n.nspname AS schema, c.relname AS name, coalesce(json_agg(json_build_object(
        'name', i.indexname, 'whole', true, 'statement', i.indexdef))
      FILTER (WHERE i.indexname IS NOT NULL), '[]') AS indexes
  FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
    LEFT JOIN (SELECT * FROM pg_catalog.pg_indexes WHERE indexname = $2 AND EXISTS (
        SELECT 1 FROM crdb_internal.table_indexes
        WHERE descriptor_id = to_regclass($1)::OID::INT8 AND index_name = $2)) i
      ON i.schemaname = n.nspname AND i.tablename = c.relname
  WHERE c.oid = to_regclass($1) GROUP BY c.oid, n.nspname, c.relname";

/// What builds, in the words that a build on `PostgreSQL` has.
const JOBS: &str =
    "/* look at the jobs */ SELECT coalesce(description, '') AS description, '' AS index,
    'job ' || job_id::text AS by, CASE status WHEN 'paused' THEN 'paused (RESUME JOB continues it)'
      WHEN 'reverting' THEN 'reverting: it has failed' ELSE status END AS phase,
    (1000 * coalesce(fraction_completed, 0))::INT8 AS done, 1000 AS total, 'parts' AS unit
  FROM [SHOW JOBS] WHERE job_type IN ('SCHEMA CHANGE', 'NEW SCHEMA CHANGE')
    AND status NOT IN ('succeeded', 'failed', 'canceled') ORDER BY created DESC";

/// Makes an empty copy of a table; returns its name.
pub(super) fn copy(session: &Session, table: &Table) -> Result<String, Fault> {
    let copy = format!("{}.\"_dotfill_copy\"", quote::ident(&table.schema));
    let create = format!("CREATE TABLE {copy} (LIKE {})", table.quoted());
    session.run(&create, &[])?;
    Ok(copy)
}

/// What an index is, from the statement that makes it: the server prints the same index the same way.
pub(super) fn parts(statement: &str) -> Vec<String> {
    let (head, tail) = statement.split_once(" USING ").unwrap_or(("", statement));
    let unique = if head.starts_with("CREATE UNIQUE ") { "unique" } else { "not unique" };
    [unique, "", tail].map(str::to_owned).to_vec()
}

/// Who has the build lock or builds, and whether it is we who have the lock.
pub(super) fn at_it(
    session: &Session,
    lease: &mut Lease,
    table: &Table,
    index: &str,
) -> Result<(Option<AtIt>, bool), Fault> {
    #[derive(Deserialize)]
    struct Job {
        /// The statement that began it.
        description: String,
        #[serde(flatten)]
        progress: IndexProgress,
    }
    let holder = lease.holder(session)?;
    let mut jobs = session.ask::<Job>(JOBS, &[])?.into_iter();
    let job = jobs.find(|job| builds(&job.description, index, &table.name));
    let progress = job.map(|job| job.progress);
    let who = match (&holder, &progress) {
        (Some(Some(who)), _) => format!("{who} has the build lock"),
        (_, Some(job)) => format!("{} builds it", job.by),
        _ => return Ok((None, holder.is_some())),
    };
    let found = AtIt { who, queued: false, progress };
    Ok((Some(found), holder == Some(None)))
}

/// Whether a job with this description builds `index` on `table`, which may be told with its schema and
/// database. Names are quoted only if they must be.
fn builds(description: &str, index: &str, table: &str) -> bool {
    let plain = |text: &str| text.replace('"', "");
    let text = ["CONCURRENTLY ", "IF NOT EXISTS ", "UNIQUE "]
        .iter()
        .fold(plain(description), |text, word| text.replace(word, ""));
    let path = text.strip_prefix(&format!("CREATE INDEX {} ON ", plain(index)));
    let path = path.and_then(|path| path.split([' ', '(']).next()).unwrap_or_default();
    format!(".{path}").ends_with(&format!(".{}", plain(table)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_are_compared_by_what_they_say_and_not_by_their_table() {
        let of = |table: &str, rest: &str| {
            format!("CREATE UNIQUE INDEX i ON d.public.{table} USING btree {rest}")
        };
        let wanted = of("_dotfill_copy", "(lower(email) ASC) WHERE (gone IS NULL)");
        let same = of("users", "(lower(email) ASC) WHERE (gone IS NULL)");
        assert_eq!(parts(&wanted), parts(&same));
        let other = of("users", "(email DESC)");
        assert_eq!(parts(&other), ["unique", "", "btree (email DESC)"]);
        let plain = "CREATE INDEX i ON d.public.users USING btree (email DESC)";
        assert_eq!(parts(plain), ["not unique", "", "btree (email DESC)"]);
    }

    #[test]
    fn a_job_is_known_by_its_statement() {
        for (text, wanted) in [
            ("CREATE INDEX users_email ON defaultdb.public.users (email)", true),
            ("CREATE UNIQUE INDEX users_email ON users (lower(email))", true),
            ("CREATE UNIQUE INDEX IF NOT EXISTS users_email ON public.users (email)", true),
            ("CREATE INDEX CONCURRENTLY \"users_email\" ON \"users\" (email)", true),
            ("CREATE INDEX users_email2 ON users (email)", false),
            ("CREATE INDEX other ON users (users_email)", false),
            ("CREATE INDEX users_email ON users.other (email)", false),
            ("DROP INDEX users@users_email", false),
            ("GC for DROP INDEX users_email ON users", false),
            ("CREATE STATISTICS users_email ON users", false),
            ("CREATE INDEX users_email", false),
            ("", false),
        ] {
            assert_eq!(builds(text, "users_email", "users"), wanted, "{text}");
        }
        assert!(builds("CREATE INDEX \"a \"\"b\" ON d.s.\"t.1\" (x)", "a \"b", "t.1"));
    }
}
