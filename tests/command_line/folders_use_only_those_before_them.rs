//! The guide lists the parts of `src` in an order in which each uses only those before it.
//! `compat` is the exception: it uses any part, and any part calls it.

use std::path::Path;

#[test]
fn the_source_has_no_import_circles() {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let page = std::fs::read_to_string(src.join("guide/development.md")).expect("the page");
    let table = page.split("| part of `src` |").nth(1).and_then(|rest| rest.split("\n\n").next());
    let names = table.expect("its table").lines().skip(2).filter_map(|row| row.split('|').nth(1));
    let order: Vec<&str> = names.flat_map(|names| names.split('`').skip(1).step_by(2)).collect();
    let place = |text: &str| {
        let name = text.split(|c: char| !c.is_alphanumeric()).next().unwrap_or_default();
        order.iter().position(|part| *part == name).unwrap_or_else(|| panic!("not listed: {text}"))
    };
    let mut wrong = Vec::new();
    for path in glob::glob(&format!("{}/**/*.rs", src.display())).expect("a pattern") {
        let path = path.expect("a file");
        let file = path.strip_prefix(&src).expect("below src").display().to_string();
        if file.ends_with("tests.rs") || file.starts_with("compat/") {
            continue;
        }
        let text = std::fs::read_to_string(&path).expect("its text");
        for line in text.lines().filter(|line| !line.trim_start().starts_with("//")) {
            for rest in line.split("crate::").skip(1) {
                let used =
                    rest.strip_prefix('{').map_or(vec![rest], |all| all.split(", ").collect());
                if used.iter().any(|used| !used.starts_with("compat") && place(used) > place(&file))
                {
                    wrong.push(format!("{file}: {line}"));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}
