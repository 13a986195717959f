//! An application that writes steadily through one agent, and keeps a model of the rows that it expects.
//!
//! Each node's application writes its own rows, so the model needs no rule for conflicts. Every transaction can be
//! repeated, because one whose agent was killed may or may not have been committed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::scene::Random;
use crate::api::Api;
use crate::failed::{Failed, Outcome, fail};
use crate::schema;

/// The time between two transactions: 60 a second.
const WRITE_EVERY: Duration = Duration::from_micros(16_666);
/// The rate is judged in every span of this length, so that a stall cannot hide in the average of the trial.
/// Shorter spans would judge the agent: it delays writes for seconds while it applies what it has missed.
pub const RATE_SPAN: Duration = Duration::from_secs(30);
/// How long a transaction is repeated while its agent does not accept it.
const PATIENCE: Duration = Duration::from_mins(2);
/// The first bytes of the dots that the application makes, in hexadecimal digits.
pub const USER_DOT: &str = "75736572";

/// One row of `machines`, with its set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Machine {
    pub app: String,
    /// The owner, if the application has written one.
    pub own_owner: Option<String>,
    pub regions: BTreeSet<String>,
}

impl Machine {
    /// The owner that every node must hold.
    pub fn owner(&self) -> String {
        self.own_owner.clone().unwrap_or_else(|| format!("o-{}", self.app))
    }
}

/// Machines by id.
pub type Model = BTreeMap<String, Machine>;

#[derive(Default)]
struct Flags {
    stop: AtomicBool,
    upgrade: AtomicBool,
    is_upgraded: AtomicBool,
}

/// A running application.
pub struct Application {
    flags: Arc<Flags>,
    thread: Option<JoinHandle<Outcome<(Model, SlowestSpan)>>>,
}

impl Application {
    /// Starts the application of node `number` of `nodes`. Its rows are every `nodes`-th of the loaded `rows`.
    pub fn start(api: Api, (number, nodes): (usize, usize), rows: u64, seed: u64) -> Self {
        let machine = |row| {
            let (app, region) = schema::app_and_region(row);
            (
                schema::key(row),
                Machine { app, own_owner: None, regions: [region.to_owned()].into() },
            )
        };
        let model = (0..rows).skip(number).step_by(nodes).map(machine).collect();
        let (flags, random) = (Arc::<Flags>::default(), Random(seed));
        let writer = Writer {
            api,
            number,
            model,
            random,
            writes: 0,
            writes_owner: false,
            writes_new_form: false,
            outage: Duration::ZERO,
        };
        let shared = Arc::clone(&flags);
        Self { flags, thread: Some(std::thread::spawn(move || writer.run(&shared))) }
    }

    /// Asks it to write `owner` from now on. Returns whether it does.
    pub fn upgrade(&self) -> bool {
        self.flags.upgrade.store(true, Ordering::Relaxed);
        self.flags.is_upgraded.load(Ordering::Relaxed)
    }

    /// Stops it. Returns its model, and its slowest span while its agent was up.
    pub fn stop(&mut self) -> Outcome<(Model, SlowestSpan)> {
        self.flags.stop.store(true, Ordering::Relaxed);
        match self.thread.take().map(JoinHandle::join) {
            Some(Ok(ended)) => ended,
            _ => fail("an application has panicked"),
        }
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        self.flags.stop.store(true, Ordering::Relaxed);
    }
}

struct Writer {
    api: Api,
    number: usize,
    model: Model,
    random: Random,
    writes: u32,
    writes_owner: bool,
    /// Set by the first refusal of an old write.
    writes_new_form: bool,
    /// The time in which its agent did not answer.
    outage: Duration,
}

/// A transaction as a client of the old form sends it, and as a client of the new form does.
type Forms = [Vec<String>; 2];

/// The [`RATE_SPAN`] with the fewest transactions.
#[derive(Clone, Copy, Debug)]
pub struct SlowestSpan {
    pub per_second: f64,
    pub began: Instant,
}

impl SlowestSpan {
    /// Each commit has its time, and how long the agent had been up until then.
    fn find(commits: &[(Instant, Duration)]) -> Outcome<Self> {
        let spans = commits.iter().enumerate().filter_map(|(first, (began, up))| {
            let end = commits.partition_point(|(_, later)| *later <= *up + RATE_SPAN);
            (end < commits.len()).then(|| (end - first - 1, *began))
        });
        let Some((count, began)) = spans.min() else { return fail("too few writes for a rate") };
        Ok(Self { per_second: count as f64 / RATE_SPAN.as_secs_f64(), began })
    }
}

impl Writer {
    fn run(mut self, flags: &Flags) -> Outcome<(Model, SlowestSpan)> {
        let (began, mut commits) = (Instant::now(), Vec::new());
        while !flags.stop.load(Ordering::Relaxed) {
            self.writes_owner = flags.upgrade.load(Ordering::Relaxed);
            flags.is_upgraded.store(self.writes_owner, Ordering::Relaxed);
            let forms = self.choose();
            self.send(&forms, flags)?;
            self.writes += 1;
            commits.push((Instant::now(), began.elapsed().saturating_sub(self.outage)));
            std::thread::sleep(
                (WRITE_EVERY * self.writes + self.outage).saturating_sub(began.elapsed()),
            );
        }
        Ok((self.model, SlowestSpan::find(&commits)?))
    }

    /// Chooses the next write, and applies it to the model.
    fn choose(&mut self) -> Forms {
        let unique = format!("n{}w{}", self.number, self.writes);
        let at = usize::try_from(self.random.below(self.model.len() as u64)).unwrap_or_default();
        let id = self.model.keys().nth(at).cloned().unwrap_or_default();
        let (kind, owner) =
            (self.random.below(10), self.writes_owner.then(|| format!("new-{unique}")));
        let add = |id: &str| {
            let dot = format!("x'{USER_DOT}{:08x}{:016x}'", self.number, self.writes);
            format!(
                "INSERT OR IGNORE INTO region_adds (id, element, dot) VALUES ('{id}', '{unique}', {dot})"
            )
        };
        let update = |set: String| format!("UPDATE machines SET {set} WHERE id = '{id}'");
        let old_form = |machine: &Machine| {
            update(format!(
                "region = '{}'",
                machine.regions.iter().cloned().collect::<Vec<_>>().join(",")
            ))
        };
        let same = |sql: String| [vec![sql.clone()], vec![sql]];
        match (kind, self.model.get_mut(&id)) {
            (0, Some(_)) => {
                self.model.remove(&id);
                same(format!("DELETE FROM machines WHERE id = '{id}'"))
            }
            (1..=3, Some(machine)) => {
                let also = owner.as_ref().map_or_default(|owner| format!(", owner = '{owner}'"));
                (machine.app, machine.own_owner) =
                    (unique.clone(), owner.or(machine.own_owner.take()));
                same(update(format!("app = '{unique}'{also}")))
            }
            (4, Some(machine)) => {
                machine.own_owner = Some(format!("user-{unique}"));
                same(update(format!("owner = 'user-{unique}'")))
            }
            (5..=6, Some(machine)) => {
                machine.regions.insert(unique.clone());
                [vec![old_form(machine)], vec![add(&id)]]
            }
            (7, Some(machine)) if !machine.regions.is_empty() => {
                let element = machine.regions.pop_first().unwrap_or_default();
                let dots = format!(
                    "SELECT dot FROM region_adds WHERE id = '{id}' AND element = '{element}'"
                );
                [
                    vec![old_form(machine)],
                    vec![format!("INSERT OR IGNORE INTO region_removes (dot) {dots}")],
                ]
            }
            _ => {
                let (column, value) = owner
                    .as_ref()
                    .map_or_else(Default::default, |owner| (", owner", format!(", '{owner}'")));
                let insert = |region: &str| {
                    format!(
                        "INSERT OR IGNORE INTO machines (id, app, region{column}) VALUES ('{unique}', '{unique}', '{region}'{value})"
                    )
                };
                let forms = [vec![insert(&unique)], vec![insert(""), add(&unique)]];
                let machine = Machine {
                    app: unique.clone(),
                    own_owner: owner,
                    regions: [unique.clone()].into(),
                };
                self.model.insert(unique, machine);
                forms
            }
        }
    }

    /// Sends a transaction until the agent has committed it.
    fn send(&mut self, forms: &Forms, flags: &Flags) -> Outcome<()> {
        let began = Instant::now();
        loop {
            let (tried, statements) = (Instant::now(), &forms[usize::from(self.writes_new_form)]);
            let statements: Vec<Value> =
                statements.iter().map(|sql| Value::from(sql.as_str())).collect();
            let Err(Failed(why)) = self.api.transact(&statements) else { return Ok(()) };
            if why.contains("write rejected") && !self.writes_new_form {
                self.writes_new_form = true;
                continue;
            }
            // Nothing that dotfill does may make another write fail.
            if why.contains("refused a transaction")
                || began.elapsed() > PATIENCE
                || flags.stop.load(Ordering::Relaxed)
            {
                return fail(format!("n{}: {statements:?}: {why}", self.number + 1));
            }
            std::thread::sleep(Duration::from_millis(100));
            self.outage += tried.elapsed();
        }
    }
}
