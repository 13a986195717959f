//! An application that records its changes with the session extension gets its changeset after a migration has ended.

use dotfill::engine;
use dotfill::migration::Migration;
use dotfill::monitor::Quiet;

use crate::older::Older;
use crate::scene::{HUNDRED, Scene};

const COLUMN: &str = "id = 'm'\n[[change]]\nkind = 'column'\ntable = 't'\ncolumn = 'twice'\ntype = 'INTEGER'\nvalue = 'n * 2'";

#[test]
fn a_session_records_none_of_our_notes() {
    for (name, text) in [("m.sql", "UPDATE t SET twice = n * 2"), ("m.toml", COLUMN)] {
        let mut scene = Scene::new(&format!("{HUNDRED} ALTER TABLE t ADD twice INTEGER"), "");
        scene.file.set_file_name(name);
        scene.edit(text);
        scene.run_part(50.0);
        let mut application = Older::open(&scene.db);
        application.ask(".session open main s\n.session s attach *\nUPDATE t SET note = 'walrus', n = 0 WHERE id = 20; SELECT 1");
        scene.options.close = true;
        engine::run(&scene.db, &Migration::load(&scene.file).unwrap(), &scene.options, &Quiet)
            .unwrap();
        let changes = scene.folder.path().join("changes");
        application.ask("SELECT count(*) FROM t");
        application.ask(&format!(".session s changeset {}\nSELECT 1", changes.display()));
        let changes = String::from_utf8_lossy(&std::fs::read(changes).unwrap()).into_owned();
        assert!(changes.contains("walrus") && !changes.contains("_dotfill"), "{name}: {changes:?}");
    }
}

#[test]
fn notes_keep_their_numbers_when_a_vacuum_renumbers_their_rows() {
    let scene = Scene::new(HUNDRED, "UPDATE t SET note = n");
    scene.run_part(20.0);
    scene.write("UPDATE t SET n = -n WHERE id > 900");
    scene.run_part(50.0);
    scene.write("UPDATE t SET n = 0 WHERE id = 800; VACUUM; UPDATE t SET n = 1 WHERE id = 810");
    assert_eq!(scene.run().script.unwrap().rows_left, 0);
    assert_eq!(scene.read("SELECT count(*) FROM t WHERE note = n"), "100");
}
