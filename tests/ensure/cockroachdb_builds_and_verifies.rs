//! What any `CockroachDB` must show. These tests run against the stand-in for each version, or against the
//! real server at `DOTFILL_COCKROACH_URL` (`postgres://root@HOST:PORT`, without TLS), where they create and
//! drop databases named `dotfill_test_*`.

use std::sync::atomic::{AtomicU32, Ordering};

use crate::common::{Output, Running};
use crate::constraints_are_validated::{CHECK, FOREIGN_KEY, ORDERS};
use crate::database::{Database, UNIQUE};
use crate::sql::Sql;
use crate::standin::{VERSIONS, standin};

fn on_each_server(migration: &str, test: impl Fn(&mut Database)) {
    static DATABASES: AtomicU32 = AtomicU32::new(0);
    let Ok(url) = std::env::var("DOTFILL_COCKROACH_URL") else {
        return VERSIONS.into_iter().for_each(|version| test(&mut standin(version, migration)));
    };
    let (admin, n) = (Sql::open(&url), DATABASES.fetch_add(1, Ordering::Relaxed));
    let database = format!("dotfill_test_{}_{n}", std::process::id());
    admin.run(&format!("CREATE DATABASE {database}"));
    let url = format!("{}/{database}?sslmode=disable", url.trim_end_matches('/'));
    test(&mut Database::at(url, database.clone(), migration));
    admin.run(&format!("DROP DATABASE {database}"));
}

fn ensure(scene: &Database, more: &[&str]) -> Output {
    scene.start(&[&["--timeout", "2m"], more].concat()).end()
}

#[test]
#[ignore = "slow"]
fn callers_share_one_build_and_leave_no_copy() {
    on_each_server(UNIQUE, |scene| {
        scene.status().expect(4);
        let callers: Vec<_> = (0..3).map(|_| scene.start(&["--timeout", "2m"])).collect();
        let outputs = callers.into_iter().map(Running::end).map(Output::expect_complete);
        assert_eq!(outputs.filter(|one| one.json["indexes"][0]["how"] == "built").count(), 1);
        scene.status().expect(0);
        assert_eq!(
            scene.sql.cell("SELECT count(*) FROM pg_class WHERE relname ~ 'fill_copy'"),
            "0"
        );
        scene.migration(&UNIQUE.replace("lower", "upper"));
        ensure(scene, &[]).expect(2).expect_words(&["another definition", "\"users\"@"]);
    });
}

#[test]
fn duplicates_are_a_verdict_until_retry() {
    on_each_server(UNIQUE, |scene| {
        scene.sql.run("INSERT INTO users VALUES (0, 'user7@example', NULL)");
        ensure(scene, &[]).expect(1).expect_words(&["2 rows have (user7@example)"]);
        let stored = scene.sql.cell("SELECT verdict::text FROM _dotfill_ensure");
        assert!(stored.contains("23505") && !stored.contains("user7"), "{stored}");
        scene.sql.run("DELETE FROM users WHERE id = 0");
        ensure(scene, &[]).expect(1).expect_words(&["an earlier call"]);
        ensure(scene, &["--retry"]).expect_complete();
    });
}

#[test]
#[ignore = "slow"]
fn constraints_are_validated_or_rolled_back() {
    on_each_server(CHECK, |scene| {
        scene.sql.run(ORDERS);
        scene.sql.run("INSERT INTO orders VALUES (0, 9999, -1, 'new')");
        let cases = [(CHECK, "row (0) violates it"), (FOREIGN_KEY, "the missing key (9999)")];
        for (migration, words) in cases {
            scene.migration(migration);
            ensure(scene, &[]).expect(1).expect_words(&[words]);
        }
        scene.sql.run("DELETE FROM orders WHERE id = 0");
        for (migration, _) in cases {
            scene.migration(migration);
            ensure(scene, &["--retry"]).expect_complete();
            scene.status().expect(0);
        }
        assert!(scene.sql.try_run("INSERT INTO orders VALUES (0, 9999, 1, 'new')").is_err());
        assert!(scene.sql.try_run("INSERT INTO orders VALUES (0, 1, -1, 'new')").is_err());
    });
}
