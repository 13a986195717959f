//! Asks `SQLite` which functions depend on their arguments alone.

use std::cell::RefCell;
use std::collections::HashMap;

use rusqlite::Connection;

use crate::analyse::rehearse::Step;
use crate::connection::Equipment;
use crate::db::explain::bytecode;
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing, Sql};
use crate::text::name::SqlName;

/// A deterministic function, for one number of arguments.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scalar {
    /// Whether it heeds the collation of its arguments, as `max(a, b)` does.
    pub compares: bool,
    /// Whether it can tell JSON that a call has just returned from the same text in a column.
    pub reads_subtypes: bool,
    /// Whether one of the user's extensions has taken the place of the built-in function.
    pub is_replaced: bool,
}

/// The functions that every connection of a run has.
#[derive(Debug)]
pub struct Scalars {
    /// An empty database. Unlike a copy of the schema, it has no stand-ins for the application's functions.
    pub conn: Connection,
    replaced: Vec<SqlName>,
    /// Whether the file calls functions that run in workers. One of those may serve `REGEXP`.
    has_workers: bool,
    answers: RefCell<HashMap<(String, usize), Option<Scalar>>>,
}

impl Scalars {
    pub fn new(equipment: &Equipment, steps: &[Step]) -> Result<Self, DbError> {
        let conn = db::open_private(":memory:").doing("open a database in memory")?;
        equipment.equip(&conn)?;
        Ok(Self {
            conn,
            replaced: equipment
                .functions
                .replaced_functions()
                .iter()
                .cloned()
                .map(SqlName::from)
                .collect(),
            has_workers: steps.iter().any(|step| step.calls_functions),
            answers: RefCell::default(),
        })
    }

    /// The function with this lower-case `name`, if it is deterministic.
    pub(crate) fn find(&self, name: &str, arguments: usize) -> Option<Scalar> {
        // A seeded value belongs to one statement: see `seed.rs`.
        if name.starts_with("_dotfill_random") || name == "regexp" && self.has_workers {
            return None;
        }
        let mut answers = self.answers.borrow_mut();
        *answers.entry((name.to_owned(), arguments)).or_insert_with(|| self.ask(name, arguments))
    }

    fn ask(&self, name: &str, arguments: usize) -> Option<Scalar> {
        const SUBTYPE: &str =
            "SELECT 1 FROM pragma_function_list WHERE name = ?1 AND flags & 0x100000";
        let call = format!("{}({})", ident(name), vec!["a"; arguments].join(", "));
        // SQLite compiles a generated column only if each of its calls is scalar and deterministic.
        self.conn.prepare(&format!("CREATE TEMP TABLE t (a, b AS ({call}))")).ok()?;
        let program = bytecode(&self.conn, &format!("SELECT {call} FROM (SELECT ?1 AS a)")).ok()?;
        Some(Scalar {
            compares: program.iter().any(|instruction| instruction.opcode == "CollSeq"),
            reads_subtypes: self.conn.has("list functions", SUBTYPE, [name]).ok()?,
            is_replaced: self.replaced.iter().any(|other| other == name),
        })
    }
}
