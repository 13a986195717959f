//! The plan of a column: what each way of filling it costs, measured by really filling copies of a
//! sample, in which our own tables stand as they will in the database.

use rusqlite::Connection;

use super::cells::scaled;
use super::cost::{Scale, Trial};
use super::estimate::{BATCH_ROWS, free_bytes};
use super::publication::PublicationCost;
use super::scratch::{Scratch, copy_rows};
use super::{Cells, ChangePlan, Cost, PlanOptions, Way, advice, preview};
use crate::db::crdt::Layout;
use crate::db::crdt::crsqlite::numbers::json_array;
use crate::db::crdt::crsqlite::publication::Publication;
use crate::db::crdt::crsqlite::record::{Records, record_bytes};
use crate::db::crdt::crsqlite::{CrTable, Publisher};
use crate::db::quote::shown;
use crate::db::{self, Doing, Splitter, Table, used_bytes};
use crate::derived::kind::Write;
use crate::derived::kind::column::Target;
use crate::derived::kind::column::notes::{note_indexes, note_schema, refused_schema};
use crate::derived::kind::column::resolve::Resolved;
use crate::derived::kind::column::rule::Stage;
use crate::derived::kind::column::seed::Seeder;
use crate::derived::kind::rows::{DrainedKeys, Input};
use crate::job::error::{Result, RunError};
use crate::job::state::{self, ChangeRow, Strategy};
use crate::job::thresholds::thresholds;
use crate::migration::ColumnChange;
use crate::pages::{Obstacle, find_obstacle_to_update};

/// Plans one column. Also returns what `publish` would write, if the column can be published.
pub(super) fn plan_column(
    conn: &Connection,
    migration: &str,
    change: &ColumnChange,
    resolved: Resolved,
    options: &PlanOptions,
) -> Result<(ChangePlan, Option<PublicationCost>)> {
    let (target, column_exists) = (&resolved.target, resolved.column_exists);
    let rows = target.table.count_rows(conn)?;
    let sample = Sample::take(conn, migration, &resolved, rows, options)?;
    let replicated = matches!(target.layout, Layout::CrSqlite(_));
    let mut trials = [Trial::default(), Trial::default(), Trial::default()];
    if !sample.is_generated {
        let fill = |strategy, rows| sample.fill(&Target { strategy, ..target.clone() }, rows);
        // One statement writes what a run writes, with all change records under one version.
        let naive = if replicated { Strategy::Replicate } else { Strategy::Derive };
        trials[0] = fill(naive, u64::MAX)?;
        trials[1] = fill(Strategy::Derive, BATCH_ROWS)?;
        if replicated {
            trials[2] = fill(Strategy::Replicate, options.records_per_transaction.max(1))?;
        }
    }
    let [naive, derive, replicate] = &trials;
    let mut cells = if options.exact {
        Cells::count(conn, migration, target, column_exists)?
    } else {
        sample.cells.of_sample(sample.rows, rows)
    };
    if !column_exists && target.filter.is_none() {
        cells.to_fill = crate::derived::plan::Estimate::exactly(rows);
    }
    let scale = Scale {
        cells: cells.to_fill.about,
        records: cells.with_value,
        replicated,
        replicas: options.replicas.max(1),
        is_relayed: resolved.environment.corrosion,
        state_bytes: sample.state_bytes + scaled(sample.seed_bytes, rows, sample.rows),
        free_bytes: free_bytes(conn)?,
        accumulates: false,
    };
    // An UPDATE writes the cells of users, too.
    let of_update = Scale {
        cells: cells.to_fill.with(cells.user_owned).about,
        records: cells.with_value.with(cells.user_owned),
        ..scale
    };
    let nothing = Trial::default();
    let costs: Vec<Cost> = Way::ALL
        .into_iter()
        .map(|way| {
            let (scale, trial) = match way {
                Way::Update | Way::UpdateEverywhere => (&of_update, naive),
                Way::Derive => (&scale, derive),
                Way::Replicate => (&scale, replicate),
                // Our own tables are all that there is.
                Way::Generated | Way::Default => (&scale, &nothing),
            };
            let failed = naive.failure.clone().filter(|_| way.strategy().is_none());
            let cost = match failed.or_else(|| advice::why_not(way, change, &resolved)) {
                Some(why_not) => Cost::impossible(way, why_not),
                None => scale.cost(way, trial),
            };
            Cost { chosen: way.strategy() == Some(target.strategy), ..cost }
        })
        .collect();
    let examples = if sample.is_generated {
        Vec::new()
    } else {
        preview::examples(&sample.scratch.conn, target)?
    };
    let can_publish = target.derived_in().is_some() && resolved.environment.site_versions;
    let publication = can_publish.then(|| derive.publication.of_sample(sample.rows, rows));
    let mut hints = advice::hints(&resolved, sample.row_bytes, derive.failure.as_deref());
    hints.extend(sample.find_obstacle(target)?.map(|one| target.describe_obstacle(&one)));
    let plan = ChangePlan {
        examples,
        table: target.table.name.to_string(),
        column: target.column.clone(),
        column_exists,
        replicated,
        rows,
        sample_rows: sample.rows,
        row_bytes: sample.row_bytes,
        key_kind: target.table.key_kind.to_string(),
        ranges: rows.div_ceil(BATCH_ROWS),
        strategy: target.strategy,
        cells,
        costs,
        to_do: advice::to_do(&resolved),
        hints,
        row_error: derive.failure.clone(),
        set: None,
        why: resolved.why,
        triggers: target.triggers.clone(),
    };
    Ok((plan, publication))
}

/// A sample of the table with our own tables beside it, ready to be filled.
struct Sample {
    scratch: Scratch,
    change: ChangeRow,
    rows: u64,
    /// Rows of the whole table.
    of: u64,
    /// Bytes of a row as it is stored, on average.
    row_bytes: u64,
    is_generated: bool,
    /// What is to be done with the sample's cells.
    cells: Cells,
    /// Bytes that our own tables add to the original.
    state_bytes: u64,
    /// Bytes that noting the cells of users took in the sample.
    seed_bytes: u64,
    records_per_transaction: u64,
}

impl Sample {
    /// What in the schema keeps a large fill from editing pages. The plan lists triggers separately.
    fn find_obstacle(&self, target: &Target) -> Result<Option<Obstacle>> {
        if target.strategy != Strategy::Derive || self.of <= thresholds().paged_rows {
            return Ok(None);
        }
        let (conn, columns) = (&self.scratch.conn, std::slice::from_ref(&target.column));
        db::fire_triggers(conn, false)?;
        Ok(find_obstacle_to_update(conn, &Table::read(conn, &target.table.name)?, columns)?)
    }

    fn take(
        conn: &Connection,
        migration: &str,
        resolved: &Resolved,
        of: u64,
        options: &PlanOptions,
    ) -> Result<Self> {
        let Resolved { target, column_exists, .. } = resolved;
        let (what, table) = ("prepare the plan's sample", &target.table);
        let cr = target.layout.crsqlite();
        let scratch = Scratch::like(conn)?;
        let mut tables = vec![table.name.to_string()];
        let sites = ["crsql_site_id", "crsql_db_versions"];
        if cr.is_some() {
            let its = ["clock", "pks"].map(|suffix| format!("{}__crsql_{suffix}", table.name));
            tables.extend(its.into_iter().chain(sites.map(str::to_owned)));
        }
        scratch.imitate(conn, &tables)?;
        let rows = scratch.sample(conn, (table, cr), of, options.sample_rows_max)?;
        let own = &scratch.conn;
        if let Some(CrTable { clock, .. }) = cr {
            let has_versions = resolved.environment.site_versions;
            for name in &sites[..=usize::from(has_versions)] {
                copy_rows(conn, &format!("SELECT * FROM {name}"), &[], own, name, u64::MAX)
                    .doing(what)?;
            }
            if !has_versions {
                // What an UPDATE costs is measured by publishing its records, as beside 0.17.
                own.execute_batch(&format!(
                    "ALTER TABLE {clock} ADD COLUMN ts TEXT; \
                     CREATE TABLE crsql_db_versions (site_id BLOB PRIMARY KEY, db_version INTEGER)"
                ))
                .doing(what)?;
            }
        }
        let sql = "SELECT coalesce(sum(payload), 0) FROM dbstat WHERE name = ?1";
        let bytes: u64 = own.query_row(sql, [&table.name], |row| row.get(0)).doing(what)?;
        let is_generated = table.column(&target.column).is_some_and(|column| column.generated);
        if !column_exists {
            let add = format!("{} {}", target.column_sql(), target.type_name);
            let add = format!("ALTER TABLE {} ADD COLUMN {add}", table.sql());
            own.execute_batch(&add).doing(what)?;
        }
        let mut before = used_bytes(own)?;
        state::create(own)?;
        if state::exists(conn)? {
            before = used_bytes(own)?;
        }
        if !is_generated {
            let schema = note_schema(target) + &target.rule_triggers(&Stage::Open).sql();
            own.execute_batch(&schema).doing(what)?;
        }
        let state_bytes = used_bytes(own)?.saturating_sub(before);
        own.execute("INSERT INTO _dotfill_lease (migration, token) VALUES (?1, 1)", [migration])
            .doing(what)?;
        let mut change = ChangeRow::new(target.n, migration, 0, &table.name, &target.column);
        change.insert(own)?;
        let before = used_bytes(own)?;
        if *column_exists && !is_generated {
            let seeder = Seeder::new(target, &change);
            if let Some(cr) = cr {
                seeder.seed_slice(own, cr, (i64::MIN, i64::MAX), &mut change)?;
            } else if let Some(all) = Splitter::new(table, rows.max(1), None).next_range(own)? {
                seeder.note(own, &all)?;
            }
        }
        let seed_bytes = used_bytes(own)?.saturating_sub(before);
        let cells = match Cells::count(own, migration, target, *column_exists) {
            // What a row with an error holds is not known: at most, all of them are filled.
            Err(error) if error.is_row_error() => {
                let all = crate::derived::plan::Estimate::exactly(rows);
                Cells { to_fill: all, with_value: all, ..Cells::default() }
            }
            cells => cells?,
        };
        Ok(Self {
            scratch,
            change,
            rows,
            of,
            row_bytes: bytes / rows.max(1),
            is_generated,
            cells,
            state_bytes,
            seed_bytes,
            records_per_transaction: options.records_per_transaction,
        })
    }

    /// Fills a copy as a run does, in batches of `rows`.
    fn fill(&self, target: &Target, rows: u64) -> Result<Trial> {
        let mut copy = self.scratch.copy("trial")?;
        let [strict, skipping] = [false, true]
            .map(|skip_errors| Target { skip_errors, ..target.with_clock_pass(false) });
        copy.conn.execute_batch(&refused_schema(&skipping)).doing("prepare the plan's sample")?;
        if self.change.null_clocks {
            copy.conn.execute_batch(&note_indexes(target)).doing("prepare the plan's sample")?;
        }
        let is_published = target.strategy == Strategy::Replicate;
        let first = if is_published { Some(self.publisher(&copy.conn, rows)?) } else { None };
        let ((written, failure), measured) = copy.measure(|conn| {
            for step in target.steps_before_fill(&self.change) {
                step.write(conn, &json_array(&step.find(conn, (i64::MIN, i64::MAX))?.keys), true)?;
            }
            let (mut written, mut failure) = (0, None);
            let mut splitter = Splitter::new(&target.table, rows.min(self.rows.max(1)), None);
            while let Some(range) = splitter.next_range(conn)? {
                let tx = conn.transaction().doing("begin a batch of the sample")?;
                tx.execute_batch(
                    "UPDATE _dotfill_lease SET heartbeat = heartbeat + 1; \
                     UPDATE _dotfill_changes SET rows_passed = rows_passed + 1;",
                )
                .doing("note the sample's progress")?;
                let fill = |target: &Target| {
                    target.fill(
                        &tx,
                        &self.change,
                        &Input::Range(range.clone()),
                        &DrainedKeys::new(),
                    )
                };
                tx.execute_batch("SAVEPOINT trial").doing("try a batch")?;
                let count = match fill(&strict) {
                    Err(RunError::Row { key, message, .. }) => {
                        failure.get_or_insert_with(|| format!("row ({}): {message}", shown(&key)));
                        tx.execute_batch("ROLLBACK TO trial").doing("try a batch")?;
                        fill(&skipping)?
                    }
                    count => count?,
                };
                written += count.rows_written;
                tx.commit().doing("commit a batch of the sample")?;
            }
            Ok((written, failure))
        })?;
        let records = match first {
            Some(first) => record_bytes(
                &copy.conn,
                (&target.table, &target.column),
                first.ordinal,
                first.db_version,
            )?,
            None => Records::default(),
        };
        let publication = if target.derived_in().is_some() {
            let column = Publication::new(target.table.clone(), &target.column);
            PublicationCost::measure(&mut copy, &column, self.records_per_transaction)?
        } else {
            PublicationCost::default()
        };
        Ok(Trial { measured, written, records, publication, failure })
    }

    /// Makes the publisher, at a version as large as the middle of the whole job's.
    fn publisher(&self, conn: &Connection, rows: u64) -> Result<Publisher> {
        let publisher = Publisher::advance(conn, &self.change.migration)?;
        let middle = i64::try_from(self.of / rows.max(1) / 2).unwrap_or(0);
        let sql = "UPDATE crsql_db_versions SET db_version = db_version + ?1 WHERE site_id = \
                   (SELECT site_id FROM crsql_site_id WHERE ordinal = ?2)";
        conn.execute(sql, (middle, publisher.ordinal)).doing("prepare the sample's publisher")?;
        Ok(Publisher { db_version: publisher.db_version + middle, ..publisher })
    }
}
