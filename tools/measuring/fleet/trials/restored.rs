//! A node is restored from a backup in which old clients' inserts hold the column's default, and
//! gets the derived values by the publication alone.

use super::scene::{REST_PATIENCE, ensure, owners, rest};
use super::services::scene_on;
use super::steered::{names, order};
use crate::failed::Outcome;
use crate::fleet::Fleet;
use crate::foreground::touch;
use crate::node::Node;
use crate::options::Options;
use crate::program::argument;
use crate::{census, schema};

const ROWS: u64 = 2000;
/// The rows that are inserted once the column exists.
const INSERTED: u64 = 300;

/// The default sorts above every derived value, and so wins a tie.
const FILE: &str = "ALTER TABLE machines ADD COLUMN owner TEXT NOT NULL DEFAULT 'unknown';\n\
                    UPDATE machines SET owner = 'o-' || app WHERE owner = 'unknown';\n";

/// The trial.
pub fn node(options: &Options) -> Outcome<String> {
    let mut fleet = Fleet::loaded(options, ROWS)?;
    fleet.migration = fleet.migration.with_file_name("owner.sql");
    let (mut fleet, mut services) = scene_on(fleet, FILE)?;
    let inserts: Vec<_> = (ROWS..ROWS + INSERTED).map(schema::insert).collect();
    fleet.nodes[1].api.transact(&inserts)?;
    rest(&mut fleet)?;
    let backup = fleet.migration.with_file_name("before-the-fill.db");
    fleet.nodes[0].tell(&["backup", argument(&backup)])?;

    (0..fleet.nodes.len()).try_for_each(|number| services.start(&fleet, number))?;
    let first = &fleet.nodes[0];
    order(&fleet, first, "start", &["--nodes", &names(&fleet)])?.expect(0)?;
    order(&fleet, first, "close", &[])?.expect(0)?;
    // A backup rewrites the clock tables, which have dotfill's triggers now.
    first.tell(&["backup", argument(&backup.with_file_name("closed.db"))])?;
    for row in [0, ROWS] {
        touch(&fleet.nodes[1].api, row, "owner", "ann")?;
    }
    order(&fleet, first, "publish", &[])?.expect(0)?;
    for node in &fleet.nodes {
        let triggers =
            count(node, "sqlite_schema WHERE type = 'trigger' AND sql LIKE '%rule format%'")?;
        ensure(triggers == 0, format!("{} keeps {triggers} triggers", node.name()))?;
        let raised =
            count(node, "machines__crsql_clock WHERE col_name = 'owner' AND col_version > 2")?;
        ensure(raised == 2, format!("{} takes {raised} cells for users' writes", node.name()))?;
    }

    let restored = fleet.nodes.len();
    fleet.join_from(options, Some(argument(&backup)))?;
    fleet.wait_until_joined()?;
    let wanted = ROWS + INSERTED - 2;
    fleet.wait_for(REST_PATIENCE, "the restored node to hold every value", |fleet| {
        Ok(count(&fleet.nodes[restored], "machines WHERE owner = 'o-' || app")? == wanted)
    })?;
    rest(&mut fleet)?;
    owners(&fleet, &[0, ROWS].map(|row| (row, "ann".to_owned())))?;
    Ok(format!("{wanted} values; the backup had a record of the default for {INSERTED} rows"))
}

fn count(node: &Node, rows: &str) -> Outcome<u64> {
    let sql = format!("SELECT count(*) FROM {rows}");
    Ok(census::open(&node.db())?.query_row(&sql, [], |row| row.get(0))?)
}
