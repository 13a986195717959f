//! Judges a SQL file against the application's `SQLite`, by its statements and by the schema before
//! and after it. The way in which the file runs only adds the tables that it copies.

mod former;
mod late_blobs;
mod results;

use rusqlite::Connection;

pub(super) use self::former::FormerSchema;
pub(super) use self::late_blobs::watch_late_blobs;
use super::way::{Decision, Way};
use crate::analyse::rehearse::{Step, place, refused};
use crate::analyse::{Refusal, nested_json};
use crate::db::application::Definition;
use crate::db::application::entries::Written;
use crate::db::application::values::{Parsed, Values};
use crate::db::effects::TableWrites;
use crate::db::expr::plain;
use crate::db::quote::{ident, list};
use crate::db::sql_tokens::tokens;
use crate::db::{DbError, Sql, SqliteVersion};
use crate::job::Job;
use crate::job::application::{Application, Mismatch};
use crate::job::error::Result;
use crate::job::late_values::Writing;
use crate::job::options::RunOptions;
use crate::job::report::planned::Warning;
use crate::job::state::Phase;
use crate::migration::Migration;
use crate::migration::script::{Action, Ddl, ParsedSql, Upkeep};
use crate::text::index::CreateIndex;
use crate::text::name::SqlName;
use crate::warning::{Concern, RunWarning};

/// Refuses what the application could not use, or adds warnings to the steps if the options allow
/// it. `scratch` has the schema that the steps leave, and `former` is the one that they find.
pub(super) fn check(
    live: &Connection,
    (former, scratch): (FormerSchema, &Connection),
    migration: &Migration,
    (steps, decision): (&mut [Step], &Decision),
    options: &RunOptions,
) -> Result<()> {
    let (before, after) = former.compare_with(scratch)?;
    for step in steps.iter() {
        if let Some(refusal) = misspelt_index_column(scratch, &after, step)? {
            return Err(refused(migration, &step.statement, refusal));
        }
    }
    let survey = decision.survey().into_iter().filter(|_| decision.way() == Way::CutOver);
    let copied: Vec<&str> =
        survey.flat_map(|survey| &survey.plan.copies).map(|copy| copy.name.as_str()).collect();
    let decisive = decision.reason().position_in(steps);
    for table in &copied {
        if let (Some(refusal), Some(step)) = (uncopyable(scratch, table)?, steps.get(decisive)) {
            return Err(refused(migration, &step.statement, refusal));
        }
    }
    let schemas = Schemas::new(live, (before, after), migration, steps, options)?;
    schemas.check_rows(live, migration, steps, (&copied, decisive), options)
}

/// The definitions before and after a file, with the mismatches that depend on no row. Each of those
/// has the position of its step.
pub(super) struct Schemas {
    before: Vec<Definition>,
    after: Vec<Definition>,
    /// The positions in `after` of the definitions that are new or changed.
    changed: Vec<usize>,
    unreadable: Vec<(usize, Mismatch)>,
    quoted: Vec<(usize, Mismatch)>,
    parsed: Parsed,
}

impl Schemas {
    pub fn new(
        live: &Connection,
        (before, after): (Vec<Definition>, Vec<Definition>),
        migration: &Migration,
        steps: &[Step],
        options: &RunOptions,
    ) -> Result<Self> {
        let application = application_of(live, migration, options)?;
        let unreadable = application.unreadable(&before, &after)?.into_iter();
        Ok(Self {
            unreadable: unreadable.map(|(one, mismatch)| (author(steps, one), mismatch)).collect(),
            quoted: quoted_json(&application, before.iter().chain(&after), steps),
            changed: Definition::find_changed(&before, &after),
            parsed: Parsed::default(),
            before,
            after,
        })
    }

    /// The size of the definitions.
    pub fn text_bytes(&self) -> usize {
        self.before.iter().chain(&self.after).map(|one| one.sql.len()).sum()
    }

    /// Adds the mismatches that depend on the rows of `live`, and refuses or warns of all. The step
    /// at position `decisive` has the `copied` tables copied.
    pub fn check_rows(
        &self,
        live: &Connection,
        migration: &Migration,
        steps: &mut [Step],
        (copied, decisive): (&[&str], usize),
        options: &RunOptions,
    ) -> Result<()> {
        let (application, after) = (application_of(live, migration, options)?, &self.after);
        let changed = self.changed.iter().map(|at| &after[*at]);
        let schema: Vec<&Definition> = self.before.iter().chain(changed).collect();
        let values = Values::new(
            live,
            application.versions(),
            steps.iter().map(|step| step.statement.text.as_str()).collect(),
            schema.clone(),
        )
        .for_sql_file(application.imitated_version(), options.functions.replaced_functions())
        .sharing(&self.parsed);
        let mut found = self.unreadable.clone();
        let mut writes = Vec::new();
        for (at, step) in steps.iter().enumerate() {
            let later = || steps[at + 1..].iter().filter_map(Step::ddl);
            let written = written_by(step, after).into_iter();
            writes.extend(written.map(|written| (at, later().fold(written, renamed))));
        }
        writes.extend(copied.iter().map(|table| (decisive, copy_of(table))));
        for (at, written) in writes {
            for mismatch in application.unsound_indexes(&values, after, &written)? {
                if found.iter().all(|(_, known)| *known != mismatch) {
                    found.push((at, mismatch));
                }
            }
        }
        found.extend_from_slice(&self.quoted);
        found.extend(results::find_differing(&application, &values, &schema, steps)?);
        // A file keeps the version with which it began.
        if let Some(warning) = application.warn_of_digits()
            && let Some(at) =
                steps.iter().position(|it| results::may_store_real_as_text(&values, it))
            && Phase::of(live, migration.id.as_str())?.is_none()
        {
            found.push((at, warning));
        }
        for (at, mismatch) in found {
            let Some(step) = steps.get_mut(at) else { continue };
            if mismatch.is_refused {
                return Err(refused(migration, &step.statement, Refusal(mismatch.message())));
            }
            let concern =
                if mismatch.is_unlikely { Concern::LetterCase } else { Concern::ApplicationSqlite };
            step.warnings.push(concern.warning(
                step.statement.line,
                mismatch.problem,
                mismatch.remedy,
            ));
        }
        Ok(())
    }
}

/// Has `job` repeat the search of [`Schemas::check_rows`] on the rows that the application writes later. `after` is the schema that
/// the `steps` leave.
pub(super) fn guard_late_values(
    job: &mut Job<'_>,
    (steps, after): (&[Step], &[Definition]),
    decision: &Decision,
) -> Result<(), DbError> {
    if crate::reversible::is_way_back(&job.migration.text) {
        return Ok(());
    }
    let written = steps.iter().flat_map(|step| written_by(step, after)).collect();
    let way = if decision.way() == Way::CutOver { Writing::Copies } else { Writing::Statements };
    job.guard_values((after, written), way)
}

fn application_of<'c>(
    live: &'c Connection,
    migration: &Migration,
    options: &RunOptions,
) -> Result<Application<'c>, DbError> {
    let application = Application::of(live, options)?;
    let is_way_back = crate::reversible::is_way_back(&migration.text);
    Ok(if is_way_back { application.restoring() } else { application })
}

/// The steps that would store a subquery's JSON as a string: by a view or a trigger, whose text stays as it is, or because the
/// application's version is not known. Where the application's `SQLite` may do the same, that is only a warning.
fn quoted_json<'d>(
    application: &Application<'_>,
    schema: impl Iterator<Item = &'d Definition>,
    steps: &[Step],
) -> Vec<(usize, Mismatch)> {
    let writes_rows = steps.iter().any(|step| step.statement.action == Action::Rows);
    if !writes_rows || !nested_json::differs_in(application.assumed_version()) {
        return Vec::new();
    }
    let differs = |sql: &ParsedSql| nested_json::with_json_calls(sql).is_some();
    let is_affected = |sql: &ParsedSql| differs(sql) || nested_json::has_unnested(sql);
    let uses = |step: &Step, one: &Definition| {
        let mut fired = step.effects().into_iter().flat_map(|effects| effects.triggers.keys());
        fired.any(|name| one.is("trigger", name))
            || one.kind == "view" && step.sql.mentions(&[&one.name])
    };
    let writing =
        steps.iter().enumerate().filter(|(_, step)| step.statement.action == Action::Rows);
    let used = schema.filter(|one| writing.clone().any(|(_, step)| uses(step, one)));
    let parsed = used.map(|one| (one, ParsedSql::new(&one.sql)));
    let affected: Vec<_> = parsed.filter(|(_, sql)| is_affected(sql)).collect();
    let mismatch = |(at, step): (usize, &Step)| {
        let used = affected.iter().filter(|(one, _)| uses(step, one));
        let used = used.map(|(one, sql)| (one.title(), differs(sql)));
        let own = is_affected(&step.sql).then(|| ("this statement".to_owned(), differs(&step.sql)));
        let (title, is_sure) = used.chain(own).min_by_key(|(_, is_sure)| !is_sure)?;
        let problem = format!(
            "{title} passes JSON from a subquery to a JSON function, which dotfill's SQLite {} stores as a quoted string",
            SqliteVersion::own()
        );
        let remedy = "write json((SELECT ..)) there, which every version nests";
        if is_sure {
            return Some((
                at,
                application.mismatch(&problem, "it nests that value instead", remedy),
            ));
        }
        let Mismatch { problem, .. } =
            application.mismatch(&problem, "it may nest that value instead", remedy);
        Some((at, Mismatch::warning(problem, remedy)))
    };
    writing.filter_map(mismatch).collect()
}

/// The warnings of all steps, each with its place in the file.
pub(super) fn warnings(migration: &Migration, steps: &[Step]) -> Vec<RunWarning> {
    let allowed = crate::warning::allowed(migration);
    let letter_case = Concern::LetterCase.as_str();
    let is_due =
        |warning: &&Warning| warning.name != letter_case || !allowed.contains(&letter_case);
    let placed = |step: &Step| {
        let place = place(migration, &step.statement);
        let shown = |warning: &Warning| RunWarning::at(&place, warning);
        step.warnings.iter().filter(is_due).map(shown).collect::<Vec<_>>()
    };
    steps.iter().flat_map(placed).collect()
}

/// The position of the last step that has created or changed `definition`.
fn author(steps: &[Step], definition: &Definition) -> usize {
    let defines = |step: &Step| {
        let name = match step.ddl() {
            Some(Ddl::Create { name, .. } | Ddl::RenameTable { to: name, .. }) => Some(name),
            other => other.and_then(Ddl::changed_table),
        };
        name.is_some_and(|name| name == definition.name)
    };
    steps.iter().rposition(defines).unwrap_or_default()
}

/// The tables whose index entries `step` writes, by the names that they have then.
fn written_by(step: &Step, schema: &[Definition]) -> Vec<Written> {
    let built = |index: &Definition| Written {
        table: index.table.clone(),
        index: Some(index.name.clone()),
        ..Written::default()
    };
    let indexes = schema.iter().filter(|one| one.kind == "index");
    match &step.statement.action {
        Action::Schema(Ddl::Create { kind, name }) if step.is_effective && kind == "index" => {
            schema.iter().rfind(|one| one.is(kind, name)).into_iter().map(built).collect()
        }
        Action::Schema(Ddl::Create { .. }) if step.is_effective => Vec::new(),
        // A large table loses a column by being copied.
        Action::Schema(Ddl::DropColumn { table, .. }) => vec![copy_of(table)],
        Action::Afterwards(Upkeep::Reindex) => {
            let words = tokens(&step.statement.text);
            let is_named = |name: &str| {
                let name = tokens(&ident(name));
                words.iter().any(|(word, _)| name.iter().any(|(name, _)| name == word))
            };
            let is_all = words.iter().filter(|(word, _)| word != ";").count() == 1
                || !schema.iter().any(|one| is_named(&one.name));
            let is_rebuilt =
                |index: &&Definition| is_all || is_named(&index.name) || is_named(&index.table);
            indexes.filter(is_rebuilt).map(built).collect()
        }
        _ => {
            let all = step.effects().into_iter();
            let all = all.flat_map(|effects| effects.triggers.values().chain([&effects.direct]));
            let written = |(table, rows): (&String, &TableWrites)| Written {
                table: table.clone().into(),
                rows: rows.clone(),
                index: None,
            };
            all.flatten().map(written).collect()
        }
    }
}

/// Copying a table writes all of its indexes.
fn copy_of(table: &str) -> Written {
    let rows = TableWrites { inserts: true, ..TableWrites::default() };
    Written { table: table.into(), rows, index: None }
}

/// Refuses to copy a table whose rows need a function or a collation that `scratch` lacks.
fn uncopyable(scratch: &Connection, table: &str) -> Result<Option<Refusal>, DbError> {
    let sql = "SELECT name FROM pragma_table_info(?1)";
    let columns = scratch.all("list columns", sql, [table], |row| row.get::<_, String>(0))?;
    let (name, columns) = (ident(table), list(columns.iter().map(|column| ident(column))));
    let compiled =
        scratch.prepare(&format!("INSERT INTO {name} ({columns}) SELECT {columns} FROM {name}"));
    let missing = compiled.err().map(|error| plain(&error)).filter(|message| {
        message.contains("unknown function") || message.contains("no such collation")
    });
    Ok(missing.map(|message| {
        Refusal(format!(
            "table {name} has to be copied, and its definition or an index needs what only the \
             application has ({message}); load that with --load-extension PATH, or use --in-place"
        ))
    }))
}

/// `written` with the names that hold after `ddl`.
fn renamed(mut written: Written, ddl: &Ddl) -> Written {
    // An index was looked up in the final schema.
    let is_about = |table: &str| written.index.is_none() && written.table == table;
    match ddl {
        Ddl::RenameTable { from, to } if is_about(from) => written.table.clone_from(to),
        Ddl::RenameColumn { table, from, to }
            if is_about(table) && written.rows.updates.iter().any(|column| column == from) =>
        {
            written.rows.updates.insert(to.to_string());
        }
        Ddl::Drop { kind, name } if kind == "table" && is_about(name) => {
            written.table = SqlName::default();
        }
        _ => {}
    }
    written
}

/// Refuses a new index on a double-quoted word that is no column: `SQLite` would index that text.
fn misspelt_index_column(
    scratch: &Connection,
    schema: &[Definition],
    step: &Step,
) -> Result<Option<Refusal>, DbError> {
    let Some(Ddl::Create { kind, name }) = step.ddl().filter(|_| step.is_effective) else {
        return Ok(None);
    };
    let index = (kind == "index").then(|| schema.iter().rfind(|one| one.is(kind, name))).flatten();
    let Some(Definition { sql, .. }) = index else { return Ok(None) };
    let terms = CreateIndex::parse(sql).map_or_default(|index| index.terms);
    let what = "read the columns of an index";
    let expressions = "SELECT seqno FROM pragma_index_xinfo(?1) WHERE cid = -2";
    for at in scratch.all(what, expressions, [name], |row| row.get::<_, usize>(0))? {
        if let Some(term) =
            terms.get(at).filter(|term| term.column.is_some() && term.bare.starts_with('"'))
        {
            return Ok(Some(Refusal(format!("no such column: {}", term.bare))));
        }
    }
    Ok(None)
}
