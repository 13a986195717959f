//! An agent retries a failed write only when it starts, so `fleet close` may wait for that.

use super::replicas::Replicas;
use crate::common::{corrosion_tables, dotfill};

#[test]
fn for_a_node_that_lacks_writes() {
    let scene = Replicas::new(1, 1, "SELECT 1");
    corrosion_tables(&scene.replica(0));
    let tables = dotfill(&["schema", &scene.folder.arg("m.sql"), "--db", &scene.db(0)]).stdout;
    scene.on(0, &tables);
    scene.on(
        0,
        r#"INSERT INTO dotfill_migrations VALUES ('m', '{"file":"f","nodes":["edge-2"],"end":"close",
               "by":"ada@edge-1 at 2026-12-24T18:20:11Z [format 2, run 1a2b3c4d5e6f, order 0f1e2d3c4b5a]"}');
           INSERT INTO dotfill_replicas (migration, node, updated_at, node_site)
           VALUES ('m', 'edge-2', 1, 'bb {"format":2,"order":"0f1e2d3c4b5a","phase":"following","reads_brief":true}')"#,
    );
    for (says, is_advised) in [
        ("paused: corrosion: 1 gap", true),
        ("waiting for writes that edge-1 has (version 2)", true),
        ("waiting for edge-1 to close", false),
    ] {
        scene.replica(0).run("UPDATE dotfill_replicas SET says = ?1", [says]);
        let status = dotfill(&["fleet", "status", "m", "--db", &scene.db(0)]).expect(5).stdout;
        assert_eq!(
            status.contains("restart the Corrosion agent on edge-2"),
            is_advised,
            "{status}"
        );
    }

    // During a publication, an agent that lacks writes is only catching up.
    scene.on(
        0,
        "UPDATE dotfill_migrations SET wanted = json_set(wanted, '$.publisher', 'edge-1');
         UPDATE dotfill_replicas SET says = 'paused: corrosion: 1 gap'",
    );
    let status = dotfill(&["fleet", "status", "m", "--db", &scene.db(0)]).expect(5).stdout;
    assert!(
        status.contains("`dotfill doctor` on edge-2") && !status.contains("restart"),
        "{status}"
    );
}
