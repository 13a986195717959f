//! Finds out on which source rows each row of a file's result depends. Runs nothing but DDL, on an empty database.
//!
//! A *source* is a table as it is before the file. An *object* is a table while the file runs, whatever its name. Its
//! rows are [`Part`]s, which each statement transforms. A statement that is not understood makes what it writes depend on
//! all rows that it can read, which is always right and only costs more.
//!
//! | module | job |
//! |---|---|
//! | [`mod@file`] | goes through the steps, replays changes of the schema, and falls back to all rows |
//! | [`mod@write`] | traces `INSERT`, `UPDATE` and `DELETE`, with their triggers and foreign keys |
//! | [`query`] | traces `SELECT`, joins and subqueries |
//! | [`ids`], [`search`], [`volatile`] and [`seed`], [`risks`] | assigned ids, FTS5, random values, and the ways to fail |
//! | [`context`] | the tables, the functions, and the state of one statement |
//! | [`model`], [`syntax`] | parts, values and operations; questions about a syntax tree |
//!
//! `file` calls `write`, which calls `query`. No module further down calls any of these three.

mod call_rows;
mod context;
mod error;
pub mod facts;
mod file;
mod ids;
pub mod index_types;
mod model;
mod query;
mod risks;
mod search;
mod seed;
mod syntax;
#[cfg(test)]
mod tests;
mod volatile;
mod write;

use std::collections::BTreeSet;

use rusqlite::Connection;
use typed_index_collections::TiVec;

pub use self::file::trace;
pub use self::ids::{IdPolicy, Numbering};
pub use self::model::{Anchor, Leading, OrderTerm, Reach, RowAccess, TableShape, Use};
pub use self::model::{
    Column, Counter, Key, Kind, Node, Object, Operation, Part, Role, Source, Sources,
};
pub use self::model::{Probe, Scalars, numeric_sql};
pub use self::risks::{Cause, Risk};
pub use self::search::why_not_copied;
pub use self::search::{Mirror, Search};
pub use self::seed::Seed;
use crate::lineage::index_types::{ObjectId, StepId};

pub use crate::lineage::facts::{DriverChoice, Facts};

/// The choices with which a file is traced.
#[derive(Default)]
pub struct TraceOptions {
    pub ids: IdPolicy,
    pub seed: Option<Seed>,
    /// Whether existing search indexes are computed from their tables.
    pub refills: bool,
}

/// What a file does to rows.
#[derive(Debug)]
pub struct Trace {
    pub sources: Sources,
    pub objects: TiVec<ObjectId, Object>,
    pub operations: Vec<Operation>,
    /// Operations whose values differ each time they run.
    pub volatile: BTreeSet<usize>,
    /// Operations whose random values or new ids other rows read: they can only run once for all rows.
    pub shared: BTreeSet<usize>,
    /// Operations whose only such values are defaults that no statement reads.
    pub unread: BTreeSet<usize>,
    /// The choices that would give a join another driving table.
    pub other_drivers: Vec<DriverChoice>,
    pub numberings: Vec<Numbering>,
    pub risks: Vec<Risk>,
    pub probes: Vec<Probe>,
    /// The steps that the file rolls back, each with the objects that it uses if they are known.
    pub trials: Vec<(StepId, Option<BTreeSet<ObjectId>>)>,
    /// An empty database with the schema that the file leaves. Temporary tables are ordinary ones there.
    pub scratch: Connection,
}
