//! An application written against the library of release 2026-11.
#![allow(deprecated, reason = "the former names are the subject")]

use dotfill::admit::{AdmitError, Registry};
use dotfill::engine::{self, Destination, ExportOptions, LookOptions, RunOptions};
use dotfill::migration::{Delivery, Migration};
use dotfill::monitor::{Quiet, Stage};
use dotfill::plan::{self, PlanError, PlanOptions};
use dotfill::state::Phase;
use dotfill::status::StatusReader;
use dotfill::{Error, delta, verify};

use crate::scene::Scene;

#[test]
fn the_former_names_still_do_their_work() {
    let scene = Scene::with("app.sql");
    let (db, out) = (&scene.path("app.db"), scene.path("out"));
    let migration = Migration::load(&scene.path("labels.toml")).unwrap();
    let plan: Result<_, PlanError> = plan::plan(db, &migration, &PlanOptions::default());
    plan.unwrap();
    engine::run(db, &migration, &RunOptions::default(), &Quiet).unwrap();

    let status = StatusReader::open(db).unwrap().one("labels").unwrap().unwrap();
    assert!(status.is_proven() && matches!(status.phase, Phase::Open));
    let registry = || -> Result<Registry, AdmitError> { Ok(Registry::of_database(&scene.conn())?) };
    assert_eq!(
        registry().unwrap().sets().map(|set| set.table.as_str()).collect::<Vec<_>>(),
        ["posts"]
    );

    let to = Destination::Folder(out.clone());
    let exported = engine::export(db, &migration, to, &ExportOptions::default(), &Quiet).unwrap();
    assert_eq!(delta::verify_chain(&out).unwrap().rows, [exported.rows]);
    assert!(delta::survey(&out, 0, &mut |_| true).unwrap().unwrap().whole);
    let digest: verify::DigestReport =
        engine::digest(db, &migration, &LookOptions::default(), &Quiet).unwrap();
    assert_eq!(digest.rows, 3);
    assert_eq!((Delivery::Native.as_str(), Stage::Proving.as_str()), ("replicate", "verifying"));
}

#[test]
fn the_options_can_cross_a_panic_boundary() {
    let options = RunOptions::default();
    let borrowed = std::panic::catch_unwind(|| options.follow).unwrap();
    let moved = std::panic::catch_unwind(move || options.clone().follow).unwrap();
    assert!(!borrowed && !moved);
}

#[test]
fn errors_have_their_released_variants_and_keys() {
    let scene = Scene::with("app.sql");
    let (db, options) = (&scene.path("app.db"), &dotfill::Options::default());
    let load = |name| Migration::load(&scene.path(name)).unwrap();

    scene.write("bad.sql", "UPDATE people SET name = json(name);");
    let failed = dotfill::run(db, &load("bad.sql"), options);
    assert!(matches!(failed, Err(Error::Statement { .. })), "{failed:?}");
    let failed = dotfill::run_all(db, &[load("bad.sql")], options);
    assert!(matches!(failed, Err(Error::Statement { .. })), "{failed:?}");
    for line in ["run bad.sql", "run bad.sql mark.sql"] {
        let (json, _) = scene.ends(1, line);
        assert!(!json.to_string().contains("\"_"), "{json}");
    }

    let scene = Scene::with("app.sql");
    let db = &scene.path("app.db");
    scene.done("run mark.sql require.sql --together");
    let alone = dotfill::rollback(db, &load("mark.sql"), options);
    assert!(matches!(alone, Err(Error::Refused { .. })), "{alone:?}");

    let scene = Scene::with("app.sql");
    let db = &scene.path("app.db");
    scene.done("run shout.sql --reversible");
    scene.sql("UPDATE people SET name = 'NEW' WHERE id = 1");
    let blocked = dotfill::rollback(db, &load("shout.sql"), options);
    assert!(matches!(blocked, Err(Error::Blocked { .. })), "{blocked:?}");
}

#[test]
fn a_failure_has_no_internal_details() {
    let error = dotfill::MigrationError { at: "a.sql:3".into(), problem: "no such table".into() };
    let failure = dotfill::cli::Failure::from(error);
    assert_eq!(failure.message, "a.sql:3: no such table");
    assert!(failure.details.is_empty(), "{:?}", failure.details);
}
