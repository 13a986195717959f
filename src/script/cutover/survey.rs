//! What a cut-over would do, and whether it can run now. Writes nothing.

use std::path::Path;

use rusqlite::Connection;

use super::lineage::{Role, Sizes};
use super::plan::{Input, Plan, SMALL_ROWS_MAX};
use crate::db::quote::{ident, list, text};
use crate::db::{DbError, Sql};
use crate::function::{AskOptions, Remembered};
use crate::job::error::Result;
use crate::job::options::RunOptions;
use crate::script::analyse::rehearse::Step;
use crate::script::ledger::Ledger;

/// The room for the WAL that copies need, unless they are smaller.
const WAL_BYTES: u64 = 64 << 20;

/// The size of the copies that need `disk_bytes`.
pub(super) fn without_wal(disk_bytes: u64) -> u64 {
    disk_bytes - (disk_bytes / 2).min(WAL_BYTES)
}

/// The plan of a cut-over, with what decides it.
pub(crate) struct Survey {
    pub plan: Plan,
    pub(super) sizes: Sizes,
    pub(super) functions: Remembered,
}

impl Survey {
    /// Plans `steps` as the cut-over that `ledger` has begun, if it has begun one. `schema` is as in [`Input`].
    pub fn new(
        live: (&Connection, Option<&Connection>),
        ledger: &Ledger,
        steps: &[Step],
        options: &RunOptions,
    ) -> Result<Self> {
        let begun = ledger.cutover.as_ref().filter(|state| state.is_open());
        let mut sizes = begun.map(|state| state.sizes.clone()).unwrap_or_default();
        let small =
            begun.map_or(SMALL_ROWS_MAX.min(options.tuning.batch_rows_max), |state| state.small);
        // A table that was small when the cut-over began may be too large for the switch by now.
        sizes.retain(|table, rows| {
            let sql =
                format!("SELECT 1 FROM {} LIMIT 1 OFFSET {}", ident(table), 10 * SMALL_ROWS_MAX);
            *rows > small || live.0.has("count rows", &sql, []).is_ok_and(|has_grown| !has_grown)
        });
        Self::with(live, ledger, steps, options, (small, sizes))
    }

    /// Plans `steps` so that every statement runs in slices, where a failing row can be named or skipped.
    pub fn copying_all(
        live: &Connection,
        ledger: &Ledger,
        steps: &[Step],
        options: &RunOptions,
    ) -> Result<Self> {
        Self::with((live, None), ledger, steps, options, (0, Sizes::new()))
    }

    fn with(
        (live, schema): (&Connection, Option<&Connection>),
        ledger: &Ledger,
        steps: &[Step],
        options: &RunOptions,
        (small, mut sizes): (u64, Sizes),
    ) -> Result<Self> {
        let asking = AskOptions {
            skip_errors: options.sql.skip_errors,
            stop: vec![options.cancel.clone()],
            ..AskOptions::default()
        };
        let (functions, equipment) =
            (options.functions.remembering(asking), ledger.equipment(options));
        let input = Input { live, schema, steps, equipment: &equipment, functions: &functions };
        Ok(Self { plan: Plan::new(&input, small, &mut sizes)?, sizes, functions })
    }

    /// Why the copies may never have every write, and the step that is to blame.
    pub fn why_overtaken(&self) -> (usize, &'static str) {
        let last = self.plan.copies.last().map_or(0, |copy| self.plan.last_step(copy));
        self.plan
            .copies
            .iter()
            .find_map(|copy| copy.why_whole)
            .unwrap_or((last, "each write affects too many rows"))
    }

    /// The tables whose rows the file moves into others, or rewrites.
    pub fn replaced_tables(&self) -> Vec<&str> {
        let plan = &self.plan;
        let is_read = |at: &usize| {
            plan.operations
                .iter()
                .any(|one| matches!(&one.role, Role::Rows(rows) if rows.reads.contains(at)))
        };
        let replaced = (0..plan.objects.len())
            .filter(|at| plan.computed.contains(at) || plan.objects[*at].is_dropped && is_read(at));
        replaced.filter_map(|at| plan.objects[at].former_name.as_deref()).collect()
    }

    /// The disk that the copies and their indexes need, about. Reads the inner pages of their sources.
    pub fn disk_bytes(&self, conn: &Connection) -> Result<u64, DbError> {
        let (plan, what) = (&self.plan, "weigh the tables");
        let prebuilt =
            plan.prebuilt.iter().map(|one| (vec![plan.sources[one.source].table.name.as_str()], 1));
        // A copy that is computed whole also needs a temporary file, with its sources and itself.
        let copies = plan
            .copies
            .iter()
            .map(|copy| (plan.roots_of(copy), if copy.flow.keeps_keys { 4 } else { 12 }));
        let mut bytes = 0;
        for (tables, quarters) in copies.chain(prebuilt) {
            let tables = list(tables.into_iter().map(text));
            let trees = format!(
                "SELECT name FROM sqlite_schema WHERE tbl_name COLLATE NOCASE IN ({tables}) AND rootpage > 0"
            );
            for tree in conn.all(what, &trees, [], |row| row.get::<_, String>(0))? {
                let sql = "SELECT coalesce(sum(pgsize), 0) FROM dbstat WHERE aggregate = TRUE AND name = ?1";
                bytes += conn.value::<u64>(what, sql, [tree])? * quarters / 4;
            }
        }
        // And room for the WAL.
        Ok(bytes + bytes.min(WAL_BYTES))
    }

    /// Why the cut-over cannot begin now, with the remedy.
    pub fn why_not_now(&self, conn: &Connection, ledger: &Ledger) -> Result<Option<String>> {
        let sql = "SELECT 1 FROM sqlite_schema WHERE type = 'trigger' AND tbl_name = ?1 COLLATE NOCASE AND name GLOB '_dotfill_*' \
                   AND name NOT GLOB '_dotfill_kept_*' AND name NOT GLOB '_dotfill_rebuild_*' AND name NOT GLOB '_dotfill_btree_*' \
                   AND name NOT GLOB ?2 AND name NOT GLOB ?3";
        let own = (
            format!("_dotfill_watch_{}_*", ledger.n),
            format!("{}*", super::state::prefix(ledger.n)),
        );
        for table in self.replaced_tables() {
            if conn.has("list triggers", sql, (table, &own.0, &own.1))? {
                return Ok(Some(format!(
                    "another migration is open on table {}; `dotfill status --db FILE` lists it: close it or roll it back first",
                    ident(table)
                )));
            }
        }
        if ledger.cutover.as_ref().is_some_and(super::State::is_open) {
            return Ok(None);
        }
        let Ok(disk) = rustix::fs::statvfs(Path::new(conn.path().unwrap_or_default())) else {
            return Ok(None);
        };
        let page_bytes: u64 = conn.setting("page_size")?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize)
            + page_bytes * conn.setting::<u64>("freelist_count")?;
        let copies = (self.plan.copies.len() + self.plan.prebuilt.len()) as u64;
        if free / 4 / copies.max(1) > page_bytes * conn.setting::<u64>("page_count")? {
            return Ok(None);
        }
        let need = self.disk_bytes(conn)?;
        Ok((free < need).then(|| {
            format!(
                "its copies need about {need} bytes of disk, and {free} are free; free some space"
            )
        }))
    }
}
