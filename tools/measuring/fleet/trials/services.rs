//! A fleet with a dotfill service on each node, for the trials of `dotfill fleet`.

use std::process::{Child, Stdio};

use crate::failed::Outcome;
use crate::fleet::Fleet;
use crate::options::Options;
use crate::{program, schema};

/// Regions as a set; every machine has one.
pub const SET: &str = "\
id = \"machines-regions\"
minimum_client = \"2.0\"

[[change]]
kind = \"or_set\"
table = \"machines\"
source = \"region\"
format = \"csv\"
adds = \"region_adds\"
removes = \"region_removes\"
view = \"machine_regions\"
old_writes = \"reject\"
";

/// The services of the nodes, as a supervisor would run them.
pub struct Services(Vec<Option<Child>>);

impl Services {
    pub fn start_all(fleet: &Fleet) -> Outcome<Self> {
        let mut services = Self(Vec::new());
        (0..fleet.nodes.len()).try_for_each(|number| services.start(fleet, number))?;
        Ok(services)
    }

    pub fn start(&mut self, fleet: &Fleet, number: usize) -> Outcome<()> {
        let node = &fleet.nodes[number];
        let mut service = node.command(&fleet.dotfill);
        service.args(["run", "--follow", "--node", &node.name(), "--db"]).arg(node.db());
        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(node.dir.join("service.log"))?;
        service.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        // The node may have joined later.
        self.0.resize_with(self.0.len().max(number + 1), || None);
        self.0[number] = Some(service.spawn()?);
        Ok(())
    }

    pub fn kill(&mut self, number: usize) -> Outcome<()> {
        if let Some(mut service) = self.0[number].take() {
            service.kill()?;
            service.wait()?;
        }
        Ok(())
    }
}

impl Drop for Services {
    fn drop(&mut self) {
        for number in 0..self.0.len() {
            // A service that has already ended is no error.
            let _ = self.kill(number);
        }
    }
}

/// A fleet whose schema files have what `dotfill schema` prints, and its services, which are to be started.
pub fn scene(options: &Options, rows: u64, migration: &str) -> Outcome<(Fleet, Services)> {
    scene_on(Fleet::loaded(options, rows)?, migration)
}

/// As [`scene`], for a fleet that is running.
pub fn scene_on(mut fleet: Fleet, migration: &str) -> Outcome<(Fleet, Services)> {
    std::fs::write(&fleet.migration, migration)?;
    let printed = program::run(&fleet, &fleet.nodes[0], "schema", &[])?.expect(0)?.stdout;
    let beats = "CREATE TABLE beats (id INTEGER NOT NULL PRIMARY KEY);\n";
    // The objects' table is printed only if the migration changes it, but a new node needs it in any case.
    let others = if printed.contains("TABLE machines") {
        beats.to_owned()
    } else {
        schema::schema(false, &[])
    };
    for node in &fleet.nodes {
        node.write_schema(&format!("{printed}{others}"))?;
        node.tell(&["reload"])?;
    }
    fleet.wait_until_joined()?;
    let services = Services(fleet.nodes.iter().map(|_| None).collect());
    Ok((fleet, services))
}
