//! Finds out on which source rows each row of a file's result depends. Runs nothing but DDL, on an empty database.
//!
//! A *source* is a table as it is before the file. An *object* is a table while the file runs, whatever its name. Its
//! rows are [`Part`]s, which each statement transforms. A statement that is not understood makes what it writes depend on
//! all rows that it can read, which is always right and only costs more.

mod alike;
mod assigned;
mod catalog;
mod change;
mod columns;
mod combining;
mod conflicts;
mod equalities;
mod foreign_keys;
mod insert;
mod join;
mod numbering;
mod order;
mod part;
mod reactions;
mod recursion;
mod reindex;
mod risks;
mod schema;
mod schema_guard;
mod scope;
mod search;
mod seek;
mod select;
mod sorting;
mod statement;
mod subquery;
#[cfg(test)]
mod tests;
mod value;
mod view;
mod volatile;
mod write;

use std::cell::OnceCell;
use std::collections::BTreeSet;

use rusqlite::Connection;
use sqlite3_parser::ast::{Cmd, CommonTableExpr, Expr, Stmt};
use sqlite3_parser::lexer::sql::Parser;
use sqlite3_parser::{Bump, FallibleIterator};
use typed_index_collections::TiVec;

pub(crate) use self::catalog::{Kind, Object, Source, Sources, TableShape};
pub(crate) use self::numbering::Numbering;
use self::part::Opaque;
pub(crate) use self::part::{Anchor, Key, Node, Part, Reach};
pub(crate) use self::risks::{Cause, Risk};
pub(crate) use self::scope::SAFE_TEXT;
pub(crate) use self::search::Search;
pub(crate) use self::statement::mentions;
pub(crate) use self::value::Column;
use crate::db::{DbError, Sql};
use crate::function::Remembered;
use crate::job::error::Result;
use crate::script::analyse::rehearse::Step;
use crate::script::cutover::index_types::{ObjectId, SourceId, StepId};
pub(crate) use crate::script::ledger::cutover::Sizes;

/// The most queries and triggers that are traced for one statement.
const EFFORT_MAX: u32 = 2000;

/// What must run or exist for the rows of an object to be right.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Use {
    Operation(usize),
    /// Names are in lower case.
    Trigger(String),
    View(String),
    /// The ids of [`Numbering`] with this number.
    Numbering(usize),
}

/// One statement as a private database runs it. A step of the file has any number of them.
#[derive(Clone, Debug)]
pub(crate) struct Operation {
    /// Its step, by its place among those that were traced.
    pub step: StepId,
    pub sql: String,
    pub role: Role,
}

impl Operation {
    /// The name of `object` and its rowid as SQL, if it inserts there.
    pub fn inserts_into(&self, object: ObjectId) -> Option<(&str, &str)> {
        let Role::Rows(rows) = &self.role else { return None };
        let (_, name, rowid) = rows.inserted.iter().find(|(other, ..)| *other == object)?;
        Some((name, rowid))
    }

    /// See [`RowAccess::nullable_ids`].
    pub fn nullable_ids(&self) -> &[(String, String)] {
        if let Role::Rows(rows) = &self.role { &rows.nullable_ids } else { &[] }
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Role {
    /// Creates or alters a table. `visits_rows` if it checks or rewrites them.
    Define {
        object: ObjectId,
        visits_rows: bool,
    },
    DropTable {
        object: ObjectId,
    },
    /// Creates the stand-in of a search index that exists.
    StandIn {
        object: ObjectId,
    },
    /// `is_on_source` if the statement would also run before the file.
    CreateIndex {
        object: ObjectId,
        name: String,
        is_unique: bool,
        is_on_source: bool,
    },
    DropIndex {
        object: ObjectId,
        name: String,
    },
    /// Creates a trigger or a view.
    Create(Use),
    /// Drops a trigger or a view.
    Drop,
    Rows(RowAccess),
}

/// A statement that reads or writes rows.
#[derive(Clone, Debug, Default)]
pub(crate) struct RowAccess {
    pub reads: BTreeSet<ObjectId>,
    pub writes: BTreeSet<ObjectId>,
    /// The columns that it reads, each by its object and its name in lower case.
    pub columns: BTreeSet<(ObjectId, String)>,
    /// The most rows of a source that it goes through.
    pub size: u64,
    /// The tables with `AUTOINCREMENT` into which it inserts.
    pub counters: Vec<Counter>,
    /// Whether the ids that it assigns may differ from one connection to another: by its query plan, or by a counter.
    pub ids_vary: bool,
    /// The tables, each with its rowid as SQL, for which it gives ids that may be NULL. `SQLite` would assign those.
    pub nullable_ids: Vec<(String, String)>,
    /// The objects with rowids into which it inserts, each with its name and its rowid as SQL.
    pub inserted: BTreeSet<(ObjectId, String, String)>,
    /// Why it depends on all rows that it can read, if it does.
    pub opaque: Option<&'static str>,
    /// Why it cannot run in a private database, if it cannot.
    pub obstacle: Option<String>,
}

/// A row of `sqlite_sequence` that an `INSERT` raises.
#[derive(Clone, Debug)]
pub(crate) struct Counter {
    pub object: ObjectId,
    /// The table's name at that statement.
    pub name: String,
    /// The source whose every rowid it inserts, if it does.
    pub source: Option<SourceId>,
    /// Whether it may take ids from the counter.
    pub assigns: bool,
}

/// What a file does to rows.
#[derive(Debug)]
pub(crate) struct Trace {
    pub sources: Sources,
    pub objects: TiVec<ObjectId, Object>,
    pub operations: Vec<Operation>,
    /// Operations whose values differ each time they run.
    pub volatile: BTreeSet<usize>,
    /// Operations whose random values or new ids other rows read: they can only run once for all rows.
    pub shared: BTreeSet<usize>,
    /// Operations whose only such values are defaults that no statement reads.
    pub unread: BTreeSet<usize>,
    pub numberings: Vec<Numbering>,
    pub risks: Vec<Risk>,
    /// The steps that the file rolls back, each with the objects that it uses if they are known.
    pub trials: Vec<(StepId, Option<BTreeSet<ObjectId>>)>,
    /// An empty database with the schema that the file leaves. Temporary tables are ordinary ones there.
    pub scratch: Connection,
}

/// Traces `steps`, which are to run on `live`. `scratch` is an empty database with its schema. Unless it `keeps_ids`, a
/// statement that reads many new ids depends on all rows.
pub(crate) fn trace(
    (live, scratch): (&Connection, Connection),
    steps: &[Step],
    functions: &Remembered,
    sizes: &mut Sizes,
    keeps_ids: bool,
) -> Result<Trace> {
    let arena = Bump::new();
    let sql = "SELECT lower(name), narg, type <> 's', flags & 0x800 FROM pragma_function_list";
    let mut tracer = Tracer {
        functions: scratch.all("list functions", sql, [], |row| row.try_into())?,
        volatile_calls: Vec::new(),
        guards: schema_guard::SchemaGuards::new(live, &scratch, steps)?,
        arena: &arena,
        live,
        later: steps,
        last_rowid_reader: OnceCell::new(),
        scratch,
        sizes,
        sources: TiVec::new(),
        objects: TiVec::new(),
        operations: Vec::new(),
        volatile: BTreeSet::new(),
        shared: BTreeSet::new(),
        unread: BTreeSet::new(),
        numberings: Vec::new(),
        risks: Vec::new(),
        keeps_ids,
        orphaned: BTreeSet::new(),
        failure: None,
        statement: statement::Current::default(),
        used: BTreeSet::new(),
        defined: Vec::new(),
        depth: 0,
        unresolved: Vec::new(),
        sought: BTreeSet::new(),
    };
    let mut trials = Vec::new();
    for (at, step) in StepId::enumerate(steps) {
        tracer.later = &steps[at.index() + 1..];
        if let Some(trial) = &step.trial {
            trials.push((
                at,
                trial.tables.as_ref().map(|names| tracer.objects_of(names)).transpose()?,
            ));
            continue;
        }
        tracer.step(steps, at, functions)?;
    }
    tracer.link_deferred_keys(steps)?;
    let Tracer {
        sources,
        objects,
        operations,
        volatile,
        shared,
        unread,
        numberings,
        risks,
        scratch,
        ..
    } = tracer;
    Ok(Trace {
        sources,
        objects,
        operations,
        volatile,
        shared,
        unread,
        numberings,
        risks,
        trials,
        scratch,
    })
}

struct Tracer<'a> {
    arena: &'a Bump,
    live: &'a Connection,
    /// The steps after the one that is being traced.
    later: &'a [Step],
    /// The last step that names a rowid.
    last_rowid_reader: OnceCell<Option<StepId>>,
    scratch: Connection,
    sizes: &'a mut Sizes,
    /// Name, number of arguments, whether it is an aggregate, and whether it is deterministic.
    functions: Vec<(String, i64, bool, bool)>,
    /// The user's functions whose answers to this statement are not remembered.
    volatile_calls: Vec<String>,
    sources: Sources,
    objects: TiVec<ObjectId, Object>,
    operations: Vec<Operation>,
    volatile: BTreeSet<usize>,
    shared: BTreeSet<usize>,
    unread: BTreeSet<usize>,
    numberings: Vec<Numbering>,
    risks: Vec<Risk>,
    keeps_ids: bool,
    /// A parent, its child, and an operation that may leave rows of the child without their parent.
    orphaned: BTreeSet<(ObjectId, ObjectId, usize)>,
    /// An error of the database, behind an [`Opaque`].
    failure: Option<DbError>,
    statement: statement::Current,
    /// What the rows need that are being traced.
    used: BTreeSet<Use>,
    /// The common table expressions in scope, for each `WITH`.
    defined: Vec<&'a [CommonTableExpr<'a>]>,
    depth: usize,
    /// The names that were found in no scope.
    unresolved: Vec<&'a Expr<'a>>,
    /// The sources of which a query has read only one end: see [`seek`].
    sought: BTreeSet<SourceId>,
    guards: Option<schema_guard::SchemaGuards>,
}

impl<'a> Tracer<'a> {
    fn parse(&self, sql: &str) -> Result<&'a Stmt<'a>, Opaque> {
        let arena = self.arena;
        match Parser::new(arena, arena.alloc_str(sql).as_bytes()).next() {
            Ok(Some(Cmd::Stmt(statement))) => Ok(arena.alloc(statement)),
            _ => Err(Opaque("its syntax is not understood")),
        }
    }

    /// Passes an error of the database through code that only knows [`Opaque`].
    fn checked<T>(&mut self, result: Result<T, DbError>) -> Result<T, Opaque> {
        result.map_err(|error| {
            self.failure = Some(error);
            Opaque("the schema cannot be read")
        })
    }

    fn definition(&mut self, kind: &str, name: &str) -> Result<Option<String>, Opaque> {
        let found = crate::db::definition(&self.scratch, kind, name);
        self.checked(found)
    }

    fn spend(&mut self) -> Result<(), Opaque> {
        self.statement.effort += 1;
        if self.statement.effort > EFFORT_MAX { Err(Opaque("it is too complex")) } else { Ok(()) }
    }

    fn is_aggregate(&self, name: &str, arguments: usize) -> bool {
        let named = || self.functions.iter().filter(|(other, ..)| other.eq_ignore_ascii_case(name));
        let exact = named().find(|(_, count, ..)| usize::try_from(*count) == Ok(arguments));
        exact.or_else(|| named().find(|(_, count, ..)| *count < 0)).is_some_and(|one| one.2)
    }

    /// The most rows of a source that `parts` read.
    fn size(&self, parts: &[Part]) -> u64 {
        let nodes = parts.iter().flat_map(|part| &part.nodes);
        nodes.map(|node| self.sources[node.source].rows).max().unwrap_or(0)
    }
}
