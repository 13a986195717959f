//! The schema that a Corrosion agent has recorded, and the statements that it is known to accept.
//!
//! The agent parses the stored text of its tables and indexes whenever it starts, and exits if it
//! does not accept one. Its parser matches names by their exact spelling, and writes them without
//! quotes. A name that is also a keyword, such as `groups`, comes out of it in capitals.

use rusqlite::Connection;
use sqlite3_parser::dialect::{TokenType, keyword_token};

use super::Known;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::crdt::environment;
use crate::db::expr::never_fails;
use crate::db::quote::{ident, shown};
use crate::db::schema::Objects;
use crate::db::{self, COLLATIONS, DbError, Doing, Sql, Table};
use crate::text::name::SqlName;
use crate::text::tokens::Tokens;

const SCHEMA: Known = Known { name: "__corro_schema", columns: ["type", "name", "sql"] };

/// The keywords of an index. The agent compares every other word by its exact spelling.
const KEYWORDS: &str = "and as asc between case cast collate desc distinct else end escape from \
                        glob in is like not null or then when where";

/// The signs of an index, each in the one spelling that [`CreateIndex`] keeps.
const SIGNS: &str = "( ) , + - * / % || & | << >> ~ < <= > >= = <> -> ->>";

/// `SQLite` accepts `CAST(x AS)`, at which the agent's parser panics.
const UNTYPED_CAST: &str = "it has a CAST without a type";

/// The functions that every agent has, besides those that never fail.
const FUNCTIONS: &str = "abs date datetime iif json_extract json_type json_valid julianday replace \
                         strftime substring time unixepoch";

/// Whether a Corrosion agent owns the schema of `table`.
pub fn is_agents_table(conn: &Connection, table: &str) -> Result<bool, DbError> {
    Ok(environment(conn)?.corrosion && CrTable::exists(conn, table)?)
}

/// The names and definitions that the agent has recorded of one `kind`: `table` or `index`.
pub fn recorded(conn: &Connection, kind: &str) -> Result<Vec<(SqlName, String)>, DbError> {
    if !SCHEMA.is_here(conn)? {
        return Ok(Vec::new());
    }
    let sql = "SELECT name, sql FROM __corro_schema WHERE type = ?1 ORDER BY name";
    conn.all("read the agent's schema", sql, [kind], |row| row.try_into())
}

/// The index of that name, as the agent has recorded it.
pub fn recorded_index(conn: &Connection, name: &str) -> Result<Option<CreateIndex>, DbError> {
    let found = recorded(conn, "index")?.into_iter().find(|one| one.0 == name);
    Ok(found.and_then(|(_, sql)| CreateIndex::parse(&sql)))
}

/// Why only the agent may drop the index `name`, with the remedy. Its reloads fail while it knows
/// an index that is gone.
pub fn why_index_stays(conn: &Connection, name: &str) -> Result<Option<String>, DbError> {
    let Some(index) = recorded_index(conn, name)? else { return Ok(None) };
    if !Objects::indexes(conn).named(name).exists()? {
        return Ok(None);
    }
    let remedy = match index.why_rejected(conn)? {
        Some(_) => "`dotfill doctor --db FILE` prints the statements that remove it",
        None => "remove it from the schema files, and restart the agent, which then drops it",
    };
    Ok(Some(format!(
        "the Corrosion agent has recorded index {}, and could not reload without it; {remedy}",
        ident(name)
    )))
}

/// Whether `name` needs no quotes.
pub fn is_bare_name(conn: &Connection, name: &str) -> bool {
    name.chars().all(|c| c == '_' || c.is_ascii_alphanumeric())
        && conn.prepare(&format!("SELECT 1 AS {name}")).is_ok()
}

/// Whether the agent's parser forgets how `word` was spelled, and writes it in capitals.
fn is_capitalised(word: &str) -> bool {
    use TokenType::{TK_CTIME_KW, TK_JOIN_KW, TK_LIKE_KW};
    word.len() > 1
        && word.bytes().all(|byte| byte.is_ascii_alphabetic())
        && !matches!(
            keyword_token(word.as_bytes()),
            None | Some(TK_CTIME_KW | TK_JOIN_KW | TK_LIKE_KW)
        )
}

/// The name at token `at`, as the agent spells it.
fn read_name(tokens: &Tokens<'_>, at: usize) -> String {
    let word = tokens.word(at);
    if is_capitalised(word) { word.to_ascii_uppercase() } else { tokens.name(at).into() }
}

/// The table that `sql` creates, as the agent spells it. Returns `None` for another statement.
pub fn created_table(sql: &str) -> Option<String> {
    let tokens = Tokens::new(sql).ok()?;
    let name = tokens.skip(0, "create table");
    let (_, end) = tokens.qualified_name(tokens.skip(name, "if not exists"));
    (name > 0).then(|| read_name(&tokens, end - 1))
}

/// The name of an existing `table` as the agent spells it.
pub fn spell_table(conn: &Connection, table: &str) -> Result<Option<String>, DbError> {
    let found = Objects::tables(conn).named(table).first()?;
    Ok(found.and_then(|table| created_table(table.definition())))
}

fn has_untyped_cast(sql: &str) -> bool {
    Tokens::new(sql).is_ok_and(|tokens| tokens.all().any(|at| tokens.skip(at, "as )") > at))
}

/// The agent's parser reads `IS NOT DISTINCT FROM` as `IS`, and `IS DISTINCT FROM` as `IS NOT`.
fn without_distinct(words: impl Iterator<Item = String>) -> Vec<String> {
    let mut body = Vec::new();
    for word in words {
        body.push(word);
        let ends_with =
            |end: &[&str]| body.len() >= end.len() && body[body.len() - end.len()..] == *end;
        if ends_with(&["is", "not", "distinct", "from"]) {
            body.truncate(body.len() - 3);
        } else if ends_with(&["is", "distinct", "from"]) {
            body.truncate(body.len() - 2);
            body.push("not".to_owned());
        }
    }
    body
}

/// A `CREATE INDEX` statement, as the agent reads it.
#[derive(Clone, Debug)]
pub struct CreateIndex {
    pub name: SqlName,
    pub table: SqlName,
    is_unique: bool,
    /// Whether the name of the index or of its table is in square brackets.
    has_brackets: bool,
    /// Whether a comment at its end would hide the semicolon that the agent appends.
    hides_semicolon: bool,
    /// The tokens of its terms and its condition, with one spelling for each keyword and operator.
    body: Vec<String>,
    /// The statement on one line, without comments or a semicolon.
    pub sql: String,
}

impl CreateIndex {
    /// Its line in a schema file that must not have it yet.
    pub fn as_comment(&self) -> String {
        format!("-- {};\n", shown(&self.sql))
    }

    /// Returns `None` if `sql` is another statement.
    pub fn parse(sql: &str) -> Option<Self> {
        let tokens = Tokens::new(sql).ok()?;
        let kind = tokens.skip(1, "unique");
        let (_, on) = tokens.qualified_name(tokens.skip(kind + 1, "if not exists"));
        if !(tokens.is(0, "create") && tokens.is(kind, "index") && tokens.is(on, "on")) {
            return None;
        }
        let end = tokens.find(tokens.all(), ";").unwrap_or(tokens.all().end);
        let word = |at: usize| match tokens.word(at).to_ascii_lowercase().as_str() {
            "==" => "=".to_owned(),
            "!=" => "<>".to_owned(),
            "notnull" => "not null".to_owned(),
            keyword if is_capitalised(keyword) || tokens.is_any(at, KEYWORDS) => keyword.to_owned(),
            _ => tokens.word(at).to_owned(),
        };
        let spaced = |at: usize| {
            let (own, next) = (tokens.bytes(&(at..at + 1)), tokens.bytes(&(at + 1..at + 2)));
            let is_tight = own.end == next.start || tokens.is(at, "(") || tokens.is(at + 1, ")");
            [tokens.word(at), if is_tight || at + 1 == end { "" } else { " " }]
        };
        let closed = format!("{sql};");
        Some(Self {
            name: read_name(&tokens, on - 1).into(),
            table: read_name(&tokens, on + 1).into(),
            is_unique: kind > 1,
            has_brackets: [on - 1, on + 1].iter().any(|at| tokens.word(*at).starts_with('[')),
            hides_semicolon: Tokens::new(&closed).ok()?.all() == tokens.all(),
            body: without_distinct((on + 2..end).map(word)),
            sql: (0..end).flat_map(spaced).collect(),
        })
    }

    /// The indexes that the statements in `sql` create.
    pub fn parse_all(sql: &str) -> Vec<Self> {
        let Ok(tokens) = Tokens::new(sql) else { return Vec::new() };
        tokens.statements().into_iter().filter_map(|one| Self::parse(tokens.text(one))).collect()
    }

    /// Whether the agent takes both for the same index. Otherwise it drops one and builds the
    /// other.
    pub fn is_same(&self, other: &Self) -> bool {
        (&*self.name, &*self.table, self.is_unique)
            == (&*other.name, &*other.table, other.is_unique)
            && self.body.join(" ") == other.body.join(" ")
    }

    /// Why the agent fails to start or to reload with this index, as a clause that follows
    /// "because".
    pub fn why_rejected(&self, conn: &Connection) -> Result<Option<String>, DbError> {
        Ok(Some(match spell_table(conn, &self.table)? {
            _ if self.is_unique => "it is a unique index".to_owned(),
            _ if !is_bare_name(conn, &self.name) => "its name needs quotes".to_owned(),
            _ if self.has_brackets => "a name is in square brackets".to_owned(),
            _ if self.hides_semicolon => "its text ends in a comment".to_owned(),
            _ if has_untyped_cast(&self.sql) => UNTYPED_CAST.to_owned(),
            Some(table) if table != self.table.as_str() => {
                format!("it does not spell its table {table}")
            }
            _ => return Ok(None),
        }))
    }

    /// As [`Self::why_rejected`], and also whatever the agent is not known to evaluate.
    pub fn why_unsafe(&self, conn: &Connection) -> Result<Option<String>, DbError> {
        let is_among = |words: &str, word: &str| words.split(' ').any(|one| one == word);
        let word = |at: usize| self.body.get(at).map_or_default(|it| it.to_ascii_lowercase());
        let is_known = |at: &usize| {
            let (before, own, next) = (word(at.wrapping_sub(1)), word(*at), word(at + 1));
            match own.chars().next().unwrap_or_default() {
                _ if before == "collate" => {
                    COLLATIONS.iter().any(|one| own.trim_matches('"').eq_ignore_ascii_case(one))
                }
                _ if is_among("regexp match", &own) => is_among(", )", &next),
                // The agent's parser is older than separators of digits.
                '0'..='9' | '.' => !own.contains('_'),
                first if next == "(" && (first.is_alphabetic() || "_\"`[".contains(first)) => {
                    never_fails(&own) || is_among(FUNCTIONS, &own) || is_among(KEYWORDS, &own)
                }
                first if first.is_alphabetic() || "_'\"`[".contains(first) => true,
                _ => is_among(SIGNS, &own),
            }
        };
        if is_capitalised(&self.name) && self.name.as_str() != self.name.to_ascii_uppercase() {
            return Ok(Some("its name is a keyword in quotes".to_owned()));
        }
        let unknown = (0..self.body.len()).find(|at| !is_known(at)).map(|at| &self.body[at]);
        let unknown = unknown.map(|word| format!("the agent may not know {word}"));
        Ok(self.why_rejected(conn)?.or(unknown))
    }
}

/// Why the agent rejects the `CREATE TABLE` statement `sql` in a schema file, as a clause that
/// follows "because".
pub fn why_table_is_rejected(name: &str, sql: &str) -> Result<Option<String>, DbError> {
    let scratch = db::open_in_memory().doing("open a database in memory")?;
    if let Err(error) = scratch.execute_batch(sql) {
        return Ok(Some(format!("plain SQLite refuses it: {}", db::expr::plain(&error))));
    }
    let has = |query: &str| scratch.has("read the table", query, [name]);
    let why = if !is_bare_name(&scratch, name) {
        "its name needs quotes"
    } else if has_untyped_cast(sql) {
        UNTYPED_CAST
    } else if has("SELECT 1 FROM pragma_foreign_key_list(?1)")? {
        "it has a foreign key"
    } else if has("SELECT 1 FROM pragma_index_list(?1) WHERE origin <> 'pk'")? {
        "it has a UNIQUE constraint"
    } else if db::has_table(&scratch, "sqlite_sequence")? {
        "it has AUTOINCREMENT"
    } else {
        let columns = Table::read_to_index(&scratch, name)?.columns;
        let (keys, cells): (Vec<_>, Vec<_>) = columns.iter().partition(|one| one.key_position > 0);
        if keys.is_empty() || keys.iter().any(|key| !key.not_null) {
            "it has no primary key that is NOT NULL"
        } else if cells.iter().any(|cell| cell.not_null && cell.default.is_none()) {
            "a NOT NULL column has no default"
        } else {
            return Ok(None);
        }
    };
    Ok(Some(why.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn index(sql: &str) -> CreateIndex {
        CreateIndex::parse(sql).expect(sql)
    }

    #[test]
    fn names_are_compared_by_their_spelling_and_keywords_are_not() {
        let stored = index("CREATE INDEX i ON t (a DESC, lower (b)) WHERE b NOTNULL AND a <> 1");
        let same = "create index if not exists \"i\" on t(a desc, /* x */ lower(\nb\n)) \
                    where b not null and a != 1;";
        assert!(stored.is_same(&index(same)));
        assert!(stored.is_same(&index(&index(same).sql)));
        for other in ["(A DESC", "(\"a\" DESC", "(a"] {
            assert!(!stored.is_same(&index(&stored.sql.replace("(a DESC", other))), "{other}");
        }
    }

    #[test]
    fn distinct_from_is_another_spelling_of_is() {
        let of = |operator: &str| index(&format!("CREATE INDEX i ON t (a) WHERE b {operator} 1"));
        assert!(of("IS NOT DISTINCT FROM").is_same(&of("IS")));
        assert!(of("is distinct from").is_same(&of("IS NOT")));
        assert!(!of("IS NOT DISTINCT FROM").is_same(&of("IS NOT")));
    }

    #[test]
    fn a_keyword_as_a_name_is_in_capitals_unless_it_has_quotes() {
        let stored = index("CREATE INDEX PLAN ON GROUPS (ACTION, left)");
        assert!(stored.is_same(&index("CREATE INDEX plan ON groups (action, left)")));
        for other in ["plan ON \"groups\" (action, left)", "plan ON groups (action, LEFT)"] {
            assert!(!stored.is_same(&index(&format!("CREATE INDEX {other}"))), "{other}");
        }
    }
}
