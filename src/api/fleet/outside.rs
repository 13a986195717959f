//! Nodes that an order needs although it does not name them: all must agree to a retirement, mute
//! the column of a rolling add, and build an index that is in no schema file.
//!
//! Such a node never changes the order, because it may have an outdated one. Its service reports the
//! phase [`OUTSIDE`], and the operator adds it.

use rusqlite::Connection;

use super::orders::{End, Wanted};
use super::retirement::has_begun;
use crate::db::DbError;
use crate::db::cluster::{OUTSIDE, Report};
use crate::db::crdt::corrosion::schema::is_agents_table;
use crate::db::crdt::corrosion::{Member, live_members};
use crate::db::schema::Objects;
use crate::job::error::Result;
use crate::migration::{Change, IndexChange, Migration};
use crate::replica::epoch::site;

/// The indexes of `file` that belong to it, and that no schema file has.
pub(super) fn owned_indexes(file: &Migration) -> impl Iterator<Item = &IndexChange> {
    file.changes.iter().enumerate().filter_map(|(at, change)| match change {
        Change::Index(index) if file.owns_index(at) => Some(index),
        _ => None,
    })
}

/// Whether a rollback of `file` loses nothing, even after `close`.
pub(super) fn has_only_owned_indexes(file: &Migration) -> bool {
    owned_indexes(file).count() == file.changes.len()
}

/// The owned indexes of an order that every node of the Corrosion cluster needs.
fn list_needed_indexes(
    conn: &Connection,
    id: &str,
    wanted: &Wanted,
) -> Result<Vec<String>, DbError> {
    let file = wanted.migration(id).ok().filter(|_| wanted.end != Some(End::Remove));
    let mut names = Vec::new();
    for index in file.iter().flat_map(owned_indexes) {
        names.extend(is_agents_table(conn, &index.table)?.then(|| index.name.clone()));
    }
    Ok(names)
}

/// One of those that this node lacks.
pub(crate) fn find_missing_index(
    conn: &Connection,
    id: &str,
    wanted: &Wanted,
) -> Result<Option<String>, DbError> {
    for name in list_needed_indexes(conn, id, wanted)? {
        if !Objects::indexes(conn).named(&name).exists()? {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// Whether one of the `named` nodes mutes the columns of a rolling add, and none has begun to send them.
pub(crate) fn is_rolling(named: &[Report]) -> bool {
    let all = || named.iter().filter_map(|report| report.answer.as_ref()?.rolling.as_ref());
    all().any(|it| it.muted) && !all().any(|it| it.verified && !it.muted)
}

/// The reports of the nodes that `wanted` does not name, and that need an operator.
pub(super) fn filter_reports(all: &[Report], wanted: &Wanted) -> Vec<Report> {
    let is_outside = |report: &&Report| {
        // Every node follows a retirement that has begun.
        let has_failed = report.answer.as_ref().is_some_and(|answer| answer.failure.is_some());
        !wanted.nodes.contains(&report.node)
            && !wanted.dropped.contains(&report.node)
            && wanted.end != Some(End::Remove)
            && (report.phase == OUTSIDE || wanted.retire.is_some() && has_failed)
    };
    all.iter().filter(is_outside).cloned().collect()
}

fn is_stranger(member: &Member, named: &[Report]) -> bool {
    named.iter().all(|report| report.site != member.site)
}

/// The addresses of the agent's live members that are none of the `named` nodes.
pub(super) fn list_strangers(conn: &Connection, named: &[Report]) -> Result<Vec<String>, DbError> {
    let mut members = live_members(conn)?;
    members.retain(|member| is_stranger(member, named));
    Ok(members.into_iter().map(|member| member.address).collect())
}

/// The nodes that the order certainly needs and does not name, as far as the agent knows them. An
/// unknown site may also be that of a named node, which has not reported yet, or which has just been
/// restored and has reported its new one.
pub(super) fn list_unnamed(
    conn: &Connection,
    id: &str,
    wanted: &Wanted,
    named: &[Report],
) -> Result<Vec<String>> {
    let is_undecided = wanted.retire.is_some() && !named.iter().any(has_begun);
    let needs_all = wanted.end != Some(End::Remove) && (is_undecided || is_rolling(named));
    if !needs_all && list_needed_indexes(conn, id, wanted)?.is_empty() {
        return Ok(Vec::new());
    }

    let (members, own) = (live_members(conn)?, site(conn, id)?.0.unwrap_or_default());
    let has_more = members.len() >= wanted.nodes.len() + wanted.dropped.len();
    let have_all_reported = named.iter().all(|report| !report.site.is_empty());
    let is_gone = |it: &&Report| it.site != own && members.iter().all(|one| one.site != it.site);
    let last_gone = named.iter().filter(is_gone).map(|report| report.updated_at).max();
    let is_successor =
        |member: &Member| have_all_reported && last_gone.is_some_and(|at| member.joined_at > at);
    let certain =
        members.iter().filter(|it| is_stranger(it, named) && (has_more || is_successor(it)));
    let mut unnamed: Vec<String> = certain.map(|member| member.address.clone()).collect();
    if have_all_reported
        && named.iter().all(|report| report.site != own)
        && (needs_all || find_missing_index(conn, id, wanted)?.is_some())
    {
        unnamed.push("this node".to_owned());
    }
    Ok(unnamed)
}
