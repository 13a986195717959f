//! Migrations that one node steers, while services, agents, links and operators fail.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::scene::{ROWS, agree, ensure, no_records};
use super::services::{SET, scene};
use crate::census;
use crate::failed::{Outcome, fail};
use crate::fleet::Fleet;
use crate::node::Node;
use crate::options::Options;
use crate::program::{self, Ended};
use crate::schema;

/// How long the fleet may take to do what is wanted.
const PATIENCE: Duration = Duration::from_mins(2);
/// The wire bytes per node for a change of mode: the order, one acknowledgement and one report take about 14,000,
/// relays included. One more write per node would exceed it.
const MODE_BYTES_MAX: f64 = 16_000.0;
/// The changes of mode that are measured. Their median counts: agents also synchronise in bursts at random times.
const MEASURED_MODES: [&str; 5] = {
    let [old, both] = ["read-new-write-old", "read-new-write-both"];
    [old, both, old, both, old]
};
/// How long agents go on relaying a write after the command has seen it.
const RELAY_TIME: Duration = Duration::from_secs(2);

/// `dotfill fleet WHAT MIGRATION` on a node.
fn command(fleet: &Fleet, node: &Node, what: &str, more: &[&str]) -> Command {
    let mut command = node.command(&fleet.dotfill);
    command.args(["fleet", what]).arg(&fleet.migration).arg("--db").arg(node.db()).args(more);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

pub fn order(fleet: &Fleet, node: &Node, what: &str, more: &[&str]) -> Outcome<Ended> {
    Ok(command(fleet, node, what, more).output()?.into())
}

pub fn names(fleet: &Fleet) -> String {
    fleet.nodes.iter().map(Node::name).collect::<Vec<_>>().join(",")
}

/// What a node has heard of the fleet.
fn status(fleet: &Fleet, node: &Node) -> Outcome<Value> {
    order(fleet, node, "status", &["--json"])?.json()
}

/// The bytes per node for each of [`MEASURED_MODES`], without those that nodes send in any case, in ascending order.
fn mode_costs(fleet: &Fleet) -> Outcome<Vec<f64>> {
    let sent = |work: &dyn Fn() -> Outcome<()>, then: Duration| -> Outcome<(f64, f64)> {
        let (before, began) = (fleet.bytes_sent()?.unwrap_or_default(), Instant::now());
        work()?;
        std::thread::sleep(then);
        let bytes = fleet.bytes_sent()?.unwrap_or_default() - before;
        Ok((bytes as f64, began.elapsed().as_secs_f64()))
    };
    // What was done before has to be over.
    std::thread::sleep(Duration::from_secs(5));
    let (idle, seconds) = sent(&|| Ok(()), Duration::from_secs(20))?;
    let mut costs = Vec::new();
    for mode in MEASURED_MODES {
        let change = || order(fleet, &fleet.nodes[0], "mode", &[mode])?.expect(0).map(drop);
        let (bytes, took) = sent(&change, RELAY_TIME)?;
        costs.push((bytes - idle / seconds * took) / fleet.nodes.len() as f64);
    }
    costs.sort_by(f64::total_cmp);
    Ok(costs)
}

/// The trial: a column from its file to the end, with a node that is away, and everything else killed.
pub fn column(options: &Options) -> Outcome<String> {
    let (mut fleet, mut services) = scene(options, ROWS, schema::MIGRATION)?;
    let last = fleet.nodes.len() - 1;
    let bytes = fleet.bytes_sent()?;
    let records = fleet.records()?;
    // The last node is not there.
    (0..last).try_for_each(|number| services.start(&fleet, number))?;
    let (all, absent) = (names(&fleet), fleet.nodes[last].name());
    order(&fleet, &fleet.nodes[0], "start", &["--nodes", &absent, "--no-wait"])?.expect(0)?;
    // Two operators at once: one order stands as a whole, everywhere.
    let both = [
        command(&fleet, &fleet.nodes[0], "tune", &["--rows-per-second", "4000", "--hold-ms", "2"])
            .spawn()?,
        command(&fleet, &fleet.nodes[1], "tune", &["--rows-per-second", "5000", "--hold-ms", "3"])
            .spawn()?,
    ];
    let codes = both.map(|child| program::wait(child).map(|ended| ended.code));
    ensure(
        codes.iter().any(|code| matches!(code, Ok(Some(0)))),
        format!("neither order stands: {codes:?}"),
    )?;
    order(&fleet, &fleet.nodes[0], "start", &["--nodes", &all, "--no-wait"])?.expect(0)?;
    std::thread::sleep(Duration::from_secs(2));
    services.kill(0)?;
    fleet.nodes[1].kill()?;
    std::thread::sleep(Duration::from_secs(1));
    fleet.nodes[1].start()?;
    fleet.wait_until_joined()?;
    services.start(&fleet, 0)?;
    let limits = |node: &Node| {
        Ok::<_, crate::failed::Failed>(status(&fleet, node)?["wanted"]["limits"].clone())
    };
    let told = fleet.nodes.iter().map(limits).collect::<Outcome<Vec<_>>>()?;
    let whole = [
        serde_json::json!({"rows-per-second": 4000, "hold-ms": 2}),
        serde_json::json!({"rows-per-second": 5000, "hold-ms": 3}),
    ];
    ensure(
        whole.contains(&told[0]) && told.iter().all(|one| *one == told[0]),
        format!("limits: {told:?}"),
    )?;
    order(&fleet, &fleet.nodes[1], "tune", &["--reset"])?.expect(0)?;
    order(&fleet, &fleet.nodes[0], "status", &[])?.expect(5)?;
    // It comes, and the same command waits for all.
    services.start(&fleet, last)?;
    order(&fleet, &fleet.nodes[1], "start", &["--nodes", &all])?.expect(0)?;
    no_records(&fleet, &records)?;
    agree(&fleet)?;
    order(&fleet, &fleet.nodes[last], "close", &[])?.expect(0)?;
    for node in &fleet.nodes {
        let wrong = census::unfilled(&node.db())?;
        ensure(wrong == 0, format!("{}: {wrong} rows are not filled", node.name()))?;
    }
    let sent = fleet.bytes_sent()?.zip(bytes).map(|(after, before)| after - before);
    Ok(sent.map_or_else(String::new, |sent| {
        format!("{sent} bytes on the wire, an agent's restart included")
    }))
}

/// The trial: a set goes over to the new form while a node is cut off; no gate opens without it.
pub fn set(options: &Options) -> Outcome<String> {
    let (mut fleet, mut services) = scene(options, ROWS, SET)?;
    if !fleet.network.is_real() {
        return fail("a link can only be cut as root, between network namespaces");
    }
    let last = fleet.nodes.len() - 1;
    (0..=last).try_for_each(|number| services.start(&fleet, number))?;
    let all = names(&fleet);
    order(&fleet, &fleet.nodes[0], "start", &["--nodes", &all])?.expect(0)?;
    let costs = mode_costs(&fleet)?;
    let each = costs[costs.len() / 2];
    let cost = format!(
        "a change of mode takes {each:.0} bytes on the wire per node (median of {costs:.0?})"
    );
    ensure(each < MODE_BYTES_MAX, cost.clone())?;
    fleet.network.set_link(last, false)?;
    let mode = ["read-new-write-new", "--oldest-client", "2.0"];
    order(&fleet, &fleet.nodes[1], "mode", &[&mode[..], &["--no-wait"]].concat())?.expect(0)?;
    services.kill(0)?;
    std::thread::sleep(Duration::from_secs(8));
    services.start(&fleet, 0)?;
    std::thread::sleep(Duration::from_secs(4));
    for node in &fleet.nodes {
        let now = program::run(&fleet, node, "status", &["--json"])?.json()?;
        let now = now["migrations"][0]["mode"].as_str().unwrap_or_default().to_owned();
        let early = ["read-new-write-new", "compact-old"].contains(&now.as_str());
        ensure(!early, format!("{} is in {now}, and one node has not agreed", node.name()))?;
    }
    fleet.network.set_link(last, true)?;
    order(&fleet, &fleet.nodes[0], "mode", &mode)?.expect(0)?;
    let refused = "UPDATE machines SET region = 'old' WHERE id = 'm0000001'";
    for node in &fleet.nodes {
        ensure(
            node.api.execute(refused).is_err(),
            format!("{} accepts an old write", node.name()),
        )?;
    }
    let mut shown = Vec::new();
    fleet.wait_for(PATIENCE, "all to show the same", |fleet| {
        let sql = "SELECT count(*), sum(length(id) * unicode(element)) FROM machine_regions";
        shown.clear();
        for node in &fleet.nodes {
            let db = census::open(&node.db())?;
            shown.push(
                db.query_row(sql, [], |row| Ok((row.get::<_, u64>(0)?, row.get::<_, u64>(1)?)))?,
            );
        }
        Ok(shown.iter().all(|one| *one == shown[0] && one.0 == ROWS))
    })?;
    Ok(format!("{ROWS} sets refuse old writes on {} nodes; {cost}", fleet.nodes.len()))
}
