//! A service with a read-only root, without `/tmp` and without `/proc`. The tests need user namespaces.

use crate::scene::{Output, Scene};

/// It sorts more rows than `SQLite` keeps in memory.
const SORTS: &str = "CREATE TABLE ranks AS
    SELECT min(id) AS id, row_number() OVER (ORDER BY min(a) DESC) AS place FROM t GROUP BY a || 'x';";
const RANKS: &str = "SELECT count(*) FROM ranks WHERE id + place = 5001";

fn folder() -> Scene {
    let folder = Scene::with_rows(5000);
    folder.conn().execute_batch("UPDATE t SET a = printf('%05d%.2000c', id, 'x')").unwrap();
    folder.write("m.sql", SORTS);
    folder
}

/// Runs `command` where only the folder can be written. Its subfolder `small` has room for 64 KiB.
fn confined(folder: &Scene, command: &str) -> Output {
    let script = format!(
        r#"here=$PWD
        unset TMPDIR SQLITE_TMPDIR
        mkdir -p small large
        mount --bind "$here" "$here"
        mount -t tmpfs -o size=64k none "$here/small"
        for system in / /tmp /var/tmp; do
          if mountpoint -q $system; then mount -o remount,bind,ro $system; fi
        done
        mount -t tmpfs -o ro none /proc
        cd /
        {command} --db "$here/t.db""#
    );
    folder.write("confined.sh", script);
    folder.shell("unshare -rm sh -e confined.sh")
}

#[test]
#[ignore = "slow"]
fn they_are_beside_the_database_and_have_no_name() {
    for variable in ["", "TMPDIR=$here/small"] {
        let folder = folder();
        for command in ["plan $here/m.toml", "plan $here/m.sql", "run $here/m.sql"] {
            confined(&folder, &format!("{variable} dotfill {command}")).expect(0);
        }
        assert_eq!(folder.number(RANKS), 5000);
        let names = folder.shell("ls -A").stdout;
        assert_eq!(names, "confined.sh\nlarge\nm.sql\nm.toml\nsmall\nt.db\n");
    }
}

#[test]
fn a_folder_that_was_chosen_is_used_and_is_named_when_it_is_full() {
    for small in ["dotfill run --temp-dir $here/small", "SQLITE_TMPDIR=$here/small dotfill run"] {
        let folder = folder();
        let unproven = confined(&folder, &format!("{small} $here/m.sql")).expect(6);
        unproven.says(&["cannot be proven", "--temp-dir"]);
        folder.shell("dotfill rollback m.sql --db t.db").expect(0);
        let failed = confined(&folder, &format!("{small} $here/m.sql --in-place")).expect(1);
        failed.says(&[&folder.arg("small"), "--temp-dir", "full"]);
        let large = "SQLITE_TMPDIR=$here/small dotfill run --temp-dir $here/large $here/m.sql";
        confined(&folder, large).expect(0);
        assert_eq!(folder.number(RANKS), 5000);
    }
}

#[test]
fn a_folder_that_cannot_be_used_is_refused() {
    let folder = Scene::with_rows(10);
    for name in ["missing", "m.toml"] {
        let refused = folder.run("run", &["--temp-dir", &folder.arg(name)]).expect(2);
        refused.says(&[&folder.arg(name), "--temp-dir"]);
    }
    assert_eq!(folder.number("SELECT count(*) FROM sqlite_schema"), 1);
}

#[test]
fn the_sample_of_a_killed_plan_is_removed_by_a_later_one() {
    let folder = Scene::with_rows(10);
    let left = "mkdir .dotfill-plan-old .dotfill-plan-new; touch .dotfill-plan-old/sample
        touch -t 202001010000 .dotfill-plan-old; dotfill plan m.toml --db t.db";
    folder.shell(&format!("unset TMPDIR SQLITE_TMPDIR; {left}")).expect(0);
    assert_eq!(folder.shell("ls -d .dotfill-*").stdout, ".dotfill-plan-new\n");
}
