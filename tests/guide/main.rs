//! The README and the pages of the guide, done by a reader: their commands are run, block by block, in one empty
//! folder a page, and have to print what the page shows.
//!
//! | fence | what it stands for |
//! |---|---|
//! | `toml`, `sql`, `python`, `js`, `go` or `yaml` with a file's name in a comment on its first line | the reader saves that file |
//! | `sh` | each of the commands succeeds |
//! | `sh exit-6` | the commands end with this exit code |
//! | `sh not-run` | needs what a test cannot have |
//! | `text` or `json` after commands | what they print; also their errors if they fail |
//!
//! `DATABASE_URL` leads to an empty database of a PostgreSQL server.
//!
//! Numbers (with their units) and digests may be others. `...` stands for any lines, or for any part of a line.
//!
//! `DOTFILL_RECORD_GUIDE=1 tools/test --test guide` writes what the commands print now into the pages.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]
#![allow(clippy::pedantic, reason = "tests are written to be read, not to be called")]

#[path = "../common/mod.rs"]
#[allow(dead_code, unused_imports, reason = "shared by several suites")]
mod common;
mod files;
mod generated;
mod page;
mod printed;
#[path = "../ensure/server.rs"]
#[allow(dead_code, reason = "shared with the tests of ensure")]
mod server;
#[path = "../ensure/sql.rs"]
#[allow(dead_code, reason = "shared with the tests of ensure")]
mod sql;

use std::collections::BTreeSet;

use page::play;

macro_rules! pages {
    ($($folder:literal { $($name:ident)* })*) => {
        $($(#[test]
        fn $name() {
            play(&path_of($folder, stringify!($name)), 300);
        })*)*

        #[test]
        fn every_page_is_played() {
            let played = BTreeSet::from([$($(path_of($folder, stringify!($name)),)*)*]);
            assert_eq!(played, files::pages());
        }
    };
}

fn path_of(folder: &str, test: &str) -> String {
    format!("src/guide/{folder}{}.md", test.replace('_', "-"))
}

pages! {
    "" {
        deploy disk first_migration install replicas safety sets tools watch
    }
    "reference/" {
        application backups clusters commands cutover cutover_details deltas derived_columns
        disk_space exit_codes flags folders frameworks full_text_search functions glossary groups
        guarantees in_place indexes internal_tables limits loops many_databases measurements
        online_sql packages plan postgres proof publishing rebuilds replicated_sql replicated_tables
        rollback rolling_rename set_rollout set_storage sql sqlite_versions tuning upgrading
    }
    "contributors/" {
        admit decisions design development edits lineage protocol
    }
}

#[test]
fn readme() {
    // A quarter of its lines only define links.
    play("README.md", 230);
}

#[test]
fn a_wrong_page_names_the_one_that_was_meant() {
    let refused = common::dotfill(&["guide", "clustres"]).expect(2);
    assert!(refused.stderr.contains("'clusters'"), "{}", refused.stderr);
    assert!(!refused.stderr.contains("glossary"), "{}", refused.stderr);
    for names in [["performance", "tuning"], ["slow", "tuning"], ["ensure", "postgres"]] {
        let [asked, page] = names.map(|name| common::dotfill(&["guide", name]));
        assert_eq!(asked.expect(0).stdout, page.stdout);
    }
}

#[test]
fn the_reference_has_the_help_of_nested_commands() {
    let page = common::dotfill(&["guide", "commands"]).expect(0).stdout;
    for part in ["## dotfill run\n", "--max-lock", "## dotfill fleet close\n"] {
        assert!(page.contains(part), "{part} is missing from:\n{page}");
    }
}
