//! A command on many databases works within the limits of its process or names them, and leaves only the databases.

use crate::scene::Scene;

fn tenants(count: u32) -> Scene {
    let folder = Scene::with_rows(50);
    folder.conn().pragma_update(None, "journal_mode", "delete").unwrap();
    folder.write("m.sql", "ALTER TABLE t ADD b; UPDATE t SET b = a * 2;");
    folder
        .shell(&format!("mkdir all; for n in $(seq {count}); do cp t.db all/$n.db; done"))
        .expect(0);
    folder
}

#[test]
fn a_lack_of_descriptors_is_refused_by_name() {
    let folder = tenants(1);
    folder.shell("ulimit -n 10; dotfill run m.sql --db all").expect(2).says(&["ulimit -n"]);
    folder.shell("ulimit -n 32; dotfill run m.sql --db all").expect(0);
}

#[test]
#[cfg(target_os = "linux")]
fn a_small_address_space_is_enough() {
    tenants(16).shell("ulimit -v 409600; dotfill run m.sql --db all").expect(0);
}

#[test]
fn a_rollback_leaves_no_file_beside_a_database() {
    let both =
        "dotfill run m.sql --db all --in-place >&2; dotfill rollback m.sql --db all >&2; ls all";
    assert_eq!(tenants(2).shell(both).expect(0).stdout, "1.db\n2.db\n");
}
