//! The README and the pages of the guide, done by a reader: their commands are run, block by block, in one empty
//! folder a page, and have to print what the page shows.
//!
//! | fence | what it stands for |
//! |---|---|
//! | `toml`, `sql`, `python`, `js` or `yaml` with a file's name in a comment on its first line | the reader saves that file |
//! | `sh` | each of the commands succeeds |
//! | `sh exit-6` | the commands end with this exit code |
//! | `sh not-run` | needs what a test cannot have |
//! | `text` or `json` after commands | what they print; also their errors if they fail |
//!
//! `DATABASE_URL` leads to an empty database of a PostgreSQL server.
//!
//! Numbers (with their units) and digests may be others. `...` stands for any lines, or for any part of a line.
//!
//! `DOTFILL_RECORD_GUIDE=1 cargo test --test guide` writes what the commands print now into the pages.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]
#![allow(clippy::pedantic, reason = "tests are written to be read, not to be called")]

#[path = "../common/mod.rs"]
#[allow(dead_code, unused_imports, reason = "shared by several suites")]
mod common;
mod page;
mod printed;
#[path = "../ensure/server.rs"]
#[allow(dead_code, reason = "shared with the tests of ensure")]
mod server;
#[path = "../ensure/sql.rs"]
#[allow(dead_code, reason = "shared with the tests of ensure")]
mod sql;

use std::fs;
use std::path::Path;

use page::play;

macro_rules! pages {
    ($($name:ident)*) => {
        $(#[test]
        fn $name() {
            play(concat!("src/guide/", stringify!($name), ".md"), 300);
        })*

        #[test]
        fn every_page_is_played() {
            let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/guide");
            let names = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name());
            let mut names: Vec<String> = names.map(|name| name.into_string().unwrap()).collect();
            names.retain(|name| name.ends_with(".md"));
            names.sort();
            assert_eq!(names, [$(concat!(stringify!($name), ".md")),*]);
        }
    };
}

pages! {
    adapters alembic application backups clusters columns commands constructs costs cutover decisions
    deltas deploy design development differences disk django files fleets functions glossary guarantees
    indexes inplace install limits lineage loops measurements modes node operations proof publishing purging python rails rebuilds
    recipes replicas results review rollback rolling search servers sets sql state tools
    troubleshooting trust tuning upgrading versions
}

#[test]
fn readme() {
    play("README.md", 200);
}

#[test]
fn a_wrong_page_names_the_one_that_was_meant() {
    let refused = common::dotfill(&["guide", "flets"]).expect_code(2);
    assert!(refused.stderr.contains("'fleets'"), "{}", refused.stderr);
}

#[test]
fn the_reference_has_the_help_of_nested_commands() {
    let page = common::dotfill(&["guide", "commands"]).expect_code(0).stdout;
    for part in ["## dotfill run\n", "--max-lock", "## dotfill fleet close\n"] {
        assert!(page.contains(part), "{part} is missing from:\n{page}");
    }
}
