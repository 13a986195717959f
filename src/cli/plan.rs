//! `plan`: what a migration will cost, each way of doing it, and what the numbers leave out; and `schema`, the
//! SQL that a cluster's schema files need before.

use serde_json::json;
use tempfile::TempDir;

use super::args::Verb;
use super::options::run_options;
use super::outcome::{Ending, Outcome};
use super::output::{section, wrap};
use super::{Context, Failure, output, publish, units};
use crate::api::engine;
use crate::api::fleet::Traffic;
use crate::db::quote::{ident, list, shown};
use crate::db::{DbError, from_json, scratch};
use crate::derived::kind::column::triggers::UserTrigger;
use crate::derived::plan;
use crate::derived::plan::{
    ChangePlan, Cost, Estimate, Example, IndexPlan, Plan, PlanOptions, SetPlan, Way,
};
use crate::job::options::RunOptions;
use crate::job::state::Strategy;
use crate::migration::Migration;

/// Ends the short plan of a column or a set.
const MORE: &str = "-v adds further costs and steps, and what the application needs: BEGIN IMMEDIATE, \
                    column lists in INSERT, and no _dotfill_* in schema tools such as autogenerate.";

/// Runs `plan`.
pub fn run(context: &Context) -> Result<Outcome, Failure> {
    let migration = context.migration()?;
    let run = context.narrowed(&migration, run_options(context, migration.id.as_str())?);
    if migration.script().is_none() {
        return plan_derived(context, &migration, &run);
    }
    if context.flags().deltas.is_some() {
        return Err(engine::RunError::not_for_sql(migration.id.as_str()).into());
    }
    super::script::plan(context, &migration, &run)
}

/// For `--create`: gives `context` an empty database in place of a missing one. That lasts as long as the returned folder.
pub(super) fn stand_in_for_database(context: &mut Context) -> Result<Option<TempDir>, Failure> {
    if context.args.verb != Verb::Plan
        || !context.flags().create
        || context.db.symlink_metadata().is_ok()
    {
        return Ok(None);
    }
    let (place, folder) = scratch::create_with(|place| tempfile::tempdir_in(place));
    let folder = folder.map_err(DbError::io(&place, "create a temporary folder in it"))?;
    let empty = folder.path().join("empty.db");
    std::fs::File::create(&empty).map_err(DbError::io(&empty, "create it"))?;
    context.part.uncreated = Some(std::mem::replace(&mut context.db, empty));
    Ok(Some(folder))
}

/// Plans a TOML file.
fn plan_derived(
    context: &Context,
    migration: &Migration,
    run: &RunOptions,
) -> Result<Outcome, Failure> {
    if let Some(outcome) = publish::plan_closed(context, migration)? {
        return Ok(outcome);
    }
    for warning in engine::check_runnable(&context.db, migration, run)? {
        log::warn!("{warning}");
    }
    let replicas = context.args.replicas();
    let exact = context.args.plan().is_some_and(|plan| plan.exact);
    let options = PlanOptions { replicas, exact, ..PlanOptions::default() };
    let (mut plan, cost) = plan::plan_with_publication(&context.db, migration, &options)?;
    let publication = cost.map(|cost| publish::Estimate::new(context, cost)).transpose()?;
    if run.user_triggers_skipped {
        plan.changes.iter_mut().for_each(|change| change.triggers.clear());
    }
    let is_fleet = replicas > 1 && plan.changes.iter().any(|change| change.replicated);
    let fleet_reports = is_fleet.then(|| Traffic::estimate(migration, replicas));
    let beside_writers = plan::bytes_written_beside_writers(plan.bytes_written(), &run.tuning);
    let about = PlanForFleet {
        plan: &plan,
        bytes_written: plan.bytes_written(),
        bytes_written_beside_writers: beside_writers,
        fleet_reports,
        publication,
    };
    context.tell(&Ending::done(&plan.migration), &about, || {
        let is_verbose = context.args.output.verbose > 0;
        let text = render(&plan, is_verbose) + &online_indexes(&plan, run);
        if !is_verbose {
            let next = output::aligned(&[("next", context.command("run"))]);
            let more = if plan.changes.is_empty() { String::new() } else { wrap("  ", MORE) };
            return format!("{text}\n{next}{more}");
        }
        text + &written(&plan, beside_writers)
            + &publication.map_or_default(publish::Estimate::render)
            + &fleet_reports.map_or_default(traffic)
    })
}

/// The JSON of a TOML file's plan.
#[derive(serde::Serialize)]
struct PlanForFleet<'p> {
    #[serde(flatten)]
    plan: &'p Plan,
    bytes_written: u64,
    bytes_written_beside_writers: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    fleet_reports: Option<Traffic>,
    #[serde(skip_serializing_if = "Option::is_none")]
    publication: Option<publish::Estimate>,
}

/// What the run writes, if it is part of a fleet's pipeline.
fn written(plan: &Plan, beside_writers: u64) -> String {
    let is_shown = plan.changes.iter().any(|change| change.replicated);
    let [alone, beside] = [plan.bytes_written(), beside_writers].map(units::bytes);
    let line = format!("writes about {alone} on each replica, {beside} beside other writers");
    section("`dotfill run`:", is_shown.then_some(line).as_slice())
}

/// What controlling the migration with `dotfill fleet` adds to its cost.
pub(super) fn traffic(traffic: Traffic) -> String {
    let lines = [
        format!(
            "each node receives about {} change records, with {} of values",
            units::count(traffic.change_records_per_node),
            units::bytes(traffic.value_bytes_per_node)
        ),
        format!(
            "with Corrosion's relays, about {} on the wire for each node, and {} in all",
            units::bytes(traffic.wire_bytes_per_node),
            units::bytes(traffic.wire_bytes)
        ),
    ];
    let note = if traffic.is_extrapolated { " (extrapolated from smaller fleets)" } else { "" };
    section(&format!("orders and reports of `dotfill fleet`, from start to close{note}:"), &lines)
}

/// Whether a run builds each new index online, and what that costs.
fn online_indexes(plan: &Plan, options: &RunOptions) -> String {
    let ways = |index: &IndexPlan| {
        let ways =
            engine::IndexWays::estimate(index.cost.lock_seconds, index.cost.file_bytes, options);
        let lines = super::script::index_way(&ways, options.sql.online_indexes);
        format!("\nhow `run` builds {}\n{}", ident(&index.name), output::aligned(&lines))
    };
    plan.indexes.iter().filter(|index| !index.exists).map(ways).collect()
}

/// Runs `schema`.
pub fn schema(context: &Context) -> Result<Outcome, Failure> {
    let migration = context.migration()?;
    let statements = plan::schema(&context.db, &migration)?;
    super::muted::warn_of_unmuted(context, &migration)?;
    let objects = statements
        .iter()
        .map(|one| json!({ "table": one.table, "sql": one.sql, "exists": one.exists }));
    let mut about = json!({ "statements": objects.collect::<Vec<_>>() });
    let conn = crate::db::crdt::reader(&context.db)?;
    let notes = super::agent::schema_notes((&conn, context), &statements)?;
    if !notes.is_empty() {
        about["next"] = json!(notes);
    }
    let places = super::agent::schema_places(&conn, &statements)?;
    let comments: String = places.iter().chain(&notes).map(|note| format!("-- {note}\n")).collect();
    let text = super::agent::schema_text(&conn, &statements)? + &comments;
    context.tell_file(&Ending::done(migration.id.as_str()), &about, &text)
}

/// The plan, as lines of at most 100 columns.
fn render(plan: &Plan, is_verbose: bool) -> String {
    let replicas = match plan.replicas {
        1 if !plan.changes.iter().any(|change| change.replicated) => String::new(),
        1 => " for one replica".to_owned(),
        n => format!(" for {} replicas", units::count(n)),
    };
    let head = format!("{} on {}: estimate{replicas}", plan.migration, plan.database);
    let changes = plan.changes.iter().map(|one| change(one, plan.replicas, is_verbose));
    let parts = changes.chain(plan.indexes.iter().map(index));
    wrap("", &head)
        + &parts.map(|part| format!("\n{part}")).collect::<String>()
        + &section(
            "your application:",
            if is_verbose || plan.changes.is_empty() { &plan.application } else { &[] },
        )
}

/// Whether no other replica is involved, so that nothing about replication applies.
fn is_local(change: &ChangePlan, replicas: u64) -> bool {
    replicas == 1 && !change.replicated
}

/// The first rows before and after, as a table of SQL literals.
fn examples(change: &ChangePlan) -> String {
    const CELL_WIDTH: usize = 24;
    const SOURCES_MAX: usize = 3;
    let Some(first) = change.examples.first() else { return String::new() };
    let literal = |value: &serde_json::Value, width: usize| {
        let literal = from_json(value).map_or_else(|| value.to_string(), |datum| datum.to_string());
        let literal = shown(&literal);
        match literal.char_indices().nth(width) {
            Some((end, _)) => format!("{}...", &literal[..end]),
            None => literal,
        }
    };
    let column = shown(&change.column);
    let names = first.key.keys().chain(first.sources.keys().take(SOURCES_MAX));
    let mut head: Vec<String> = names.map(|name| shown(name)).collect();
    head.extend(change.column_exists.then(|| format!("{column} before")));
    head.push(format!("{column} after"));
    let line = |example: &Example| {
        let values = example.key.values().chain(example.sources.values().take(SOURCES_MAX));
        let mut cells: Vec<_> = values.map(|value| literal(value, CELL_WIDTH)).collect();
        cells.extend(change.column_exists.then(|| literal(&example.before, CELL_WIDTH)));
        cells.push(literal(&example.after, 2 * CELL_WIDTH));
        cells
    };
    let lines: Vec<_> = std::iter::once(head).chain(change.examples.iter().map(line)).collect();
    format!("\n{}", output::table("  ", &lines, 0..0))
}

fn index(index: &IndexPlan) -> String {
    let cost = &index.cost;
    let headline = format!(
        "index {} of {} ({}): {} rows{}",
        ident(&index.name),
        ident(&index.table),
        if index.exists { "exists" } else { "new" },
        units::count(cost.rows),
        replicated(index.replicated),
    );
    let temporary = match cost.temp_bytes {
        0 => String::new(),
        bytes => format!(", {} of temporary files", units::bytes(bytes)),
    };
    let what = if index.exists {
        "already exists with this definition: `run` only counts its entries".to_owned()
    } else {
        format!(
            "one transaction: holds the write lock for about {}, estimated from {} of the rows \
             in a trial build; {} of disk, {} of WAL{temporary}",
            units::seconds(cost.lock_seconds),
            units::count(cost.sample_rows),
            units::bytes(cost.file_bytes),
            units::bytes(cost.wal_bytes),
        )
    };
    let text = wrap("", &headline) + &wrap("  ", &index.sql) + &wrap("  ", &what);
    text + &section("to do:", &index.to_do)
}

const fn replicated(replicated: bool) -> &'static str {
    if replicated { ", replicated by cr-sqlite" } else { "" }
}

fn change(change: &ChangePlan, replicas: u64, is_verbose: bool) -> String {
    let is_local = is_local(change, replicas);
    let cells = cells(change);
    let triggers: Vec<String> = change.triggers.iter().map(trigger).collect();
    [
        wrap("", &headline(change)),
        if (is_local || !is_verbose) && change.strategy == Strategy::Derive {
            String::new()
        } else {
            wrap("  ", &format!("{}: {}", change.strategy, change.why))
        },
        examples(change),
        format!("\n{}\n", costs(change, replicas)),
        wrap("  ", &legend(change, replicas)),
        match &change.set {
            None if cells.len() == 1 && !is_verbose => String::new(),
            None => section("cells:", &cells),
            Some(set) => section("elements:", &elements(set)),
        },
        section("to do:", if is_local || !is_verbose { &[] } else { &change.to_do }),
        section(
            "your triggers that fire for each row (--user-triggers skip fires none):",
            &triggers,
        ),
        section("hints:", &change.hints),
    ]
    .concat()
}

fn headline(change: &ChangePlan) -> String {
    let (table, column) = (ident(&change.table), ident(&change.column));
    let (rows, bytes) = (units::count(change.rows), units::count(change.row_bytes));
    let (key, replicated) = (&change.key_kind, replicated(change.replicated));
    if let Some(SetPlan { adds, removes, view, .. }) = &change.set {
        let made = list([adds, removes, view].map(|name| ident(name)));
        return format!(
            "{table}.{column} as {made}: {rows} objects of {bytes} B, {key} key{replicated}"
        );
    }
    let is = if change.column_exists { "exists" } else { "new" };
    let key = if key == "integer" { "integer key" } else { key };
    format!("{table}.{column} ({is}): {rows} rows of {bytes} B, {key}{replicated}")
}

/// A column: its title, a number that shows whether it says anything, and its text.
type Column = (&'static str, fn(&Cost) -> u64, fn(&Cost) -> String);

/// One line for each way that can be gone; a column only if a number is in it.
fn costs(change: &ChangePlan, replicas: u64) -> String {
    let alone = |cost: &&Cost| replicas > 1 || cost.way != Way::UpdateEverywhere;
    let (costs, not): (Vec<&Cost>, Vec<&Cost>) =
        change.costs.iter().filter(alone).partition(|cost| cost.possible);
    let columns: [Column; 5] = [
        (
            "change records",
            |cost| cost.change_records_max,
            |cost| {
                let (min, max) = (cost.change_records_min, cost.change_records_max);
                estimate(&Estimate { about: cost.change_records, min, max })
            },
        ),
        ("disk", |cost| cost.disk_bytes, |cost| units::bytes(cost.disk_bytes)),
        ("wire", |cost| cost.wire_bytes, |cost| units::bytes(cost.wire_bytes)),
        ("WAL", |cost| cost.wal_peak_bytes, |cost| units::bytes(cost.wal_peak_bytes)),
        ("time", |_| 1, |cost| units::seconds(cost.seconds)),
    ];
    let name = |way| match way {
        Way::Update if is_local(change, replicas) => "one UPDATE statement",
        Way::Derive if is_local(change, replicas) => "backfill in batches",
        way => name(way),
    };
    let mut lines = vec![vec![" ".repeat(name(Way::UpdateEverywhere).len() + 2)]];
    let way =
        |cost: &&Cost| vec![format!("{} {}", if cost.chosen { '*' } else { ' ' }, name(cost.way))];
    lines.extend(costs.iter().map(way));
    for (title, number, text) in columns {
        if costs.iter().any(|cost| number(cost) > 0) || title == "time" {
            let cells =
                std::iter::once(title.to_owned()).chain(costs.iter().map(|cost| text(cost)));
            lines.iter_mut().zip(cells).for_each(|(line, cell)| line.push(cell));
        }
    }
    let text = output::table("", &lines, 1..columns.len() + 1);
    if not.is_empty() || is_local(change, replicas) {
        return text;
    }
    let not = list(not.iter().map(|cost| cost.way.to_string()));
    format!("{text}  strategies that are not possible here: {not} (--json gives the reasons)\n")
}

/// What one would do to go this way.
const fn name(way: Way) -> &'static str {
    match way {
        Way::Update => "UPDATE on one replica",
        Way::UpdateEverywhere => "UPDATE on every replica",
        other => other.as_str(),
    }
}

/// A count, with `~` if it is not known exactly.
fn estimate(estimate: &Estimate) -> String {
    let mark = if estimate.is_exact() { "" } else { "~" };
    format!("{mark}{}", units::count(estimate.about))
}

fn legend(change: &ChangePlan, replicas: u64) -> String {
    let fleet = match replicas {
        1 if change.replicated => "--replicas N estimates for a fleet.".to_owned(),
        1 => String::new(),
        n => format!(
            "Change records, disk and wire are sums over {} replicas, WAL and time are per \
             replica.",
            units::count(n)
        ),
    };
    let without = if change.triggers.is_empty() { "" } else { ", without your triggers" };
    let rows = if change.set.is_some() { "objects" } else { "rows" };
    format!(
        "* is what `run` does. {fleet} Measured on a sample of {} {rows}{without}.",
        units::count(change.sample_rows)
    )
}

/// What is known of the cells, where not every one of them is filled and known.
fn cells(change: &ChangePlan) -> Vec<String> {
    let cells = &change.cells;
    let lines = [
        (true, "to fill", &cells.to_fill),
        (
            cells.with_value.about != cells.to_fill.about,
            "with a value other than NULL",
            &cells.with_value,
        ),
        (
            cells.with_default.about > 0,
            "of these, holding the declared default",
            &cells.with_default,
        ),
        (change.column_exists, "user-owned, kept", &cells.user_owned),
    ];
    let line = |(_, what, cells): (bool, &str, &Estimate)| {
        let (min, max) = (units::count(cells.min), units::count(cells.max));
        let bounds = format!(" (between {min} and {max}; --exact counts)");
        let bounds = if cells.is_exact() { "" } else { &bounds };
        format!("{what}: {}{bounds}", estimate(cells))
    };
    lines.into_iter().filter(|(is_shown, ..)| *is_shown).map(line).collect()
}

/// What is known of the elements of a set.
fn elements(set: &SetPlan) -> Vec<String> {
    let how = if set.how == "counted" { "" } else { " (from the sample; --exact counts)" };
    let mut lines = vec![
        format!("in the legacy form: {}{how}", estimate(&set.elements)),
        format!("adds to write: {}{how}", estimate(&set.to_write)),
    ];
    let flawed = set.flawed.iter();
    lines.extend(flawed.map(|(what, n)| format!("malformed, {what}: {} seen", units::count(*n))));
    lines
}

fn trigger(trigger: &UserTrigger) -> String {
    let what = format!("{} {}", ident(&trigger.name), shown(&trigger.effect));
    if trigger.replicated.is_empty() {
        return what;
    }
    let replicated = list(trigger.replicated.iter().map(|table| ident(table)));
    format!("{what}; {replicated} is replicated: run refuses without --user-triggers allow")
}

#[cfg(test)]
mod tests {

    use std::path::Path;

    use super::*;
    use crate::derived::plan::plan;
    use crate::migration::Migration;

    fn rendered(schema: &str, strategy: &str) -> String {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("app.db");
        rusqlite::Connection::open(&path).and_then(|c| c.execute_batch(schema)).expect("rows");
        let text = format!(
            "id = \"m\"\n[[change]]\nkind = \"column\"\ntable = \"t\"\ncolumn = \"owner\"\n\
             type = \"TEXT\"\nvalue = \"'o-' || app\"\n{strategy}\n"
        );
        let migration = Migration::parse(&text, Path::new("m.toml")).expect("a migration");
        let options = PlanOptions { replicas: 3, ..PlanOptions::default() };
        render(&plan(&path, &migration, &options).expect("a plan"), true)
    }

    const ROWS: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY, app TEXT, note TEXT); \
        CREATE TABLE log (at); \
        CREATE TRIGGER logged AFTER UPDATE ON t BEGIN INSERT INTO log VALUES (new.id); END; \
        WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 2000) \
        INSERT INTO t SELECT i, 'a', hex(zeroblob(150)) FROM n;";

    #[test]
    fn the_chosen_way_is_marked_and_lines_are_short() {
        let text = rendered(ROWS, "");
        assert!(text.is_ascii() && text.lines().all(|line| line.len() <= output::WIDTH), "{text}");
        let marked: Vec<&str> = text.lines().filter(|line| line.starts_with("* ")).collect();
        assert_eq!(marked.len(), 1, "{text}");
        assert!(marked[0].starts_with("* derive "), "{text}");
        assert!(text.contains("(new): 2,000 rows of 306 B, integer key\n"), "{text}");
        assert!(text.contains("    - \"logged\" inserts into log\n"), "{text}");
        assert!(text.contains("narrow side"), "{text}");
        assert!(text.contains("not possible here: generated"), "{text}");
    }

    #[test]
    fn numbers_are_aligned_right() {
        let text = rendered(ROWS, "");
        let rows: Vec<&str> = text
            .lines()
            .filter(|l| l.contains("time") && l.contains("disk") && l.contains("WAL  "))
            .collect();
        assert_eq!(rows.len(), 1, "{text}");
        let ends: Vec<usize> = text
            .lines()
            .filter(|l| l.contains("UPDATE on") || l.starts_with("* "))
            .map(str::len)
            .collect();
        assert!(ends.iter().all(|end| *end == rows[0].len()), "{text}");
    }

    #[test]
    fn a_generated_column_costs_nothing_but_our_tables() {
        let text = rendered(ROWS, "writable = false");
        assert!(text.contains("* generated "), "{text}");
        assert!(text.contains("generated column"), "{text}");
    }
}
