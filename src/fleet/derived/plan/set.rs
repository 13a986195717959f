//! The plan of a set: how many adds its old form derives, and what each way of making them costs,
//! measured on a sample of objects.
//!
//! # Definitions
//! The adds of the sampled objects are derived as a run derives them, and written into tables like
//! those of the new form. Bytes and times are those of the sample, times the adds. `update` is an
//! application that adds each element with a dot of its own, on one replica: a change record for
//! each. Done on every replica it makes as many facts of each element as there are replicas.

use std::collections::BTreeMap;
use std::time::Instant;

use rusqlite::config::DbConfig;
use rusqlite::{Connection, params_from_iter};

use super::cells::scaled;
use super::cost::{Scale, Trial};
use super::estimate::free_bytes;
use super::scratch::{Scratch, stretches};
use super::{Cells, ChangePlan, Cost, Estimate, PlanOptions, Way};
use crate::db::crdt::crsqlite::record::{FIXED_BYTES, Records, packed_bytes};
use crate::db::crdt::environment;
use crate::db::quote::{ident, list};
use crate::db::{Datum, DbError, Doing, Pick, Position, Range, Sql, used_bytes};
use crate::derived::kind::Kind;
use crate::derived::kind::set::elements::Element;
use crate::derived::kind::set::notes::set_note_schema;
use crate::derived::kind::set::read::OwnAdds;
use crate::derived::kind::set::sql::SetStore;
use crate::derived::kind::set::tables::{adds_schema, removes_schema};
use crate::derived::kind::set::view::{ViewStage, view_schema};
use crate::derived::kind::set::{OldForm, SetTarget};
use crate::exchange::digest::dot::Dot;
use crate::job::error::Result;
use crate::job::state::{self, Strategy};

/// Objects of one range, which is one batch of a run that is alone.
const RANGE_OBJECTS: usize = 1000;

/// What a plan says of a set besides what it says of every change.
#[derive(Clone, Debug, PartialEq, serde::Serialize)]
pub struct SetPlan {
    /// The table of adds.
    pub adds: String,
    /// The table of removes.
    pub removes: String,
    /// The view.
    pub view: String,
    /// Elements of the old form that are sound: as many migrated adds.
    pub elements: Estimate,
    /// Of these, adds that are not there yet.
    pub to_write: Estimate,
    /// `counted`, or `sampled`.
    pub how: &'static str,
    /// Flawed elements by what is wrong, in the objects that were looked at.
    pub flawed: BTreeMap<&'static str, u64>,
    /// `KEY: what is wrong` of the first such object.
    pub flawed_example: Option<String>,
}

/// What was found in the objects that were looked at.
#[derive(Default)]
struct Found {
    objects: u64,
    elements: u64,
    /// The change records of adds that are not there yet.
    missing: Records,
    flawed: BTreeMap<&'static str, u64>,
    example: Option<String>,
    /// Objects with adds that are not there yet.
    kept: Vec<OwnAdds>,
}

/// Plans one set.
pub(super) fn plan_set(
    conn: &Connection,
    target: &SetTarget,
    options: &PlanOptions,
) -> Result<ChangePlan> {
    let replicated = target.is_replicated();
    let rows = target.table.count_rows(conn)?;
    let began = Instant::now();
    let sample = look(conn, target, rows, options.sample_rows_max)?;
    let looked = began.elapsed().as_secs_f64();
    let (scratch, state_bytes) = prepare(conn, target)?;
    let naive = write(scratch.copy("naive")?, target, &sample, replicated)?;
    let mut derive = write(scratch, target, &sample, false)?;
    derive.measured.seconds += looked;
    let counted = if options.exact { Some(look(conn, target, rows, u64::MAX)?) } else { None };
    let known = counted.as_ref().unwrap_or(&sample);
    // No element takes less than a byte of the file.
    let file_bytes =
        conn.setting::<u64>("page_count")?.saturating_mul(conn.setting::<u64>("page_size")?);
    let estimate = |count: u64| {
        if known.objects >= rows {
            return Estimate::exactly(count);
        }
        let about = scaled(count, rows, known.objects);
        Estimate { about, min: count.min(about), max: file_bytes.max(about) }
    };
    let (elements, to_write) = (estimate(known.elements), estimate(known.missing.count));
    let scale = Scale {
        cells: to_write.about,
        records: to_write,
        replicated,
        replicas: options.replicas.max(1),
        is_relayed: environment(conn)?.corrosion,
        state_bytes,
        free_bytes: free_bytes(conn)?,
        accumulates: true,
    };
    let costs = [(Way::Update, &naive), (Way::UpdateEverywhere, &naive), (Way::Derive, &derive)];
    let costs =
        costs.map(|(way, trial)| Cost { chosen: way == Way::Derive, ..scale.cost(way, trial) });
    Ok(ChangePlan {
        table: target.table.name.to_string(),
        column: target.name().to_owned(),
        column_exists: true,
        replicated,
        rows,
        sample_rows: sample.objects,
        row_bytes: row_bytes(conn, &target.table.name)?,
        key_kind: target.table.key_kind.to_string(),
        ranges: rows.div_ceil(RANGE_OBJECTS as u64),
        strategy: Strategy::Derive,
        why: "each replica derives the adds from its own old form, with the same dots".to_owned(),
        cells: Cells { to_fill: to_write, with_value: elements, ..Cells::default() },
        costs: costs.to_vec(),
        triggers: Vec::new(),
        examples: Vec::new(),
        to_do: crate::derived::plan::advice::of_derived(replicated, "adds"),
        hints: hints(target, known).into_iter().collect(),
        row_error: None,
        set: Some(SetPlan {
            adds: target.adds.clone(),
            removes: target.removes.clone(),
            view: target.view.clone(),
            elements,
            to_write,
            how: if known.objects >= rows { "counted" } else { "sampled" },
            flawed: known.flawed.clone(),
            flawed_example: known.example.clone(),
        }),
    })
}

/// Derives the adds of about `most` objects, and keeps those that are not there yet, unless all
/// objects are counted.
fn look(conn: &Connection, target: &SetTarget, rows: u64, most: u64) -> Result<Found> {
    let (store, mut dots, mut found) =
        (SetStore::new(target), target.dots.clone(), Found::default());
    let ranges = if rows <= most {
        vec![Range::beyond(None)]
    } else {
        stretches(conn, &target.table, rows, most)?
    };
    for range in &ranges {
        // Flaws are counted here, and stop nothing.
        store.each_object(conn, Pick::Range(range), &mut |key, old| {
            let elements = old.elements();
            dots.object(key.iter().map(Datum::as_ref));
            let all = elements.sound.iter().map(Element::to_datum);
            let mut missing: Vec<(Datum, Dot)> = all
                .map(|element| {
                    let dot = dots.element(element.as_ref());
                    (element, dot)
                })
                .collect();
            found.objects += 1;
            found.elements += missing.len() as u64;
            for flaw in &elements.flaws {
                *found.flawed.entry(flaw.as_str()).or_default() += 1;
                let example = || format!("{}: {}", Position(key.to_vec()), flaw.reason());
                found.example.get_or_insert_with(example);
            }
            if target.tables.adds {
                let there = store.adds(conn, key)?;

                let known = || there.iter().filter_map(|(_, dot)| Dot::stored(dot.as_ref()));
                missing.retain(|(_, dot)| known().all(|known| dot.life_of(known).is_none()));
            }
            for (element, _) in &missing {
                found.missing += Records { count: 1, bytes: record_bytes(target, key, element) };
            }
            if most < u64::MAX && !missing.is_empty() {
                found.kept.push((key.to_vec(), missing));
            }
            Ok::<_, DbError>(())
        })?;
    }
    Ok(found)
}

/// Our own tables and those of the new form in a scratch database, and the bytes by which the file grows
/// for those of them that it does not have yet.
fn prepare(conn: &Connection, target: &SetTarget) -> Result<(Scratch, u64)> {
    let (tables, replicated) = (target.tables, target.is_replicated());
    let (scratch, what) = (Scratch::like(conn)?, "make our tables beside the plan's sample");
    let mut sources = vec![target.table.name.to_string()];
    if let OldForm::Rows { table, .. } = &target.old {
        sources.push(table.clone());
    }
    scratch.imitate(conn, &sources)?;
    let forms = [
        (tables.adds, adds_schema(&target.table, &target.adds, replicated)),
        (tables.removes, removes_schema(&target.removes, replicated)),
    ];
    let mut before = 0;
    for there in [true, false] {
        if state::exists(conn)? == there {
            state::create(&scratch.conn)?;
        }
        for (_, schema) in forms.iter().filter(|(is_there, _)| *is_there == there) {
            scratch.conn.execute_batch(schema).doing(what)?;
        }
        if there {
            before = used_bytes(&scratch.conn)?;
        }
    }
    let notes =
        target.copy_schema() + &set_note_schema(target) + &view_schema(target, ViewStage::Filling);
    scratch.conn.execute_batch(&notes).doing(what)?;
    // cr-sqlite keeps two tables and two indexes for each.
    let pages = if replicated && !tables.adds { 8 } else { 0 };
    let crdt = pages * conn.setting::<u64>("page_size")?;
    let made = used_bytes(&scratch.conn)?.saturating_sub(before);
    Ok((scratch, made + crdt))
}

/// Writes the sample's adds as a run writes them, or as an application would whose writes cr-sqlite
/// records.
fn write(mut scratch: Scratch, target: &SetTarget, found: &Found, recorded: bool) -> Result<Trial> {
    let (what, keys) = ("write the plan's sample", list(target.keys()));
    let values = list((1..=target.keys().len() + 2).map(|i| format!("?{i}")));
    let mut inserts = vec![format!("INSERT INTO {} VALUES ({values})", ident(&target.adds))];
    if recorded {
        let records = format!(
            "CREATE TABLE pks (__crsql_key INTEGER PRIMARY KEY, {keys}, element, dot);
             CREATE UNIQUE INDEX pks_pks ON pks ({keys}, element, dot);
             CREATE TABLE clock (key INTEGER NOT NULL, col_name TEXT NOT NULL, \
             col_version INTEGER NOT NULL, db_version INTEGER NOT NULL, \
             site_id INTEGER NOT NULL DEFAULT 0, seq INTEGER NOT NULL, \
             ts TEXT NOT NULL DEFAULT '0', PRIMARY KEY (key, col_name)) WITHOUT ROWID, STRICT;
             CREATE INDEX clock_dbv_idx ON clock (site_id, db_version);
             CREATE TRIGGER recorded AFTER INSERT ON pks BEGIN INSERT INTO clock \
             VALUES (new.__crsql_key, '-1', 1, 1000, 0, new.__crsql_key, '0'); END;"
        );
        scratch.conn.execute_batch(&records).doing(what)?;
        let fires = DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER;
        scratch.conn.set_db_config(fires, true).doing(what)?;
        inserts.push(format!("INSERT INTO pks VALUES (NULL, {values})"));
    }
    let ((), measured) = scratch.measure(|conn| {
        for batch in found.kept.chunks(RANGE_OBJECTS) {
            let tx = conn.transaction().doing(what)?;
            for (key, adds) in batch {
                for (element, dot) in adds {
                    let dot = Datum::from(*dot);
                    for insert in &inserts {
                        let add = key.iter().chain([element, &dot]);
                        tx.run(what, insert, params_from_iter(add))?;
                    }
                }
            }
            tx.commit().doing(what)?;
        }
        Ok(())
    })?;
    Ok(Trial { measured, written: found.missing.count, records: found.missing, ..Trial::default() })
}

/// Bytes of an object as it is stored, on average.
fn row_bytes(conn: &Connection, table: &str) -> Result<u64, DbError> {
    let sql = "SELECT coalesce(sum(payload) / sum(ncell), 0) FROM (\
               SELECT payload, ncell FROM dbstat WHERE name = ?1 AND pagetype = 'leaf' LIMIT 1000)";
    conn.value("measure the objects of a set", sql, [table])
}

fn hints(target: &SetTarget, known: &Found) -> Option<String> {
    let example = known.example.as_ref()?;
    let then = if target.skip_malformed {
        "such elements will be left out, and counted"
    } else {
        "the run would stop at the first one: correct the row, or set malformed = \"skip\""
    };
    let count: u64 = known.flawed.values().sum();
    Some(format!("{count} malformed elements were seen ({example}); {then}"))
}

/// Bytes of the record of one add: a row of the key alone.
fn record_bytes(target: &SetTarget, key: &[Datum], element: &Datum) -> u64 {
    let dot = Datum::Blob(vec![0; 16]);
    let packed: u64 = key.iter().chain([element, &dot]).map(|v| packed_bytes(v.as_ref())).sum();
    // Its column is called '-1', its time '0', and the key begins with the count of its columns.
    (FIXED_BYTES + target.adds.len() + 2 + 1 + 1) as u64 + packed
}
