//! The whole rollout of a set, under writes. The last node is a laptop: it has an agent and an old client, but no service.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::scene::{REST_PATIENCE, ensure};
use super::services::{SET, scene};
use super::set_clients::{BUSY_ROWS, Clients, Edit, Release};
use super::steered::order;
use crate::failed::{Failed, Outcome};
use crate::fleet::Fleet;
use crate::node::Node;
use crate::options::Options;
use crate::program::{self, argument};
use crate::{census, schema};

const ROWS: u64 = 10_000;
const WRITE_EVERY: Duration = Duration::from_millis(50);
/// How long clients write after each stage, before the nodes are compared with the model.
const STAGE_TIME: Duration = Duration::from_secs(3);
/// Rows that no random write touches.
const CANARIES: [u64; 2] = [BUSY_ROWS, BUSY_ROWS + 1];
const RECREATED: u64 = BUSY_ROWS + 2;
const EDITED_OFFLINE: u64 = BUSY_ROWS + 3;
const WRITE_NEW: &str = "read-new-write-new --oldest-client 2.0";

/// The trial.
pub fn whole(options: &Options) -> Outcome<String> {
    ensure(options.nodes >= 3, "this trial needs two servers and a laptop: pass --nodes 3")?;
    let (mut fleet, mut services) = scene(options, ROWS, &SET.replace("reject", "translate"))?;
    let laptop = fleet.nodes.len() - 1;
    (0..laptop).try_for_each(|number| services.start(&fleet, number))?;
    let apis = fleet.nodes[..laptop].iter().map(Node::client).collect();
    let clients = &Mutex::new(Clients::new(apis, ROWS, options.seed));
    let mut rollout = Rollout { options, fleet: &mut fleet, clients, laptop, members: laptop };
    let (stop, stopped) = channel::<()>();
    let remark = std::thread::scope(|scope| {
        let writer = scope.spawn(move || -> Outcome<()> {
            while stopped.recv_timeout(WRITE_EVERY) == Err(RecvTimeoutError::Timeout) {
                clients.lock().write_at_random()?;
            }
            Ok(())
        });
        let remark = rollout.run_stages();
        drop(stop);
        writer.join().map_err(|_| Failed("the writer has panicked".to_owned()))?.and(remark)
    })?;
    let Clients { accepted, refused, .. } = *clients.lock();
    Ok(format!(
        "{remark}{ROWS} sets equal the model on {} nodes; {accepted} writes were accepted, {refused} refused",
        fleet.nodes.len()
    ))
}

struct Rollout<'a> {
    options: &'a Options,
    fleet: &'a mut Fleet,
    clients: &'a Mutex<Clients>,
    laptop: usize,
    /// The nodes below this number show sets.
    members: usize,
}

type Stage<'a> = (&'static str, fn(&mut Rollout<'a>) -> Outcome<()>);

impl<'a> Rollout<'a> {
    const STAGES: [Stage<'a>; 10] = [
        ("the backfill", Self::start),
        ("canaries", Self::name_canaries),
        ("10 %", Self::guard_a_tenth),
        ("a step back", Self::step_back),
        ("all objects", Self::close_epoch),
        ("a recreated object", Self::recreate_object),
        ("the laptop returns", Self::reconnect_laptop),
        ("compaction", Self::compact),
        ("a new node", Self::feed_nodes),
        ("close", |rollout| rollout.order("close", "--anyway")),
    ];

    fn run_stages(&mut self) -> Outcome<String> {
        let mut remark = String::new();
        for (name, stage) in Self::STAGES {
            let began = Instant::now();
            stage(self)
                .and_then(|()| self.compare_with_model())
                .map_err(|Failed(why)| Failed(format!("{remark}{name}: {why}")))?;
            writeln!(remark, "{name}: {} s", began.elapsed().as_secs())?;
        }
        Ok(remark)
    }

    /// Gives an order, and waits until all servers have carried it out.
    fn order(&mut self, what: &str, words: &str) -> Outcome<()> {
        let words: Vec<&str> = words.split_whitespace().chain(["--no-wait"]).collect();
        order(self.fleet, &self.fleet.nodes[0], what, &words)?.expect(0)?;
        let read_status = |fleet: &Fleet| order(fleet, &fleet.nodes[0], "status", &[]);
        let waited = self.fleet.wait_for(REST_PATIENCE, "the order", |fleet| {
            std::thread::sleep(Duration::from_secs(1));
            Ok(read_status(fleet)?.code == Some(0))
        });
        // The status says what the nodes wait for.
        waited.map(drop).or_else(|late| read_status(self.fleet)?.expect(0).and(Err(late)))
    }

    fn deploy(&self, release: Release) {
        self.clients.lock().release = release;
    }

    fn write(&self, node: usize, row: u64, edit: Edit<'_>, must_pass: bool) -> Outcome<()> {
        let passed = self.clients.lock().write(node, row, edit)?;
        ensure(passed == must_pass, format!("{edit:?} of row {row}: accepted is {passed}"))
    }

    fn start(&mut self) -> Outcome<()> {
        self.fleet.network.set_link(self.laptop, false)?;
        let servers: Vec<_> = self.fleet.nodes[..self.laptop].iter().map(Node::name).collect();
        self.order("start", &format!("--nodes {}", servers.join(",")))?;
        self.order("mode", "read-new-write-both")?;
        for node in &self.fleet.nodes[..self.laptop] {
            let records = node.api.local_records("region_adds")?
                + node.api.local_records("region_removes")?;
            ensure(records == 0, format!("{} has made {records} change records", node.name()))?;
        }
        self.deploy(Release::BothForms);
        Ok(())
    }

    fn name_canaries(&mut self) -> Outcome<()> {
        let [first, second] = CANARIES.map(schema::key);
        self.order("mode", &format!("{WRITE_NEW} --object {first} --object {second}"))?;
        self.write(1, CANARIES[1], Edit::Add("refused"), false)?;
        self.deploy(Release::BothOrNewForm);
        self.write(0, CANARIES[0], Edit::Add("canary"), true)
    }

    fn guard_a_tenth(&mut self) -> Outcome<()> {
        // Clients may write the new form alone only once every server guards the object.
        self.deploy(Release::BothForms);
        self.order("mode", &format!("{WRITE_NEW} --percent 10"))?;
        self.deploy(Release::BothOrNewForm);
        Ok(())
    }

    /// The canary that was edited stays guarded, and the other accepts old code again.
    fn step_back(&mut self) -> Outcome<()> {
        self.order("mode", "read-new-write-both --keep-guards")?;
        self.deploy(Release::OldForm);
        self.write(1, CANARIES[0], Edit::Add("refused"), false)?;
        self.write(1, CANARIES[1], Edit::Add("old"), true)
    }

    fn close_epoch(&mut self) -> Outcome<()> {
        self.deploy(Release::BothForms);
        self.order("mode", WRITE_NEW)?;
        (0..self.laptop)
            .try_for_each(|node| self.write(node, RECREATED, Edit::Add("refused"), false))?;
        self.deploy(Release::NewForm);
        Ok(())
    }

    /// One server adds to an object while another, which cannot know that, deletes it and creates it again.
    fn recreate_object(&mut self) -> Outcome<()> {
        self.fleet.network.set_link(1, false)?;
        self.write(1, RECREATED, Edit::Add("former"), true)?;
        for edit in [Edit::Recreate, Edit::Add("present"), Edit::Replace] {
            self.write(0, RECREATED, edit, true)?;
        }
        self.fleet.network.set_link(1, true)
    }

    /// The laptop's list has a new element, and one that the fleet has removed.
    fn reconnect_laptop(&mut self) -> Outcome<()> {
        let (id, region) = (schema::key(EDITED_OFFLINE), schema::app_and_region(EDITED_OFFLINE).1);
        self.write(0, EDITED_OFFLINE, Edit::Remove(region), true)?;
        let update = format!("UPDATE machines SET region = region || ',late' WHERE id = '{id}'");
        let laptop = &mut self.fleet.nodes[self.laptop];
        laptop.api.execute(&update)?;
        self.clients.lock().objects.entry(EDITED_OFFLINE).or_default().set.insert("late".into());
        // An agent that was cut off for minutes seldom looks for its peers.
        laptop.stop()?;
        self.fleet.network.set_link(self.laptop, true)?;
        laptop.start()?;
        self.fleet.wait_until_joined()
    }

    fn compact(&mut self) -> Outcome<()> {
        self.order(
            "mode",
            "compact-old --writers-on-new-form --old-clients-blocked --repair-tools-moved \
             --snapshots-moved --dashboards-moved",
        )
    }

    /// A new node and the laptop get the migrated adds as deltas, and all other records from their agents.
    fn feed_nodes(&mut self) -> Outcome<()> {
        self.fleet.join_another(self.options)?;
        self.fleet.wait_until_joined()?;
        self.members = self.fleet.nodes.len();
        let db = self.fleet.nodes[self.members - 1].db();
        self.fleet
            .wait_for(REST_PATIENCE, "the new node's rows", |_| Ok(census::rows(&db)? == ROWS))?;
        let deltas = self.fleet.migration.with_file_name("deltas");
        program::run(self.fleet, &self.fleet.nodes[0], "export", &["--deltas", argument(&deltas)])?
            .expect(0)?;
        for node in &self.fleet.nodes[self.laptop..] {
            let mut apply = node.command(&self.fleet.dotfill);
            apply.arg("apply").arg(&deltas).arg("--db").arg(node.db());
            program::Ended::from(apply.output()?).expect(0)?;
        }
        Ok(())
    }

    /// Lets clients write for a while. Then pauses them until every member shows exactly the model's sets.
    fn compare_with_model(&mut self) -> Outcome<()> {
        std::thread::sleep(STAGE_TIME);
        let (clients, mut expected) = (self.clients.lock(), BTreeSet::new());
        for (row, object) in &clients.objects {
            expected.extend(object.set.iter().map(|element| (schema::key(*row), element.clone())));
        }
        let mut difference = String::new();
        let waited = self.fleet.wait_for(REST_PATIENCE, "the model's sets", |fleet| {
            std::thread::sleep(Duration::from_secs(1));
            for node in &fleet.nodes[..self.members] {
                let shown = read_sets(node)?;
                if shown != expected {
                    let lost: Vec<_> = expected.difference(&shown).take(5).collect();
                    let extra: Vec<_> = shown.difference(&expected).take(5).collect();
                    difference =
                        format!("{} lacks {lost:?}, and wrongly shows {extra:?}", node.name());
                    return Ok(false);
                }
            }
            Ok(true)
        });
        waited.map(drop).map_err(|Failed(why)| Failed(format!("{why}: {difference}")))
    }
}

fn read_sets(node: &Node) -> Outcome<BTreeSet<(String, String)>> {
    let connection = census::open(&node.db())?;
    let mut statement = connection.prepare("SELECT id, element FROM machine_regions")?;
    Ok(statement.query_map([], |row| row.try_into())?.collect::<Result<_, _>>()?)
}
