//! Checks that dotfill's own tables and triggers exist as they were created, and restores them.
//!
//! An application that changes a table by building a new one takes our triggers with the old one, and
//! one that renames a table or a column has `SQLite` rewrite them. So each statement is compared with
//! what the schema holds under its name, word for word. What an earlier release created is judged by
//! [`Earlier`].

use rusqlite::Connection;

use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{DbError, Doing, definition};
use crate::job::earlier::triggers::{Earlier, with_keyed_notes};

/// The statements of `schema` whose object is not there, or is another one, each with its name.
pub fn lost<'s>(conn: &Connection, schema: &'s str) -> Result<Vec<(&'s str, &'s str)>, DbError> {
    let mut lost = Vec::new();
    for statement in statements(schema) {
        if !statement.stands(conn)? && !statement.has_keyed_form(conn)? {
            let earlier = Earlier::find(conn, schema)?;
            if !earlier.map_or(Ok(false), |earlier| earlier.covers(conn, statement))? {
                lost.push((statement.name, statement.sql));
            }
        }
    }
    Ok(lost)
}

/// Makes what [`lost`] would name, in place of what has its name. The caller holds a write
/// transaction.
pub fn put_back(conn: &Connection, schema: &str) -> Result<(), DbError> {
    let is_earlier = Earlier::find(conn, schema)?.is_some();
    for statement @ Statement { kind, name, sql } in statements(schema) {
        // One at a time: a table that is dropped takes its indexes along.
        if statement.stands(conn)? {
            continue;
        }
        if !((is_earlier || statement.has_keyed_form(conn)?) && Earlier::convert(conn, statement)?)
        {
            let drop = format!("DROP {kind} IF EXISTS {};\n{sql};", ident(name));
            conn.execute_batch(&drop).doing(format!("make {name} again"))?;
        }
    }
    Ok(())
}

/// The tables and views that all migrations share, without their prefix; those of earlier releases too.
const SHARED: &str = "application applied btrees changes events fleet history indexes lease merging meta \
    migrations missing modes operations orphaned outcomes packed_indexed_rowids packed_left \
    packed_rowids packed_undo quarantine rebuilds runner samples scripts self sets settings shipped \
    stood upgrading";

/// The tables that are named `_dotfill_KIND_N` or `_dotfill_KIND_N_M`.
const NUMBERED: &str = "answers changed cohort dirty disagree ended former frontier ignored indexed_rowids left listed \
    mapped marks missed notes oldwrite parents pending pins redirect refused reship retired rollback_notes rowids shadow \
    staged touched undo excohort user witness";

/// The tables and triggers whose names begin with `_dotfill_KIND_N`.
const FAMILIES: [&str; 6] = ["back", "btree", "cut", "fill", "rebuild", "watch"];

/// Whether dotfill gives this name to a table, view or trigger that it may drop. The prefix alone does not say so: a
/// user may have called a copy `_dotfill_backup`. A new kind of table must be added to these lists.
pub(crate) fn is_own(name: &str) -> bool {
    let Some(name) = name.strip_prefix("_dotfill_") else { return false };
    let Some(number) = name.find(|c: char| c.is_ascii_digit()) else {
        return SHARED.split_whitespace().any(|own| own == name);
    };
    let (kind, rest) = name.split_at(number);
    let has_only_numbers = rest.bytes().all(|c| c == b'_' || c.is_ascii_digit());
    match kind.strip_suffix('_') {
        Some(kind) if FAMILIES.contains(&kind) => true,
        Some(kind) => has_only_numbers && NUMBERED.split_whitespace().any(|own| own == kind),
        None => false,
    }
}

/// As [`is_own`], for an object of any `kind`. Only triggers begin with the number of their change.
pub(crate) fn is_own_object(kind: &str, name: &str) -> bool {
    is_own(name) || kind == "trigger" && is_of_change(name)
}

fn is_of_change(trigger: &str) -> bool {
    trigger
        .strip_prefix("_dotfill_")
        .is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit()))
}

/// The triggers of migrations that name a table of ours, or a clock table, that is gone: every write that fires them fails.
pub fn broken(conn: &Connection) -> Result<Vec<String>, DbError> {
    let own = |kinds: &[&str]| Objects::of(conn).kinds(kinds).prefixed("_dotfill_");
    let tables = own(&["table", "index", "view"]).names()?;
    let is_gone = |word: &str| is_own(word) && !tables.iter().any(|name| name == word);
    let mut triggers = own(&["trigger"]).named_definitions()?;
    let clocks = Objects::of(conn).kinds(&["table"]).matching("*__crsql_clock").names()?;
    triggers.retain(|(name, sql)| {
        let mut words = sql.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        // Those that stay of a closed epoch are the operator's.
        (is_own_object("trigger", name) && words.any(|word| word != name && is_gone(word)))
            || (is_of_change(name) && lacks_clock(sql, &clocks))
    });
    Ok(triggers.into_iter().map(|(name, _)| name).collect())
}

/// Whether a trigger names a clock table that `crsql_as_table` has dropped.
fn lacks_clock(sql: &str, clocks: &[String]) -> bool {
    let sql = sql.to_ascii_lowercase();
    sql.match_indices("__crsql_clock\"").any(|(at, suffix)| {
        let start = &sql[..at + suffix.len()];
        !clocks.iter().any(|clock| start.ends_with(&ident(clock).to_ascii_lowercase()))
    })
}

/// What creates one object.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Statement<'s> {
    /// `TABLE`, `INDEX` or `TRIGGER`.
    pub kind: &'s str,
    pub name: &'s str,
    pub sql: &'s str,
}

impl Statement<'_> {
    fn has_keyed_form(&self, conn: &Connection) -> Result<bool, DbError> {
        let Some(keyed) = with_keyed_notes(self.sql) else { return Ok(false) };
        Ok(definition(conn, self.kind, self.name)? == Some(keyed))
    }

    fn stands(&self, conn: &Connection) -> Result<bool, DbError> {
        let found = definition(conn, self.kind, self.name)?;
        Ok(found.is_some_and(|found| found == self.sql.replacen(IF_ABSENT, "", 1)))
    }
}

/// What `SQLite` leaves out of the text that it keeps.
const IF_ABSENT: &str = "IF NOT EXISTS ";

/// The statements of a schema of ours: each begins a line.
pub(crate) fn statements(schema: &str) -> impl Iterator<Item = Statement<'_>> {
    let ends = schema.match_indices(";\nCREATE ").map(|(at, _)| at);
    let end = schema.trim_end().trim_end_matches(';').len();
    let mut start = 0;
    ends.chain(std::iter::once(end)).filter_map(move |end| {
        let sql = schema.get(start..end)?;
        start = end + 2;
        let (kind, rest) = sql.strip_prefix("CREATE ")?.split_once(' ')?;
        let rest = rest.strip_prefix(IF_ABSENT).unwrap_or(rest);
        let name = rest.split_whitespace().next()?.trim_matches('"');
        Some(Statement { kind, name, sql })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCHEMA: &str = "CREATE TABLE a (x);\nCREATE INDEX b ON a (x);\nCREATE TABLE IF NOT EXISTS \
        d (y);\nCREATE TRIGGER \"c\" AFTER INSERT ON t BEGIN\n  INSERT INTO a VALUES (1);\nEND;\n";

    fn names(conn: &Connection) -> Vec<&'static str> {
        lost(conn, SCHEMA).expect("a schema").into_iter().map(|(name, _)| name).collect()
    }

    #[test]
    fn what_is_gone_or_was_rewritten_is_lost_until_it_is_put_back() {
        let conn = Connection::open_in_memory().expect("a database");
        conn.execute_batch("CREATE TABLE t (k)").expect("a table");
        assert_eq!(names(&conn), ["a", "b", "d", "c"]);
        conn.execute_batch(SCHEMA).expect("our schema");
        assert!(names(&conn).is_empty());
        conn.execute_batch("ALTER TABLE t RENAME TO u; CREATE TABLE t (k)").expect("a rename");
        assert_eq!(names(&conn), ["c"]);
        conn.execute_batch("DROP TABLE a; CREATE TABLE a (x, z)").expect("another table");
        assert_eq!(names(&conn), ["a", "b", "c"]);
        put_back(&conn, SCHEMA).expect("what was lost");
        assert!(names(&conn).is_empty());
    }
}
