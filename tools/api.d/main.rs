//! Lists the public API in rustdoc's JSON, or compares it with the list of a release.
//!
//! ```text
//! dotfill-api JSON           prints the list
//! dotfill-api JSON LIST      exits with 1 if a program written against LIST may no longer compile
//! ```
//!
//! A module, type, function or constant is listed under each of its paths. Everywhere else a type has
//! only its name, so that moving its definition is no change.

mod merge;

use std::collections::BTreeSet;
use std::error::Error;
use std::path::Path;
use std::process::ExitCode;

use public_api::tokens::Token;

/// Traits that no program on stable Rust can name.
const UNSTABLE: [&str; 3] = ["Freeze", "UnsafeUnpin", "StructuralPartialEq"];
/// Methods of derived traits, for which the line of the `impl` is enough.
const DERIVED: &str =
    "assert_fields_are_eq clone cmp default deserialize eq fmt hash partial_cmp serialize";

fn main() -> Result<ExitCode, Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let json = arguments.first().ok_or("usage: dotfill-api JSON [LIST]")?;
    let merged = merge::with_inner_crates(Path::new(json))?;
    let api = public_api::Builder::from_rustdoc_json(merged).omit_blanket_impls(true).build()?;
    let today: BTreeSet<String> =
        api.items().filter_map(|item| line(&item.tokens().collect::<Vec<_>>())).collect();
    let Some(list) = arguments.get(1) else {
        today.iter().for_each(|line| println!("{line}"));
        return Ok(ExitCode::SUCCESS);
    };
    let released = std::fs::read_to_string(list)?.lines().map(str::to_owned).collect();
    let breaks = breaks(&released, &today);
    breaks.iter().for_each(|one| eprintln!("{one}"));
    println!("{} items of {list}, {} breaking changes", released.len(), breaks.len());
    Ok(if breaks.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// An item as a line of the list; `None` if no program can depend on it.
fn line(tokens: &[&Token]) -> Option<String> {
    let is_impl = tokens.iter().take(3).any(|token| token.text() == "impl");
    let is_derived = |token: &&Token| matches!(token, Token::Function(name) if DERIVED.split(' ').any(|one| one == name));
    if tokens.iter().any(is_derived) {
        return None;
    }
    let (mut line, mut path, mut is_own_path) = (String::new(), Vec::new(), !is_impl);
    for token in tokens.iter().copied().chain([&Token::Whitespace]) {
        let is_name = matches!(token, Token::Identifier(_) | Token::Type(_) | Token::Function(_));
        if is_name || token.text() == "::" && !path.is_empty() {
            path.extend(is_name.then(|| token.text()));
            continue;
        }
        if !path.is_empty() {
            let first_type = path.iter().position(|name| name.starts_with(char::is_uppercase));
            let is_member = first_type.is_some_and(|at| at + 1 < path.len())
                || first_type.is_some() && is_member_of_generic(tokens, &line);
            let start = if is_own_path && !is_member { 0 } else { first_type.unwrap_or(0) };
            line += &path[start..].join("::");
            (path, is_own_path) = (Vec::new(), false);
        }
        line += token.text();
    }
    let line = line.trim_end().to_owned();
    let is_unstable = UNSTABLE.iter().any(|name| line.contains(&format!(" {name} for ")));
    let is_void = is_impl && (line.contains(" !") || !line.contains(" for ") || is_unstable);
    (!is_void).then_some(line)
}

/// Whether the path that follows `before` is the `Type` of `pub fn Type<T>::method`.
fn is_member_of_generic(tokens: &[&Token], before: &str) -> bool {
    let is_definition =
        ["struct ", "enum ", "trait ", "use "].iter().any(|it| before.ends_with(it));
    let after_generics = |pair: &[&Token]| pair[0].text() == ">" && pair[1].text() == "::";
    !is_definition && tokens.windows(2).any(after_generics)
}

/// What has disappeared or changed, and new members that break a literal or a `match`.
fn breaks(released: &BTreeSet<String>, today: &BTreeSet<String>) -> Vec<String> {
    // A function may become `const`.
    let is_kept = |line: &&String| today.contains(&line.replacen("pub fn ", "pub const fn ", 1));
    let gone = released.difference(today).filter(|line| !is_kept(line));
    let exhaustive: BTreeSet<&str> = released
        .iter()
        .filter_map(|line| line.strip_prefix("pub struct ").or(line.strip_prefix("pub enum ")))
        .filter_map(|rest| rest.split(['<', '(']).next()?.rsplit("::").next())
        .collect();
    let extends = |line: &&String| {
        let owner = line.strip_prefix("pub ").and_then(|rest| rest.split_once("::"));
        owner.is_some_and(|(owner, _)| exhaustive.contains(owner))
    };
    let gone = gone.map(|line| format!("gone or changed: {line}"));
    let added = today.difference(released).filter(extends);
    gone.chain(added.map(|line| format!("added to an exhaustive type: {line}"))).collect()
}
