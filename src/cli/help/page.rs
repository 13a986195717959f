//! A page of the guide as plain text: its Markdown without what only a browser needs, wrapped for
//! the terminal.

use crate::cli::output::{self, fill};

/// The indent of code, and of the cells of a table that is too wide.
const INDENT: &str = "    ";

/// The page with its lines as they are written.
pub(super) fn plain(markdown: &str) -> String {
    let mut text = String::new();
    for block in blocks(markdown) {
        match block {
            Block::Code(lines) => push_code(&mut text, &lines),
            Block::Text(lines) | Block::Table(lines) => {
                text = text + &spell_links(&lines.join("\n")) + "\n";
            }
            Block::Blank => push_blank(&mut text),
        }
    }
    format!("{}\n", text.trim_end())
}

/// The page in lines of at most `width` columns. Code is never wrapped, so that it can be copied.
pub(super) fn wrapped(markdown: &str, width: usize) -> String {
    let mut text = String::new();
    for block in blocks(markdown) {
        match block {
            Block::Code(lines) => push_code(&mut text, &lines),
            Block::Text(lines) => text += &paragraph(&lines, width),
            Block::Table(lines) => text += &table(&lines, width),
            Block::Blank => push_blank(&mut text),
        }
    }
    format!("{}\n", text.trim_end())
}

enum Block<'p> {
    Code(Vec<&'p str>),
    /// A heading, a paragraph, or one item of a list.
    Text(Vec<&'p str>),
    Table(Vec<&'p str>),
    Blank,
}

fn blocks(markdown: &str) -> Vec<Block<'_>> {
    let mut all = Vec::new();
    let mut lines = markdown.lines();
    let is_fence = |line: &str| line.trim_start().starts_with("```");
    while let Some(line) = lines.next() {
        let is_row = line.starts_with('|');
        match all.last_mut() {
            _ if is_fence(line) => {
                all.push(Block::Code(lines.by_ref().take_while(|line| !is_fence(line)).collect()));
            }
            _ if line.trim().is_empty() => all.push(Block::Blank),
            // Each picture is followed by its text form.
            _ if is_link_definition(line) || line.starts_with("![") || is_fold(line) => {}
            Some(Block::Table(rows)) if is_row => rows.push(line),
            _ if is_row => all.push(Block::Table(vec![line])),
            Some(Block::Text(own)) if !own[0].starts_with('#') && !begins_block(line) => {
                own.push(line);
            }
            _ => all.push(Block::Text(vec![line])),
        }
    }
    all
}

/// `[name]: target`. A sentence may begin in the same way, but has more words.
fn is_link_definition(line: &str) -> bool {
    let target = line.strip_prefix('[').and_then(|rest| rest.split_once("]: "));
    target.is_some_and(|(name, target)| {
        !name.contains(']')
            && !target.contains(' ')
            && (target.contains(".md") || target.contains('/'))
    })
}

/// Whether `line` begins or ends a part that a browser folds away.
fn is_fold(line: &str) -> bool {
    line.starts_with("<details>") || line == "</details>"
}

/// Turns each `[words][page]` into `words [page]`, which reads like the other references to pages.
/// Of a link within the page, `[words](#heading)`, only the words remain.
fn spell_links(text: &str) -> String {
    let mut text = text.to_owned();
    for page in crate::guide::PAGES {
        let target = format!("][{}]", page.name);
        while let Some(end) = text.find(&target)
            && let Some(start) = text[..end].rfind('[')
        {
            text.replace_range(end..=end, " ");
            text.remove(start);
        }
    }
    while let Some(end) = text.find("](#")
        && let Some((start, length)) = text[..end].rfind('[').zip(text[end..].find(')'))
    {
        text.replace_range(end..=end + length, "");
        text.remove(start);
    }
    text
}

fn begins_block(line: &str) -> bool {
    line.starts_with('#') || marker(line).is_some()
}

/// The indent and the bullet or number with which an item of a list begins.
fn marker(line: &str) -> Option<&str> {
    let own = line.trim_start();
    let after_number = own.trim_start_matches(|letter: char| letter.is_ascii_digit());
    let numbered = after_number.strip_prefix(". ").filter(|_| after_number.len() < own.len());
    let rest = own.strip_prefix("- ").or(numbered)?;
    Some(&line[..line.len() - rest.len()])
}

fn push_blank(text: &mut String) {
    if !text.ends_with("\n\n") {
        text.push('\n');
    }
}

fn push_code(text: &mut String, lines: &[&str]) {
    push_blank(text);
    *text += &textwrap::indent(&(lines.join("\n") + "\n"), INDENT);
}

fn paragraph(lines: &[&str], width: usize) -> String {
    let indent = &lines[0][..lines[0].len() - lines[0].trim_start().len()];
    let first = marker(lines[0]).unwrap_or(indent);
    let words = lines.iter().map(|line| line.trim()).collect::<Vec<_>>().join(" ");
    fill(&spell_links(&words)[first.len() - indent.len()..], first, &" ".repeat(first.len()), width)
}

/// Aligned columns if they fit; otherwise a short paragraph for each row.
fn table(lines: &[&str], width: usize) -> String {
    let is_rule = |line: &&&str| line.chars().all(|letter| "|-: ".contains(letter));
    let mut rows: Vec<Vec<String>> =
        lines.iter().filter(|line| !is_rule(line)).map(|line| cells(&spell_links(line))).collect();
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    for row in &mut rows {
        row.resize(columns, String::new());
    }
    let aligned = output::table("  ", &rows, 0..0);
    let fits = aligned.lines().all(|line| textwrap::core::display_width(line) <= width);
    let Some((header, body)) = rows.split_first().filter(|_| !fits) else { return aligned };

    let row = |row: &Vec<String>| {
        let cell = |(at, (name, cell)): (usize, (&String, &String))| {
            let text = if name.is_empty() { cell.clone() } else { format!("{name}: {cell}") };
            fill(&text, if at == 0 { "  " } else { INDENT }, &format!("{INDENT}  "), width)
        };
        let named = header.iter().zip(row).enumerate();
        named.filter(|(_, (_, cell))| !cell.is_empty()).map(cell).collect::<String>()
    };
    body.iter().map(row).collect::<Vec<_>>().join("\n")
}

/// The cells of a row. `\|` is a bar within one.
fn cells(line: &str) -> Vec<String> {
    let row = line.trim().replace("\\|", "\0");
    let row = row.strip_prefix('|').unwrap_or(&row);
    let cells = row.strip_suffix('|').unwrap_or(row).split('|');
    cells.map(|cell| cell.trim().replace('\0', "|")).collect()
}
