//! Rolls a cut-over back after its switch.
//!
//! Until the file is closed, the former rows of each table stay in the twin that got them in the switch, and a table of
//! fingerprints says what the switch has stored. The run therefore writes no undo records for copies. A rollback first
//! turns the difference into ordinary records, and then replays the log as it does for any file.

use rusqlite::types::ValueRef;
use rusqlite::{Connection, params_from_iter};

use super::plan::{Copy, Layout, Plan};
use super::rows::{self, Rows};
use super::site::Site;
use super::slice::Workshop;
use super::state::{Pass, Undo};
use crate::db::quote::{all, ident, list};
use crate::db::{self, DbError, Doing, Inserts, KeyKind, Position, Range, Splitter, Sql, Table};
use crate::job::error::{Result, RunError};
use crate::job::state::Phase;
use crate::job::state::proof::Proof;
use crate::script::analyse::Verb;
use crate::script::analyse::query::guards;
use crate::script::key::Key;
use crate::script::ledger::Ledger;
use crate::script::runner::Runner;
use crate::script::undo::block::{Block, Shape, fingerprint};
use crate::script::undo::emptied::Defaults;
use crate::script::undo::schema_undo::Inverse;

const WHAT: &str = "record what a cut-over has changed";

/// The rows that one record of the undo log covers at most.
const BLOCK_ROWS: u64 = 1000;

/// The table `(k1, .., whole, written)` that has two fingerprints for each row of a copy: of all its columns, and of those
/// that the file may have updated.
#[derive(Clone, Debug)]
pub(super) struct Fingerprints {
    pub name: String,
    key: usize,
    is_at: String,
    inserts: Inserts,
    /// The columns of each fingerprint, by their place in a row of the copy.
    whole: Vec<usize>,
    written: Vec<usize>,
    updated: Vec<String>,
    changes_rows: bool,
}

impl Fingerprints {
    /// `None` if a rollback leaves the table as it is: only triggers have written it, or it goes as a whole.
    pub fn of(plan: &Plan, copy: &Copy, name: String) -> Option<Self> {
        let (object, table) = (&plan.objects[copy.object], &copy.shape.table);
        let is_written =
            object.source.is_none() || object.changes_rows || !object.updated.is_empty();
        if matches!(copy.kind, Layout::Search(_)) || !is_written {
            return None;
        }
        let stored: Vec<String> =
            table.stored_columns().map(|column| column.name.clone()).collect();
        // Where rows do not keep their keys, another row may have taken the key of one.
        let is_in_place = copy.flow.keeps_keys;
        let is_updated = |name: &String| {
            object.source.is_some()
                && (!is_in_place || object.updated.contains(&name.to_ascii_lowercase()))
        };
        let updated: Vec<String> = stored.iter().filter(|name| is_updated(name)).cloned().collect();
        let place = |name: &String| {
            copy.columns.iter().position(|at| copy.shape.columns[*at].name == *name)
        };
        let written = guards(table, &updated).iter().chain(&updated).filter_map(place).collect();
        Some(Self {
            inserts: rows::inserts(
                &format!("INSERT OR REPLACE INTO {name}"),
                table.scan.terms.len() + 2,
            ),
            name,
            key: table.scan.terms.len(),
            is_at: table.scan.over('k').is_at(),
            whole: stored.iter().filter_map(place).collect(),
            written,
            updated,
            changes_rows: object.changes_rows || !is_in_place || object.source.is_none(),
        })
    }

    pub fn create(&self, conn: &Connection, table: &Table) -> Result<(), DbError> {
        let sql = if table.key_kind == KeyKind::WithoutRowid {
            let (keys, order) = (table.scan_declarations('k'), table.scan.over('k').order());
            format!(
                "CREATE TABLE {} ({keys}, whole, written, PRIMARY KEY ({order})) WITHOUT ROWID",
                self.name
            )
        } else {
            format!("CREATE TABLE {} (k1 INTEGER PRIMARY KEY, whole, written)", self.name)
        };
        conn.execute_batch(&sql).doing(WHAT)
    }

    pub fn record<'r>(
        &self,
        conn: &Connection,
        rows: impl Iterator<Item = &'r [u8]>,
    ) -> Result<(), DbError> {
        let (mut records, mut cells) = (Rows::default(), Vec::new());
        let (mut record, mut bytes) = (Vec::new(), Vec::new());
        for row in rows {
            cells.clear();
            cells.extend(rows::cells(row).map(|(_, bytes)| bytes));
            rows::split(row, self.key).0.clone_into(&mut record);
            for (columns, is_kept) in
                [(&self.whole, true), (&self.written, !self.updated.is_empty())]
            {
                bytes.clear();
                for at in columns {
                    bytes.extend_from_slice(cells[*at]);
                }
                let value =
                    if is_kept { ValueRef::Integer(number(&bytes)) } else { ValueRef::Null };
                db::encode(value, &mut record);
            }
            records.push(&record);
        }
        self.inserts.run(conn, records.len(), records.values()).doing(WHAT)
    }

    pub fn forget(&self, conn: &Connection, key: &[u8]) -> Result<(), DbError> {
        let sql = format!("DELETE FROM {} WHERE {}", self.name, self.is_at);
        conn.run(WHAT, &sql, params_from_iter(rows::position(key).0)).map(drop)
    }
}

fn number(encoded: &[u8]) -> i64 {
    fingerprint(encoded).into_iter().rev().fold(0, |number, byte| number << 8 | i64::from(byte))
}

fn of_number(number: i64) -> [u8; 5] {
    let [low @ .., _, _, _] = number.to_le_bytes();
    low
}

impl Undo {
    /// Called at the end of the switch. The undo log has the file's changes of the schema after record `first`.
    pub(super) fn new(
        conn: &Connection,
        ledger: &Ledger,
        (site, shop): (&Site<'_>, &Workshop<'_>),
        first: i64,
    ) -> Result<Option<Self>, DbError> {
        let (plan, mut passes) = (shop.plan, Vec::new());
        let mut shadows: Vec<_> = site
            .shadows
            .iter()
            .filter_map(|shadow| Some((shadow.copy, shadow.fingerprints.as_ref()?)))
            .collect();
        shadows.sort_by_key(|(copy, _)| plan.last_step(copy));
        for (copy, prints) in shadows {
            let (object, table) = (&plan.objects[copy.object], &copy.shape.table);
            let stored: Vec<String> =
                table.stored_columns().map(|column| column.name.clone()).collect();
            let former = object.source.map(|_| format!("{}old{}", site.prefix, copy.object));
            let origin = |name: &String| {
                Some(
                    plan.sources[object.source?].columns
                        [object.origins[copy.shape.position(name)?]?]
                    .name
                    .clone(),
                )
            };
            let shapes = [
                (Verb::Delete, stored.clone(), Vec::new(), prints.changes_rows && former.is_some()),
                (
                    Verb::Update,
                    prints.updated.clone(),
                    guards(table, &prints.updated),
                    !prints.updated.is_empty(),
                ),
                (Verb::Insert, Vec::new(), stored, prints.changes_rows),
            ];
            for (verb, columns, guards, _) in shapes.into_iter().filter(|shape| shape.3) {
                let origins = guards.iter().chain(&columns).map(origin).collect();
                let (position, shape) = (
                    shop.steps[plan.last_step(copy)].position,
                    Shape { table: copy.name.clone(), verb, columns, guards },
                );
                passes.push(Pass {
                    position,
                    shape,
                    fingerprints: prints.name.clone(),
                    former: former.clone(),
                    origins,
                });
            }
        }
        super::undo_order::sort(conn, plan, &mut passes)?;
        let sql = format!(
            "SELECT position, data FROM {} WHERE kind = 'schema' AND id > ?1 ORDER BY id",
            ledger.table("undo")
        );
        let records = conn.all(WHAT, &sql, [first], |row| <(usize, Vec<u8>)>::try_from(row))?;
        let created = records
            .into_iter()
            .filter_map(|(position, data)| Some((position, serde_json::from_slice(&data).ok()?)));
        let created = created.filter(|(_, inverse): &(usize, Inverse)| inverse.frees_rows());
        let has_former = passes.iter().any(|pass| pass.former.is_some());
        let needed = ledger
            .cutover
            .as_ref()
            .and_then(|state| state.disk_bytes)
            .filter(|_| has_former)
            .unwrap_or(0);
        let bytes = super::survey::without_wal(needed);
        Ok((!passes.is_empty()).then(|| Self {
            bytes,
            passes,
            checkpoint: None,
            created: created.collect(),
        }))
    }

    /// The tables of ours that it needs.
    pub(super) fn tables(&self) -> Vec<&str> {
        self.passes
            .iter()
            .flat_map(|pass| pass.former.iter().chain([&pass.fingerprints]))
            .map(String::as_str)
            .collect()
    }
}

impl Pass {
    /// The block for the next rows after `after`, and where they end; `None` after the last.
    fn next_block(
        &self,
        conn: &Connection,
        after: Option<Position>,
    ) -> Result<Option<(Block, Position)>, DbError> {
        let (prints, table) = (
            Table::read_to_index(conn, &self.fingerprints)?,
            Table::read_to_index(conn, &self.shape.table)?,
        );
        let former =
            self.former.as_ref().map(|name| Table::read_to_index(conn, name)).transpose()?;
        let walked = former.as_ref().filter(|_| self.shape.verb != Verb::Insert).unwrap_or(&prints);
        let Some(range) = Splitter::new(walked, BLOCK_ROWS, after).weighing(1).next_range(conn)?
        else {
            return Ok(None);
        };
        let (mut block, width) = (
            Block { shapes: vec![self.shape.clone()], ..Block::default() },
            walked.scan.terms.len(),
        );
        let defaults = self.shape.guards.iter().chain(&self.shape.columns).map(|name| {
            let default = |column: &db::Column| {
                db::default_value(
                    db::Affinity::of(&column.type_name, table.strict),
                    column.default.as_deref(),
                )
            };
            db::encoded(&[table.column(name).and_then(default).unwrap_or(db::Datum::Null)])
        });
        let defaults: Vec<Vec<u8>> = defaults.collect();
        for row in self.read(conn, &prints, former.as_ref(), &range)?.iter() {
            let (key, rest) = rows::split(row, width);
            let (numbers, values) = rows::split(rest, 2);
            let numbers: Vec<i64> =
                rows::cells(numbers).map(|(value, _)| value.as_i64().unwrap_or(0)).collect();
            let cells = rows::cells(values).zip(&self.origins).zip(&defaults);
            let old: Vec<u8> = cells
                .flat_map(
                    |(((_, bytes), origin), default)| {
                        if origin.is_some() { bytes } else { default }
                    },
                )
                .copied()
                .collect();
            let (keys, own) = (
                (Key::of(rows::position(key).0.iter().map(db::Datum::as_ref)), None),
                rows::split(&old, self.shape.guards.len()).1,
            );
            match self.shape.verb {
                Verb::Insert => block.push(0, keys, &[], of_number(numbers[0])),
                Verb::Delete => block.push(0, keys, own, [0; 5]),
                Verb::Update if number(&old) == numbers[1] => {}
                // A row in which a cell was emptied is only recognised if all of it is unchanged.
                Verb::Update if self.is_doubtful(conn, &table, key, own, numbers[0])? => {
                    block.push(0, keys, own, of_number(!numbers[1]));
                }
                Verb::Update => block.push(0, keys, own, of_number(numbers[1])),
            }
        }
        Ok(Some((block, range.through)))
    }

    /// The key, the two fingerprints and the former values of each row of the pass in a range.
    fn read(
        &self,
        conn: &Connection,
        prints: &Table,
        former: Option<&Table>,
        range: &Range,
    ) -> Result<Rows, DbError> {
        let same = |former: &Table| {
            let pairs = prints.scan.terms.iter().zip(&former.scan.terms);
            all(pairs.map(|(new, old)| format!("new.{} = old.{}{}", new.sql, old.sql, old.collate)))
        };
        let sql = match (self.shape.verb, former) {
            (Verb::Insert, _) | (_, None) => {
                let (key, name) = (prints.scan.qualified("new"), prints.sql());
                let is_new = former.map_or("1".to_owned(), |former| {
                    format!(
                        "NOT EXISTS (SELECT 1 FROM {} AS old WHERE {})",
                        former.sql(),
                        same(former)
                    )
                });
                format!(
                    "SELECT {}, whole, written FROM {name} AS new WHERE {} AND {is_new}",
                    key.columns(),
                    key.within(range)
                )
            }
            (verb, Some(former)) => {
                let (key, exists) = (
                    former.scan.qualified("old"),
                    if verb == Verb::Delete { "IS NULL" } else { "NOT NULL" },
                );
                let values = list(self.origins.iter().map(|name| {
                    name.as_ref().map_or("NULL".to_owned(), |name| format!("old.{}", ident(name)))
                }));
                format!(
                    "SELECT {}, new.whole, new.written, {values} FROM {} AS old LEFT JOIN {} AS new ON {} WHERE {} AND new.whole {exists}",
                    key.columns(),
                    former.sql(),
                    prints.sql(),
                    same(former),
                    key.within(range)
                )
            }
        };
        let mut rows = Rows::default();
        rows.read(conn, &sql, params_from_iter(range.parameters())).map(|()| rows)
    }

    /// Whether the file has emptied a cell of a row whose other cells have changed since: its key may be a new row's.
    fn is_doubtful(
        &self,
        conn: &Connection,
        table: &Table,
        key: &[u8],
        old: &[u8],
        whole: i64,
    ) -> Result<bool, DbError> {
        let stored = table.stored_columns().map(|column| &column.name);
        let names = list(self.shape.columns.iter().chain(stored).map(|name| ident(name)));
        let mut now = Rows::default();
        now.read(
            conn,
            &format!("SELECT {names} FROM {} WHERE {}", table.sql(), table.scan.is_at()),
            params_from_iter(rows::position(key).0),
        )?;
        let Some((new, all)) =
            now.iter().next().map(|row| rows::split(row, self.shape.columns.len()))
        else {
            return Ok(false);
        };
        Ok(number(all) != whole
            && Defaults::of(table, &self.shape.columns)
                .is_emptied(old, rows::cells(new).map(|(value, _)| value)))
    }
}

/// Makes the undo log complete, so that it can be replayed or that more statements can run; and removes all else that a
/// cut-over has, whether or not it has switched.
pub(crate) fn complete_log(runner: &mut Runner<'_, '_>) -> Result<()> {
    let id = runner.job.id();
    while let Some(mut undo) = runner.ledger.cutover.as_ref().and_then(|state| state.undo.clone()) {
        runner.job.turn()?;
        let (conn, mut data) = (runner.job.conn(), None);
        if let Some(pass) = undo.passes.first() {
            check_usable(conn, id, &runner.ledger, pass)?;
            let after = undo.checkpoint.as_deref().and_then(Position::from_text);
            if let Some((block, through)) = pass.next_block(conn, after)? {
                data = (!block.entries.is_empty())
                    .then(|| block.encode(true).map(|data| (pass.position, data)))
                    .transpose()?;
                undo.checkpoint = Some(through.to_text());
            } else {
                (undo.passes, undo.checkpoint) = (undo.passes[1..].to_vec(), None);
            }
        }
        let done =
            runner.transact(|conn, ledger| {
                data.iter().try_for_each(|(position, data)| {
                    ledger.append(conn, (*position, false), "rows", data).map(drop)
                })?;
                for (position, inverse) in undo.created.iter().filter(|_| undo.passes.is_empty()) {
                    ledger.append(
                        conn,
                        (*position, false),
                        "schema",
                        &serde_json::to_vec(inverse).unwrap_or_default(),
                    )?;
                }
                ledger.verified = ledger.last_record(conn)?;
                if undo.passes.is_empty() && Phase::of(conn, id)? == Some(Phase::Following) {
                    Proof { digest: ledger.summarise_log(conn)?.0, ..Proof::read(conn, id)? }
                        .save(conn, id, Phase::Following)?;
                }
                ledger.cutover.iter_mut().for_each(|state| {
                    state.undo = Some(undo.clone()).filter(|undo| !undo.passes.is_empty());
                });
                Ok(())
            })?;
        runner.job.pace.after_transaction(done, 0);
    }
    super::end::discard(runner)
}

fn check_usable(conn: &Connection, id: &str, ledger: &Ledger, pass: &Pass) -> Result<()> {
    let (name, remedy) = (
        &pass.shape.table,
        format!(
            "restore a backup, or end it with `dotfill forget {id} --db FILE`, which keeps the rows as they are"
        ),
    );
    for table in pass.former.iter().chain([&pass.fingerprints]) {
        if !db::has_table(conn, table)? {
            return Err(RunError::refused(
                id,
                format!("it cannot be rolled back: table {table} was dropped"),
                remedy,
            ));
        }
    }
    let has_columns =
        |table: &Table| pass.shape.columns.iter().all(|column| table.column(column).is_some());
    let Some(table) = Table::read_to_index(conn, name).ok().filter(has_columns) else {
        let problem = format!(
            "the rollback cannot begin: table {}, or a column of it, was dropped or renamed; undo that first",
            ident(name)
        );
        return Err(RunError::Blocked { at: format!("migration {id}"), problem });
    };
    if ledger.was_renumbered(conn, &table)? {
        let problem = format!(
            "it cannot be rolled back: a VACUUM or a restored dump may have renumbered the rows of {}",
            table.sql()
        );
        return Err(RunError::refused(id, problem, remedy));
    }
    Ok(())
}
