//! What each release stored still opens, and scripts for the last release still work.
//!
//! `fixtures/RELEASE` was recorded by `tools/fixtures.py` with that release's program, and never changes.
#![allow(clippy::unwrap_used, reason = "a test that cannot continue has failed")]
#![allow(clippy::pedantic, reason = "tests are written to be read, not to be called")]

#[path = "../common/mod.rs"]
#[allow(dead_code, unused_imports, reason = "shared by several suites")]
mod common;

mod documents;
mod fixture;
mod ledgers;
mod notes;
mod scripts;
mod stored;
mod stored_sql_files;

/// Every release, oldest first.
const RELEASES: [&str; 13] = [
    "2026-11",
    "2026-12",
    "2026-12.2",
    "2026-12.3",
    "2026-12.4",
    "2026-12.5",
    "2026-12.6",
    "2026-12.7",
    "2027-01",
    "2027-01.2",
    "2027-01.3",
    "2027-01.4",
    "2027-01.5",
];

/// The next release. Until it is published, only the databases of its SQL files are recorded.
const NEXT: &str = "2027-01.6";

/// The releases, and the next one once it is recorded.
fn with_sql_files() -> Vec<&'static str> {
    RELEASES.into_iter().chain(fixture::fixture(NEXT).is_dir().then_some(NEXT)).collect()
}

#[test]
fn every_recorded_release_is_tested() {
    let entries = std::fs::read_dir(fixture::fixture("")).unwrap().map(Result::unwrap);
    let folders = entries.filter(|entry| entry.path().is_dir() && entry.file_name() != "files");
    let mut names: Vec<_> = folders.map(|entry| entry.file_name()).collect();
    names.sort();
    assert_eq!(names, with_sql_files());
}
