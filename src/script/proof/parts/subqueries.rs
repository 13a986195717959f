//! Computes an uncorrelated subquery once, in the [lead-in](super::lead_in), so that no part has to.
//!
//! Its result goes into a private table, whose column has the affinity and the collation that
//! `SQLite`'s bytecode gives the subquery. The statement then reads that table, and compares as before.

use rusqlite::Connection;

use crate::analyse::lookups::LookupIndexes;
use crate::db::explain::query_plan;
use crate::db::{COLLATIONS, DbError, Doing};
use crate::migration::script::ParsedSql;
use crate::proof::WHAT;
use crate::proof::plain::execute;
use crate::proof::usage::{Instruction, explain};

/// How the names of the private tables begin: for the list of an `IN`, and for a single value.
pub(super) const LIST_PREFIX: &str = "_dotfill_list";
pub(super) const VALUE_PREFIX: &str = "_dotfill_value";

/// The statements that store the result of one subquery.
pub(super) struct SharedQuery {
    create: String,
    fill: ParsedSql,
    index: Option<String>,
}

impl SharedQuery {
    pub fn compute(&self, conn: &Connection) -> Result<(), DbError> {
        execute(conn, &self.create)?;
        let indexes = LookupIndexes::create(conn, &self.fill)?;
        execute(conn, &self.fill)?;
        indexes.remove(conn)?;
        self.index.iter().try_for_each(|sql| execute(conn, sql))
    }
}

/// Finds the subqueries of one statement that parts can share.
pub(super) struct Sharing<'s> {
    /// An empty part, which gets their tables without rows.
    pub conn: &'s mut Connection,
    /// Whether a query with this bytecode has the same result in the lead-in.
    pub is_constant: &'s dyn Fn(&[Instruction]) -> bool,
    /// The number of the step.
    pub step: usize,
}

/// A subquery in a statement.
struct Subquery<'q> {
    sql: &'q ParsedSql,
    /// The number of its opening parenthesis.
    open: usize,
}

impl Subquery<'_> {
    fn text(&self) -> &str {
        let tokens = self.sql.tokens();
        tokens.text(tokens.inside(self.open))
    }

    /// The statement with `text` in place of the subquery and its parentheses.
    fn replaced_by(&self, text: &str) -> ParsedSql {
        let tokens = self.sql.tokens();
        let bytes = tokens.bytes(&(self.open..tokens.close(self.open) + 1));
        self.sql.edited(vec![(bytes, format!(" {text} "))])
    }
}

impl Sharing<'_> {
    /// Returns the statement that parts run in place of `sql`, and what it needs.
    pub fn share_all(&mut self, sql: &ParsedSql) -> Result<(ParsedSql, Vec<SharedQuery>), DbError> {
        let (mut sql, mut shared, mut at) = (sql.clone(), Vec::new(), 0);
        // After a WITH, a name may mean something else than in the subquery alone.
        while at < sql.tokens().all().end && !sql.tokens().is(at, "with") {
            let tokens = sql.tokens();
            let subquery = Subquery { sql: &sql, open: at };
            // `IN ((SELECT ..))` is a list too.
            let before = (0..at).rfind(|before| !tokens.is(*before, "(")).unwrap_or(0);
            let found = match () {
                () if !tokens.is_subquery(at) => None,
                () if !tokens.is(before, "in") => self.share_value(&subquery)?,
                () if before + 1 == at => self.share_list(&subquery)?,
                () => None,
            };
            if let Some((rewritten, query)) = found {
                // The tokens after the subquery stay as they are.
                at = rewritten.tokens().all().end - (tokens.all().end - tokens.close(at));
                shared.extend(query);
                sql = rewritten;
            }
            at += 1;
        }
        Ok((sql, shared))
    }

    /// The second `IN` changes no value, and keeps `SQLite` from looping over the list instead of the rows.
    fn share_list(
        &mut self,
        subquery: &Subquery<'_>,
    ) -> Result<Option<(ParsedSql, Option<SharedQuery>)>, DbError> {
        let text = subquery.text();
        let Some(program) = self.compile_constant(text) else { return Ok(None) };
        // Without an order, the plan decides which rows a limit leaves.
        let is_plain = !ParsedSql::new(text).mentions(&["collate", "limit"]);
        let column = read_comparison(&program).and_then(|(affinity, collation)| {
            Some(format!("{} COLLATE {collation}", affinity.filter(|_| is_plain)?))
        });
        let Some(column) = column else {
            return Ok(Some((subquery.replaced_by(&format!("({text}) IN (1)")), None)));
        };
        let name = format!("{LIST_PREFIX}{}_{}", self.step, subquery.open);
        let list = format!("(SELECT value FROM main.{name}) IN (1)");
        let Some((rewritten, query)) =
            self.replace(subquery, store(&name, &column, text), &list)?
        else {
            return Ok(None);
        };
        let index = self.choose_index(&rewritten, &name)?;
        Ok(Some((rewritten, query.map(|query| SharedQuery { index, ..query }))))
    }

    /// Creates the index by which `sql` searches the list in `table`. The left side of the `IN` may decide its collation.
    fn choose_index(&self, sql: &str, table: &str) -> Result<Option<String>, DbError> {
        let name = format!("{table}_sorted");
        for collation in COLLATIONS {
            let create = format!("CREATE INDEX main.{name} ON {table} (value COLLATE {collation})");
            execute(self.conn, &create)?;
            let plan = query_plan(self.conn, sql, []).doing(WHAT)?;
            if plan.iter().any(|line| line.text.contains(&format!("{name} FOR IN-OPERATOR"))) {
                return Ok(Some(create));
            }
            execute(self.conn, &format!("DROP INDEX main.{name}"))?;
        }
        Ok(None)
    }

    fn share_value(
        &mut self,
        subquery: &Subquery<'_>,
    ) -> Result<Option<(ParsedSql, Option<SharedQuery>)>, DbError> {
        let select = format!("SELECT ({})", subquery.text());
        // A table loses the mark by which SQLite knows a text to be JSON.
        let may_be_json = |one: &Instruction| {
            one.opcode == "VOpen" || one.text.starts_with("json") || one.text.starts_with("->")
        };
        let program = self.compile_constant(&select).filter(|all| !all.iter().any(may_be_json));
        let Some((affinity, _)) = program.as_deref().and_then(read_comparison) else {
            return Ok(None);
        };
        // Only an expression can give way to NULL. The subquery of a FROM or an EXISTS cannot.
        if explain(self.conn, &subquery.replaced_by("NULL")).is_err() {
            return Ok(None);
        }
        let name = format!("{VALUE_PREFIX}{}_{}", self.step, subquery.open);
        let query = store(&name, affinity.unwrap_or("BLOB"), &select);
        let sign = if affinity.is_some() { "" } else { "+" };
        self.replace(subquery, query, &format!("(SELECT {sign}value FROM main.{name})"))
    }

    /// The bytecode of an `IN` of `select` whose left side has no affinity and no collation.
    fn compile_constant(&mut self, select: &str) -> Option<Vec<Instruction>> {
        let (program, _) = explain(self.conn, &format!("SELECT NULL IN ({select})")).ok()?;
        (self.is_constant)(&program).then_some(program)
    }

    fn replace(
        &self,
        subquery: &Subquery<'_>,
        query: SharedQuery,
        text: &str,
    ) -> Result<Option<(ParsedSql, Option<SharedQuery>)>, DbError> {
        execute(self.conn, &query.create)?;
        let rewritten = subquery.replaced_by(text);
        // By itself, a subquery may take a column of the outer row for a string or for TRUE.
        let count = |sql: &str| {
            let plan = query_plan(self.conn, sql, []).ok()?;
            Some(plan.iter().filter(|line| line.text.starts_with("CORRELATED")).count())
        };
        let counts = [subquery.sql, &rewritten, &query.fill].map(|sql| count(sql));
        let is_uncorrelated =
            matches!(counts, [Some(all), Some(others), Some(inner)] if all == others + inner);
        Ok(is_uncorrelated.then_some((rewritten, Some(query))))
    }
}

/// The table `name` for the result of `select`. Its `column` fails for a value that its affinity would change.
fn store(name: &str, column: &str, select: &str) -> SharedQuery {
    SharedQuery {
        create: format!(
            "CREATE TABLE main.{name} (given, value {column} AS (given) STORED, \
             CHECK (typeof(value) = typeof(given)))"
        ),
        fill: ParsedSql::new(format!("INSERT INTO main.{name} (given) {select}")),
        index: None,
    }
}

/// The affinity of the first list that `program` computes, if that has one, and its collation.
fn read_comparison(program: &[Instruction]) -> Option<(Option<&'static str>, &'static str)> {
    let begin = program.iter().position(|one| one.opcode == "BeginSubrtn")?;
    let affinity = match program[begin].text.strip_prefix("subrtnsig:")?.split_once(',')?.1 {
        "@" => None,
        "A" => Some("BLOB"),
        "B" => Some("TEXT"),
        "C" => Some("NUMERIC"),
        "D" => Some("INTEGER"),
        "E" => Some("REAL"),
        _ => return None,
    };
    let list = program[begin..].iter().find(|one| one.opcode == "OpenEphemeral")?;
    let collation = match list.text.strip_prefix("k(1,")?.strip_suffix(')')? {
        "" | "B" => "BINARY",
        name => COLLATIONS.into_iter().find(|known| known.eq_ignore_ascii_case(name))?,
    };
    Some((affinity, collation))
}
