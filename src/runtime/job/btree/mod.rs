//! Builds and drops whole b-trees without a long lock. It knows the job, but none of its engines.
//!
//! ```text
//! table --scan, sort--> runs
//!       runs --merge buckets, pack--> holder     other threads; the writer appends in small transactions
//!       --triggers--> old values ---> holder     only if the application writes the table
//!       <----------compare----------> holder     in one snapshot; SQLite searches for a sample of the rows
//!                                     holder ---> index, by an edit of `sqlite_schema`
//! ```
//! A drop goes the other way: the b-tree becomes a [`holder`], whose pages are freed.
//!
//! # State (version 1)
//! `_dotfill_btrees(n, migration, name, digest, stage, loaded, has_nulls)` has one row for each holder, and exists only
//! while there is one. `name` is the index that is built, and `digest` covers its definition, its table's and the form of its log.
//! `stage` is `loading`, `loaded` or `dropping`. Only earlier releases use the column `loaded`: a
//! load continues after the last entry of the b-tree. `n` names the table `_dotfill_btree_<n>`, its
//! index `.._nulls`, the table `.._writes` and the triggers that fill it ([`write_log`]).

use crate::text::name::SqlName;

mod batch;
mod build;
mod compare;
mod connections;
mod definition;
mod entry;
mod existing;
mod feed;
mod free;
mod holder;
pub mod keyed;
mod late_nulls;
mod layout;
mod load;
mod locked;
mod merge;
pub mod order;
mod records;
mod remove;
mod runs;
mod sample;
pub mod schema;
mod sort;
#[cfg(test)]
mod tests;
pub mod twin;
mod value_guard;
mod write_log;

pub use batch::{Budget, transact};
pub(crate) use build::prefers_online;
pub use build::{build, build_recorded, takes_online_way};
pub use existing::{ExistingIndex, Judgement, are_sound, judge_existing};
pub use holder::{forget, is_building, is_recording_writes};
pub use locked::{estimate_statement, limit_statement, statement_seconds};
pub use remove::{
    LargeIndexes, abandon, drop_index, drop_table, drop_table_after, drop_tables, finish_drops,
    free_most_rows,
};
pub use value_guard::ValueGuard;

use rusqlite::Connection;

use super::options::SqlOptions;
use crate::db::DbError;

/// How b-trees are filled and freed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    Pages,
    /// With a clause that follows "because".
    Rows(&'static str),
}

impl Method {
    pub fn choose(conn: &Connection, options: &SqlOptions) -> Result<Self, DbError> {
        if options.no_pages {
            return Ok(Self::Rows("--no-pages asks for that"));
        }
        Ok(crate::pages::obstacle(conn)?.map_or(Self::Pages, Self::Rows))
    }

    pub fn name(self) -> &'static str {
        if self == Self::Pages { "pages" } else { "rows" }
    }

    pub fn reason(self) -> Option<&'static str> {
        match self {
            Self::Pages => None,
            Self::Rows(why) => Some(why),
        }
    }
}

/// An index to build.
#[derive(Debug, Clone)]
pub struct NewIndex {
    pub name: SqlName,
    pub table: SqlName,
    /// The whole `CREATE INDEX` statement, with that name and table.
    pub sql: String,
}

/// Who writes the table while its index is built.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Writers {
    Nobody,
    Application,
}
