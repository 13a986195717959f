//! What a database knows of a migration's publication: its columns, and how far it has come.
//!
//! # Format
//! The state is the order of the newest events of four kinds. Release 2026-12.6 wrote the first two.
//! - `publishing`: this replica has begun to publish, or its fleet has.
//! - `published`: it has sent or received everything.
//! - `rule ended`: the triggers that protect users' writes were removed, and are not restored.
//! - `rule upgraded`: the closed migration had no triggers of the present format, so an earlier
//!   release may have published some of its values.
//!
//! Another replica can continue a publication, so only a survey of the rows tells what is left.

use std::path::Path;

use rusqlite::Connection;
use serde::Serialize;

use super::state::{self, ChangeKind, ChangeRow, MigrationRow, Part, Phase, Strategy};
use crate::db::cluster::Milestone;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::crdt::crsqlite::publication::{Publication, RANGE_ROWS, Survey};
use crate::db::crdt::environment;
use crate::db::keys::has_row_key;
use crate::db::{DbError, Splitter, Table, definition, has_table, marker, spelled_column};
use crate::migration::{Change, Migration};

const PUBLISHING: &str = "publishing";
const PUBLISHED: &str = "published";
const RULE_ENDED: &str = "rule ended";
const RULE_UPGRADED: &str = "rule upgraded";

/// Returns the changes of a migration that derive a column in a table of cr-sqlite.
pub fn derived_columns(conn: &Connection, id: &str) -> Result<Vec<ChangeRow>, DbError> {
    let mut columns = Vec::new();
    for change in ChangeRow::of(conn, id)? {
        if is_derived_column(&change) && CrTable::exists(conn, &change.table)? {
            columns.push(change);
        }
    }
    Ok(columns)
}

pub fn is_derived_column(change: &ChangeRow) -> bool {
    change.kind == ChangeKind::Column
        && change.strategy == Strategy::Derive
        && !change.was_plain
        && !matches!(change.phase, Phase::RollingBack | Phase::RolledBack)
}

/// Returns the publications of those [`derived_columns`] that still exist.
pub fn columns(conn: &Connection, id: &str) -> Result<Vec<Publication>, DbError> {
    let mut columns = Vec::new();
    for change in derived_columns(conn, id)? {
        if spelled_column(conn, &change.table, &change.column)?.is_some() {
            columns.push(of_change(conn, &change)?);
        }
    }
    Ok(columns)
}

/// Returns the publication of a closed column that exists. Its sources may be gone.
pub fn of_change(conn: &Connection, change: &ChangeRow) -> Result<Publication, DbError> {
    let id = &change.migration;
    let mut publication = Publication::new(Table::read(conn, &change.table)?, &change.column);
    publication.repeats = !has_rule_ended(conn, id)?
        && (newest_event(conn, id, RULE_UPGRADED)?.is_some() || !has_present_rule(conn, change.n)?);

    let text = MigrationRow::read_text(conn, id)?;
    // A text that does not parse was stored by a later release.
    let changes = Migration::parse(&text, Path::new(id)).map_or_default(|it| it.changes);
    let Some(Change::Column(column)) = changes.get(change.position) else { return Ok(publication) };
    (publication.fills_null, publication.fills_default) = (column.fill_null, column.fill_default);
    if let Some((value, mut filter)) =
        publication.compile(column.value.as_deref(), column.filter.as_deref())
    {
        let refused = state::side_table("refused", change.n);
        if has_table(conn, &refused)? {
            let is_row = has_row_key(&refused, &publication.table);
            filter =
                format!("(\n{filter}\n) AND NOT EXISTS (SELECT 1 FROM {refused} WHERE {is_row})");
        }
        publication.differs = publication.differs_from(&value, &filter);
    }
    Ok(publication)
}

/// The sources of a closed column, and its publication for [`Publication::survey_sources`]. `None`
/// if a source is gone already, or cr-sqlite can publish nothing.
pub fn of_sources<'c>(
    conn: &Connection,
    change: &'c ChangeRow,
) -> Result<Option<(Publication, Vec<&'c str>)>, DbError> {
    let mut publication = of_change(conn, change)?;
    let sources: Vec<&str> = change.reads.iter().map(|source| source.column.as_str()).collect();
    let exist = sources.iter().all(|name| publication.table.column(name).is_some());
    if sources.is_empty() || !exist || !environment(conn)?.site_versions {
        return Ok(None);
    }
    // The expression of a renamed source cannot be computed, so every value may be outdated.
    if publication.differs == "0" {
        "1".clone_into(&mut publication.differs);
    }
    Ok(Some((publication, sources)))
}

/// Reads every row of a closed column for [`Survey::describe_needed_sources`].
pub fn survey_sources(conn: &Connection, change: &ChangeRow) -> Result<Survey, DbError> {
    let mut survey = Survey::default();
    let Some((column, sources)) = of_sources(conn, change)? else { return Ok(survey) };
    let mut splitter = Splitter::new(&column.table, RANGE_ROWS, None);
    while let Some(range) = splitter.next_range(conn)? {
        survey += column.survey_sources(conn, &range, &sources)?;
    }
    Ok(survey)
}

/// What every node must have reached before a migration is published. The triggers of 2026-12.6 do
/// not beat version 2, which a column with a default may need.
pub fn needed_milestone(conn: &Connection, id: &str) -> Result<Milestone, DbError> {
    for change in derived_columns(conn, id)? {
        if spelled_column(conn, &change.table, &change.column)?.is_some()
            && Publication::new(Table::read(conn, &change.table)?, &change.column).has_default()
        {
            return Ok(Milestone::Protected);
        }
    }
    Ok(Milestone::Closed)
}

/// Surveys every row of a migration; `None` if it is not closed, or cannot be published.
pub fn survey(conn: &Connection, id: &str) -> Result<Option<Survey>, DbError> {
    let mut all: Option<Survey> = None;
    for column in closed_columns(conn, id)? {
        *all.get_or_insert_default() += column.survey(conn)?;
    }
    Ok(all)
}

/// Returns the [`columns`] of a migration that is closed and can be published.
pub fn closed_columns(conn: &Connection, id: &str) -> Result<Vec<Publication>, DbError> {
    let can_publish =
        environment(conn)?.site_versions && Phase::of(conn, id)? == Some(Phase::Closed);
    if can_publish { columns(conn, id) } else { Ok(Vec::new()) }
}

/// A publication of which this replica has only a part.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Unfinished {
    /// The values that a new replica would not receive from this one.
    pub(crate) rows_left: u64,
}

impl Unfinished {
    /// Reads every row only if a publication has begun here, or its first records have arrived.
    pub fn find(conn: &Connection, id: &str) -> Result<Option<Self>, DbError> {
        let mut is_suspected = is_under_way(conn, id)?;
        if !has_begun(conn, id)? {
            for column in closed_columns(conn, id)? {
                is_suspected |= column.looks_begun(conn)?;
            }
        }
        let survey = if is_suspected { survey(conn, id)? } else { None };
        Ok(survey.as_ref().and_then(Self::of))
    }

    /// As [`Self::find`], but always reads every row. It also finds a publication whose first
    /// records are old, and rows that have arrived without their value after its end.
    pub fn search(conn: &Connection, id: &str) -> Result<Option<Self>, DbError> {
        let Some(survey) = survey(conn, id)? else { return Ok(None) };
        let has_begun = survey.published > 0 || has_begun(conn, id)?;
        Ok(Self::of(&survey).filter(|_| has_begun))
    }

    pub fn of(survey: &Survey) -> Option<Self> {
        (survey.left() > 0).then(|| Self { rows_left: survey.left() })
    }
}

impl std::fmt::Display for Unfinished {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "its publication is unfinished, and lacks {} of the values", self.rows_left)
    }
}

/// Whether this replica or its fleet has ever begun to publish.
pub fn has_begun(conn: &Connection, id: &str) -> Result<bool, DbError> {
    Ok(newest_event(conn, id, PUBLISHING)?.or(newest_event(conn, id, PUBLISHED)?).is_some())
}

/// Whether this replica has recorded the start of a publication, and not its end.
pub fn is_under_way(conn: &Connection, id: &str) -> Result<bool, DbError> {
    Ok(newest_event(conn, id, PUBLISHING)? > newest_event(conn, id, PUBLISHED)?)
}

/// Whether the triggers were removed because they protect nothing any more.
pub fn has_rule_ended(conn: &Connection, id: &str) -> Result<bool, DbError> {
    Ok(newest_event(conn, id, RULE_ENDED)? > newest_event(conn, id, PUBLISHING)?)
}

/// Whether change `n` has triggers of the present format.
pub fn has_present_rule(conn: &Connection, n: i64) -> Result<bool, DbError> {
    let sql = definition(conn, "trigger", &format!("_dotfill_{n}_raise_insert"))?;
    Ok(sql.as_deref().and_then(marker::of_rule) == Some(marker::RULE_FORMAT))
}

/// Call it before a closed change gets its triggers. Records if it had none of the present format.
pub fn record_upgrade(conn: &Connection, change: &ChangeRow) -> Result<(), DbError> {
    if has_present_rule(conn, change.n)? {
        return Ok(());
    }
    record(conn, &change.migration, RULE_UPGRADED, "the closed migration has got new triggers")
}

pub fn record_start(conn: &Connection, id: &str, detail: &str) -> Result<(), DbError> {
    record(conn, id, PUBLISHING, detail)
}

/// Records that this replica has the whole publication, and removes the triggers unless the last
/// `survey` needs them. The caller holds a write transaction.
pub fn record_end(conn: &Connection, id: &str, survey: &Survey) -> Result<(), DbError> {
    let late = survey.missing.count + survey.inserted.count;
    record(conn, id, PUBLISHED, &format!("nothing is left to send; late rows: {late}"))?;
    if survey.needs_triggers() {
        return Ok(());
    }
    for change in derived_columns(conn, id)? {
        state::drop_rule(conn, change.n)?;
    }
    record(conn, id, RULE_ENDED, "triggers dropped, because users' writes now win without them")
}

fn record(conn: &Connection, id: &str, kind: &str, detail: &str) -> Result<(), DbError> {
    if !state::knows_jobs(conn)? {
        state::create_parts(conn, &[Part::Job])?;
    }
    state::event(conn, id, kind, detail)
}

fn newest_event(conn: &Connection, id: &str, kind: &str) -> Result<Option<i64>, DbError> {
    Ok(state::last_event(conn, id, kind)?.map(|(number, _)| number))
}
