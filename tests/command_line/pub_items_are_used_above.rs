//! The compiler never reports a `pub` item as dead, so an item of an inner crate is `pub` only if a higher crate needs it.
//! The search compares names: it misses an item whose name also means something else above, and it leaves fields alone.

use std::collections::{BTreeSet, HashSet};
use std::path::Path;

use super::{INNER_CRATES, sources};

const TYPES: [&str; 4] = ["struct", "enum", "trait", "type"];

/// A file's path from the root of the project, and its text.
type Source = (String, String);

/// A declaration, or a `use`.
struct Item<'a> {
    file: &'a str,
    line: usize,
    is_pub: bool,
    /// The keyword, or `field`.
    kind: &'a str,
    name: &'a str,
    /// The type of which the item is a member.
    owner: Option<&'a str>,
    is_internal: bool,
    /// The words of the declaration. The types among them must be as visible as the item.
    signature: Vec<&'a str>,
}

fn words(line: &str) -> impl Iterator<Item = &str> {
    let code = if line.trim_start().starts_with("//") { "" } else { line };
    code.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').filter(|word| !word.is_empty())
}

/// The position of the file's crate in `INNER_CRATES`; the top crate, its tests and its tools follow them.
fn rank(file: &str) -> usize {
    let folder = file.strip_prefix("src/").and_then(|rest| rest.split('/').next());
    INNER_CRATES.iter().position(|name| Some(*name) == folder).unwrap_or(INNER_CRATES.len())
}

/// The type that `line` implements, if it begins with `impl`.
fn implemented(line: &str) -> Option<&str> {
    let rest = line.strip_prefix("impl").filter(|rest| rest.starts_with([' ', '<']))?;
    let mut depth = 0;
    let outside = rest.split_inclusive(['<', '>']).filter(|piece| {
        let is_outside = depth == 0;
        depth += i32::from(piece.ends_with('<'));
        depth -= i32::from(piece.ends_with('>') && !piece.ends_with("->"));
        is_outside
    });
    outside.flat_map(words).last()
}

/// The kind and the name of what `line` declares.
fn declared(line: &str) -> Option<(&str, &str)> {
    let is_modifier = |word: &&str| ["pub", "crate", "super", "unsafe", "async"].contains(word);
    let line = if line.starts_with("pub(in ") { line.split_once(") ")?.1 } else { line };
    match words(line).skip_while(is_modifier).take(3).collect::<Vec<_>>()[..] {
        ["const", "fn", name] => Some(("fn", name)),
        [kind, name, ..] if TYPES.contains(&kind) => Some((kind, name)),
        _ if !line.starts_with("pub ") => None,
        [kind @ ("fn" | "const" | "static" | "use" | "mod"), name, ..] => Some((kind, name)),
        [name, ..] => Some(("field", name)),
        [] => None,
    }
}

/// The words of the declaration with which `lines` begin: all of an enum or a trait, and otherwise its head.
fn signature<'a>(kind: &str, lines: &[&'a str]) -> Vec<&'a str> {
    let indent = lines[0].len() - lines[0].trim_start().len();
    let is_last = |line: &&str| match kind {
        "enum" | "trait" => line.ends_with('}') && line.len() - line.trim_start().len() == indent,
        "field" => line.ends_with(','),
        "use" => line.ends_with(';'),
        _ => line.ends_with(['{', '}', ';']),
    };
    let last = lines.iter().position(is_last).unwrap_or(0);
    // The name of a variant is no type.
    let skipped = usize::from(kind == "enum");
    lines[..=last].iter().flat_map(|line| words(line).skip(skipped)).collect()
}

fn items((file, text): &Source) -> Vec<Item<'_>> {
    let lines: Vec<&str> = text.lines().collect();
    let (mut found, mut enclosing) = (Vec::new(), None);
    for (at, whole) in lines.iter().enumerate() {
        let line = whole.trim_start();
        enclosing = implemented(line).or(enclosing).filter(|_| *whole != "}");
        let may_declare =
            ["pub", "struct ", "enum ", "type "].iter().any(|it| line.starts_with(it));
        // A line with `$` belongs to a macro's definition.
        if !may_declare || line.contains('$') {
            continue;
        }
        let Some((kind, name)) = declared(line) else { continue };
        let is_member = line != *whole && !["struct", "enum", "trait"].contains(&kind);
        let mut attributes = lines[..at].iter().rev().take_while(|line| line.ends_with(']'));
        found.push(Item {
            file,
            line: at + 1,
            is_pub: line.starts_with("pub "),
            kind,
            name,
            owner: enclosing.filter(|_| is_member),
            is_internal: attributes.any(|line| line.contains("alias = \"internal\"")),
            signature: signature(kind, &lines[at..]),
        });
        if kind == "struct" && line.ends_with('{') {
            enclosing = Some(name);
        }
    }
    found
}

/// The types that applications can reach, whose members need no user in dotfill.
fn public_types<'a>(items: &[Item<'a>]) -> HashSet<&'a str> {
    let (top, mut left): (Vec<_>, Vec<_>) = (items.iter())
        .filter(|item| item.is_pub && !item.is_internal)
        .partition(|item| rank(item.file) == INNER_CRATES.len());
    let mut new: Vec<_> = top.into_iter().filter(|item| item.kind == "use").collect();
    let mut reached = HashSet::new();
    while !new.is_empty() {
        let named = new.iter().flat_map(|item| item.signature.iter().copied());
        reached.extend(named.filter(|word| word.starts_with(char::is_uppercase)));
        (new, left) =
            left.iter().partition(|item| reached.contains(item.owner.unwrap_or(item.name)));
    }
    reached
}

/// The `pub` items of the inner crates that no higher crate needs, as `FILE:LINE: NAME`.
fn needlessly_pub(files: &[Source]) -> BTreeSet<String> {
    let in_src = files.iter().filter(|(file, _)| file.starts_with("src/"));
    let items: Vec<Item<'_>> = in_src.flat_map(items).collect();
    let public = public_types(&items);
    let (mut above, mut found) = (HashSet::new(), BTreeSet::new());
    for own in (0..INNER_CRATES.len()).rev() {
        let next = files.iter().filter(|(file, _)| rank(file) == own + 1);
        above.extend(next.flat_map(|(_, text)| text.lines().flat_map(words)));

        let items: Vec<_> = items.iter().filter(|item| rank(item.file) == own).collect();
        let types = |is_pub: bool| -> HashSet<&str> {
            let types = items.iter().filter(|item| TYPES.contains(&item.kind));
            types.filter(|item| item.is_pub == is_pub).map(|item| item.name).collect()
        };
        let (open, closed) = (types(true), types(false));
        let is_hidden = |owner: &str| closed.contains(owner) && !open.contains(owner);
        // An associated type is as visible as its owner.
        let visible = (items.iter())
            .filter(|item| item.is_pub || item.kind == "type" && item.owner.is_some())
            .filter(|item| item.kind != "use" && !item.owner.is_some_and(is_hidden));
        let in_signatures: HashSet<&str> = visible
            .flat_map(|item| {
                item.signature
                    .iter()
                    .copied()
                    .filter(|word| *word != item.owner.unwrap_or(item.name))
            })
            .collect();

        let is_needless = |item: &&&Item<'_>| match (item.kind, item.owner) {
            _ if !item.is_pub || above.contains(item.name) => false,
            ("field" | "use" | "mod", _) => false,
            // The compiler already sees the members of a type that is not `pub`.
            (_, Some(owner)) if !open.contains(owner) || closed.contains(owner) => false,
            (_, Some(owner)) => item.is_internal || !public.contains(owner),
            (kind, None) => !TYPES.contains(&kind) || !in_signatures.contains(item.name),
        };
        let place = |item: &&Item<'_>| format!("{}:{}: {}", item.file, item.line, item.name);
        found.extend(items.iter().filter(is_needless).map(place));
    }
    found
}

#[test]
fn an_item_is_pub_only_for_a_higher_crate() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let read = |file: &Path| std::fs::read_to_string(file).expect("its text");
    let folders = [
        "src",
        "tests",
        "benches",
        "tools/measuring/compare",
        "tools/measuring/fleet",
        "tools/fuzz/fuzz_targets",
    ];
    let files: Vec<Source> = (folders.iter().flat_map(|folder| sources(&root.join(folder))))
        .map(|file| (file.strip_prefix(root).expect("below").display().to_string(), read(&file)))
        .collect();

    let found = needlessly_pub(&files);
    assert!(
        found.is_empty(),
        "No higher crate uses these `pub` items, so the compiler cannot tell when they die. \
         Make each `pub(crate)`, with any `pub use` of it: {found:#?}"
    );
}

#[test]
fn the_search_finds_needless_items_and_spares_the_others() {
    let storage = "\
pub fn opened() -> Handle {}
pub const fn lonely() {}
pub const LIMIT: u8 = 1;
pub struct Handle {
    pub part: Part,
}
impl<'a, F: Fn() -> u8> Handle<'a, F> {
    pub fn called(&self) {}
    pub fn uncalled(&self) {}
}
pub struct Part;
pub struct Spare;
impl Spare {
    pub fn called() -> Spare {}
}
pub(crate) struct Closed;
impl Closed {
    pub fn member(&self) {}
}
pub enum Exported {
    One(Reached),
}
pub struct Reached;
impl Reached {
    pub fn promised(&self) {}
    #[doc(hidden, alias = \"internal\")]
    pub fn unpromised(&self) {}
}";
    let files = [
        ("src/storage/a.rs", storage),
        ("src/runtime/b.rs", "// lonely\nfn f() { opened().called() }\npub static SHARED: u8 = 1;"),
        ("src/storage/c.rs", "fn f() { lonely(LIMIT, SHARED) }"),
        ("src/lib.rs", "pub use db::Exported;"),
    ];
    let files = files.map(|(file, text)| (file.to_owned(), text.to_owned()));

    let found = needlessly_pub(&files);
    let names: BTreeSet<_> = found.iter().filter_map(|place| place.rsplit(' ').next()).collect();
    assert_eq!(names, ["LIMIT", "SHARED", "Spare", "lonely", "uncalled", "unpromised"].into());
    assert!(found.contains("src/storage/a.rs:2: lonely"), "{found:#?}");
}
