//! The order of a migration: its contents, and how it is read and written.

use std::path::{Path, PathBuf};
use std::time::Duration;

use rusqlite::Connection;
use serde::{Deserialize, Serialize};

use super::mute::ColumnName;
use super::retirement::{Derivation, LIMITS, Retirement};
use crate::api::inspect::doctor::shell::word;
use crate::db::cluster::{Cadence, Cluster, FORMAT, Stamp};
use crate::db::{DbError, SqliteVersion, has_table};
use crate::job::error::{Result, RunError};
use crate::job::settings::asker;
use crate::job::state::{Mode, ObjectKey};
use crate::job::throttle::Limits;
use crate::migration::Migration;
use crate::replica::epoch::Readiness;

/// How long an operator's command waits for a competing order. A write reaches other nodes in 15 to 28 ms.
const SETTLES: Duration = Duration::from_millis(300);

/// The phase that a node reports once nothing is left of a migration.
pub(super) const REMOVED: &str = "removed";

words! {
    /// How a migration ends on every node.
    pub enum End {
        /// Its values stay.
        Close = "close",
        /// Its values are rolled back.
        Remove = "remove",
    }
}

/// The state that every node is to reach. Readers of format 1 refuse any further key.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Wanted {
    /// The text of the migration file.
    pub file: String,
    /// The nodes that carry the order out, and have to agree.
    pub nodes: Vec<String>,
    /// Nodes that are no longer waited for. One that returns takes part again.
    pub dropped: Vec<String>,
    pub end: Option<End>,
    /// The columns that no node sends until every node has them. Earlier releases refuse this key.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rolling: Vec<ColumnName>,
    /// Present if the file's drops are carried out as a retirement. Earlier releases refuse it too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retire: Option<Retirement>,
    /// What was derived from the retired columns. Release 2027-01.3, which would empty them without
    /// an agreement, refuses this key; its own orders lack it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub derivations: Option<Vec<Derivation>>,
    /// The node that publishes the closed migration. Earlier releases refuse this key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub publisher: Option<String>,
    /// Whether it publishes despite late rows or unprotected nodes. 2026-12.6 refuses this key.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub publish_anyway: bool,
    /// The mode that the sets are to reach, step by step.
    pub mode: Option<Mode>,
    /// The share of the objects, in percent, whose old writes are refused first.
    pub percent: Option<u8>,
    /// The named objects whose old writes are refused first. Earlier releases refuse this key.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub objects: Vec<ObjectKey>,
    /// Whether objects whose forms differ keep refusing old writes. Earlier releases refuse it too.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keep_guards: bool,
    /// The file in which each node keeps what compaction removes; by default one beside its database.
    pub export: Option<PathBuf>,
    /// The limits of every node. A pause is one of them.
    pub limits: Limits,
    /// The oldest client that is in use anywhere.
    pub oldest_client: Option<String>,
    /// The operator's statements about compaction.
    pub readiness: Readiness,
    /// The operator, and the time.
    pub by: String,
}

impl Wanted {
    /// Parses the migration file.
    pub fn migration(&self, id: &str) -> Result<Migration> {
        let migration = Migration::parse(&self.file, Path::new(id)).map_err(|error| {
            RunError::refused(id, error.to_string(), "use the same release on every node")
        })?;
        check_is_derived(&migration)?;
        Ok(migration)
    }

    /// The intervals at which these nodes read and write reports.
    pub fn cadence(&self) -> Cadence {
        Cadence::of(self.nodes.len())
    }

    /// The share of the objects at which the nodes stop, one step before the wanted mode.
    pub(super) fn share(&self) -> Option<u8> {
        self.percent.filter(|n| self.mode == Some(Mode::ReadNewWriteNew) && (1..100).contains(n))
    }

    /// Whether only some objects are to enter the wanted mode.
    pub(super) fn is_partial(&self) -> bool {
        self.share().is_some() || !self.objects.is_empty()
    }

    /// Whether both ask the same of each node, apart from limits.
    pub fn has_goal_of(&self, other: &Self) -> bool {
        let Self { nodes, dropped, limits, by, .. } = other.clone();
        Self { nodes, dropped, limits, by, ..self.clone() } == *other
    }
}

/// The current order of a migration.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Order {
    pub wanted: Wanted,
    pub stamp: Stamp,
}

impl Order {
    /// The order that this database has received, if any.
    pub(super) fn read(conn: &Connection, id: &str) -> Result<Option<Self>> {
        if !has_table(conn, "dotfill_migrations")? {
            return Ok(None);
        }
        let text = Cluster::orders(conn)?.into_iter().find(|(one, _)| one == id);
        text.map(|(_, text)| Self::parse(id, &text)).transpose()
    }

    /// The orders that this database has received and this release can read, with their ids.
    pub(crate) fn list_readable(conn: &Connection) -> Result<Vec<(String, Self)>, DbError> {
        if !has_table(conn, "dotfill_migrations")? {
            return Ok(Vec::new());
        }
        let parse = |(id, text): (String, String)| Self::parse(&id, &text).ok().map(|it| (id, it));
        Ok(Cluster::orders(conn)?.into_iter().filter_map(parse).collect())
    }

    /// Parses the JSON of an order. One of format 1 is identified by its text.
    pub(super) fn parse(id: &str, text: &str) -> Result<Self> {
        let json: serde_json::Value = serde_json::from_str(text).unwrap_or_default();
        let (by, stamp) = Stamp::split(json["by"].as_str().unwrap_or_default());
        let stamp =
            stamp.unwrap_or_else(|| Stamp { format: 1, order: new_id(text), ..Stamp::default() });
        if stamp.format > FORMAT {
            return Err(later_release(id, "its order", &format!("format {}", stamp.format)));
        }
        let wanted: Wanted = serde_json::from_str(text).map_err(|error| {
            if error.to_string().starts_with("unknown ") {
                let what = error.to_string();
                return later_release(id, "its order", what.split(',').next().unwrap_or_default());
            }
            let remedy = "correct or delete its row in dotfill_migrations";
            RunError::refused(id, format!("its order cannot be read: {error}"), remedy)
        })?;
        Ok(Self { wanted: Wanted { by: by.to_owned(), ..wanted }, stamp })
    }

    /// Refuses to derive values with another release of `SQLite` than the one that has started the migration. Derived values have no
    /// change records, so replicas that compute them differently would stay different.
    pub(super) fn check_sqlite(&self, id: &str) -> Result<()> {
        let Some(other) = self.stamp.sqlite.filter(|version| !version.is_own_release()) else {
            return Ok(());
        };
        let problem = format!(
            "it was started by a dotfill with SQLite {other}, and this node's has {}, which may derive other values",
            SqliteVersion::own()
        );
        Err(RunError::refused(
            id,
            problem,
            "use that release of dotfill on this node until the migration has ended",
        ))
    }

    /// Signs the order with this operator's name and the time.
    pub(super) fn sign(&mut self, conn: &Connection) -> Result<()> {
        let (by, at) = asker(conn)?;
        self.wanted.by = format!("{by} at {at}");
        Ok(())
    }

    /// Replaces the migration's order.
    pub(super) fn write(&self, cluster: &Cluster, id: &str) -> Result<()> {
        let stamped = Wanted { by: self.stamp.append_to(&self.wanted.by), ..self.wanted.clone() };
        let text = serde_json::to_string(&stamped).map_err(|error| {
            RunError::refused(id, error.to_string(), "name another file with --export")
        })?;
        Ok(cluster.order(id, &text)?)
    }

    /// Replaces the migration's order, and fails if another operator's order wins at the same moment.
    pub(super) fn publish(&self, cluster: &Cluster, id: &str) -> Result<()> {
        self.write(cluster, id)?;
        std::thread::sleep(SETTLES);
        let now = Self::read(&cluster.reader()?, id)?.unwrap_or_default();
        // A node that returns adds itself to the list, and changes nothing else.
        if (&now.wanted.by, &now.wanted.limits) == (&self.wanted.by, &self.wanted.limits)
            && now.stamp.order == self.stamp.order
        {
            return Ok(());
        }
        let problem = format!(
            "{} gave another order at the same moment, and that one applies",
            now.wanted.by
        );
        let remedy =
            format!("check it with `dotfill fleet status {id} --db FILE`, then repeat the command");
        Err(RunError::refused(id, problem, remedy))
    }
}

/// Changes the limits or the nodes of an order. The reports that answer the order stay valid.
pub fn amend(
    cluster: &Cluster,
    id: &str,
    change: impl FnOnce(&mut Wanted) -> Result<()>,
) -> Result<()> {
    let conn = cluster.reader()?;
    let mut order = Order::read(&conn, id)?.ok_or_else(|| not_started(id))?;
    change(&mut order.wanted)?;
    let unknown = order.wanted.limits.0.keys().find(|name| !LIMITS.contains(&name.as_str()));
    if let Some(name) = unknown.filter(|_| order.wanted.retire.is_some()) {
        let remedy = "use --rows-per-second, --hold-ms, --batch-rows-max or `fleet pause`";
        return Err(RunError::refused(
            id,
            format!("a retirement does not follow --{name}"),
            remedy,
        ));
    }
    order.sign(&conn)?;
    order.publish(cluster, id)
}

/// Refuses a SQL file: its statements run once, whereas a fleet runs a migration on every node.
pub fn check_is_derived(migration: &Migration) -> Result<()> {
    if migration.script().is_none() {
        return Ok(());
    }
    let file = word(&migration.path.display().to_string());
    Err(RunError::refused(
        migration.id.as_str(),
        "a fleet cannot run a SQL file, because every node would repeat its writes",
        format!(
            "run it on one node, and let replication carry the changes: `dotfill run {file} --db FILE`"
        ),
    ))
}

/// A short identifier, derived from `text`.
pub(super) fn new_id(text: &str) -> String {
    blake3::hash(text.as_bytes()).to_hex()[..12].to_owned()
}

/// The error for a migration without an order.
pub(super) fn not_started(id: &str) -> RunError {
    let remedy =
        "`dotfill fleet start MIGRATION.toml --nodes NAMES --db FILE` starts it on those nodes";
    RunError::refused(id, "it has not been started in this cluster", remedy)
}

/// The error for an order or a report that this release cannot read.
pub(super) fn later_release(id: &str, what: &str, sign: &str) -> RunError {
    let problem = format!(
        "{what} was written by a later release of dotfill ({sign}; this release reads format {FORMAT})"
    );
    RunError::refused(id, problem, "upgrade dotfill on this node")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_of_another_sqlite_is_refused() {
        let check = |sqlite: Option<SqliteVersion>| {
            let by = Stamp { sqlite, ..Stamp::default() }.append_to("ada");
            let order = Order::parse("m", &serde_json::json!({ "by": by }).to_string());
            order.expect("an order").check_sqlite("m")
        };
        assert!(check(None).is_ok() && check(Some(SqliteVersion::own())).is_ok());
        let refusal = check(Some(SqliteVersion::minor(99))).expect_err("a refusal");
        assert!(refusal.to_string().contains("SQLite 3.99.0"), "{refusal}");
    }
}
