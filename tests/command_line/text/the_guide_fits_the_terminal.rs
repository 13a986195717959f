//! `dotfill guide` wraps text and tables, and loses no word of a page.

use std::collections::BTreeMap;

use crate::scene::Scene;

fn words(text: &str) -> BTreeMap<&str, usize> {
    let mut counts = BTreeMap::new();
    for word in text.split(|letter: char| !letter.is_alphanumeric()).filter(|one| !one.is_empty()) {
        *counts.entry(word).or_default() += 1;
    }
    counts
}

#[test]
fn links_and_pictures_are_shown_as_text() {
    let folder = Scene::with_rows(1);
    folder.shell("COLUMNS=400 dotfill guide safety").expect(0).prints("Exclude [internal-tables]");
    let page = folder.shell("dotfill guide first-migration").expect(0).stdout;
    assert!(page.contains("[ catch up ]") && !page.contains(".svg"), "{page}");
}

#[test]
fn every_page_is_wrapped_and_whole() {
    let folder = Scene::with_rows(1);
    for page in dotfill::guide::PAGES.iter().filter(|page| page.name != "commands") {
        let shown =
            folder.shell(&format!("COLUMNS=60 dotfill guide {}", page.name)).expect(0).stdout;
        let is_mark = |line: &&str| {
            ["```", "![", "<details>", "</details>"]
                .iter()
                .any(|mark| line.trim().starts_with(mark))
                || line.starts_with('[') && line.split(' ').count() == 2
        };
        let source: Vec<&str> = page.text.lines().filter(|line| !is_mark(line)).collect();

        // The target of a link within the page is not shown.
        let text = source.join("\n");
        let parts = text.split("](#").enumerate();
        let parts = parts.map(|(at, it)| if at == 0 { it } else { it.split_once(')').unwrap().1 });
        let found = words(&shown);
        for (word, count) in words(&parts.collect::<Vec<_>>().join(" ")) {
            assert!(found.get(word) >= Some(&count), "{} loses {word:?}:\n{shown}", page.name);
        }
        for line in shown.lines().filter(|line| line.chars().count() > 60) {
            let is_code = source.contains(&line.strip_prefix("    ").unwrap_or("\n"));
            assert!(is_code || !line.trim().contains(' '), "{}: {line}", page.name);
        }
    }
}
