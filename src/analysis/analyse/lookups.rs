//! Gives a statement in a private database the indexes that its correlated subqueries lack.
//!
//! `SQLite` scans the table of such a subquery once for each outer row, so its time grows with the product of both tables. An index
//! on one column returns the rows with one value in the order of their rowids, as the scan does. So an index is kept only if
//! `SQLite`'s own plan shows that it replaces such scans, and changes nothing else.
//!
//! A subquery gets no index if it compares an expression, compares by another collation or reads a
//! `WITHOUT ROWID` table. It is then as slow as in the plain file.

use std::collections::BTreeSet;

use rusqlite::Connection;

use crate::db::explain::{Instruction, PlanLine, bytecode, query_plan};
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, Sql};
use crate::job::thresholds::thresholds;
use crate::migration::script::ParsedSql;
use crate::text::name::SqlName;

const WHAT: &str = "index the table of a subquery";

/// The indexes that exist for one statement, by their qualified names.
#[must_use]
#[derive(Default)]
pub struct LookupIndexes(Vec<String>);

impl LookupIndexes {
    pub fn create(conn: &Connection, sql: &ParsedSql) -> Result<Self, DbError> {
        let mut kept = Self::default();
        // The statement itself reports why it does not compile.
        let compiled = sql.has_subquery().then(|| Compiled::read_plan(conn, sql).ok()).flatten();
        let compiled =
            compiled.filter(Compiled::repeats_scan).and_then(|it| it.with_program(conn, sql).ok());
        let Some(mut before) = compiled.filter(|it| !it.may_read_schema) else {
            return Ok(kept);
        };
        for Candidate { database, table, column } in candidates(conn, sql, &before)? {
            let (schema, name) = (schema(database), format!("_dotfill_lookup{}_", kept.0.len()));
            let create =
                format!("CREATE INDEX {schema}.{name} ON {} ({})", ident(&table), ident(&column));
            conn.execute_batch(&create).doing(WHAT)?;
            let tree = (database, Objects::in_database(conn, schema).named(&name).one()?.root_page);
            let after = Compiled::read(conn, sql).doing(WHAT)?;
            if !db::absent::has_compared()
                && after.read_trees.contains(&tree)
                && after.only_replaces(&before, &name, tree, &|line| line.is_repeated_scan)
            {
                kept.0.push(format!("{schema}.{name}"));
                before = after;
            } else {
                conn.execute_batch(&format!("DROP INDEX {schema}.{name}")).doing(WHAT)?;
            }
            if !before.repeats_scan() {
                break;
            }
        }
        Ok(kept)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Drops them after the statement has succeeded.
    pub fn remove(self, conn: &Connection) -> Result<(), DbError> {
        self.0
            .iter()
            .try_for_each(|name| conn.execute_batch(&format!("DROP INDEX {name}")).doing(WHAT))
    }
}

/// The number of a database, and a root page in it.
type Tree = (i64, i64);

const fn schema(database: i64) -> &'static str {
    if database == 1 { "temp" } else { "main" }
}

/// A line of a query plan.
#[derive(PartialEq, Eq)]
struct Line {
    text: String,
    /// Whether it goes through a table in the order of its rowids, for each row of an outer query.
    is_repeated_scan: bool,
    /// Whether it is a loop of the query of an `IN`.
    fills_list: bool,
}

impl Line {
    /// The columns that it compares by equality, if it searches a table or a stored index from its first column.
    fn searched_columns(&self) -> Option<Vec<&str>> {
        let (search, terms) = self.text.strip_prefix("SEARCH ")?.split_once(" (")?;
        let columns = terms.split(" AND ").map_while(|term| Some(term.split_once("=?")?.0));
        let columns: Vec<_> = columns.take_while(|name| !name.contains(['(', '<', '>'])).collect();
        (!search.contains("AUTOMATIC") && !columns.is_empty()).then_some(columns)
    }
}

/// How `SQLite` would run a statement and its triggers.
#[derive(Default, PartialEq, Eq)]
pub struct Compiled {
    plan: Vec<Line>,
    read_trees: Vec<Tree>,
    /// The instruction that ends each loop. A search for a list of values adds one, and returns rows in another order.
    loops: Vec<String>,
    may_read_schema: bool,
}

impl Compiled {
    pub fn read(conn: &Connection, sql: &str) -> rusqlite::Result<Self> {
        Self::read_plan(conn, sql)?.with_program(conn, sql)
    }

    /// The first column of each search, if all loops search a table or a stored index by equality.
    pub fn searched_columns(&self) -> Option<BTreeSet<String>> {
        let is_heading = |text: &str| {
            let headings = ["CORRELATED ", "SCALAR SUBQUERY", "LIST SUBQUERY", "USE TEMP B-TREE"];
            headings.iter().any(|one| text.starts_with(one))
                || ["SCAN CONSTANT ROW", "CREATE BLOOM FILTER"].contains(&text)
        };
        let loops = self.plan.iter().filter(|line| !is_heading(&line.text));
        loops.map(|line| Some(line.searched_columns()?[0].to_owned())).collect()
    }

    /// Whether `sql` gives the same rows in the same order as `before` it had the `index` on one column, at page `root`. That
    /// index may replace a scan in the order of rowids, and any scan that only collects a column for an `IN`.
    pub fn keeps_order(&self, before: &Self, sql: &ParsedSql, index: &str, root: i64) -> bool {
        let tokens = sql.tokens();
        let mut lists =
            tokens.all().filter(|at| tokens.is(*at, "in") && tokens.is_subquery(at + 1));
        let are_sets = lists.all(|at| {
            let query = tokens.inside(at + 1);
            let from = tokens.find(query.clone(), "from");
            from.is_some_and(|from| tokens.column_name(&(at + 3..from)).is_some())
                && tokens.find(query, "group limit").is_none()
        });
        self.only_replaces(before, index, (0, root), &|line| {
            line.text.starts_with("SCAN ")
                && (!line.text.contains("INDEX") || line.fills_list && are_sets)
        })
    }

    fn read_plan(conn: &Connection, sql: &str) -> rusqlite::Result<Self> {
        let (mut compiled, mut correlated) = (Self::default(), BTreeSet::<i64>::new());
        let mut lists = BTreeSet::new();
        for PlanLine { id, parent, text } in query_plan(conn, sql, [])? {
            if text.starts_with("CORRELATED") {
                correlated.insert(id);
            }
            let is_repeated_scan = correlated.contains(&parent)
                && (text.starts_with("SCAN ") || text.starts_with("SEARCH "))
                && !text.contains("INDEX")
                && !text.contains("=?");
            lists.extend(text.starts_with("LIST SUBQUERY").then_some(id));
            compiled.plan.push(Line {
                text,
                is_repeated_scan,
                fills_list: lists.contains(&parent),
            });
        }
        Ok(compiled)
    }

    /// Adds what only the bytecode shows.
    fn with_program(mut self, conn: &Connection, sql: &str) -> rusqlite::Result<Self> {
        for Instruction { opcode, p2: root, p3: database, .. } in bytecode(conn, sql)? {
            match opcode.as_str() {
                "OpenRead" | "ReopenIdx" if root > 1 => self.read_trees.push((database, root)),
                "OpenRead" | "VOpen" => self.may_read_schema = true,
                "Next" | "Prev" => self.loops.push(opcode),
                _ => {}
            }
        }
        Ok(self)
    }

    fn repeats_scan(&self) -> bool {
        self.plan.iter().any(|line| line.is_repeated_scan)
    }

    /// Whether the `index` at `tree` is read only in place of those lines of `before` that are `scans`, each time for one value.
    fn only_replaces(
        &self,
        before: &Self,
        index: &str,
        tree: Tree,
        scans: &dyn Fn(&Line) -> bool,
    ) -> bool {
        let changed = || before.plan.iter().zip(&self.plan).filter(|(old, new)| old != new);
        let replaces = |(old, new): (&Line, &Line)| {
            scans(old)
                && old.text.split(' ').nth(1) == new.text.split(' ').nth(1)
                && new.text.split_once(index).is_some_and(|(_, terms)| terms.contains("=?"))
        };
        let reads = self.read_trees.iter().filter(|read| **read == tree).count();
        // A `DELETE` searches through the cursor by which it writes the index, so it may have fewer reads.
        self.plan.len() == before.plan.len()
            && self.loops == before.loops
            && changed().count() >= reads.max(1)
            && changed().all(replaces)
    }
}

struct Candidate {
    database: i64,
    table: String,
    column: String,
}

/// The stored columns of the large rowid tables that `sql` reads, whose names it compares with anything but a literal.
fn candidates(
    conn: &Connection,
    sql: &ParsedSql,
    compiled: &Compiled,
) -> Result<Vec<Candidate>, DbError> {
    let tokens = sql.tokens();
    let is_literal = |at: usize| tokens.is_literal(at) || tokens.is_any(at, "null not true false");
    let signs =
        tokens.all().skip(1).filter(|at| tokens.is_any(*at, "= == is") && !is_literal(at + 1));
    let names: Vec<SqlName> =
        signs.flat_map(|at| [tokens.name(at - 1), tokens.qualified_name(at + 1).0]).collect();
    let mut all = Vec::new();
    for &(database, root) in compiled.read_trees.iter().collect::<BTreeSet<_>>() {
        let schema = schema(database);
        let objects = Objects::in_database(conn, schema).not_prefixed("sqlite_").subquery();
        let columns = format!(
            "SELECT t.name, c.name FROM {objects} AS t, pragma_table_list(t.name) AS l, pragma_table_info(t.name, ?2) AS c \
             WHERE t.rootpage = ?1 AND l.schema = ?2 AND l.type = 'table' AND NOT l.wr AND c.pk <> 1"
        );
        let columns: Vec<(String, String)> =
            conn.all(WHAT, &columns, (root, schema), |row| row.try_into())?;
        for (table, column) in columns {
            let is_large = format!("SELECT 1 FROM {schema}.{} LIMIT 1 OFFSET ?1", ident(&table));
            if names.iter().any(|name| name == column)
                && conn.has(WHAT, &is_large, [thresholds().shared_rows])?
            {
                all.push(Candidate { database, table, column });
            }
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCHEMA: &str =
        "CREATE TABLE c (id INTEGER PRIMARY KEY, up INT, word TEXT COLLATE NOCASE);
        WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 2001)
        INSERT INTO c SELECT i, i * 13 % 20, substr('aAbB', i % 4 + 1, 1) FROM n;
        CREATE TEMP TABLE map AS SELECT * FROM c;
        CREATE TABLE small AS SELECT * FROM c LIMIT 2000;
        CREATE TABLE p (id INTEGER PRIMARY KEY, v); INSERT INTO p SELECT id, word FROM c LIMIT 25";

    #[test]
    fn an_index_is_kept_only_if_the_rows_come_in_the_same_order() {
        for (subquery, indexes) in [
            ("SELECT id FROM c WHERE up = p.id", 1),
            ("SELECT id FROM c AS x WHERE p.id IS x.up ORDER BY id DESC", 1),
            ("SELECT group_concat(id) FROM c WHERE word = v AND id < p.id", 1),
            ("SELECT id FROM map WHERE up = p.id ORDER BY word", 1),
            ("SELECT id FROM small WHERE up = p.id", 0),
            ("SELECT id FROM c WHERE up = p.id OR up = p.id + 1", 0),
            ("SELECT id + (up = p.id) FROM c WHERE up > p.id", 0),
            ("SELECT id + (SELECT up FROM c) FROM c WHERE up = p.id", 0),
            ("SELECT (SELECT count(*) FROM sqlite_schema) FROM c WHERE up = p.id", 0),
        ] {
            let sql = ParsedSql::new(format!("UPDATE p SET v = ({subquery})"));
            let [plain, helped] = [(); 2].map(|()| {
                let conn = Connection::open_in_memory().expect("a database");
                conn.execute_batch(SCHEMA).expect("a schema");
                conn
            });
            let created = LookupIndexes::create(&helped, &sql).expect(subquery);
            assert_eq!(created.0.len(), indexes, "{subquery}");
            plain.execute_batch(&sql).and_then(|()| helped.execute_batch(&sql)).expect(subquery);
            created.remove(&helped).expect(subquery);
            let all = "SELECT v FROM p UNION ALL SELECT name FROM sqlite_schema UNION ALL SELECT name FROM sqlite_temp_schema";
            let left = |conn: &Connection| conn.all("", all, [], db::cells).expect(subquery);
            assert_eq!(left(&helped), left(&plain), "{subquery}");
        }
    }
}
