//! The SQL that finds the rows of a source whose keys match those of other rows.

use rusqlite::{Connection, StatementStatus};

use crate::db::explain::{PlanLine, query_plan};
use crate::db::quote::{all, ident, list};
use crate::db::{DbError, Doing, ROWID};
use crate::lineage::index_types::SourceId;
use crate::lineage::{Key, Leading, Node, OrderTerm, Reach, Source};

/// The direction in which a key is followed.
#[derive(Clone, Copy)]
pub(crate) enum Direction {
    /// Away from the root, to load a slice.
    Forward,
    /// Towards the root, to find what a write affects.
    Backward,
}

impl Direction {
    /// The expression over the rows that are searched, and the one over the rows that are known.
    pub fn sides(self, key: &Key) -> (&String, &String) {
        match self {
            Self::Forward => (&key.to, &key.from),
            Self::Backward => (&key.from, &key.to),
        }
    }

    /// The expression over the known rows, without an affinity that changes nothing. `SQLite` searches no index on an
    /// expression for a value that has one.
    fn known_value(self, key: &Key) -> String {
        let (own, other) = self.sides(key);
        let is_column = own.ends_with('"') || ROWID.contains(&own.as_str());
        if is_column || key.needs_affinity { other.clone() } else { format!("+{other}") }
    }
}

/// A search for the rows of a source whose `keys` match those of other rows.
#[derive(Clone, Copy)]
pub(crate) struct KeySearch<'k> {
    pub source: SourceId,
    pub keys: &'k [Key],
    pub direction: Direction,
}

/// `table` where its expressions `own` equal, by `keys`, the expressions `other` of some row of `rows`. The text follows
/// `FROM`, and more conditions may follow it with `AND`.
pub(crate) fn matching(
    table: &str,
    source: &Source,
    keys: &[Key],
    direction: Direction,
    rows: &str,
) -> String {
    if let [key] = keys
        && !key.is_null_equal
    {
        let (own, other) = (direction.sides(key).0, direction.known_value(key));
        return format!(
            "{table} WHERE {own} COLLATE {} IN (SELECT {other} FROM {rows})",
            key.collation
        );
    }
    if is_searched_by_expressions(source, keys, direction) {
        return through_expressions((table, table), source, keys, direction, rows);
    }
    // An index finds the rows by the other keys. Searching those again for each value would take quadratic time.
    let indexable: Vec<Key> = keys.iter().filter(|key| key.is_safe).cloned().collect();
    let has_expression =
        keys.iter().any(|key| !key.is_safe && direction.sides(key).0.contains('('));
    if has_expression && !indexable.is_empty() && !source.has_expression_index {
        let candidates = matching(table, source, &indexable, direction, rows);
        return through_expressions((table, &candidates), source, keys, direction, rows);
    }
    let (values, on) = compared(keys, direction);
    format!("(SELECT DISTINCT {values} FROM {rows}) CROSS JOIN {table} WHERE {on}")
}

/// As [`matching`], for a `key` from a table to itself that is followed any number of times. A cycle ends the search.
pub(super) fn transitive(table: &str, key: &Key, direction: Direction, rows: &str) -> String {
    let ((own, other), collation) = (direction.sides(key), &key.collation);
    format!(
        "{table} WHERE {own} COLLATE {collation} IN (WITH RECURSIVE _dotfill_walk (_dotfill_v) AS (SELECT {other} FROM {rows} \
         UNION SELECT {other} FROM _dotfill_walk CROSS JOIN {table} WHERE {own} COLLATE {collation} = _dotfill_v) \
         SELECT _dotfill_v FROM _dotfill_walk)"
    )
}

/// Whether a table is searched only by expressions that get no helper index, because it is small or because they can fail. `SQLite`
/// makes automatic indexes only on columns, so it would scan the table once for each value.
fn is_searched_by_expressions(source: &Source, keys: &[Key], direction: Direction) -> bool {
    let is_column = |key: &Key| {
        (0..source.columns.len()).any(|at| source.column_sql(at) == *direction.sides(key).0)
    };
    let may_have_index = source.has_expression_index || keys.iter().any(|key| key.is_safe);
    (!source.is_large() || !may_have_index) && !keys.is_empty() && !keys.iter().any(is_column)
}

/// As [`matching`], with the expressions of each of the `candidates` computed once, as the columns of a subquery.
pub(crate) fn through_expressions(
    (table, candidates): (&str, &str),
    source: &Source,
    keys: &[Key],
    direction: Direction,
    rows: &str,
) -> String {
    let (mut columns, mut by_columns, mut same_row) = (Vec::new(), Vec::new(), Vec::new());
    for (key, n) in keys.iter().zip(1..) {
        let (own, other) = direction.sides(key);
        columns.push(format!("{own} AS _dotfill_e{n}"));
        by_columns.push(Key { from: other.clone(), to: format!("_dotfill_e{n}"), ..key.clone() });
    }
    for (term, n) in source.table.scan.terms.iter().zip(1..) {
        columns.push(format!("{} AS _dotfill_k{n}", term.sql));
        same_row.push(format!("{}{} = _dotfill_k{n}", term.sql, term.collate));
    }
    let (values, on) = compared(&by_columns, Direction::Forward);
    // The limit keeps SQLite from flattening the subquery.
    format!(
        "(SELECT DISTINCT {values} FROM {rows}) CROSS JOIN (SELECT {} FROM {candidates} LIMIT -1) CROSS JOIN {table} WHERE {on} AND {}",
        columns.join(", "),
        same_row.join(" AND ")
    )
}

/// The result columns for one side of `keys`, and the condition that the other side equals them.
pub(crate) fn compared(keys: &[Key], direction: Direction) -> (String, String) {
    let sides = keys.iter().map(|key| (direction.sides(key), key));
    let values = list(sides.clone().zip(1..).map(|((_, key), n)| {
        let other = direction.known_value(key);
        // DISTINCT would merge 5 and 5.0, which a text column tells apart.
        format!("{other} COLLATE {} AS _dotfill_v{n}, typeof({other})", key.collation)
    }));
    let on = all(sides.zip(1..).map(|(((own, _), key), n)| {
        format!(
            "{own} COLLATE {} {} _dotfill_v{n}",
            key.collation,
            if key.is_null_equal { "IS" } else { "=" }
        )
    }));
    (values, on)
}

/// The rows of `node`, in `table`, that `rows` reach. The text is as that of [`matching`].
pub(super) fn reached(table: &str, source: &Source, node: &Node, rows: &str) -> String {
    if let Some(leading) = &node.leading {
        return leading_rows(table, source, (node, leading), rows);
    }
    if node.reach != Reach::One && !is_first_indexed(node)
        || !source.is_large() && is_searched_by_expressions(source, &node.keys, Direction::Forward)
    {
        let all = matching(table, source, &node.keys, Direction::Forward, rows);
        return narrow_to_first(table, source, node, &all);
    }
    let ((values, on), key) =
        (compared(&node.keys, Direction::Forward), source.table.scan.columns());
    let order = if node.only_first { format!("ORDER BY {key} ") } else { String::new() };
    let first =
        format!("SELECT {key} FROM {table} WHERE {on} AND {} {order}LIMIT 1", filter(node, "+"));
    format!("(SELECT DISTINCT {values} FROM {rows}) CROSS JOIN {table} WHERE ({key}) = ({first})")
}

/// Whether `node` needs [only the first](Node::only_first) row of each key, and one search of an index finds that.
fn is_first_indexed(node: &Node) -> bool {
    node.only_first && node.keys.iter().all(|key| key.is_safe && !key.is_null_equal)
}

/// Those `rows` of `node` that it needs, if that is [only the first](Node::only_first) of each key. Both texts are as that of
/// [`matching`].
pub(super) fn narrow_to_first(table: &str, source: &Source, node: &Node, rows: &str) -> String {
    if !node.only_first {
        return rows.to_owned();
    }
    let (rowid, keys) = (source.table.scan.columns(), || node.keys.iter());
    // A bare constant would be the number of a result column.
    let terms =
        list(keys().map(|key| format!("coalesce({}, NULL) COLLATE {}", key.to, key.collation)));
    let are_known = all(keys().map(|key| format!("{} IS NOT NULL", key.to)));
    format!(
        "{table} WHERE {rowid} IN (SELECT min({rowid}) FROM {rows} AND {} \
         GROUP BY {terms}, CASE WHEN {are_known} THEN 0 ELSE {rowid} END)",
        filter(node, "+")
    )
}

/// As [`reached`], for a node that needs only its [`Leading`] rows. Which of two equal rows a statement takes depends on its
/// query plan, so all ties are among them.
fn leading_rows(
    table: &str,
    source: &Source,
    (node, leading): (&Node, &Leading),
    rows: &str,
) -> String {
    let ((values, on), key) =
        (compared(&node.keys, Direction::Forward), source.table.scan.columns());
    let further = leading.conditions.iter().map(|sql| format!("+({sql})"));
    let matches = format!("{table} WHERE {on} AND {}", all(further.chain([filter(node, "+")])));
    let (terms, limit) = (|| leading.order.iter().zip(1..), leading.rows);
    let first = if leading.order.is_empty() {
        format!("SELECT {key} FROM {matches} LIMIT {limit}")
    } else {
        let sorted = |OrderTerm { sql, direction }: &OrderTerm| format!("{sql} {direction}");
        format!(
            "SELECT {key} FROM (SELECT {} FROM {matches} ORDER BY {} LIMIT {limit}) CROSS JOIN {matches} AND {}",
            list(terms().map(|(term, n)| format!("{} AS _dotfill_o{n}", term.sql))),
            list(leading.order.iter().map(sorted)),
            all(terms().map(|(term, n)| format!("{} IS _dotfill_o{n}", term.sql)))
        )
    };
    format!("(SELECT DISTINCT {values} FROM {rows}) CROSS JOIN {table} WHERE ({key}) IN ({first})")
}

/// Whether an index finds the rows of `table` by these expressions, each with its collation.
pub(crate) fn is_indexed(
    conn: &Connection,
    table: &str,
    terms: &[String],
) -> Result<bool, DbError> {
    let condition = all(terms.iter().map(|term| format!("{term} IS ?1")));
    let sql = format!("SELECT 1 FROM main.{} WHERE {condition}", ident(table));
    let plan = query_plan(conn, &sql, [0]).doing("look for an index")?;
    Ok(plan.first().is_some_and(PlanLine::is_search))
}

/// As [`is_indexed`], and that index leaves few rows to the other expressions. One on a tenant or a state alone would make
/// each search go through a large part of the table. The values of the first rows show that.
pub(crate) fn is_found_quickly(
    conn: &Connection,
    table: &str,
    terms: &[String],
) -> Result<bool, DbError> {
    const SEARCHES: u64 = 3;
    /// The instructions that a search may take: enough to pass over about 200 rows, and for each row that it finds.
    const STEPS: (u64, u64) = (1000, 30);
    let is_indexed = is_indexed(conn, table, terms)?;
    if !is_indexed || terms.len() == 1 {
        return Ok(is_indexed);
    }
    let (table, numbered) = (ident(table), terms.iter().zip(1..));
    let values = list(numbered.clone().map(|(term, n)| format!("{term} AS _dotfill_v{n}")));
    let condition = all(numbered.map(|(term, n)| format!("{term} IS _dotfill_v{n}")));
    let sql = format!(
        "SELECT count(*) FROM (SELECT {values} FROM main.{table} LIMIT {SEARCHES}) CROSS JOIN main.{table} WHERE {condition}"
    );
    let mut search = conn.prepare(&sql).doing("try an index")?;
    let found: u64 = search.query_row([], |row| row.get(0)).doing("try an index")?;
    let steps = u64::from(search.get_status(StatementStatus::VmStep).cast_unsigned());
    Ok(steps <= SEARCHES * STEPS.0 + found * STEPS.1)
}

/// The clause that reads the rows of `table` with the `condition` of a partial `index` through that index. It is empty if `SQLite`
/// refuses, as it does after it has simplified a condition such as `IS NOT NULL` for a `NOT NULL` column.
pub(crate) fn indexed_by(conn: &Connection, table: &str, index: &str, condition: &str) -> String {
    let clause = format!("INDEXED BY {index}");
    let query = format!("SELECT 1 FROM {table} {clause} WHERE {condition}");
    if conn.prepare(&query).is_ok() { clause } else { String::new() }
}

pub(crate) fn filter(node: &Node, prefix: &str) -> String {
    all(std::iter::once("1".to_owned())
        .chain(node.filter.iter().map(|sql| format!("{prefix}({sql})"))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::db::Table;
    use crate::job::thresholds::thresholds;

    #[test]
    fn a_table_is_read_at_most_once_for_all_values_of_an_expression() {
        for key in [
            "(id INTEGER PRIMARY KEY, v)",
            "(id PRIMARY KEY NOT NULL, v)",
            "(id, v, PRIMARY KEY (id DESC)) WITHOUT ROWID",
        ] {
            let conn = Connection::open_in_memory().expect("a database");
            conn.execute_batch(&format!(
                "CREATE TABLE t {key};
                 WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 500)
                 INSERT INTO t SELECT i, 'a' || nullif(i % 250, 0) FROM c"
            ))
            .expect(key);
            let keys = [Key {
                from: "lower(v)".to_owned(),
                to: "upper(v)".to_owned(),
                collation: "NOCASE".to_owned(),
                is_null_equal: true,
                is_safe: false,
                needs_affinity: false,
            }];
            let search = |rows: u64, has_expression_index: bool| {
                let table = Table::read(&conn, "t").expect(key);
                let source = Source {
                    table,
                    columns: Vec::new(),
                    unique_keys: Vec::new(),
                    has_expression_index,
                    rows,
                };
                let from = matching("t", &source, &keys, Direction::Forward, "t WHERE id > 400");
                let mut count = conn.prepare(&format!("SELECT count(*) FROM {from}")).expect(&from);
                assert_eq!(count.query_row([], |row| row.get(0)), Ok(200), "{from}");
                count.get_status(StatementStatus::FullscanStep)
            };
            assert!(search(thresholds().shared_rows, false) < 2000, "{key}");
            assert!(search(thresholds().shared_rows + 1, false) < 2000, "{key}");
            conn.execute_batch("CREATE INDEX by_word ON t (upper(v) COLLATE NOCASE)").expect(key);
            assert!(search(thresholds().shared_rows, true) < 2000, "{key}");
            assert!(search(thresholds().shared_rows + 1, true) < 400, "{key}");
        }
    }
}
