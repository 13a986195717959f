//! Holding back writes while the Corrosion agent of a database starts.
//!
//! A starting agent updates its schema version in a transaction that reads first. `SQLite` does not let such a
//! transaction wait for the write lock, so the agent exits with `database is locked` if another process writes at that
//! moment. Two facts let us avoid that moment:
//! - Earlier in its start, the agent waits for the write lock. A transaction that is already open does no harm.
//! - The agent listens on its API port only afterwards.
//!
//! A job waits from the moment the agent's process appears until its API listens, for at most 5 s.
//! For an agent in another container it waits 2 s after that opens the database, which it notices
//! only if no other process has it open. Commands that write once do not wait.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rusqlite::Connection;

use super::Agent;
use super::process::{Newcomers, Process};
use crate::db::DbError;
use crate::db::crdt::environment;
use crate::db::locks::LockWatch;

/// The longest wait for one process. An agent that never listens must not stop a job.
const START_MAX: Duration = Duration::from_secs(5);
/// The wait for a process of another container, of which only its lock is visible.
const UNSEEN_START: Duration = Duration::from_secs(2);
const POLL_EVERY: Duration = Duration::from_millis(20);

/// Tells the threads of a job when they must not write. Does nothing on a database without Corrosion.
#[derive(Clone, Debug, Default)]
pub struct AgentStart(Option<Arc<Mutex<AgentState>>>);

impl AgentStart {
    pub fn new(db: &Path, conn: &Connection) -> Result<Self, DbError> {
        let state = environment(conn)?.corrosion.then(|| AgentState::new(db));
        Ok(Self(state.map(|state| Arc::new(Mutex::new(state)))))
    }

    /// Whether an agent is starting. Costs one system call while the agent is up.
    pub fn is_under_way(&self) -> bool {
        self.0.as_ref().is_some_and(|state| state.lock().is_starting(Instant::now()))
    }

    /// Waits while an agent is starting, at most [`START_MAX`]. Call it before a write transaction.
    pub fn wait(&self) {
        let began = Instant::now();
        while self.is_under_way() && began.elapsed() < START_MAX {
            std::thread::sleep(POLL_EVERY);
        }
    }
}

#[derive(Debug)]
struct AgentState {
    db: PathBuf,
    locks: LockWatch,
    /// The agent that has finished starting.
    running: Option<Process>,
    /// The processes that are configured for the database and do not listen, with the time when each was first seen.
    silent: HashMap<PathBuf, Instant>,
    /// The process that had the database open at the last check.
    neighbour: Option<i32>,
    waits_until: Option<Instant>,
    newcomers: Newcomers,
}

impl AgentState {
    fn new(db: &Path) -> Self {
        let locks = LockWatch::new(db);
        Self {
            db: db.to_owned(),
            neighbour: locks.neighbour(),
            locks,
            running: None,
            silent: HashMap::new(),
            waits_until: None,
            newcomers: Newcomers::default(),
        }
    }

    fn is_starting(&mut self, now: Instant) -> bool {
        if self.running.as_ref().is_some_and(Process::is_alive) {
            return false;
        }
        let neighbour = self.locks.neighbour();
        let before = std::mem::replace(&mut self.neighbour, neighbour);
        if (before, neighbour) == (None, Some(0)) {
            self.waits_until = Some(now + UNSEEN_START);
        }
        // A search reads every process, which takes longer than a transaction.
        let (has_ended, may_have_begun) =
            (self.running.take().is_some(), self.newcomers.may_include_agent());
        if has_ended || may_have_begun || before != neighbour || self.awaits_listener(now) {
            self.search(now);
        }
        self.awaits_listener(now) || self.waits_until.is_some_and(|until| now < until)
    }

    fn awaits_listener(&self, now: Instant) -> bool {
        self.silent.values().any(|seen| now < *seen + START_MAX)
    }

    fn search(&mut self, now: Instant) {
        let known = std::mem::take(&mut self.silent);
        for (agent, process) in Agent::with_processes(&self.db) {
            if !process.sees_listener(agent.address.port()) {
                let seen = known.get(process.folder()).copied().unwrap_or(now);
                self.silent.insert(process.folder().to_owned(), seen);
            } else if process.has_open(&self.db) {
                // A supervisor may have the same command line, but outlives the agent.
                self.silent.clear();
                self.running = Some(process);
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::TcpListener;
    use std::process::{Child, Command, Stdio};

    use super::*;

    /// Starts a process that looks like an agent and has `state.db` open. It ends with its input.
    fn start_agent(folder: &Path) -> Child {
        let mut command = Command::new("sh");
        command.args(["wait", "agent", "--config=c.toml"]).current_dir(folder);
        let mut process =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("the set-up");
        process.stdout.take().expect("the set-up").read_exact(&mut [0]).expect("the set-up");
        process
    }

    #[test]
    fn writes_wait_until_a_restarted_agent_listens_but_not_permanently() {
        let folder = tempfile::tempdir().expect("the set-up");
        let api = TcpListener::bind("127.0.0.1:0").expect("the set-up");
        let address = api.local_addr().expect("the set-up");
        let config = format!("[db]\npath = 'state.db'\n[api]\naddr = '{address}'\n");
        let script = "exec 3<state.db; echo; read line";
        for (name, text) in [("c.toml", &*config), ("state.db", ""), ("wait", script)] {
            std::fs::write(folder.path().join(name), text).expect("the set-up");
        }
        let mut state = AgentState::new(&folder.path().join("state.db"));
        let began = Instant::now();
        let mut is_starting_at = |minute| state.is_starting(began + Duration::from_mins(minute));
        assert!(!is_starting_at(0), "a database without an agent may be written");
        let mut first = start_agent(folder.path());
        assert!(!is_starting_at(1), "it listens");
        drop(api);
        first.wait().expect("the set-up");
        let mut second = start_agent(folder.path());
        assert!(is_starting_at(1));
        assert!(!is_starting_at(2), "it never listens");
        second.wait().expect("the set-up");
    }
}
