//! Sets of releases up to 2026-12.6, whose views show the adds of every life.
//!
//! Commands that only read keep that rule. The first job replaces the view, and in the same transaction gives the adds of
//! recreated objects the present life, so each set keeps its elements and its dots. It publishes those marks afterwards.

use rusqlite::Connection;

use super::SetTarget;
use super::lives::mark_sql;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::keys::same;
use crate::db::quote::ident;
use crate::db::{DbError, Sql, definition};
use crate::derived::kind::Kind;
use crate::job::lasting::{LIFE, SetNames, VIEW_MARKER};

/// Whether an earlier release created this view. The triggers tell if a schema tool has dropped the marker.
pub(crate) fn is_earlier_view(conn: &Connection, view: &str) -> Result<bool, DbError> {
    let lacks = |suffix| {
        definition(conn, "trigger", &SetNames::of(view).trigger(suffix)).map(|sql| sql.is_none())
    };
    Ok(definition(conn, "view", view)?.is_some_and(|sql| !sql.contains(VIEW_MARKER))
        && lacks("collides")?
        && lacks("gone")?)
}

impl SetTarget {
    /// Gives the unmarked adds of recreated objects the present life. The caller holds a write transaction.
    ///
    /// An application's removed add may be of a former life, and would supersede the list's. A removed derived add is
    /// marked, or its element would be derived again with another dot.
    pub(crate) fn mark_earlier_adds(&self, conn: &Connection) -> Result<(), DbError> {
        self.keep_listed_elements(conn)?;
        if !self.is_replicated() {
            return Ok(());
        }
        let lives = self.lives();
        let sql = format!(
            "INSERT OR IGNORE INTO {} (dot) SELECT {} FROM ({}) AS o CROSS JOIN {} AS a ON {} \
             WHERE NOT {} AND NOT ({} AND {})",
            ident(&self.removes),
            mark_sql("a.dot", &format!("o.{LIFE}")),
            lives.recreated_sql("true"),
            ident(&self.adds),
            same(&self.keys_of("a"), &self.keys_of("+o")),
            lives.is_marked("a"),
            lives.is_in_removes("a.dot"),
            lives.has_record()
        );
        conn.run("upgrade the sets of recreated objects", &sql, []).map(drop)
    }

    /// Earlier releases let a list bring back an element that the application had added and removed. The removed add gets
    /// life 0, so that it does not supersede the one that is shown.
    fn keep_listed_elements(&self, conn: &Connection) -> Result<(), DbError> {
        let (lives, adds, removes) = (self.lives(), ident(&self.adds), ident(&self.removes));
        let (candidates, is_derived) = if self.is_replicated() {
            (CrTable::named(&self.adds).pks, format!("NOT {}", lives.has_record()))
        } else {
            (adds.clone(), "true".to_owned())
        };
        let sql = format!(
            "INSERT OR IGNORE INTO {removes} (dot) SELECT {} FROM {candidates} AS b \
             WHERE b.dot IN (SELECT dot FROM {removes}) AND EXISTS (SELECT 1 FROM {adds} AS a \
             WHERE {} AND a.element = +b.element AND NOT {} AND {is_derived})",
            mark_sql("b.dot", "0"),
            same(&self.keys_of("a"), &self.keys_of("+b")),
            lives.is_in_removes("a.dot")
        );
        conn.run("upgrade the elements that a list has added again", &sql, []).map(drop)
    }
}
