//! Derived values and adds that a full `crsql_commit_alter` has given clock rows: those of a Corrosion
//! node, or of a file that was filled before such values got clock rows at version 0.
//!
//! cr-sqlite's alter writes a clock row, at version 1 and of the local site, for every cell that
//! has a value and no clock row, and a sentinel for every such row, all under one `db_version` that
//! others may have seen already. The cells are then indistinguishable from users': they lose to later
//! writes only, and are not derived again. While the old form of a set is authoritative, an element
//! that it loses is deleted on every replica but this one.
//!
//! While a change of a column is open this is exact: a cell with such a clock row that is neither
//! among the users' keys nor dirty. Otherwise those keys are gone, and what tells is that one
//! `db_version` owns at least half of the table, and ten rows. (Who applies what `dotfill admit`
//! translates writes migrated adds too, as a user.)

use rusqlite::functions::FunctionFlags;
use rusqlite::types::ValueRef;

use super::{Doctor, Finding};
use crate::db::crdt::Layout;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::quote::{ident, list, text};
use crate::db::{DbError, Doing, Sql, Table, has_table};
use crate::derived::kind::Kind;
use crate::derived::kind::column::{default_of, is_empty};
use crate::derived::kind::set::SetTarget;
use crate::job::publication::has_begun;
use crate::job::state::{ChangeRow, Phase};

/// What a stamp does, said of cells and adds.
const STAMPED: &str = "were stamped with clock rows of version 1 by a full crsql_commit_alter: they are \
                       change records now, under a db_version that replicas which have seen it never \
                       ask for, and count as user-owned";

/// The cells of a column.
pub(super) fn cells(
    doctor: &Doctor<'_>,
    table: &Table,
    cr: &CrTable,
    change: &ChangeRow,
) -> Result<Finding, DbError> {
    let (name, what) = (format!("{}.{}", change.table, change.column), "look for stamped cells");
    let [user, dirty] = ["user", "dirty"].map(|side| format!("_dotfill_{side}_{}", change.n));
    let (clock, column) = (&cr.clock, text(&change.column));
    let stamped = if change.phase == Phase::Closed {
        let sql = format!(
            "SELECT coalesce(max(cells), 0) FROM (SELECT count(*) AS cells FROM {clock} \
             WHERE col_name = {column} AND coalesce(site_id, 0) = 0 AND col_version = 1 GROUP BY db_version)"
        );
        let most = doctor.conn.value(what, &sql, [])?;
        // One batch of a publication can cover a small table too.
        let is_stamped =
            is_stamp(most, change.rows_total) && !has_begun(&doctor.conn, &change.migration)?;
        if !is_stamped
            && doctor.environment.site_versions
            && let Some(finding) = super::publication::examine(doctor, change)?
        {
            return Ok(finding);
        }
        if is_stamped { most } else { 0 }
    } else if change.seeded && has_table(&doctor.conn, &dirty)? && has_table(&doctor.conn, &user)? {
        let keys: Vec<String> = table.key.iter().map(|key| ident(&key.name)).collect();
        let same: Vec<String> = keys.iter().map(|key| format!("t.{key} = p.{key}")).collect();
        let cell = format!("t.{}", ident(&change.column));
        let sides = list((1..=keys.len()).map(|i| format!("k{i}")));
        let sql = format!(
            "SELECT count(*) FROM (SELECT {} FROM {clock} AS c CROSS JOIN {} AS p \
             ON p.__crsql_key = c.key CROSS JOIN {} AS t ON {} WHERE c.col_name = {column} \
             AND coalesce(c.site_id, 0) = 0 AND c.col_version = 1 AND NOT ({}) \
             EXCEPT SELECT {sides} FROM {user} EXCEPT SELECT {sides} FROM {dirty})",
            list(keys.iter().map(|key| format!("p.{key}"))),
            cr.pks,
            table.sql(),
            same.join(" AND "),
            is_empty(&cell, default_of(table, &change.column).as_ref())
        );
        doctor.conn.value(what, &sql, [])?
    } else {
        0
    };
    if stamped == 0 {
        return Ok(Finding::ok(
            format!("clock rows of {name}"),
            "no derived value has one that makes it user-owned: cr-sqlite's own sync does not \
             carry these values, and a replica that joins later derives them itself or gets them \
             by `dotfill apply`",
        ));
    }
    let what = format!("stamped cells of {name}");
    let detail =
        format!("{stamped} derived values {STAMPED} cells, which dotfill no longer derives");
    if change.phase == Phase::Closed {
        return Ok(Finding::ok(what, detail));
    }
    let run = doctor.command("run", &change.migration);
    let next =
        format!("{run} --close (and on every other replica, so that all of them stop deriving)");
    Ok(Finding::owed(what, detail, next))
}

const fn is_stamp(most: u64, all: u64) -> bool {
    most >= 10 && most.saturating_mul(2) >= all
}

/// The adds of a set.
pub(super) fn adds(
    doctor: &Doctor<'_>,
    target: &SetTarget,
    change: &ChangeRow,
) -> Result<Option<Finding>, DbError> {
    let Layout::CrSqlite(adds) = &target.layout else { return Ok(None) };
    let name = ident(&target.adds);
    let most = largest(doctor, target, adds)?;
    let all = doctor.conn.value("count the adds", &format!("SELECT count(*) FROM {name}"), [])?;
    if !is_stamp(most, all) {
        return Ok(Some(Finding::ok(
            format!("clock rows of {name}"),
            format!(
                "none for the derived adds: cr-sqlite's own sync does not carry them, a replica \
                 that joins later derives them itself, and a full crsql_commit_alter of {name} \
                 would stamp them"
            ),
        )));
    }
    let (what, detail) =
        (format!("stamped adds of {name}"), format!("{most} derived adds {STAMPED}"));
    if !target.is_followed() || change.phase == Phase::Closed {
        return Ok(Some(Finding::ok(what, detail)));
    }
    let (removes, run) = (ident(&target.removes), doctor.command("run", &change.migration));
    Ok(Some(Finding::owed(
        what,
        format!(
            "{detail}; an element that the old form loses stays visible on this replica, until \
             its dots are inserted into {removes}"
        ),
        format!(
            "{run} on every replica, then `dotfill advance` up to read-new-write-new, from where on \
             nothing is derived: or --close, which stops deriving on this one"
        ),
    )))
}

/// The most migrated adds that one `db_version` of the local site owns.
fn largest(doctor: &Doctor<'_>, target: &SetTarget, adds: &CrTable) -> Result<u64, DbError> {
    let what = "look for stamped adds";
    let (dots, keys) = (target.dots.clone(), target.keys());
    // Key and element: their migration dot.
    let dot = move |context: &mut rusqlite::functions::Context<'_>| {
        let key: Vec<ValueRef<'_>> = (1..context.len()).map(|i| context.get_raw(i)).collect();
        Ok(dots.clone().dot(&key, context.get_raw(0)).0.to_vec())
    };
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC;
    doctor.conn.create_scalar_function("dotfill_dot", -1, flags, dot).doing(what)?;
    let sql = format!(
        "SELECT coalesce(max(adds), 0) FROM (SELECT count(*) AS adds FROM {} AS c CROSS JOIN {} AS p \
         ON p.__crsql_key = c.key WHERE coalesce(c.site_id, 0) = 0 AND c.col_name = '-1' AND c.col_version = 1 \
         AND p.dot = dotfill_dot(p.element, {}) GROUP BY c.db_version)",
        adds.clock,
        adds.pks,
        list(keys.iter().map(|key| format!("p.{key}")))
    );
    doctor.conn.value(what, &sql, [])
}
