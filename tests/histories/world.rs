//! The state of one history, and the loop that plays its steps.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use tempfile::TempDir;

use crate::form::Key;
use crate::history::{LAPTOP, OBJECTS, Setup, Step};
use crate::late_writes::Epoch;
use crate::model::Model;
use crate::node::{Node, Role, Stage};
use crate::program::Process;

#[derive(Debug)]
pub struct Failure {
    pub kind: &'static str,
    /// The object that is wrong, or 0.
    pub key: Key,
    pub details: String,
}

pub type Checked<T = ()> = Result<T, Failure>;

pub fn fail<T>(kind: &'static str, key: Key, details: String) -> Checked<T> {
    Err(Failure { kind, key, details })
}

/// How often each kind of verdict or event has occurred.
pub type Tally = BTreeMap<&'static str, usize>;

pub struct World {
    /// The follower or service of each server. They end before their databases are deleted.
    pub processes: BTreeMap<usize, Process>,
    pub setup: Setup,
    pub nodes: [Node; 3],
    pub model: Model,
    pub epoch: Epoch,
    /// The step with which the operator has guarded only some objects.
    pub partial: Option<Step>,
    /// The mode that the services were ordered to enter, until the operator has seen them in it.
    pub ordered: Option<Stage>,
    /// Counts the clients' transactions, and so makes elements and dots unique.
    pub time: u32,
    pub tally: Tally,
    story: Vec<(Key, String)>,
    pub folder: TempDir,
}

/// Plays a history, and judges its end. A failure's details include the story of its object.
pub fn play(setup: Setup, steps: &[Step]) -> Checked<Tally> {
    let mut world = World::create(setup);
    let played = steps.iter().try_for_each(|step| world.take(*step));
    let Err(mut failure) = played.and_then(|()| world.settle()) else { return Ok(world.tally) };
    world.story.retain(|(key, _)| failure.key == 0 || [0, failure.key].contains(key));
    world.story.dedup();
    for (_, line) in &world.story {
        write!(failure.details, "\n    {line}").unwrap();
    }
    Err(failure)
}

impl World {
    fn create(setup: Setup) -> Self {
        let folder = crate::common::folder_in_memory();
        let migration = setup.form.format_migration(setup.policy);
        std::fs::write(folder.path().join("tags.toml"), migration).unwrap();
        let nodes = [("a", Role::Server), ("b", Role::Server), ("laptop", Role::Laptop)];
        let mut world = Self {
            processes: BTreeMap::new(),
            setup,
            nodes: nodes.map(|(name, role)| Node::create(folder.path(), name, role, setup.storage)),
            model: Model::default(),
            epoch: Epoch::Open,
            partial: None,
            ordered: None,
            time: 0,
            tally: Tally::new(),
            story: Vec::new(),
            folder,
        };
        (1..=OBJECTS).try_for_each(|key| world.insert_object(key)).unwrap();
        world.send(0, 1).unwrap();
        world.send(0, LAPTOP).unwrap();
        world.story.clear();
        world
    }

    fn take(&mut self, step: Step) -> Checked {
        match step {
            Step::Write(at, key, edit) => self.write(at, key, edit),
            Step::Send(from, to) => {
                if self.send(from, to)? {
                    self.tell(0, format!("{} -> {}", self.nodes[from].name, self.nodes[to].name));
                }
                Ok(())
            }
            Step::SendLatest(from) => self.send_latest(from),
            Step::Admit(at, key) => self.admit(at, key),
            Step::Run(at) => {
                self.tell(0, format!("{} runs", self.nodes[at].name));
                self.run(at)
            }
            Step::Advance(at) => self.advance(at),
            Step::Canary(key) => self.guard_some(step, &format!("--object {key}")),
            Step::Percent(percent) => self.guard_some(step, &format!("--percent {percent}")),
            Step::KeepGuards => self.keep_guards(),
            Step::Back => self.go_back(),
            Step::RollBack => self.roll_back(),
            Step::Decide(at) => self.decide(at),
            Step::JoinByRun => self.join(Role::Server),
            Step::JoinByDeltas => self.join(Role::Fed),
            Step::Close => self.close(),
            Step::Forget => self.forget(),
            Step::Settle => self.settle(),
        }
    }

    /// Adds a line to the story of one object, or with key 0 to that of all.
    pub fn tell(&mut self, key: Key, line: String) {
        self.story.push((key, line));
    }

    pub fn count(&mut self, what: &'static str) {
        *self.tally.entry(what).or_default() += 1;
    }

    /// Returns the replicas that show sets.
    pub fn members(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|at| self.nodes[*at].role != Role::Laptop).collect()
    }

    pub fn servers(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|at| self.nodes[*at].role == Role::Server).collect()
    }

    /// Returns the stage that every server has reached.
    pub fn stage(&self) -> Stage {
        self.servers().into_iter().map(|at| self.nodes[at].stage).min().unwrap()
    }

    pub fn are_all_in(&self, stage: Stage) -> bool {
        self.ordered.is_none() && self.servers().iter().all(|at| self.nodes[*at].stage == stage)
    }
}
