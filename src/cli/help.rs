//! What dotfill says of itself: `guide`, `completions` and `man`.

mod page;

use std::fmt::Write as _;
use std::fs;
use std::io::{IsTerminal, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::json;

use super::args::Cli;
use super::args::other::{Completions, Guide, Man};
use super::outcome::{Ending, Outcome};
use super::{Context, Failure, output};
use crate::api::inspect::doctor::shell::word;
use crate::guide::{PAGES, PARTS};

const DONE: Ending<'static> = Ending::none(Outcome::Done, None);

/// The bounds of the width at which a page is wrapped.
const WIDTH_MIN: usize = 40;
const WIDTH_MAX: usize = 100;

/// Runs `guide`: shows a page, in a pager if somebody looks, or says which there are.
pub fn guide(args: &Guide, context: &Context) -> Result<Outcome, Failure> {
    let Some(page) = PAGES.iter().find(|page| Some(page.name) == args.page_name()) else {
        let pages = PAGES.iter().map(|page| json!({ "name": page.name, "about": page.about }));
        return context.tell(&DONE, &json!({ "pages": pages.collect::<Vec<_>>() }), list_pages);
    };
    let mut text = if context.args.output.json {
        page::plain(page.text)
    } else {
        page::wrapped(page.text, width())
    };
    if page.name == "commands" {
        let mut program = Cli::command();
        program.build();
        append_help(&mut text, &mut program, "dotfill");
    }
    if !context.args.output.json && std::io::stdout().is_terminal() && page_through(&text) {
        return Ok(Outcome::Done);
    }
    context.tell_file(&DONE, &json!({ "page": page.name, "text": &text }), &text)
}

/// The names of the pages, under their headings.
fn list_pages() -> String {
    let mut text = "`dotfill guide PAGE` shows a page.\n".to_owned();
    for (heading, pages) in PARTS {
        let _ = writeln!(text, "\n{heading}:");
        for page in *pages {
            let _ = writeln!(text, "  {:<18} {}", page.name, page.about);
        }
    }
    text
}

/// Appends the help of `command`, which the user calls as `path`, and that of its subcommands.
fn append_help(text: &mut String, command: &mut clap::Command, path: &str) {
    let _ = write!(text, "\n## {path}\n\n{}", command.render_long_help());
    for inner in command.get_subcommands_mut() {
        if !inner.is_hide_set() && inner.get_name() != "help" {
            let path = format!("{path} {}", inner.get_name());
            append_help(text, inner, &path);
        }
    }
}

/// The columns of the terminal, up to as many as are easy to read.
fn width() -> usize {
    let asked = std::env::var("COLUMNS").ok().and_then(|columns| columns.parse().ok());
    let measured =
        || terminal_size::terminal_size_of(std::io::stdout()).map(|size| size.0.0.into());
    asked.or_else(measured).unwrap_or(WIDTH_MAX).clamp(WIDTH_MIN, WIDTH_MAX)
}

/// Shows the text in the reader's pager, or in `less`; false if there is none.
fn page_through(text: &str) -> bool {
    let pager = std::env::var("PAGER").ok().filter(|pager| !pager.trim().is_empty());
    let command = pager.unwrap_or_else(|| "less".to_owned());
    let child = Command::new("sh").args(["-c", &command]).stdin(Stdio::piped()).spawn();
    let Ok(mut child) = child else { return false };
    if let Some(mut stdin) = child.stdin.take() {
        // A reader that leaves before the end has seen enough.
        let _ = stdin.write_all(text.as_bytes());
    }
    // 127: the shell has not found it.
    child.wait().is_ok_and(|status| status.code() != Some(127))
}

/// Runs `completions`: what a shell needs to complete our arguments.
pub fn completions(args: &Completions, context: &Context) -> Result<Outcome, Failure> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Cli::command(), "dotfill", &mut script);
    output::print(&String::from_utf8_lossy(&script))?;
    context.tell(&DONE, &json!({}), String::new)
}

/// Runs `man`: the help of every command as manual pages.
pub fn man(args: &Man, context: &Context) -> Result<Outcome, Failure> {
    let folder = &args.folder;
    let written =
        fs::create_dir_all(folder).and_then(|()| clap_mangen::generate_to(Cli::command(), folder));
    written.map_err(|error| {
        Failure::failed(format!("cannot write into {}: {error}", folder.display()))
    })?;
    let first = Path::new(".").join(folder).join("dotfill.1");
    let read = format!("man {}", word(&first.display().to_string()));
    let told = || format!("Wrote the manual pages. To read the first:\n  {read}\n");
    context.tell(&DONE, &json!({ "folder": folder.to_string_lossy(), "next": [&read] }), told)
}
