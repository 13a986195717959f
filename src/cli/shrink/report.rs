//! The text of a shrink's result, and that of `--dry-run`.

use std::path::Path;

use crate::api::inspect::doctor::shell;
use crate::cli::{output, units};
use crate::shrink::survey::is_much;
use crate::shrink::{ShrinkReport, TableSpace};

/// The most tables that one line names.
const NAMES_SHOWN: usize = 20;

pub(in crate::cli) fn render(report: &ShrinkReport, db: &Path) -> String {
    let mut lines = table_lines(&report.tables);
    if !report.fts_optimized.is_empty() {
        lines.push(("merged", output::visible(&report.fts_optimized.join(", "))));
    }
    if report.wal_bytes_released > 0 {
        lines.push(("WAL", format!("{} released", units::bytes(report.wal_bytes_released))));
    }
    if report.wal_bytes_held > 0 {
        let size = units::bytes(report.wal_bytes_held);
        lines.push(("WAL", format!("keeps its {size}, because another connection is using it")));
    }
    if report.bytes_free > 0 {
        lines.push(("free", format!("{} stay in the file", units::bytes(report.bytes_free))));
    }
    if report.awaits_checkpoint {
        let text = "keeps its length until a checkpoint completes; a reader may prevent that";
        lines.push(("file", text.to_owned()));
    }
    if report.batches > 0 {
        lines.push(("time", units::seconds(report.seconds)));
        lines.push(output::written(report.bytes_written));
    }
    if let Some(bytes) = much_packable(report) {
        let gain = format!("merges partly empty pages, and returns about {}", units::bytes(bytes));
        lines.extend(output::next(shell::shrink(db, true), &gain));
    }

    let after = units::bytes(report.bytes_after);
    let headline = if report.bytes_after < report.bytes_before {
        format!("shrunk from {} to {after}", units::bytes(report.bytes_before))
    } else if report.wal_bytes_released > 0 {
        format!("its WAL is truncated; it has {after}")
    } else {
        format!("nothing released; it has {after}")
    };
    format!("{}: {headline}\n{}", db.display(), output::aligned(&lines))
}

pub(super) fn render_preview(report: &ShrinkReport, db: &Path) -> String {
    let mut rows = vec![["table", "size", "free", "packable", ""].map(str::to_owned)];
    for table in &report.tables {
        let [size, free, packable] =
            [table.bytes, table.bytes_free, table.bytes_packable].map(units::bytes);
        let skipped = table.skipped.map_or_default(|why| format!("skipped: {why}"));
        rows.push([output::visible(&table.name), size, free, packable, skipped]);
    }

    let packs = much_packable(report).is_some();
    let next = (packs || report.bytes_free > 0).then(|| ("next", shell::shrink(db, packs)));
    format!(
        "{}: of {}, {} are free pages, and --pack would return about {} more\n{}{}",
        db.display(),
        units::bytes(report.bytes_after),
        units::bytes(report.bytes_free),
        units::bytes(report.bytes_packable.unwrap_or(0)),
        output::table("  ", &rows, 1..4),
        output::aligned(next.as_slice())
    )
}

fn much_packable(report: &ShrinkReport) -> Option<u64> {
    let used = report.bytes_after.saturating_sub(report.bytes_free);
    report.bytes_packable.filter(|bytes| is_much(*bytes, used))
}

/// Names the packed tables, and the skipped ones with their reasons.
fn table_lines(tables: &[TableSpace]) -> Vec<(&'static str, String)> {
    let mut reasons: Vec<_> = tables.iter().map(|table| table.skipped).collect();
    reasons.sort_unstable();
    reasons.dedup();

    let line = |reason: Option<&str>| {
        let group = tables.iter().filter(|table| table.skipped == reason);
        let names: Vec<String> = group.map(|table| output::visible(&table.name)).collect();
        let (shown, others) = names.split_at(names.len().min(NAMES_SHOWN));
        let names = output::counted(shown.join(", "), &[(others.len() as u64, "more")]);
        match reason {
            None => ("packed", names),
            Some(why) => ("skipped", format!("{names}: {why}")),
        }
    };
    reasons.into_iter().map(line).collect()
}
