//! The rule of ownership: a user's write has version 2 or more, and nothing else raises a derived
//! cell above version 1.

use super::replicas::{OWNER, Replicas, alter};

use crate::common::{
    Records, Replica, apply, catch_up, corrosion_tables, dotfill, merge, migration_file, miss,
};

fn filled() -> Replicas {
    let scene = Replicas::new(2, 9, OWNER);
    scene.derive_everywhere();
    scene
}

fn owner(id: u32) -> String {
    format!("SELECT quote(owner) FROM t WHERE id = {id}")
}

fn close_everywhere(scene: &Replicas) {
    for on in 0..2 {
        scene.command("close", on, &[]).expect_complete();
    }
}

/// Delivers every record of `from` again, as a sync does that has lost its position.
fn resend(scene: &Replicas, from: usize, to: usize) {
    let receiver = scene.replica(to);
    for record in Records::of(&scene.replica(from)).changes {
        apply(&receiver, &record);
    }
}

#[test]
#[ignore = "slow"]
fn with_any_key_and_conflict_clause_whichever_trigger_fires_first() {
    let tables = [
        "id INTEGER NOT NULL PRIMARY KEY, n, owner TEXT)",
        "id TEXT NOT NULL PRIMARY KEY COLLATE NOCASE, n, owner TEXT DEFAULT '')",
        "key INT NOT NULL DEFAULT 0, id REAL NOT NULL, n, owner TEXT, PRIMARY KEY (id, key)) WITHOUT ROWID",
    ];
    let toml = "id = 'm'\n[[change]]\nkind = 'column'\ntable = 't'\ncolumn = 'owner'\n\
                type = 'TEXT'\nvalue = \"'o' || n\"";
    for (columns, verb) in tables.iter().flat_map(|one| [(one, "run"), (one, "close")]) {
        let replica = Replica::with_tables(&format!("CREATE TABLE t ({columns}"), &["t"]);
        let other = Replica::with_tables(&format!("CREATE TABLE t ({columns}"), &["t"]);
        let file = migration_file(replica.folder(), toml);
        replica.run(
            "WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 99)
             INSERT INTO t (id, n) SELECT i, i FROM c",
            [],
        );
        for verb in ["run", verb] {
            dotfill(&[verb, &file, "--db", replica.db()]).expect(0);
        }

        let mut id = 0;
        for _ in 0..2 {
            for clause in ["ABORT", "FAIL", "IGNORE", "REPLACE", "ROLLBACK"] {
                id += 3;
                let [new, moved] = [id + 100, id + 200];
                replica
                    .run(&format!("INSERT OR {clause} INTO t (id, owner) VALUES ({new}, 'a')"), []);
                replica.run(&format!("UPDATE OR {clause} t SET owner = NULL WHERE id = {id}"), []);
                let sql =
                    format!("UPDATE OR {clause} t SET id = {moved}, owner = NULL WHERE id = ?1");
                replica.run(&sql, [id + 1]);
                replica.run("REPLACE INTO t (id, owner) VALUES (?1, 'b')", [id + 2]);
            }
            // From now on cr-sqlite's triggers are the newer ones.
            replica.alter("t", "SELECT 1");
        }

        let raised = "SELECT count(*) FROM crsql_changes WHERE cid = 'owner' AND col_version > 1 \
                      AND db_version > 0";
        assert_eq!(replica.count(raised), 40, "{columns} after {verb}");
        merge(&replica, &other);
        assert_eq!(other.count(raised), 40, "{columns} after {verb}");
        assert_eq!(other.count("SELECT count(*) FROM t"), 109, "{columns} after {verb}");
    }
}

#[test]
fn a_users_value_beats_a_default_that_sorts_above_it() {
    let file = "ALTER TABLE t ADD COLUMN owner TEXT NOT NULL DEFAULT 'pending';
                UPDATE t SET owner = 'big' || n WHERE owner = 'pending' AND n > 0;";
    let scene = Replicas::new(2, 1, file);
    scene.derive_everywhere();
    scene.on(1, "INSERT INTO t (id, n) VALUES (20, 1)");
    scene.replicate();
    scene.command("run", 0, &[]).expect_complete();
    scene.on(0, "UPDATE t SET owner = 'done' WHERE id = 20");
    scene.replicate();
    scene.derive_everywhere();
    scene.assert_everywhere(&owner(20), "'done'");
}

#[test]
fn an_old_clients_replace_or_new_key_leaves_the_cell_managed() {
    let scene = filled();
    scene.on(
        0,
        "INSERT INTO t (id, n) VALUES (20, 1), (21, 2); REPLACE INTO t (id, n) VALUES (20, 3)",
    );
    scene.on(0, "UPDATE t SET id = 22 WHERE id = 21; UPDATE t SET id = 23 WHERE id = 4");
    scene.on(0, &alter("SELECT 1"));
    scene.on(0, "UPDATE t SET n = 44 WHERE id = 23");
    scene.replicate();
    close_everywhere(&scene);
    scene.assert_everywhere("SELECT group_concat(owner) FROM t WHERE id >= 20", "o3,o2,o44");
}

#[test]
fn a_stale_derived_value_never_reaches_a_closed_replica() {
    for stale in ["9", "NULL"] {
        let scene = filled();
        scene.on(0, &format!("INSERT INTO t (id, n) VALUES (20, {stale})"));
        scene.replicate();
        scene.derive_everywhere();
        scene.on(0, "UPDATE t SET n = 1 WHERE id = 20");
        scene.replicate();
        scene.command("close", 0, &[]).expect_complete();
        resend(&scene, 1, 0);
        close_everywhere(&scene);
        scene.assert_everywhere(&owner(20), "'o1'");
    }
}

#[test]
fn after_close_a_null_stays_and_a_value_moves_with_its_key() {
    let scene = Replicas::new(2, 9, OWNER);
    scene.on_all(&alter("ALTER TABLE t ADD COLUMN owner TEXT"));
    scene.imitate_corrosion();
    scene.derive_everywhere();
    scene.command("close", 0, &[]).expect_complete();
    scene.on(0, "UPDATE t SET owner = NULL WHERE id = 1");
    scene.replicate();
    close_everywhere(&scene);
    scene.on(0, "UPDATE t SET id = 20 WHERE id = 2");
    scene.replicate();
    scene.assert_everywhere(&owner(1), "NULL");
    scene.assert_everywhere(&owner(20), "'o2'");
}

#[test]
fn any_command_restores_the_triggers_and_forget_removes_them() {
    let scene = filled();
    let triggers =
        "SELECT count(*) FROM sqlite_schema WHERE sql LIKE '%dotfill%' AND type = 'trigger'";
    close_everywhere(&scene);
    scene.doctor(0).expect(0);
    let half = ["--stage", "50", "--records-per-transaction", "1"];
    for (verb, flags, code) in
        [("close", &[][..], 0), ("run", &["--close"], 0), ("publish", &half, 4)]
    {
        scene.rebuild(0);
        scene.on(0, "DROP TRIGGER _dotfill_1_raise_update");
        scene.with_extension(verb, 0, flags).expect(code);
        assert_eq!(scene.replica(0).count(triggers), 5, "{verb}");
        scene.on(0, "REPLACE INTO t (id, owner) VALUES (30, 'cy')");
    }

    scene.on(0, &alter("ALTER TABLE t DROP COLUMN n"));
    scene.on(0, "UPDATE t SET owner = 'ann' WHERE id = 1");
    scene.command("forget", 0, &["--anyway"]).expect_complete();
    assert_eq!(scene.replica(0).count(triggers), 0);
}

#[test]
fn writes_succeed_after_the_application_has_renamed_the_key() {
    let scene = filled();
    scene.command("close", 1, &[]).expect_complete();
    scene.on_all(&alter("ALTER TABLE t RENAME id TO k"));
    // cr-sqlite has created its clock table again, and has given every value version 1.
    scene.on_all(
        "INSERT INTO t (k) VALUES (20); INSERT INTO t (k, owner) VALUES (21, 'ann');
         UPDATE t SET owner = 'bo' WHERE k = 1; UPDATE t SET k = 22 WHERE k = 2",
    );
    let raised = "SELECT group_concat(val) FROM (SELECT val FROM crsql_changes \
                  WHERE cid = 'owner' AND col_version > 1 AND val || '' < 'o' ORDER BY val || '')";
    assert_eq!([0, 1].map(|on| scene.replica(on).value::<String>(raised, [])), ["ann,bo", "bo"]);
    scene.assert_everywhere(&owner(22).replace("id", "k"), "'o2'");
}

/// The triggers are needed even where no value was derived: another replica may publish one.
#[test]
fn a_replica_that_has_derived_nothing_protects_its_users_writes_too() {
    let scene = Replicas::new(2, 1, &OWNER.replace("|| n", "|| n WHERE n > 1"));
    scene.derive_everywhere();
    scene.command("close", 0, &[]).expect_complete();
    scene.on(1, "UPDATE t SET n = 2");
    scene.command("close", 1, &[]).expect_complete();
    scene.on(0, "UPDATE t SET owner = 'ann'");
    scene.with_extension("publish", 1, &[]).expect_complete();
    scene.replicate();
    scene.assert_everywhere(&owner(1), "'ann'");
}

#[test]
#[ignore = "slow"]
fn close_waits_for_the_writes_that_the_agent_knows_of() {
    let scene = filled();
    for on in 0..2 {
        let replica = scene.replica(on);
        corrosion_tables(&replica);
        replica.run(
            "INSERT INTO __corro_schema SELECT name, type, name, sql, 'api' FROM sqlite_schema \
             WHERE name = 't'",
            [],
        );
        miss(&replica, 3, 4);
    }
    let refused = scene.start("close", 0, &[]);
    scene.command("close", 1, &["--anyway"]).expect_complete();
    refused.end().expect(2).expect_words(&["gaps", "--anyway"]);

    catch_up(&scene.replica(0));
    scene.command("close", 0, &[]).expect_complete();
}
