//! The process that has asked for a build is killed.

use crate::database::{Database, UNIQUE, ends};

#[test]
fn the_server_goes_on_for_a_process_that_was_killed() {
    let scene = Database::new(UNIQUE);
    let writer = scene.writer();
    let first = scene.start(&[]);
    let pid = scene.building();
    first.kill();
    let others = scene.callers(2, &[]);
    assert_eq!(scene.building(), pid, "the build that was begun");
    writer.run("COMMIT");
    for output in ends(others) {
        output.expect_complete();
    }
    assert_eq!(scene.builds(), 1);
}
