//! A page of the guide as plain text: its Markdown without what only a browser needs, wrapped for
//! the terminal. An item of a list has only text, which a nested list may follow.

use std::ops::Range;

use pulldown_cmark::{Event, LinkType, Options, Parser, Tag};

use crate::cli::output::{self, fill};

/// The indent of code, and of the cells of a table that is too wide.
const INDENT: &str = "    ";

/// The page with its lines as they are written.
pub(super) fn plain(markdown: &str) -> String {
    render(markdown, |_, source| format!("{}\n", source.trim_end()))
}

/// The page in lines of at most `width` columns. Code is never wrapped, so that it can be copied.
pub(super) fn wrapped(markdown: &str, width: usize) -> String {
    render(markdown, |block, source| match block {
        Tag::Table(_) => table(&rows(source), width),
        Tag::List(_) => list(source, width),
        _ => paragraph("", source, width),
    })
}

/// Joins the blocks of a page. `text` makes the lines of one that is no code, from its source.
fn render(markdown: &str, text: impl Fn(&Tag<'_>, &str) -> String) -> String {
    let (markdown, mut end) = (spell_links(markdown), 0);
    let markdown = without_definitions(&markdown);
    let outermost = parts(markdown).filter(|(_, at)| {
        let is_outermost = at.start >= end;
        end = end.max(at.end);
        is_outermost
    });
    let blocks = outermost.filter_map(|(part, at)| match (&part, &markdown[at]) {
        (Tag::CodeBlock(_), source) => Some(textwrap::indent(&code(source), INDENT)),
        // Each picture is followed by its text form.
        (Tag::Paragraph, source) if source.starts_with("![") => None,
        (Tag::Heading { .. } | Tag::Paragraph | Tag::List(_) | Tag::Table(_), source) => {
            Some(text(&part, source))
        }
        _ => None,
    });
    blocks.collect::<Vec<_>>().join("\n")
}

/// Every block and span, with its place.
fn parts(markdown: &str) -> impl Iterator<Item = (Tag<'_>, Range<usize>)> {
    let events = Parser::new_ext(markdown, Options::ENABLE_TABLES).into_offset_iter();
    events.filter_map(
        |(event, at)| if let Event::Start(tag) = event { Some((tag, at)) } else { None },
    )
}

/// Turns each `[words][page]` into `words [page]`, which reads like the other references to pages.
/// Of a link within the page, `[words](#heading)`, only the words remain.
fn spell_links(markdown: &str) -> String {
    let (mut text, mut done) = (String::new(), 0);
    for (part, at) in parts(markdown) {
        let Tag::Link { link_type, dest_url, id, .. } = part else { continue };
        let (target, spelled) = match link_type {
            LinkType::Reference => (format!("][{id}]"), format!(" [{id}]")),
            LinkType::Inline if dest_url.starts_with('#') => {
                (format!("]({dest_url})"), String::new())
            }
            _ => continue,
        };
        text.extend([&markdown[done..at.start], &markdown[at.start + 1..at.end - target.len()]]);
        text += &spelled;
        done = at.end;
    }
    text + &markdown[done..]
}

/// A page ends with the targets of its links.
fn without_definitions(markdown: &str) -> &str {
    let parser = Parser::new(markdown);
    let starts = parser.reference_definitions().iter().map(|(_, link)| link.span.start);
    &markdown[..starts.min().unwrap_or(markdown.len())]
}

/// The lines between the fences.
fn code(block: &str) -> String {
    let text = |event| if let Event::Text(text) = event { Some(text.into_string()) } else { None };
    Parser::new(block).filter_map(text).collect()
}

fn paragraph(marker: &str, source: &str, width: usize) -> String {
    let words = source.trim_end().lines().map(str::trim).collect::<Vec<_>>().join(" ");
    fill(&words, marker, &" ".repeat(marker.len()), width)
}

/// Wraps each item of a list by itself. An item ends where the next one begins, at any depth.
fn list(source: &str, width: usize) -> String {
    let line_start = |offset: usize| source[..offset].rfind('\n').map_or(0, |newline| newline + 1);
    let items = parts(source).filter(|(part, _)| *part == Tag::Item);
    let marker_of = |span: Range<usize>| span.end - source[span].trim_start().len();
    let starts: Vec<usize> = items.map(|(_, span)| line_start(marker_of(span))).collect();
    let ends = starts.iter().copied().skip(1).chain([source.len()]);
    let wrap_item = |(&start, end): (&usize, usize)| {
        let item = &source[start..end];
        let (marker, words) = item.trim_start().split_once(' ').unwrap_or_default();
        let indent = &item[..item.len() - item.trim_start().len()];
        paragraph(&format!("{indent}{marker} "), words, width)
    };
    starts.iter().zip(ends).map(wrap_item).collect()
}

/// The cells of a table, the header first. `\|` is a bar within one.
fn rows(table: &str) -> Vec<Vec<String>> {
    let mut rows: Vec<Vec<String>> = Vec::new();
    for (part, at) in parts(table) {
        match (part, rows.last_mut()) {
            (Tag::TableHead | Tag::TableRow, _) => rows.push(Vec::new()),
            (Tag::TableCell, Some(row)) => row.push(table[at].trim().replace("\\|", "|")),
            _ => {}
        }
    }
    rows
}

/// Aligned columns if they fit; otherwise a short paragraph for each row.
fn table(rows: &[Vec<String>], width: usize) -> String {
    let aligned = output::table("  ", rows, 0..0);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nested_item_is_shown_once_and_keeps_its_indent() {
        let page = "- one two three:\n  - four\n    five six\n  - seven\n- eight\n";
        assert_eq!(
            wrapped(page, 14),
            "- one two\n  three:\n  - four five\n    six\n  - seven\n- eight\n"
        );
    }
}
