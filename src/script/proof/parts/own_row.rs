//! Decides from their bytecode whether triggers use only the row that has fired them.
//!
//! They do if each search of a split table is for a rowid that the caller passes, each write updates
//! the row that such a search has found, and every caller passes the rowid of its own row there.
//! A trigger has registers of its own, so it carries nothing from row to row.

use std::collections::BTreeSet;

use rusqlite::Connection;

use super::program::{OPENS_TREE, Op, Program, Tree, TreeKey};
use super::row_wise::check_cost;
use super::{Checked, require};
use crate::db::{DbError, Sql};
use crate::migration::script::ParsedSql;
use crate::proof::WHAT;
use crate::proof::usage::TableId;
use crate::text::clauses::{Body, Filter};
use crate::text::trigger::{CreateTrigger, Event};

const USES_OTHER_ROWS: &str = "fires a trigger that uses other rows than its own";

/// Checks the `triggers` of a statement that updates `target`. Returns the places among the values
/// of a call at which the statement must pass the rowid of its row.
pub(super) fn check(triggers: &[Program<'_>], target: TableId) -> Checked<BTreeSet<i64>> {
    let mut places = BTreeSet::new();
    for program in triggers {
        check_cost(program, 0)?;
        for (at, op) in program.ops.iter().enumerate() {
            let is_allowed = match (op.name, op.tree) {
                (_, None | Some(Tree::Private | Tree::Shared { .. })) => true,
                _ if (op.split_table(), op.key) != (Some(target), TreeKey::Rowid) => false,
                ("Column" | "Rowid", _) => true,
                ("SeekRowid", _) => {
                    find_passed_key(program, at).map(|place| places.insert(place)).is_some()
                }
                ("NotExists" | "Insert", _) => holds_found_rowid(program, op.operands[2]),
                // An UPDATE may delete its row before it stores it again.
                ("Delete", _) => program.ops[at..]
                    .iter()
                    .any(|later| (later.name, later.effect.cursor) == ("Insert", op.effect.cursor)),
                _ => op.is_any(OPENS_TREE),
            };
            require(is_allowed, USES_OTHER_ROWS)?;
        }
    }

    // The bytecode does not say which trigger a call fires, so each call must suit all of them.
    let passes_rowids = |program: &Program<'_>| {
        program.ops.iter().filter(|op| op.name == "Program").all(|call| {
            places.iter().all(|place| holds_found_rowid(program, call.operands[0] + place))
        })
    };
    require(triggers.iter().all(passes_rowids), USES_OTHER_ROWS).map(|()| places)
}

/// The place of the passed value for which the instruction at `at` searches.
fn find_passed_key(program: &Program<'_>, at: usize) -> Option<i64> {
    let [passed, search] = program.ops[..=at].last_chunk()?;
    let is_direct = passed.name == "Param"
        && passed.operands[1] == search.operands[2]
        && !program.is_entered(&(at..=at));
    is_direct.then_some(passed.operands[0])
}

/// Whether `register` only ever gets the rowid of a row of the split table, directly or as a copy, or NULL.
fn holds_found_rowid(program: &Program<'_>, register: i64) -> bool {
    let find_only_writer = |register: i64| {
        let writes = |op: &&Op<'_>| {
            op.name != "Null" && op.effect.writes.contains(&register)
                || op.effect.accumulates == Some(register)
        };
        let mut writers = program.ops.iter().filter(writes);
        writers.next().filter(|_| writers.next().is_none())
    };
    let writer = match find_only_writer(register) {
        Some(copy) if copy.name == "Copy" && copy.effect.reads.len() == 1 => {
            find_only_writer(copy.operands[0])
        }
        other => other,
    };
    writer.is_some_and(|op| op.name == "Rowid" && op.split_table().is_some())
}

/// The definition of a trigger whose updates also name the rowid wherever they find their own row
/// by a unique column, since a part has no index for that. A statement in parts changes no key.
pub(super) fn search_by_rowid(conn: &Connection, definition: &str) -> Result<String, DbError> {
    let trigger = CreateTrigger::parse(definition);
    let Some(trigger) = trigger.filter(|one| matches!(one.event, Event::Update(_))) else {
        return Ok(definition.to_owned());
    };
    // The index of a constraint lasts as long as its table. Another collation could match several rows.
    // Only a table without rowids is also an index.
    let sql = "SELECT min(c.name) FROM main.sqlite_schema AS t, pragma_index_list(t.name, 'main') AS i, \
               pragma_index_info(i.name, 'main') AS c \
               WHERE t.type = 'table' AND t.name = ?1 COLLATE NOCASE AND t.sql NOT LIKE '%collate%' \
               AND NOT EXISTS (SELECT 1 FROM pragma_index_info(t.name, 'main')) \
               AND i.origin <> 'c' GROUP BY i.name HAVING count(*) = 1";
    let keys: Vec<String> = conn.all(WHAT, sql, [&trigger.table], |row| row.get(0))?;

    let mut rewritten = definition.to_owned();
    for update in trigger.writes_to(&trigger.table) {
        if let Body::Update {
            from: None, filter: Filter { condition: Some(condition), .. }, ..
        } = &update.clauses().body
            && keys.iter().any(|key| requires_own_value(&ParsedSql::new(condition), key))
            && let Some(head) = update.strip_suffix(condition.as_str())
            && rewritten.matches(update.as_str()).count() == 1
        {
            let narrowed = format!("{head} rowid = NEW.rowid AND {condition}");
            rewritten = rewritten.replace(update.as_str(), &narrowed);
        }
    }
    Ok(rewritten)
}

/// Whether `condition` is `column = NEW.column` or the same with `OLD`, alone or before an `AND`.
fn requires_own_value(condition: &ParsedSql, column: &str) -> bool {
    let tokens = condition.tokens();
    let end = tokens.find(tokens.all(), "and").unwrap_or(tokens.all().end);
    let Some(sign) = (0..end).find(|at| tokens.is_any(*at, "= ==")) else { return false };
    let sides = [0..sign, sign + 1..end];
    let is_passed = |side: &std::ops::Range<usize>| tokens.is_any(side.start, "new old");
    sides.iter().all(|side| {
        tokens.column_name(side).is_some_and(|name| name == column)
            && (side.len() == 1 || side.len() == 3 && tokens.is(side.start + 1, "."))
    }) && sides.iter().any(|side| is_passed(side) && side.len() == 3)
        && sides.iter().any(|side| {
            let qualifier = tokens.name(side.start).to_ascii_lowercase();
            side.len() == 1 || !["new", "old"].contains(&qualifier.as_str())
        })
        && !tokens.outer(tokens.all()).any(|at| tokens.is(at, "or"))
}
