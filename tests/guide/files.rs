//! The files of the manual: the program shows each, their links lead somewhere, and no name is lost.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use dotfill::guide::PAGES;

use crate::common;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// The path of every page, from the root of the repository.
pub fn pages() -> BTreeSet<String> {
    let mut paths = BTreeSet::new();
    for folder in ["src/guide", "src/guide/reference", "src/guide/contributors"] {
        for entry in fs::read_dir(Path::new(ROOT).join(folder)).unwrap() {
            paths.insert(format!("{folder}/{}", entry.unwrap().file_name().display()));
        }
    }
    paths.retain(|path| path.ends_with(".md"));
    paths
}

/// The text of a file, by its path from the root of the repository.
pub fn read(path: &str) -> String {
    fs::read_to_string(Path::new(ROOT).join(path)).unwrap()
}

/// The text outside of code blocks and code spans.
fn prose(markdown: &str) -> String {
    let outside_blocks: String = markdown.split("```").step_by(2).collect();
    outside_blocks.split('`').step_by(2).collect::<Vec<_>>().join("CODE")
}

#[test]
fn the_program_has_every_page_under_the_name_of_its_file() {
    for path in pages() {
        let name = Path::new(&path).file_stem().unwrap();
        let page = PAGES.iter().find(|page| name == page.name);
        assert_eq!(page.map(|page| page.text), Some(read(&path).as_str()), "{path}");
    }
}

#[test]
fn every_link_leads_to_a_file() {
    for path in pages().into_iter().chain(["README.md".to_owned()]) {
        let text = prose(&read(&path));
        let folder = Path::new(ROOT).join(&path).with_file_name("");
        for bracket in text.split('[').skip(1) {
            let (label, rest) = bracket.split_once(']').unwrap();
            let defined = rest.strip_prefix(": ").and_then(|rest| rest.lines().next());
            let defined = defined.filter(|target| !target.contains(' '));
            let inline = rest.strip_prefix('(').and_then(|rest| rest.split(')').next());
            if let Some(target) = defined.or(inline) {
                let is_file = !target.starts_with("https://") && !target.starts_with('#');
                assert!(!is_file || folder.join(target).exists(), "{path}: {target} is missing");
            } else if !rest.is_empty() {
                assert!(text.contains(&format!("\n[{label}]: ")), "{path}: [{label}] is undefined");
            }
        }
    }
}

#[test]
fn every_page_of_a_release_can_still_be_shown() {
    let released = read("tools/api.d/released.txt");
    let modules = released.lines().filter_map(|line| line.strip_prefix("pub mod dotfill::guide::"));
    let names: Vec<String> = modules.map(|module| module.replace('_', "-")).collect();
    assert!(names.iter().any(|name| name == "safety"), "{names:?}");
    for name in names {
        let shown = common::dotfill(&["guide", &name]).expect(0).stdout;
        assert!(shown.starts_with("# "), "{name}: {shown}");
    }
}

#[test]
fn the_readme_links_to_every_page() {
    let readme = read("README.md");
    for path in pages() {
        assert!(readme.contains(&format!("]: {path}\n")), "{path}");
    }
}

#[test]
fn a_link_within_a_page_is_shown_as_its_words() {
    let page = crate::common::dotfill(&["guide", "functions"]).expect(0).stdout;
    assert!(page.contains("any program") && !page.contains("](#"), "{page}");
}

#[test]
fn every_long_phase_has_a_nightly_job() {
    let words = |path: &str, before: &str, after: char| -> Vec<String> {
        let text = read(path);
        let list = text.split_once(before).unwrap().1.split_once(after).unwrap().0;
        list.split_whitespace().map(|word| word.trim_end_matches(',').to_owned()).collect()
    };
    let phases = words("tools/test", "long_phases=(", ')');
    assert!(phases.iter().any(|phase| phase == "sql"), "{phases:?}");
    assert_eq!(words(".github/workflows/nightly.yml", "phase: [", ']'), phases);
}
