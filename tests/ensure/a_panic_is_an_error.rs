//! A panic inside the library's `ensure` becomes an error, and the next call finishes the work.

use dotfill::ensure::{EnsureOptions, How, Target, ensure};
use dotfill::types::Quiet;
use dotfill::{Migration, Monitor, Progress};

use crate::database::{Database, UNIQUE};

struct PanicsAtBuild;

impl Monitor for PanicsAtBuild {
    fn progress(&self, _: &Progress) {}

    fn note(&self, message: &str) {
        assert!(!message.ends_with("building"), "a planned panic");
    }
}

#[test]
fn the_error_names_the_state_and_the_next_call_builds() {
    let scene = Database::new(UNIQUE);
    let (target, options) = (Target::parse(&scene.url).unwrap(), EnsureOptions::default());
    let migration = Migration::parse(UNIQUE, "m.toml".as_ref()).unwrap();
    let error = ensure(&migration, &target, &options, &PanicsAtBuild).unwrap_err();
    assert!(error.to_string().contains("no row has changed"), "{error}");
    assert_eq!(ensure(&migration, &target, &options, &Quiet).unwrap(), [How::Built]);
    assert_eq!(ensure(&migration, &target, &options, &Quiet).unwrap(), [How::Found]);
    assert_eq!(scene.builds(), 1);
}
