//! Recognises recurring jobs: files whose second run does not build on the values of the first.

use rusqlite::Connection;

use crate::analyse::rehearse::{Step, copy_schema, rehearse};
use crate::analyse::{self, Reads};
use crate::db::effects::Effects;
use crate::db::quote::ident;
use crate::group::{ColumnName, Columns};
use crate::job::error::Result;
use crate::job::options::RunOptions;
use crate::migration::Migration;
use crate::migration::script::{Action, ParsedSql, Temporary};
use crate::statement::ledger::Ledger;
use crate::text::clauses::{Assignment, Body};
use crate::text::select::{Membership, Select, join_terms, normalize};

/// Whether `file` only deletes rows, archives rows that it then deletes, and sets columns from others
/// that it leaves alone. A file that cannot be rehearsed again is not known to be safe.
pub(super) fn is_safe_to_repeat(conn: &Connection, file: &Migration, options: &RunOptions) -> bool {
    let judge = || -> Result<bool> {
        let ledger = Ledger::new(conn)?;
        let mut scratch = copy_schema(conn, &ledger.equipment(options))?;
        let mut steps = rehearse(&mut scratch, file, ledger.start(), options)?;
        steps.retain(|step| step.statement.action == Action::Rows);
        Ok((0..steps.len()).all(|at| is_safe(&mut scratch, &steps[at], &steps[at + 1..])))
    };
    judge().unwrap_or(false)
}

fn is_safe(scratch: &mut Connection, step: &Step, later: &[Step]) -> bool {
    let (read, updated) = (columns(&step.reads()), updated_columns(step));
    let is_disturbed_by = |later: &Step| {
        let changed = updated_columns(later);
        let skips_changed_rows = !changed.is_disjoint(&columns(&later.reads()));
        !changed.is_disjoint(&read) || skips_changed_rows && !changed.is_disjoint(&updated)
    };
    let is_safe_alone = match &step.sql.clauses().body {
        _ if step.statement.temporary == Temporary::Target => true,
        // A row is deleted once, so its triggers fire once.
        Body::Delete(_) => true,
        Body::Insert { select, .. } => later.iter().any(|one| deletes_archived(one, step, select)),
        Body::Update { sets, from: None, .. } => {
            let writes_more =
                |all: &Effects| all.triggers.values().any(|writes| !writes.is_empty());
            !step.effects().is_none_or(writes_more)
                && updated.iter().all(|name| name.column != "rowid")
                && sets.iter().all(|set| is_independent(scratch, step, set, &updated))
        }
        Body::Update { .. } | Body::Values => false,
    };
    is_safe_alone && !later.iter().any(is_disturbed_by)
}

/// Whether the value of `set` comes from the row's own columns, and from none that is `updated`.
fn is_independent(
    scratch: &mut Connection,
    step: &Step,
    set: &Assignment,
    updated: &Columns,
) -> bool {
    let (value, clauses) = (ParsedSql::new(&set.value), step.sql.clauses());
    let alias = ident(clauses.alias.as_deref().unwrap_or(&clauses.table));
    let query =
        format!("SELECT ({0}\n) IS ({0}\n) FROM {1} AS {alias}", set.value, ident(&clauses.table));
    !value.has_subquery()
        && !value.is_random()
        && analyse::reads(scratch, &query).is_ok_and(|read| columns(&read).is_disjoint(updated))
}

/// Whether `step` deletes the rows that `insert` has taken with its `select`.
fn deletes_archived(step: &Step, insert: &Step, select: &str) -> bool {
    let clauses = step.sql.clauses();
    let (Body::Delete(filter), Some(taken)) = (&clauses.body, Select::parse_first(select)) else {
        return false;
    };
    let source = taken.sources.first().filter(|one| one.name == clauses.table);
    let Some(source) = source.filter(|_| filter.order.is_empty()) else { return false };
    let Some(condition) = &filter.condition else { return true };

    let archived = Membership::parse(condition).filter(Membership::is_plain);
    let selects_archive = archived.and_then(|it| Select::parse(&it.query)).is_some_and(|query| {
        let archive = query.filtered_source().filter(|_| query.conditions.is_empty());
        archive.is_some_and(|one| one.name == insert.sql.clauses().table)
            && query.outputs().iter().all(|one| !one.name.is_empty() && !one.has_alias)
    });
    let alias = clauses.alias.as_deref().unwrap_or(&clauses.table);
    selects_archive
        || !ParsedSql::new(select).has_clause("union")
            && normalize(condition, alias)
                == normalize(&join_terms(&taken.conditions), &source.alias)
}

fn columns(reads: &Reads) -> Columns {
    let named = reads.iter().flat_map(|(table, all)| all.iter().map(move |one| (table, one)));
    named.map(|(table, column)| ColumnName::new(table, column)).collect()
}

/// What a statement updates, also by its triggers and by the actions of foreign keys.
fn updated_columns(step: &Step) -> Columns {
    let effects = step.effects().into_iter();
    let writes = effects.flat_map(|all| all.direct.iter().chain(all.triggers.values().flatten()));
    let named = writes.flat_map(|(table, all)| all.updates.iter().map(move |one| (table, one)));
    named.map(|(table, column)| ColumnName::new(table, column)).collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use proptest::prelude::*;
    use proptest::sample::select;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::db::Sql;

    const SCHEMA: &str = "
        CREATE TABLE t (id INTEGER PRIMARY KEY, a INT, b INT, c INT, g AS (a + 1));
        CREATE TABLE u (id INTEGER PRIMARY KEY, a INT, n INT);
        CREATE TABLE archive (id, a);
        CREATE VIEW v AS SELECT id, b AS x FROM t;
        CREATE TRIGGER counts AFTER UPDATE OF c ON t BEGIN UPDATE u SET n = n + 1; END;
        CREATE TRIGGER shifts AFTER DELETE ON u BEGIN UPDATE t SET b = b + 1; END;
        INSERT INTO t VALUES (1, 1, 1, 1), (2, 1, 2, 3), (3, 2, 1, 2), (4, 3, 2, 1), (5, 2, 3, 3);
        INSERT INTO u VALUES (1, 1, 0), (2, 2, 0)";

    /// Whether `sql` is judged safe, and whether its second run leaves the rows as they are.
    fn judge_and_repeat(sql: &str) -> (bool, bool) {
        let conn = Connection::open_in_memory().expect("memory");
        conn.execute_batch(SCHEMA).expect("the schema");
        let run = || -> String {
            conn.execute_batch(sql).expect(sql);
            let rows = "SELECT json_group_array(json_array(id, a, b)) FROM (SELECT id, a, b || c AS b \
                        FROM t UNION ALL SELECT * FROM u UNION ALL SELECT *, 0 FROM archive)";
            conn.value("read the rows", rows, []).expect("the rows")
        };
        let first = run();
        let file = Migration::parse(sql, Path::new("job.sql")).expect(sql);
        (is_safe_to_repeat(&conn, &file, &RunOptions::default()), run() == first)
    }

    #[test]
    fn recurring_jobs_are_told_from_conversions() {
        let archive = "INSERT INTO archive SELECT id, a FROM t WHERE b = 1";
        for (sql, is_safe) in [
            ("UPDATE t SET a = b WHERE a = 1".to_owned(), true),
            ("UPDATE t SET b = a; UPDATE u SET a = 7".to_owned(), true),
            (format!("{archive}; DELETE FROM t WHERE b = 1"), true),
            (format!("{archive}; DELETE FROM t WHERE id IN (SELECT id FROM archive)"), true),
            (format!("{archive}; DELETE FROM t AS u WHERE (u.[B] == 1)"), true),
            (format!("{archive}; DELETE FROM t WHERE b = 2"), false),
            ("UPDATE t SET a = g".to_owned(), false),
            ("UPDATE t SET c = 1".to_owned(), false),
            ("UPDATE t SET a = b; DELETE FROM u".to_owned(), false),
        ] {
            assert_eq!(judge_and_repeat(&sql), (is_safe, is_safe), "{sql}");
        }
    }

    fn statement() -> impl Strategy<Value = String> {
        let verbs = vec![
            "UPDATE t SET a = {}",
            "UPDATE t SET b = {}",
            "UPDATE t SET c = {}",
            "UPDATE t SET a = 3, b = {}",
            "DELETE FROM t",
            "INSERT INTO archive SELECT id, a FROM t",
            "DELETE FROM u WHERE id = 1; DELETE FROM t",
            "UPDATE u SET a = 2; UPDATE t SET b = {}",
        ];
        let values = vec!["1", "2", "a", "b + 1", "c", "g"];
        let filters =
            vec!["a = 1", "b = 2", "g = 3", "a <> b", "id IN (SELECT id FROM v WHERE x = 1)"];
        (select(verbs), select(values), select(filters)).prop_map(|(verb, value, filter)| {
            format!("{} WHERE {filter};", verb.replace("{}", value))
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 128, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default()
        })]

        #[test]
        fn the_second_run_of_a_safe_file_changes_nothing(
            file in prop::collection::vec(statement(), 1..4),
        ) {
            let (is_safe, is_unchanged) = judge_and_repeat(&file.join("\n"));
            prop_assert!(!is_safe || is_unchanged);
        }
    }
}
