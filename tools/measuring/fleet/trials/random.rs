//! The random trial: a column and a set from start to end, while every node is written to and processes are killed.
//!
//! The seed decides the writes, the faults, and the node that gives each order. It cannot decide the timing.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs::File;
use std::path::Path;
use std::process::{Child, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use super::application::{Application, Machine, Model, RATE_SPAN, SlowestSpan, USER_DOT};
use super::scene::{REST_PATIENCE, Random, ensure};
use super::services::{SET, Services, scene};
use super::steered::names;
use crate::failed::{Failed, Outcome, fail};
use crate::fleet::Fleet;
use crate::options::Options;
use crate::{census, program, schema};

const ROWS: u64 = 3000;
/// The transactions per second that each node must have committed.
const RATE_MIN: f64 = 50.0;
/// How long an order may take once every process runs and the writes from before have arrived.
const GATE_PATIENCE: Duration = Duration::from_secs(30);
/// A fault comes at most this many milliseconds after its order.
const FAULT_WITHIN_MS: u64 = 900;
/// How long a node is cut off.
const AWAY_FOR: Duration = Duration::from_secs(10);

/// The orders, as the words after `dotfill fleet`.
const STEPS: [&str; 8] = [
    "start column.toml",
    "start set.toml",
    "mode set.toml read-new-write-old",
    "mode set.toml read-new-write-both",
    "mode set.toml read-new-write-new --oldest-client 2.0",
    "close column.toml",
    "mode set.toml compact-old --writers-on-new-form --old-clients-blocked --repair-tools-moved \
     --snapshots-moved --dashboards-moved",
    "close set.toml",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Service,
    Agent,
    Command,
    /// A node is cut off before the order is given, and until the others have had time to carry it out.
    Away,
}

/// One fault for each step; every kind occurs.
const FAULTS: [Fault; STEPS.len()] = {
    use Fault::{Agent, Away, Command, Service};
    [Service, Service, Service, Agent, Agent, Command, Command, Away]
};

/// The trial.
pub fn column_and_set(options: &Options) -> Outcome<String> {
    run(options).map_err(|Failed(why)| Failed(format!("--seed {}: {why}", options.seed)))
}

fn run(options: &Options) -> Outcome<String> {
    let set_change = &SET[SET.find("[[change]]").unwrap_or_default()..];
    let (fleet, services) = scene(options, ROWS, &format!("{}\n{set_change}", schema::MIGRATION))?;
    ensure(fleet.network.is_real(), "a link can only be cut as root, between network namespaces")?;
    std::fs::write(fleet.migration.with_file_name("column.toml"), schema::MIGRATION)?;
    std::fs::write(fleet.migration.with_file_name("set.toml"), SET)?;
    let mut trial =
        Trial { fleet, services, random: Random(options.seed), command: None, hits: Vec::new() };
    let (nodes, mut applications) = (trial.fleet.nodes.len(), Vec::new());
    for number in 0..nodes {
        trial.services.start(&trial.fleet, number)?;
        let (api, seed) = (trial.fleet.nodes[number].client(), trial.random.below(u64::MAX));
        applications.push(Application::start(api, (number, nodes), ROWS, seed));
    }
    let (mut remark, mut longest, began) = (String::new(), Duration::ZERO, Instant::now());
    for (step, fault) in STEPS.into_iter().zip(trial.shuffle_faults()) {
        if step == "close column.toml" {
            let upgraded = |_: &mut Fleet| {
                Ok(applications.iter().filter(|one| one.upgrade()).count() == nodes)
            };
            trial.fleet.wait_for(
                REST_PATIENCE,
                "the applications to write the column",
                upgraded,
            )?;
        }
        let name = step.split(" --").next().unwrap_or_default();
        write!(remark, "at {} s, {name} ({fault:?}): ", began.elapsed().as_secs())?;
        let took =
            trial.step(step, fault).map_err(|Failed(why)| Failed(format!("{remark}{why}")))?;
        longest = longest.max(took);
        writeln!(remark, "done {:.1} s after the fault", took.as_secs_f64())?;
    }
    let (mut model, mut slowest) = (Model::new(), f64::MAX);
    for (application, node) in applications.iter_mut().zip(&trial.fleet.nodes) {
        let (rows, SlowestSpan { per_second, began: at }) = application.stop()?;
        model.extend(rows);
        slowest = slowest.min(per_second);
        let (name, at) = (node.name(), at.duration_since(began).as_secs());
        writeln!(
            remark,
            "{name}: its slowest {RATE_SPAN:?}, at {at} s, had {per_second:.0} writes a second"
        )?;
    }
    trial.check_end(&model).map_err(|Failed(why)| Failed(format!("{remark}{why}")))?;
    let (rows, hits) = (model.len(), trial.hits.len());
    write!(
        remark,
        "{rows} rows equal the model; {hits} of {} faults hit an open order",
        STEPS.len()
    )?;
    let missed = FAULTS.into_iter().find(|fault| !trial.hits.contains(fault));
    ensure(missed.is_none(), format!("{remark}, but none of the kind {missed:?}"))?;
    ensure(
        slowest >= RATE_MIN,
        format!("{remark}; a node had fewer than {RATE_MIN} writes a second"),
    )?;
    ensure(
        longest <= GATE_PATIENCE,
        format!("{remark}; an order took more than {GATE_PATIENCE:?}"),
    )?;
    Ok(remark)
}

struct Trial {
    // The processes end before their network does.
    command: Option<Child>,
    services: Services,
    fleet: Fleet,
    random: Random,
    /// The faults that came before their order was carried out.
    hits: Vec<Fault>,
}

impl Drop for Trial {
    fn drop(&mut self) {
        // A command that has already ended is no error.
        let _ = self.kill_command();
    }
}

impl Trial {
    fn below(&mut self, bound: usize) -> usize {
        usize::try_from(self.random.below(bound as u64)).unwrap_or_default()
    }

    fn sleep_up_to(&mut self, milliseconds: u64) {
        std::thread::sleep(Duration::from_millis(self.random.below(milliseconds)));
    }

    fn shuffle_faults(&mut self) -> [Fault; STEPS.len()] {
        let mut faults = FAULTS;
        for last in 1..faults.len() {
            faults.swap(last, self.below(last + 1));
        }
        faults
    }

    fn command_log(&self) -> std::path::PathBuf {
        self.fleet.migration.with_file_name("command.log")
    }

    fn give(&mut self, step: &str, node: usize) -> Outcome<()> {
        let (node, log) = (&self.fleet.nodes[node], File::create(self.command_log())?);
        let mut command = node.command(&self.fleet.dotfill);
        command.arg("fleet").args(step.split_whitespace()).arg("--db").arg(node.db());
        if step.starts_with("start") {
            command.args(["--nodes", &names(&self.fleet)]);
        }
        command.current_dir(self.fleet.migration.parent().unwrap_or(Path::new(".")));
        self.command =
            Some(command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?);
        Ok(())
    }

    fn kill_command(&mut self) -> Outcome<()> {
        if let Some(mut command) = self.command.take() {
            command.kill()?;
            command.wait()?;
        }
        Ok(())
    }

    fn command_status(&mut self) -> Outcome<Option<ExitStatus>> {
        Ok(self.command.as_mut().map(Child::try_wait).transpose()?.flatten())
    }

    /// Gives one order, with one fault. Returns the time from the end of the fault to the end of the command.
    fn step(&mut self, step: &str, fault: Fault) -> Outcome<Duration> {
        let nodes = self.fleet.nodes.len();
        let operator = self.below(nodes);
        // An order cannot be given without an agent, and a node that is cut off has not seen the last one end.
        let victim = match fault {
            Fault::Service | Fault::Command => self.below(nodes),
            Fault::Agent | Fault::Away => (operator + 1 + self.below(nodes - 1)) % nodes,
        };
        self.wait_for_earlier_writes()?;
        if fault == Fault::Away {
            self.fleet.network.set_link(victim, false)?;
        }
        self.give(step, operator)?;
        self.sleep_up_to(FAULT_WITHIN_MS);
        if self.command_status()?.is_none() {
            self.hits.push(fault);
        }
        self.inject(fault, victim, step)?;
        self.wait_for_earlier_writes()?;
        let mut command =
            self.command.take().ok_or_else(|| Failed("no command runs".to_owned()))?;
        let took =
            self.fleet.wait_for(REST_PATIENCE, "the order", |_| Ok(command.try_wait()?.is_some()));
        command.kill()?;
        let (status, log) = (command.wait()?, std::fs::read_to_string(self.command_log())?);
        match took {
            Ok(took) if status.success() => Ok(took),
            Ok(_) => fail(format!("{status}\n{log}")),
            Err(Failed(why)) => fail(format!("{why}\n{log}")),
        }
    }

    fn inject(&mut self, fault: Fault, victim: usize, step: &str) -> Outcome<()> {
        match fault {
            Fault::Service => {
                self.services.kill(victim)?;
                self.sleep_up_to(3000);
                self.services.start(&self.fleet, victim)
            }
            Fault::Agent => {
                self.fleet.nodes[victim].kill()?;
                self.sleep_up_to(3000);
                self.fleet.nodes[victim].start()?;
                self.fleet.wait_until_joined()
            }
            Fault::Command => {
                self.kill_command()?;
                self.wait_for_earlier_writes()?;
                self.give(step, victim)
            }
            Fault::Away => {
                std::thread::sleep(AWAY_FOR);
                let ended = self.command_status()?;
                ensure(
                    ended.is_none(),
                    format!("the command ended without n{}: {ended:?}", victim + 1),
                )?;
                self.fleet.network.set_link(victim, true)?;
                self.fleet.wait_until_joined()
            }
        }
    }

    /// Waits until every node has what every node has written so far.
    fn wait_for_earlier_writes(&mut self) -> Outcome<()> {
        let versions = self
            .fleet
            .nodes
            .iter()
            .map(|node| census::own_version(&node.db()))
            .collect::<Outcome<Vec<_>>>()?;
        let arrived = self.fleet.wait_for(REST_PATIENCE, "earlier writes to arrive", |fleet| {
            let pairs = fleet
                .nodes
                .iter()
                .flat_map(|node| versions.iter().map(move |version| (node, version)));
            pairs.into_iter().try_fold(true, |all, (node, version)| {
                Ok(all && census::has_versions(&node.db(), version)?)
            })
        });
        arrived.map(drop)
    }

    /// Compares every node with the model, and with dotfill's own verdict.
    fn check_end(&mut self, model: &Model) -> Outcome<()> {
        self.wait_for_earlier_writes()?;
        for node in &self.fleet.nodes {
            let (name, held) = (node.name(), read_rows(&node.db())?);
            let expected = |machine: &Machine| {
                (
                    machine.app.clone(),
                    Some(machine.owner()),
                    machine.own_owner.is_some(),
                    machine.regions.clone(),
                )
            };
            let ids: BTreeSet<&String> = held.keys().chain(model.keys()).collect();
            let wrong: Vec<_> = ids
                .into_iter()
                .filter(|id| held.get(*id) != model.get(*id).map(expected).as_ref())
                .collect();
            if let Some(id) = wrong.first() {
                return fail(format!(
                    "{name}: {} rows differ from the model; {id} is {:?}, not {:?}",
                    wrong.len(),
                    held.get(*id),
                    model.get(*id)
                ));
            }
            let sql = format!(
                "SELECT count(*) FROM region_adds__crsql_clock c JOIN region_adds__crsql_pks p \
                 ON p.__crsql_key = c.key WHERE hex(p.dot) NOT LIKE '{USER_DOT}%'"
            );
            let records: u64 = census::open(&node.db())?.query_row(&sql, [], |row| row.get(0))?;
            ensure(records == 0, format!("{name}: {records} derived adds have change records"))?;
            for id in ["machines-owner", "machines-regions"] {
                program::run_plain(
                    &self.fleet,
                    &["fleet", "status", id, "--db", program::argument(&node.db())],
                )?
                .expect(0)?;
            }
        }
        Ok(())
    }
}

/// A row as a node holds it: app, owner, whether the owner has a change record, and the set.
type Held = (String, Option<String>, bool, BTreeSet<String>);

fn read_rows(db: &Path) -> Outcome<BTreeMap<String, Held>> {
    let sql = "SELECT m.id, m.app, m.owner, EXISTS (SELECT 1 FROM machines__crsql_pks p JOIN machines__crsql_clock c \
               ON c.key = p.__crsql_key WHERE p.id = +m.id AND c.col_name = 'owner' AND c.col_version > 0), \
               (SELECT group_concat(element) FROM machine_regions r WHERE r.id = m.id) FROM machines m";
    let connection = census::open(db)?;
    let mut statement = connection.prepare(sql)?;
    let rows = statement.query_map([], |row| {
        let regions: Option<String> = row.get(4)?;
        let regions = regions.iter().flat_map(|all| all.split(',')).map(str::to_owned).collect();
        Ok((row.get(0)?, (row.get(1)?, row.get(2)?, row.get(3)?, regions)))
    })?;
    Ok(rows.collect::<Result<_, _>>()?)
}
