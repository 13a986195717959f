//! The orders and reports of a fleet, stored in two small replicated tables. The cluster that replicates the data is
//! the only connection between nodes.
//!
//! # Definitions
//! - `dotfill_migrations(id, wanted)`: the current order of a migration, as JSON (`api::fleet::Wanted`). It is
//!   one cell, so if two operators give an order at once, one order wins as a whole.
//! - `dotfill_replicas`: the last [`Report`] of each node, under the name that `run --node` gives it.
//!
//! # Formats
//! Orders and reports have a format number, [`FORMAT`]. Format 1 has no marker, and its readers refuse unknown keys.
//! Format 2 therefore adds its fields to cells that those readers treat as free text: a [`Stamp`] ends an order's
//! `by`, and an [`Answer`] follows the site id in `node_site`. Stored rows of format 1 are still read. A higher
//! number is refused.
//!
//! A *brief* report is one of format 2 whose answer has the key [`Brief`]. It abridges its
//! positions. In a fleet of five or more it leaves `mode`, `phase`, `percent` and `updated_at`
//! empty, because every changed cell is a change record, and `says` holds only the node's flags.
//! No order is given while a node runs a release that cannot read brief reports.
//!
//! # Invariants
//! Each process reads the tables in its local database. It writes them as an application would: through the API of
//! the local Corrosion agent, or with cr-sqlite's extension. Every write is therefore replicated.

mod agent;
mod cadence;
mod milestone;
mod report;
mod stamp;

use std::path::{Path, PathBuf};
use std::time::Duration;

use rusqlite::{Connection, Row};

use crate::db::crdt::crsqlite::{finalize, load_extension, set_timestamp};
use crate::db::crdt::environment;
use crate::db::locks::LockWatch;
use crate::db::quote::{ident, list, text};
use crate::db::threads;
use crate::db::{self, Access, Datum, DbError, Doing, Sql, has_table};

pub use agent::{Agent, AgentStart, IndexPosition, SchemaFiles, WrittenIndex};
pub use cadence::Cadence;
pub use milestone::{Milestone, is_ordered, members_outside, nodes_before};
pub use report::{Answer, AtRest, Brief, OUTSIDE, Refusing, Report, Retiring, Rolling, RowDigests};
pub use stamp::Stamp;

/// The format of the orders and reports that this release writes. It also reads format 1.
pub const FORMAT: u32 = 2;

/// The two tables, as written in schema files. An agent requires key columns without quotes.
pub const TABLES: [(&str, &str); 2] = [
    (
        "dotfill_migrations",
        "CREATE TABLE dotfill_migrations (\n  id TEXT NOT NULL PRIMARY KEY,\n  \
         wanted TEXT NOT NULL DEFAULT '{}'\n);\n",
    ),
    (
        "dotfill_replicas",
        "CREATE TABLE dotfill_replicas (\n  migration TEXT NOT NULL,\n  node TEXT NOT NULL,\n  \
         node_site TEXT NOT NULL DEFAULT '',\n  mode TEXT NOT NULL DEFAULT '',\n  \
         phase TEXT NOT NULL DEFAULT '',\n  percent INTEGER NOT NULL DEFAULT 0,\n  \
         digest TEXT NOT NULL DEFAULT '',\n  ack TEXT NOT NULL DEFAULT '',\n  \
         says TEXT NOT NULL DEFAULT '',\n  updated_at INTEGER NOT NULL DEFAULT 0,\n  \
         PRIMARY KEY (migration, node)\n);\n",
    ),
];

/// The interval at which a request to the agent is polled.
const SLICE: Duration = Duration::from_millis(20);

/// How replicated writes are made.
#[derive(Clone, Debug)]
enum Way {
    Agent(Agent),
    Extension(PathBuf),
}

/// The cluster, as one of its nodes sees it.
#[derive(Clone, Debug)]
pub struct Cluster {
    db: PathBuf,
    way: Way,
}

const AGENT: &str = "agent:";
const EXTENSION: &str = "crsqlite:";

impl Cluster {
    /// The cluster of `db`, whose agent has the configuration file `agent` or is found by its open
    /// file; without an agent, that of cr-sqlite's `extension`.
    pub fn of(db: &Path, agent: Option<&Path>, extension: Option<&Path>) -> Result<Self, DbError> {
        let absolute = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let way = match (agent, extension) {
            (Some(config), _) => Way::Agent(Agent::configured(&absolute(config), db)?),
            (None, Some(library)) => Way::Extension(absolute(library)),
            (None, None) => Way::Agent(Agent::beside(db).ok_or_else(|| {
                let remedy = "name its configuration file with --agent FILE, or cr-sqlite's extension with \
                              --crsqlite PATH";
                DbError::unusable(db, "no Corrosion agent of this machine has it open", remedy)
            })?),
        };
        let cluster = Self { db: db.to_owned(), way };
        cluster.check_tables()?;
        Ok(cluster)
    }

    /// The cluster that [`Self::place`] names; `None` if it is the folder of a fleet without one.
    pub fn named(db: &Path, place: &str) -> Result<Option<Self>, DbError> {
        let way = if let Some(config) = place.strip_prefix(AGENT) {
            Way::Agent(Agent::configured(Path::new(config), db)?)
        } else if let Some(library) = place.strip_prefix(EXTENSION) {
            Way::Extension(PathBuf::from(library))
        } else {
            return Ok(None);
        };
        Ok(Some(Self { db: db.to_owned(), way }))
    }

    /// Whether a place is that of a cluster.
    pub fn is_place(place: &str) -> bool {
        place.starts_with(AGENT) || place.starts_with(EXTENSION)
    }

    /// What [`Self::named`] finds it by.
    pub fn place(&self) -> String {
        match &self.way {
            Way::Agent(agent) => format!("{AGENT}{}", agent.config.display()),
            Way::Extension(library) => format!("{EXTENSION}{}", library.display()),
        }
    }

    /// Creates missing tables. With an agent they must come from its schema files.
    fn check_tables(&self) -> Result<(), DbError> {
        let conn = db::open(&self.db, Access::Read)?;
        for (name, sql) in TABLES {
            if has_table(&conn, name)? {
                continue;
            }
            if let Way::Agent(_) = self.way {
                return Err(DbError::unusable(
                    &self.db,
                    format!(
                        "it has no table {name}, which carries the orders and reports of a fleet"
                    ),
                    "add only the tables dotfill_migrations and dotfill_replicas to the schema files \
                     of every node, and reload every agent; a new column must wait for `fleet start \
                     --rolling`; `dotfill schema MIGRATION --db FILE` prints those tables",
                ));
            }
            // Another process may do the same at this moment.
            let make = sql.replacen("TABLE", "TABLE IF NOT EXISTS", 1);
            self.write(&[make, format!("SELECT crsql_as_crr({})", text(name))])?;
        }
        Ok(())
    }

    /// Executes statements as an application would, in one transaction.
    pub fn write(&self, statements: &[String]) -> Result<(), DbError> {
        let library = match &self.way {
            Way::Agent(agent) => return agent.execute(statements),
            Way::Extension(library) => library,
        };
        let what = "write to the tables of the fleet";
        let conn = db::open(&self.db, Access::Write)?;
        load_extension(&conn, library)?;
        // As an application's connection: what it writes is recorded.
        conn.value::<i64>(what, "SELECT crsql_internal_sync_bit(0)", [])?;
        let sql = format!("{};\nCOMMIT;", statements.join(";\n"));
        let done = (conn.execute_batch("BEGIN IMMEDIATE").doing(what))
            .and_then(|()| set_timestamp(&conn))
            .and_then(|()| conn.execute_batch(&sql).doing(what));
        finalize(&conn)?;
        done
    }

    /// The id and the order, as JSON, of each migration.
    pub fn orders(conn: &Connection) -> Result<Vec<(String, String)>, DbError> {
        let sql = "SELECT id, wanted FROM dotfill_migrations ORDER BY id";
        conn.all("read the orders of the fleet", sql, [], |row| Ok((row.get(0)?, row.get(1)?)))
    }

    /// The nodes that have to agree on a migration.
    pub fn nodes(&self, migration: &str) -> Result<Vec<String>, DbError> {
        Ok(Self::reports(&self.reader()?, migration)?
            .into_iter()
            .map(|report| report.node)
            .collect())
    }

    /// The last report of each node that takes part in a migration. It is empty for a node that has not reported,
    /// or that still has the state of a migration that was removed and started again since.
    pub fn reports(conn: &Connection, migration: &str) -> Result<Vec<Report>, DbError> {
        let what = "read the nodes of the fleet";
        let sql = "SELECT n.value FROM dotfill_migrations AS m, json_each(m.wanted, '$.nodes') AS n \
                   WHERE m.id = ?1";
        let nodes: Vec<String> = conn.all(what, sql, [migration], |row| row.get(0))?;
        let sql = "SELECT coalesce(wanted ->> 'by', '') FROM dotfill_migrations WHERE id = ?1";
        let by: Option<String> = conn.first(what, sql, [migration], |row| row.get(0))?;
        let stamp = by.and_then(|by| Stamp::split(&by).1).unwrap_or_default();

        let mut reports = Report::all(conn, migration)?;
        reports.retain(|report| report.is_of_run(&stamp.run));
        Ok(Report::of_nodes(reports, nodes))
    }

    /// The intervals of a migration's fleet; those of a single node if there is no cluster.
    pub fn cadence(conn: &Connection, migration: &str) -> Result<Cadence, DbError> {
        if !has_table(conn, TABLES[1].0)? {
            return Ok(Cadence::of(1));
        }
        let sql = "SELECT count(*) FROM dotfill_replicas WHERE migration = ?1";
        conn.value("count the reports", sql, [migration]).map(Cadence::of)
    }

    /// Replaces the order of a migration.
    pub fn order(&self, migration: &str, wanted: &str) -> Result<(), DbError> {
        let cells = [("wanted", Datum::Text(wanted.into()))];
        self.write(&[upsert(TABLES[0].0, &[("id", migration)], &cells)])
    }

    /// Writes cells of a node's report. Unchanged cells are not replicated.
    pub fn report(
        &self,
        migration: &str,
        node: &str,
        cells: &[(&str, Datum)],
    ) -> Result<(), DbError> {
        self.write(&[upsert(TABLES[1].0, &[("migration", migration), ("node", node)], cells)])
    }

    /// The local database.
    pub fn db(&self) -> &Path {
        &self.db
    }

    /// Opens the local database for reading.
    pub fn reader(&self) -> Result<Connection, DbError> {
        db::open(&self.db, Access::Read)
    }
}

/// The statement that writes cells of the row with a key, which it adds if there is none.
fn upsert(table: &str, key: &[(&str, &str)], cells: &[(&str, Datum)]) -> String {
    let keys = list(key.iter().map(|(name, _)| (*name).to_owned()));
    let values = list(key.iter().map(|(_, value)| text(value)));
    format!(
        "INSERT INTO {table} ({keys}, {}) VALUES ({values}, {}) ON CONFLICT ({keys}) DO UPDATE SET {}",
        list(cells.iter().map(|(name, _)| (*name).to_owned())),
        list(cells.iter().map(|(_, value)| value.to_string())),
        list(cells.iter().map(|(name, _)| format!("{name} = excluded.{name}")))
    )
}

/// Has the Corrosion agent that has `db` open commit once, before we change the schema. An agent
/// that has reloaded its schema and committed nothing since would refuse from then on what other
/// nodes send. Says why that was not possible. A busy agent answers late: `should_continue` is asked
/// meanwhile, and ends the waiting.
pub fn wake_agent(
    conn: &Connection,
    db: &Path,
    config: Option<&Path>,
    should_continue: &dyn Fn() -> bool,
) -> Result<Option<String>, DbError> {
    if !environment(conn)?.corrosion || LockWatch::new(db).neighbour().is_none() {
        return Ok(None);
    }
    let what = "look for a replicated table";
    let sql = "SELECT t.name, c.name FROM sqlite_schema AS t, pragma_table_info(t.name) AS c \
               WHERE t.type = 'table' AND EXISTS (SELECT 1 FROM sqlite_schema AS k \
               WHERE k.type = 'table' AND k.name = t.name || '__crsql_clock') LIMIT 1";
    let row = |row: &Row<'_>| Ok((row.get::<_, String>(0)?, row.get::<_, String>(1)?));
    let Some((table, column)) = conn.first(what, sql, [], row)? else { return Ok(None) };
    let why = match agent_of(db, config)? {
        None => "it was not found; name its configuration file with --agent".to_owned(),
        Some(agent) => {
            let column = ident(&column);
            let nothing = format!("UPDATE {} SET {column} = {column} WHERE 0", ident(&table));
            let asked = threads::detached(move || agent.execute(&[nothing]))?;
            while !asked.is_finished() {
                if !should_continue() {
                    return Ok(None);
                }
                std::thread::sleep(SLICE);
            }
            match asked.join() {
                Ok(Err(error)) => error.to_string(),
                _ => return Ok(None),
            }
        }
    };
    Ok(Some(format!(
        "the Corrosion agent of this database could not be asked to commit once ({why}): if it has reloaded its schema \
         and written nothing since, it refuses what other nodes send until it writes something"
    )))
}

/// The Corrosion agent of a database, as its configuration file or its open file tells.
pub fn agent_of(db: &Path, config: Option<&Path>) -> Result<Option<Agent>, DbError> {
    match config {
        Some(config) => Agent::configured(config, db).map(Some),
        None => Ok(Agent::beside(db)),
    }
}
