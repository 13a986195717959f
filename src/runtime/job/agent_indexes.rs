//! Hands an index that dotfill builds over to a Corrosion agent, and finds the next step of that.
//!
//! # The agent
//! It keeps a schema in memory, which it reads from `__corro_schema` when it starts. Then, and at
//! each reload, it compares that with its schema files. It creates the indexes that are new there,
//! which fails if one exists, and drops those that are gone. Only if all that succeeds does it
//! record the database's indexes in `__corro_schema`. Read off klukai 0.1.4 and Corrosion 1.0.
//!
//! # Operations
//! 1. dotfill builds the index, which the files must not have yet.
//! 2. A reload records it.
//! 3. The operator adds it to the files. A start before that would drop it.
//! 4. A restart brings it into the agent's memory. A reload before that would fail.
//!
//! An index that is [`owned`] by its migration needs only the first.

mod gone;
pub mod owned;

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rusqlite::Connection;

pub use self::gone::{build_gone, list_gone};
use super::state::{self, Phase};
use crate::db::cluster::{Agent, IndexPosition, SchemaFiles, WrittenIndex, agent_of};
use crate::db::crdt::corrosion::schema::{
    CreateIndex, is_agents_table, recorded, recorded_index, spell_table,
};
use crate::db::crdt::environment;
use crate::db::quote::{ident, text};
use crate::db::schema::Objects;
use crate::db::{DbError, Sql, has_table};
use crate::text::name::SqlName;

/// The kind of the event that has the name of an index which dotfill builds.
const EVENT: &str = "agent-index";

/// How much earlier than its process began an agent may seem to have started.
const START_ERROR: Duration = Duration::from_millis(100);

/// The agent of the database, if it runs or `config` names it.
fn find_agent(conn: &Connection, config: Option<&Path>) -> Result<Option<Agent>, DbError> {
    agent_of(Path::new(conn.path().unwrap_or_default()), config)
}

/// The schema files of the database's agent, if it runs and they can be read.
pub fn schema_files(conn: &Connection) -> Result<Option<SchemaFiles>, DbError> {
    Ok(find_agent(conn, None)?.and_then(|agent| agent.schema_files()))
}

/// Why the statement `sql` must not build its index on a table of the agent, and the remedy.
pub fn why_not_built(
    conn: &Connection,
    config: Option<&Path>,
    sql: &str,
) -> Result<Option<(String, String)>, DbError> {
    let Some(index) = CreateIndex::parse(sql) else {
        let problem = "the Corrosion agent may not accept this index";
        return Ok(Some((problem.to_owned(), "put it into the agent's schema files".to_owned())));
    };
    let name = ident(&index.name);
    if let Some(why) = index.why_unsafe(conn)? {
        let problem = format!(
            "index {name} could keep the Corrosion agent from starting, reloading or writing, because {why}"
        );
        return Ok(Some((problem, "change that in the migration".to_owned())));
    }
    if recorded_index(conn, &index.name)?.is_some() {
        return Ok(None);
    }
    let files = find_agent(conn, config)?.and_then(|agent| agent.schema_files());
    let has_it =
        |files: &SchemaFiles| files.index(&index.name, IndexPosition::AfterTable).is_some();
    Ok(files.filter(has_it).map(|_| {
        let problem = format!(
            "the schema files of the Corrosion agent have index {name} already, so its reloads \
             would fail once dotfill has built it"
        );
        let remedy = "remove it from those files until dotfill asks for it; or `corrosion reload` \
                      builds it, while all writers wait";
        (problem, remedy.to_owned())
    }))
}

/// Records that migration `id` builds the index `name`, which the agent therefore does not know.
pub fn record_build(conn: &Connection, id: &str, name: &str) -> Result<(), DbError> {
    state::event(conn, id, EVENT, name)
}

/// What an index needs next. Earlier variants come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// The agent rejects it or its position, or has recorded it although it is gone.
    Repair,
    RemoveFromFiles,
    Reload,
    WriteToFiles,
    Restart,
}

/// An index that the agent's next reload or start would reject, drop or build again.
#[derive(Clone, Debug)]
pub struct Pending {
    pub index: CreateIndex,
    pub step: Step,
    /// The migration that has built it.
    pub(crate) migration: Option<String>,
    pub problem: String,
    pub action: String,
    /// The statements that complete `action`.
    pub repair: Option<String>,
}

/// The last time that a migration began to build an index.
struct Build {
    name: SqlName,
    migration: String,
    at: SystemTime,
    /// The id of its event.
    event: i64,
}

fn list_builds(conn: &Connection) -> Result<Vec<Build>, DbError> {
    let _snapshot = crate::db::ensure_snapshot(conn)?;
    if !has_table(conn, "_dotfill_events")? {
        return Ok(Vec::new());
    }
    let sql = "SELECT detail, migration, CAST(unixepoch(at, 'subsec') * 1000 AS INTEGER), id \
               FROM _dotfill_events WHERE kind = ?1 ORDER BY id DESC";
    conn.all("read the events", sql, [EVENT], |row| {
        let at = SystemTime::UNIX_EPOCH + Duration::from_millis(row.get(2)?);
        Ok(Build { name: row.get(0)?, migration: row.get(1)?, at, event: row.get(3)? })
    })
}

/// The indexes of migration `id` that have the earliest step left.
pub fn next_steps(
    conn: &Connection,
    config: Option<&Path>,
    id: &str,
) -> Result<Vec<Pending>, DbError> {
    if state::last_event(conn, id, EVENT)?.is_none() {
        return Ok(Vec::new());
    }
    let mut pending = list_pending(conn, config)?;
    pending.retain(|one| one.migration.as_deref() == Some(id));
    let first = pending.first().map(|one| one.step);
    pending.retain(|one| Some(one.step) == first);
    Ok(pending)
}

/// All indexes that have a step left, in the order of those steps.
pub fn list_pending(conn: &Connection, config: Option<&Path>) -> Result<Vec<Pending>, DbError> {
    if !environment(conn)?.corrosion {
        return Ok(Vec::new());
    }
    let (node, mut pending) = (Node::read(conn, config)?, Vec::new());
    for index in node.list_indexes()? {
        pending.extend(node.judge(&node.find_facts(index))?);
    }
    pending.sort_by_key(|one| one.step);
    Ok(pending)
}

/// An index as it belongs below its table in the schema files.
#[derive(Clone, Debug)]
pub struct IndexLine {
    pub index: CreateIndex,
    /// Whether the files must not have it yet.
    pub is_comment: bool,
}

/// The indexes of the agent's tables, spelled so that the agent keeps those that exist.
pub fn list_lines(conn: &Connection) -> Result<Vec<IndexLine>, DbError> {
    let (node, mut lines) = (Node::read(conn, None)?, Vec::new());
    for index in node.list_indexes()? {
        let Facts { is_present, is_recorded, .. } = node.find_facts(index);
        if !index.name.starts_with("_dotfill") && index.why_rejected(conn)?.is_none() {
            lines.push(IndexLine { index: index.clone(), is_comment: is_present && !is_recorded });
        }
    }
    Ok(lines)
}

/// What is known of the indexes of one node.
struct Node<'c> {
    conn: &'c Connection,
    present: Vec<CreateIndex>,
    recorded: Vec<CreateIndex>,
    recorded_tables: Vec<SqlName>,
    /// `None` if the agent was not found, or they cannot be read.
    files: Option<SchemaFiles>,
    started_at: Option<SystemTime>,
    builds: Vec<Build>,
}

const RESTART: &str = "restart the Corrosion agent";

/// Where one index appears on a node.
struct Facts<'f> {
    index: &'f CreateIndex,
    is_present: bool,
    is_recorded: bool,
    /// The statement that the agent would read for it.
    written: Option<&'f WrittenIndex>,
    build: Option<&'f Build>,
}

impl Facts<'_> {
    fn pending(&self, step: Step, problem: &str, action: &str) -> Pending {
        Pending {
            index: self.index.clone(),
            step,
            migration: self.build.map(|build| build.migration.clone()),
            problem: problem.to_owned(),
            action: action.to_owned(),
            repair: None,
        }
    }

    fn removal_from_files(&self, problem: &str) -> Pending {
        let action =
            format!("remove index {} from the agent's schema files", ident(&self.index.name));
        self.pending(Step::RemoveFromFiles, problem, &action)
    }

    /// The step for an index that the agent rejects, for the reason `why`.
    fn removal(&self, why: &str) -> Pending {
        let problem = format!("the agent cannot reload or start with it, because {why}");
        if self.written.is_some() {
            return self.removal_from_files(&problem);
        }
        let name = &self.index.name;
        let unrecord =
            format!("DELETE FROM __corro_schema WHERE type = 'index' AND name = {}; ", text(name));
        let (unrecord, action) = if self.is_recorded { (&*unrecord, RESTART) } else { ("", "") };
        let repair = format!("BEGIN; DROP INDEX IF EXISTS {}; {unrecord}COMMIT;", ident(name));
        Pending { repair: Some(repair), ..self.pending(Step::Repair, &problem, action) }
    }
}

impl<'c> Node<'c> {
    fn read(conn: &'c Connection, config: Option<&Path>) -> Result<Self, DbError> {
        let agent = find_agent(conn, config)?;
        let present = Objects::indexes(conn).defined().definitions()?;
        let indexes = recorded(conn, "index")?;
        Ok(Self {
            conn,
            present: present.iter().filter_map(|sql| CreateIndex::parse(sql)).collect(),
            recorded: indexes.iter().filter_map(|(_, sql)| CreateIndex::parse(sql)).collect(),
            recorded_tables: recorded(conn, "table")?.into_iter().map(|(name, _)| name).collect(),
            files: agent.as_ref().and_then(Agent::schema_files),
            started_at: agent.as_ref().and_then(Agent::started_at),
            builds: list_builds(conn)?,
        })
    }

    /// Each index of the agent's tables once, in the database's spelling if it has one.
    fn list_indexes(&self) -> Result<Vec<&CreateIndex>, DbError> {
        let written = self.files.iter().flat_map(|files| files.indexes.iter().rev());
        let written = written.filter(|one| one.position != IndexPosition::Hidden);
        let mut all: Vec<&CreateIndex> = Vec::new();
        for index in self.present.iter().chain(&self.recorded).chain(written.map(|it| &it.index)) {
            if !all.iter().any(|seen| seen.name == index.name)
                && is_agents_table(self.conn, &index.table)?
            {
                all.push(index);
            }
        }
        Ok(all)
    }

    fn find_facts<'f>(&'f self, index: &'f CreateIndex) -> Facts<'f> {
        Facts {
            index,
            is_present: self.present.iter().any(|one| one.name == index.name),
            is_recorded: self.recorded.iter().any(|one| one.name == index.name),
            written: self.find_written(index, IndexPosition::AfterTable),
            build: self.builds.iter().find(|build| build.name == index.name),
        }
    }

    fn find_written(&self, index: &CreateIndex, position: IndexPosition) -> Option<&WrittenIndex> {
        self.files.as_ref()?.index(&index.name, position)
    }

    /// The schema file that defines the table of `index`.
    fn find_table(&self, index: &CreateIndex) -> Result<Option<PathBuf>, DbError> {
        let Some(files) = &self.files else { return Ok(None) };
        let table = spell_table(self.conn, &index.table)?;
        Ok(table.and_then(|table| files.file_of_table(&table).map(Path::to_owned)))
    }

    fn judge(&self, facts: &Facts<'_>) -> Result<Option<Pending>, DbError> {
        let index = facts.index;
        let table_file = self.find_table(index)?;
        let below = table_file.as_ref().map_or_else(
            || "below its table".to_owned(),
            |file| format!("below its table in {}", file.display()),
        );
        let movement = |written: &WrittenIndex, problem: &str| {
            let (file, sql) = (written.file.display(), &index.sql);
            facts.pending(Step::Repair, problem, &format!("move it from {file} to {below}: {sql};"))
        };
        if let Some(written) = self.find_written(index, IndexPosition::BeforeTable) {
            let problem = "the agent reads it before its table, or its table is spelled \
                           differently, so reloads fail and a start skips the schema files";
            return Ok(Some(movement(written, problem)));
        }
        if let Some(why) = index.why_rejected(self.conn)? {
            return Ok(Some(facts.removal(&why)));
        }
        if self.is_owned(facts)? {
            return self.find_owned_step(facts);
        }
        if let Some(written) = self.find_written(index, IndexPosition::Hidden)
            && facts.written.is_none()
            && facts.is_recorded
        {
            let problem = "a later definition of its table hides it, so the agent drops it at its \
                           next reload or start";
            return Ok(Some(movement(written, problem)));
        }
        // The agent leaves alone a table that its files lack.

        let is_managed = match &self.files {
            Some(_) => table_file.is_some(),
            None => facts.build.is_some() || self.recorded_tables.contains(&index.table),
        };
        if is_managed { self.find_step(facts, &below) } else { Ok(None) }
    }

    /// `below` says where the schema files need the index.
    fn find_step(&self, facts: &Facts<'_>, below: &str) -> Result<Option<Pending>, DbError> {
        let Facts { index, build, .. } = *facts;
        let write = |verb: &str| format!("{verb} the agent's schema files: {};", index.sql);
        Ok(Some(match (facts.is_present, facts.is_recorded, facts.written) {
            (false, true, _) => {
                let problem = "it was dropped behind the agent's back, so reloads fail unless the \
                               schema files have it; only the agent may drop it";
                let repair = Some(format!("{};", index.sql));
                Pending { repair, ..facts.pending(Step::Repair, problem, "") }
            }
            (true, false, Some(_)) => facts.removal_from_files(
                "the agent has not recorded it, so reloads fail and a start skips the schema \
                 files; it goes back into them after one reload",
            ),
            (true, false, None) => {
                let problem = "the agent has not recorded it yet; keep it out of the schema files \
                               until this reload is done";
                facts.pending(Step::Reload, problem, "corrosion reload")
            }
            (true, true, None) if self.files.is_some() => {
                let problem = format!(
                    "the agent drops it at its next start, unless the schema files have it \
                     {below}; then restart the agent, and do not reload before that"
                );
                facts.pending(Step::WriteToFiles, &problem, &write("add to"))
            }
            (true, true, None) if self.is_open(build)? => {
                let problem = "the agent drops it at its next start, unless the schema files have \
                               it below its table, and cannot reload between that edit and a \
                               restart; dotfill cannot see those files, so `close` the migration \
                               once both are done";
                facts.pending(Step::WriteToFiles, problem, &write("add to"))
            }
            (true, true, Some(written)) if !written.index.is_same(index) => {
                let problem = "the schema files spell it differently, so the agent would build it \
                               again while all writers wait";
                facts.pending(Step::WriteToFiles, problem, &write("write exactly this in"))
            }
            (true, true, Some(written)) if self.needs_restart(build, written.changed_at)? => {
                let problem = "the agent has started before its schema files got the index, so \
                               reloads fail until it restarts";
                facts.pending(Step::Restart, problem, RESTART)
            }
            (true, true, _) | (false, false, _) => return Ok(None),
        }))
    }

    fn is_open(&self, build: Option<&Build>) -> Result<bool, DbError> {
        let Some(build) = build else { return Ok(false) };
        Ok(!matches!(Phase::of(self.conn, &build.migration)?, Some(Phase::Closed) | None))
    }

    /// Whether the running agent may lack an index in its memory. A file may also be newer than the
    /// agent because of a later edit, so that counts only until `close`.
    fn needs_restart(
        &self,
        build: Option<&Build>,
        written_at: SystemTime,
    ) -> Result<bool, DbError> {
        let Some((started_at, built)) = self.started_at.zip(build) else { return Ok(false) };
        Ok(started_at < built.at || started_at + START_ERROR < written_at && self.is_open(build)?)
    }
}
