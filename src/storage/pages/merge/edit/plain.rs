//! Decides whether a statement would do nothing but store its record. Only then may an edit take its place.
//!
//! Its bytecode must consist of known instructions. A trigger, a check, a foreign key or a further index adds others.

use rusqlite::Connection;

use super::obstacle::Obstacle;
use crate::db::explain::{Instruction, bytecode};
use crate::db::quote::{ident, list};
use crate::db::record::stored_columns;
use crate::db::schema::Object;
use crate::db::{self, Column, DbError, Doing, KeyKind, Sql, Table};

pub(super) const WHAT: &str = "find out whether pages can be edited";
pub(super) const DOES_MORE: Obstacle =
    Obstacle::Other("SQLite does more for it than to store each row");

/// Instructions that only find a row, move values, and store a record.
const PLAIN: &str = "Init Goto Transaction TableLock Noop Halt HaltIfNull OpenWrite Close Variable \
    Null SoftNull IsNull Integer Int64 Real String8 Copy SCopy IntCopy Column Rowid RealAffinity \
    Affinity TypeCheck MakeRecord SeekRowid NotExists SeekGE IdxGT NotFound NoConflict \
    FinishSeek Insert IdxInsert IdxDelete Delete";
/// Instructions that only compute a value, as for a virtual column. Only a call of a function can fail.
const COMPUTING: &str = "PureFunc Cast Concat Add Subtract Multiply Divide Remainder BitAnd BitOr \
    BitNot ShiftLeft ShiftRight Not And Or Eq Ne Lt Le Gt Ge If IfNot NotNull IsTrue ZeroOrNull \
    CollSeq Blob AddImm Once BeginSubrtn Return OpenEphemeral Found NullRow Rewind";
/// Functions that have a result for all arguments.
const TOTAL_FUNCTIONS: &str = "lower upper length octet_length substr substring trim ltrim rtrim \
    instr replace round sign typeof hex quote unicode nullif min max json_valid";

/// The result codes with which a plain statement may end: success, and a violated primary key.
const PLAIN_HALTS: [i64; 2] = [0, 1555];
const VIOLATED_CHECK: i64 = 275;

/// The part of the schema that prevents edits of these `columns`, if any. Triggers and foreign keys count only if they
/// are enabled on `conn`.
pub fn find_obstacle_to_update(
    conn: &Connection,
    table: &Table,
    columns: &[String],
) -> Result<Option<Obstacle>, DbError> {
    if let Some(obstacle) = find_obstacle_in_table(conn, table)? {
        return Ok(Some(obstacle));
    }
    if columns.iter().any(|name| table.column(name).is_none_or(|column| column.key_position > 0)) {
        return Ok(Some(Obstacle::Other("it sets the table's key")));
    }
    let sql = format!(
        "UPDATE main.{} SET {} WHERE ({}) = ({})",
        table.sql(),
        list(columns.iter().map(|name| format!("{} = ?", ident(name)))),
        table.scan.columns(),
        list(table.scan.terms.iter().map(|_| "?".to_owned())),
    );
    let root = Object::existing(conn, &table.name)?.root();
    if let Some(obstacle) = find_obstacle_in_statement(conn, table, &sql, &[root])? {
        return Ok(Some(obstacle));
    }
    let is_set = |base: &String| columns.iter().any(|name| name.eq_ignore_ascii_case(base));
    for column in table.columns.iter().filter(|column| column.generated) {
        let bases = table.with_bases(&[column.name.to_string()]);
        if bases.iter().any(is_set) && !accepts_any_value(conn, table, column)? {
            return Ok(Some(Obstacle::Generated(column.name.to_string())));
        }
    }
    Ok(None)
}

/// The property of `table` that prevents all edits of its records, if any.
pub(super) fn find_obstacle_in_table(
    conn: &Connection,
    table: &Table,
) -> Result<Option<Obstacle>, DbError> {
    let has_plain_order = table.key_kind != KeyKind::WithoutRowid
        || table.key.iter().all(|key| key.collation == "BINARY")
            && table.scan.terms.iter().all(|term| !term.descending);
    if !has_plain_order {
        return Ok(Some(Obstacle::Other(
            "the key of this WITHOUT ROWID table descends or has a collation",
        )));
    }
    if conn.setting::<String>("encoding")? != "UTF-8" {
        return Ok(Some(Obstacle::Other("the database is in UTF-16")));
    }
    let stored = stored_columns(conn, table)?;
    let computed = table
        .columns
        .iter()
        .find(|column| column.generated && stored.iter().any(|name| name == column.name));
    Ok(computed.map(|column| Obstacle::Generated(column.name.to_string())))
}

/// Returns `None` if `sql` only stores records of `table`, in exactly the trees with these `roots`.
pub(super) fn find_obstacle_in_statement(
    conn: &Connection,
    table: &Table,
    sql: &str,
    roots: &[u32],
) -> Result<Option<Obstacle>, DbError> {
    let program = match bytecode(conn, sql) {
        Err(error) if db::is_statement_error(&error) => {
            let clause = "it needs a function or a collation that only the application has";
            return Ok(Some(Obstacle::Other(clause)));
        }
        program => program.doing(WHAT)?,
    };
    let computes = table.columns.iter().any(|column| column.generated);
    let is_known = |instruction: &Instruction| {
        (is_among(PLAIN, &instruction.opcode)
            || computes && is_among(COMPUTING, &instruction.opcode))
            && (instruction.opcode != "Halt" || PLAIN_HALTS.contains(&instruction.p1))
    };
    let opened = program.iter().filter(|instruction| instruction.opcode == "OpenWrite");
    let mut opened: Vec<i64> = opened.map(|instruction| instruction.p2).collect();
    let mut roots: Vec<i64> = roots.iter().copied().map(i64::from).collect();
    opened.sort_unstable();
    roots.sort_unstable();
    if opened == roots && program.iter().all(is_known) {
        return Ok(None);
    }

    // The rest of this function only finds the reason to report. A statement with a trigger or a foreign key opens all
    // indexes.
    let has =
        |opcodes: &str| program.iter().any(|instruction| is_among(opcodes, &instruction.opcode));
    let is_written = |root: i64| {
        let mut opens = program
            .iter()
            .filter(|instruction| instruction.opcode == "OpenWrite" && instruction.p2 == root);
        opens.any(|open| {
            program
                .iter()
                .any(|instruction| instruction.opcode == "IdxInsert" && instruction.p1 == open.p1)
        })
    };
    let index = Object::of_table(conn, &table.name)?.into_iter().find(|object| {
        let root = i64::from(object.root());
        !roots.contains(&root) && is_written(root)
    });
    Ok(Some(match index {
        _ if has("FkCounter FkIfZero FkCheck") => Obstacle::ForeignKey,
        _ if has("Program") => Obstacle::Trigger,
        Some(index) => Obstacle::Index(index.name.into()),
        None if has("OpenRead") => Obstacle::ForeignKey,
        None if program.iter().any(|instruction| {
            instruction.opcode == "Halt" && instruction.p1 == VIOLATED_CHECK
        }) =>
        {
            Obstacle::Check
        }
        None => DOES_MORE,
    }))
}

/// Whether `SQLite` can compute a virtual `column`, and admits the result, whatever the columns that it reads hold.
fn accepts_any_value(conn: &Connection, table: &Table, column: &Column) -> Result<bool, DbError> {
    let sql = format!("SELECT {} FROM main.{} NOT INDEXED", ident(&column.name), table.sql());
    let program = bytecode(conn, &sql).doing(WHAT)?;
    let mut calls = program.iter().filter(|instruction| instruction.opcode == "PureFunc");
    let is_total = |call: &Instruction| {
        call.p4.split_once('(').is_some_and(|(name, _)| is_among(TOTAL_FUNCTIONS, name))
    };
    Ok(!column.not_null && !table.strict && calls.all(is_total))
}

fn is_among(words: &str, word: &str) -> bool {
    words.split_whitespace().any(|listed_word| listed_word == word)
}
