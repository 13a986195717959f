//! A retirement among careless operators: orders are given twice, at once, to some nodes and to
//! wrong names, while old clients write late rows. No value may be lost that is still needed.

use std::time::Duration;

use super::retired::{DROP, choose_file, count, finish, publish};
use super::rolling::{self, Writers, restart};
use super::scene::{REST_PATIENCE, Random, ensure, rest};
use super::services::Services;
use super::steered::{names, order};
use crate::failed::{Failed, Outcome};
use crate::fleet::Fleet;
use crate::options::Options;

/// Another migration that reads the retired column.
const RIVAL: &str = "id = \"team\"\n[[change]]\nkind = \"column\"\ntable = \"machines\"\n\
                     column = \"team\"\ntype = \"TEXT\"\nvalue = \"'t-' || app\"\n";
const WRONG_NAME: &str = "typo";
/// Longer than the nodes need to agree.
const PAUSE_MAX_MS: u64 = 8000;

/// No client writes this row, and a sweep visits it first.
const HAS_SOURCE: &str = "SELECT count(*) FROM machines WHERE id = 'm0000000' AND app <> ''";
const WRONGLY_DERIVED: &str = "SELECT count(*) FROM machines WHERE id = 'm0000000' AND team = 't-'";
/// The source of a late row is its key. Its note arrives after that.
const LOST: &str = "SELECT count(*) FROM machines WHERE id GLOB 'late*' AND note = id \
                    AND app <> id AND owner IS NOT 'o-' || id";

#[derive(Clone, Copy, Debug)]
enum Step {
    Canary,
    WrongName,
    AllNodes,
    TwiceAtOnce,
    BesideRival,
    RemoveRival,
    Remove,
    LateRow,
    KillService,
    KillAgent,
}

const STEPS: [Step; 12] = {
    use Step::{
        AllNodes, BesideRival, Canary, KillAgent, KillService, LateRow, Remove, RemoveRival,
        TwiceAtOnce, WrongName,
    };
    [
        Canary,
        Canary,
        WrongName,
        AllNodes,
        TwiceAtOnce,
        BesideRival,
        RemoveRival,
        Remove,
        LateRow,
        LateRow,
        KillService,
        KillAgent,
    ]
};

struct Trial {
    fleet: Fleet,
    services: Services,
    random: Random,
    /// Whether the orders so far may have named every node, and only those.
    has_named_all: bool,
    late_rows: u64,
}

impl Trial {
    /// Gives an order without waiting for it. It may be refused, or lose to another one.
    fn give(&mut self, node: usize, file: (&str, &str), verb: &str, more: &[&str]) -> Outcome<()> {
        choose_file(&mut self.fleet, file.0, file.1)?;
        let more = [more, &["--no-wait"]].concat();
        let ended = order(&self.fleet, &self.fleet.nodes[node], verb, &more)?;
        ensure(matches!(ended.code, Some(0..=2)), format!("fleet {verb}: {ended:?}"))
    }

    fn steer(&mut self, node: usize, verb: &str, more: &[&str]) -> Outcome<()> {
        self.give(node, ("drop-app.sql", DROP), verb, more)
    }

    fn retire(&mut self, node: usize, nodes: &str) -> Outcome<()> {
        self.steer(node, "start", &["--retire", "--nodes", nodes])
    }

    /// Has the first node order the retirement, and the last one do `other` without knowing it.
    fn at_once(&mut self, other: impl FnOnce(&mut Self, usize) -> Outcome<()>) -> Outcome<()> {
        let (last, can_cut) = (self.fleet.nodes.len() - 1, self.fleet.network.is_real());
        if can_cut {
            self.fleet.network.set_link(last, false)?;
        }
        self.has_named_all = true;
        self.retire(0, &names(&self.fleet))?;
        other(self, last)?;
        if can_cut { self.fleet.network.set_link(last, true) } else { Ok(()) }
    }

    fn insert_late_row(&mut self, node: usize) -> Outcome<()> {
        let key = format!("'late{}'", self.late_rows);
        let sql = format!("INSERT INTO machines (id, app, note) VALUES ({key}, {key}, {key})");
        match self.fleet.nodes[node].api.execute(&sql) {
            Ok(()) => self.late_rows += 1,
            Err(Failed(why)) => ensure(why.contains("is retired by"), why)?,
        }
        Ok(())
    }

    fn take(&mut self, step: Step) -> Outcome<()> {
        let node = usize::try_from(self.random.below(self.fleet.nodes.len() as u64))?;
        let (all, first) = (names(&self.fleet), self.fleet.nodes[0].name());
        let rival = ("team.toml", RIVAL);
        match step {
            Step::Canary => self.retire(0, &first),
            Step::WrongName => self.retire(node, &all.replacen(&first, WRONG_NAME, 1)),
            Step::AllNodes => {
                self.has_named_all = true;
                self.retire(node, &all)?;
                self.steer(node, "drop", &[WRONG_NAME])
            }
            Step::TwiceAtOnce => self.at_once(|trial, last| trial.retire(last, &all)),
            Step::BesideRival => {
                self.at_once(|trial, last| trial.give(last, rival, "start", &["--nodes", &all]))
            }
            Step::RemoveRival => self.give(node, rival, "remove", &[]),
            Step::Remove => self.steer(node, "remove", &[]),
            Step::LateRow => self.at_once(Self::insert_late_row),
            Step::KillService => {
                self.services.kill(node)?;
                self.services.start(&self.fleet, node)
            }
            Step::KillAgent => restart(&mut self.fleet, node, true),
        }
    }

    fn check(&self) -> Outcome<()> {
        for node in &self.fleet.nodes {
            let fails = |what: &str| format!("{} {what}", node.name());
            let may_be_empty = self.has_named_all || count(node, HAS_SOURCE)? == 1;
            ensure(may_be_empty, fails("was emptied before an order named all nodes"))?;
            ensure(count(node, WRONGLY_DERIVED)? == 0, fails("has derived from an emptied cell"))?;
            ensure(count(node, LOST)? == 0, fails("has lost the value of a late row"))?;
        }
        Ok(())
    }

    /// Does what the messages ask for, until the retirement is complete.
    fn repair(&mut self) -> Outcome<()> {
        self.fleet.wait_until_joined()?;
        rest(&mut self.fleet)?;
        self.give(0, ("team.toml", RIVAL), "remove", &[])?;
        let fill = "UPDATE machines SET owner = 'o-' || app WHERE id GLOB 'late*'";
        self.fleet.nodes[0].api.execute(fill)?;
        self.has_named_all = true;

        let mut said = String::new();
        for _ in 0..REST_PATIENCE.as_secs() / 5 {
            self.retire(0, &names(&self.fleet))?;
            self.steer(0, "drop", &[WRONG_NAME])?;
            std::thread::sleep(Duration::from_secs(5));
            self.check()?;
            let status = order(&self.fleet, &self.fleet.nodes[0], "status", &[])?;
            if status.code == Some(0) && status.stdout.contains("wanted retired") {
                return Ok(());
            }
            said = status.stdout + &status.stderr;
        }
        Err(Failed(format!("the retirement does not end: {said}")))
    }
}

/// The trial.
pub fn shuffled(options: &Options) -> Outcome<String> {
    let (mut fleet, services, files) = rolling::scene(options)?;
    let mut clients = Writers::new(&fleet, true);
    publish(&mut fleet, &files, &mut clients)?;
    // No client writes meanwhile, so the rival's column needs no muting.
    for node in &fleet.nodes {
        node.write_schema(&files.replace("owner TEXT", "owner TEXT, team TEXT"))?;
        node.tell(&["reload"])?;
    }
    fleet.wait_until_joined()?;
    let random = Random(options.seed);
    let mut trial = Trial { fleet, services, random, has_named_all: false, late_rows: 0 };
    let mut steps = Vec::new();
    for step in STEPS {
        steps.insert(usize::try_from(trial.random.below(steps.len() as u64 + 1))?, step);
    }

    let played = clients.beside(|| {
        for step in &steps {
            trial.take(*step)?;
            std::thread::sleep(Duration::from_millis(trial.random.below(PAUSE_MAX_MS)));
            trial.check()?;
        }
        Ok(())
    });
    let ended = played.and_then(|()| trial.repair()).and_then(|()| {
        let remark = finish(&mut trial.fleet, &clients)?;
        let derived = "SELECT count(*) FROM machines WHERE id GLOB 'late*' AND owner = 'o-' || id";
        let found = count(&trial.fleet.nodes[0], derived)?;
        ensure(found == trial.late_rows, format!("{found} of {} late rows", trial.late_rows))?;
        Ok(format!("{remark}, {found} late rows"))
    });
    ended.map_err(|Failed(why)| Failed(format!("--seed {}, {steps:?}: {why}", options.seed)))
}
