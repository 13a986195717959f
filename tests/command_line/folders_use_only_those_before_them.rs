//! The guide lists the parts of `src` in an order in which each uses only its own row and those before it. A part is a folder or a file,
//! at any depth. The compiler enforces the order of the crates, and this test the order within each.

// `tools/check` compiles this file alone, and so gets these tests too.
#[path = "pub_items_are_used_above.rs"]
mod pub_items_are_used_above;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The parts of the guide's table: the number of the row, and the names of the part's modules.
fn parts(src: &Path) -> Vec<(usize, Vec<String>)> {
    let page =
        std::fs::read_to_string(src.join("guide/contributors/development.md")).expect("the page");
    let table = page.split("| part of `src` |").nth(1).and_then(|rest| rest.split("\n\n").next());
    let cells = table.expect("its table").lines().skip(2).filter_map(|row| row.split('|').nth(1));
    let mut parts = Vec::new();
    for (row, cell) in cells.enumerate() {
        for name in cell.split('`').skip(1).step_by(2) {
            parts.push((row, name.split('/').map(str::to_owned).collect()));
        }
    }
    parts
}

fn sources(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).expect("a folder");
    let paths = entries.map(|entry| entry.expect("an entry").path());
    let all = paths.flat_map(|path| if path.is_dir() { sources(&path) } else { vec![path] });
    all.filter(|path| path.extension().is_some_and(|extension| extension == "rs")).collect()
}

/// The module of a file, given its path below `src`.
fn module_of(file: &Path) -> Vec<String> {
    let file = file.with_extension("");
    let names = file.iter().map(|name| name.to_string_lossy().into_owned());
    names.filter(|name| name != "mod").collect()
}

const INNER_CRATES: [&str; 6] = ["storage", "runtime", "analysis", "script", "fleet", "ensure"];

fn has_module(folder: &Path, name: &str) -> bool {
    folder.join(name).join("mod.rs").exists() || folder.join(name).with_extension("rs").exists()
}

/// Whether `path` begins with a module that the root of its crate imports from a lower crate.
fn is_of_lower_crate(src: &Path, path: &[String]) -> bool {
    let (root, name) = match path {
        [inner, name, ..] if INNER_CRATES.contains(&inner.as_str()) => (src.join(inner), name),
        _ => (src.to_owned(), &path[0]),
    };
    !has_module(&root, name)
        && ["storage", "runtime", "analysis", "fleet"]
            .iter()
            .any(|lower| has_module(&src.join(lower), name))
}

/// The text of a source file without its comment lines and its unit tests.
fn product_code(file: &Path) -> String {
    let text = std::fs::read_to_string(file).expect("its text");
    let lines = text.lines().take_while(|line| *line != "mod tests {");
    lines.filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n")
}

/// Whether SQL in `code` selects from a schema table. Edits and messages may name one.
fn queries_schema(code: &str) -> bool {
    let words = code.split(|c: char| c.is_whitespace() || "\\();".contains(c));
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    let tables = ["sqlite_schema", "sqlite_master", "sqlite_temp_schema", "sqlite_temp_master"];
    words.windows(3).any(|words| {
        let name = words[2].trim_end_matches(['"', ',']);
        let name = name.rsplit('.').next().unwrap_or(name);
        let is_source = ["FROM", "JOIN", ","].iter().any(|word| words[1].ends_with(word));
        // A quote before the database's name begins a piece of a query.
        let is_piece = words[2].starts_with("\"{");
        tables.contains(&name) && (is_source || is_piece) && !words[0].ends_with("DELETE")
    })
}

/// The paths from `src` that `code`, the text of `module`, names through `crate::` or `super::`.
fn imports(module: &[String], code: &str) -> Vec<Vec<String>> {
    let is_path = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
    let starts = code.match_indices("crate::").chain(code.match_indices("super::"));
    let mut found = Vec::new();
    let is_import = |before: &str| !before.ends_with(is_path) && !before.ends_with("pub(in ");
    for (at, _) in starts.filter(|(at, _)| is_import(&code[..*at])) {
        let (head, rest) = code[at..].split_at(code[at..].find(|c| !is_path(c)).unwrap_or(0));
        let group = rest.strip_prefix('{').and_then(|rest| rest.split('}').next());
        for item in group.unwrap_or_default().trim_end().trim_end_matches(',').split(',') {
            let mut path = module.to_vec();
            for name in head.split("::").chain(item.trim().split("::")) {
                match name {
                    "crate" => {
                        path.truncate(usize::from(INNER_CRATES.contains(&module[0].as_str())));
                    }
                    "super" => drop(path.pop()),
                    "" => {}
                    _ => path.push(name.to_owned()),
                }
            }
            found.push(path);
        }
    }
    found
}

#[test]
fn each_part_uses_only_those_before_it() {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let parts = parts(&src);
    let place = |path: &[String]| {
        let containing = parts.iter().filter(|(_, part)| path.starts_with(part));
        containing.max_by_key(|(_, part)| part.len()).map(|(row, _)| *row)
    };
    let (mut wrong, mut checked) = (Vec::new(), 0);
    for file in sources(&src) {
        let name = file.strip_prefix(&src).expect("below src").with_extension("");
        let module = module_of(&name);
        if module.iter().any(|name| name == "tests") {
            continue;
        }
        let own = place(&module).unwrap_or_else(|| panic!("not listed: {}", name.display()));
        for used in imports(&module, &product_code(&file)) {
            checked += 1;
            // What is in no part is a re-export of `lib.rs`, which would hide the part that it comes from.
            if !is_of_lower_crate(&src, &used) && place(&used).is_none_or(|other| other > own) {
                wrong.push(format!("{} uses {}", name.display(), used.join("::")));
            }
        }
    }
    assert!(checked > 1000, "only {checked} imports were found");
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
#[ignore = "slow"]
fn only_db_and_the_proof_query_the_schema() {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut readers = sources(&src);
    readers.retain(|file| {
        let name = file.strip_prefix(&src).expect("below src").with_extension("");
        !name.iter().any(|part| part == "tests") && queries_schema(&product_code(file))
    });
    assert!(
        readers.contains(&src.join("storage/db/schema.rs")),
        "the search misses the reader itself"
    );

    readers.retain(|file| {
        !["storage/db", "script/proof"].iter().any(|part| file.starts_with(src.join(part)))
    });
    assert!(readers.is_empty(), "use `db::schema::Objects` in {readers:#?}");
}

/// The code of each module of `cli`.
fn modules_of_cli() -> BTreeMap<Vec<String>, String> {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let read = |file: &PathBuf| {
        (module_of(file.strip_prefix(&src).expect("below src")), product_code(file))
    };
    sources(&src.join("cli")).iter().map(read).collect()
}

/// The files of `cli` that each of them imports or declares.
fn imports_within_cli() -> BTreeMap<String, BTreeSet<String>> {
    let modules = modules_of_cli();
    let file_of = |path: &[String]| match path {
        // `cli` only re-exports these.
        [_, name, ..] if name == "Context" => "cli/context".to_owned(),
        [_, name, ..] if ["Failure", "failure", "outcome"].contains(&name.as_str()) => {
            "ending".to_owned()
        }
        _ => modules.keys().rfind(|module| path.starts_with(module)).expect("in cli").join("/"),
    };

    let mut graph = BTreeMap::from([("ending".to_owned(), BTreeSet::new())]);
    for (module, code) in &modules {
        let own = file_of(module);
        let declared = modules.keys().filter(|other| other.starts_with(module)).cloned();
        let used = declared.chain(imports(module, code)).filter(|path| path[0] == "cli");
        let others = used.map(|path| file_of(&path)).filter(|other| *other != own);
        graph.entry(own.clone()).or_default().extend(others);
    }
    graph
}

#[test]
fn the_files_of_cli_do_not_import_each_other_in_a_circle() {
    let graph = imports_within_cli();
    assert!(graph["cli/dispatch"].contains("cli/context"), "the search misses imports");

    for start in graph.keys() {
        let mut seen = BTreeSet::new();
        let mut paths = vec![vec![start]];
        while let Some(path) = paths.pop() {
            for next in graph[path[path.len() - 1]].iter().filter(|next| seen.insert(*next)) {
                assert_ne!(next, start, "these files form a circle: {path:?}");
                paths.push([&path[..], &[next]].concat());
            }
        }
    }
}

#[test]
fn no_command_looks_up_an_argument_by_its_name() {
    let lookups = [".cli.", ".flag(", "context.get(", "context.get::<", "ArgMatches"];
    let mut modules = modules_of_cli();
    modules.retain(|_, code| {
        let code: String = code.split_whitespace().collect();
        lookups.iter().any(|lookup| code.contains(lookup))
    });
    let files = modules.keys().map(|module| module.join("/"));
    let files: Vec<_> = files.filter(|file| !file.starts_with("cli/args")).collect();
    assert!(files.is_empty(), "read the fields of `Context::args` instead: {files:?}");
}
