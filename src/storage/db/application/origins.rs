//! Where the values of a column may be stored before a migration, judging by the tokens of its statements.
//!
//! Names are not resolved: a column stands for every column of that name in the tables concerned.

use std::collections::BTreeSet;

use super::Definition;
use super::definition::{Column, is_in, word};
use crate::db::sql_tokens::{Token, as_token, items, tokens};

/// Tokens that separate an expression from the rest of its statement.
const CLAUSES: &str =
    ", ; as select distinct all set from where returning union order group limit on";

/// Tokens that may name tables.
pub(super) type Names<'n> = BTreeSet<&'n str>;

/// The statements of a migration, and the tables and views that they find.
pub(super) struct Origins {
    statements: Vec<Vec<Token>>,
    /// The name, as a token, and the definition of each table and view.
    definitions: Vec<(String, Vec<Token>)>,
}

impl Origins {
    pub fn new<'s>(statements: impl Iterator<Item = &'s str>, schema: &[&Definition]) -> Self {
        let stored = schema.iter().filter(|one| is_in("table view", &one.kind));
        Self {
            statements: statements.map(tokens).collect(),
            definitions: stored.map(|one| (as_token(&one.name), tokens(&one.sql))).collect(),
        }
    }

    /// `names`, and the names in every statement or view that may bring values into a table among them.
    pub(super) fn find_related<'o>(&'o self, mut names: Names<'o>) -> Names<'o> {
        let views = self.definitions.iter().filter(|(_, sql)| word(sql, 1) == "view");
        let views = views.map(|(name, sql)| (name.as_str(), sql));
        let mut unused: Vec<_> =
            self.statements.iter().map(|sql| (target(sql), sql)).chain(views).collect();
        loop {
            let used: Vec<_> =
                unused.extract_if(.., |(target, _)| names.contains(*target)).collect();
            if used.is_empty() {
                return names;
            }
            for (_, sql) in used {
                names.extend(list_names(sql));
            }
        }
    }

    /// Whether an `ALTER TABLE` may add a column `name`, or give a column that name.
    pub(super) fn alters_column(&self, name: &str) -> bool {
        let altering = self.statements.iter().filter(|sql| word(sql, 0) == "alter");
        altering.flatten().any(|(token, _)| token == name)
    }

    /// The expressions whose values a column `name` of one of the `related` tables may get.
    pub(super) fn find_assigned(&self, name: &str, related: &Names<'_>) -> Vec<&[Token]> {
        let statements = self.statements.iter().filter(|sql| related.contains(target(sql)));
        let definitions = self.definitions.iter().filter(|(own, _)| related.contains(own.as_str()));
        let mut found = Vec::new();
        for sql in statements.chain(definitions.map(|(_, sql)| sql)) {
            for at in (1..sql.len()).filter(|at| word(sql, *at) == name) {
                match (word(sql, at - 1), word(sql, at + 1)) {
                    ("set" | ",", "=") => found.push(take_after(sql, at + 1, CLAUSES)),
                    ("as", _) => found.push(take_before(sql, at - 1, CLAUSES)),
                    ("to", _) => found.push(take_before(sql, at - 1, "rename column")),
                    _ => {}
                }
            }
            let columns = if word(sql, 1) == "table" { Column::all(sql) } else { Vec::new() };
            for column in columns.iter().filter(|column| column.name() == Some(name)) {
                found.extend(
                    column.generated().map(|(expression, _)| expression).or(column.default()),
                );
            }
            found.extend(self.find_inserted(sql, name).unwrap_or_default());
        }
        found
    }

    /// The expressions at the place of the column `name`, if `sql` is an `INSERT`.
    fn find_inserted<'s>(&self, sql: &'s [Token], name: &str) -> Option<Vec<&'s [Token]>> {
        let into = sql.iter().position(|(token, _)| token == "into")?;
        let body = (into..sql.len()).find(|at| is_in("select values with", word(sql, *at)))?;
        let mut columns = items(&sql[into..body]).0;
        if columns.is_empty() {
            let mut all = self.statements.iter().chain(self.definitions.iter().map(|(_, sql)| sql));
            columns =
                items(all.find(|own| word(own, 0) == "create" && target(own) == target(sql))?).0;
        }
        let place = columns.iter().position(|column| word(column, 0) == name)?;
        let rows = (body..sql.len()).filter_map(|at| match (word(sql, at), word(sql, at + 1)) {
            ("select", "distinct" | "all") | ("values" | ",", "(") => Some(at + 1),
            ("select", _) => Some(at),
            _ => None,
        });
        let value = |mut start: usize| {
            for _ in 0..place {
                start += take_after(sql, start, ", from").len() + 1;
                (word(sql, start) == ",").then_some(())?;
            }
            Some(take_after(sql, start, CLAUSES))
        };
        Some(rows.filter_map(value).collect())
    }
}

/// The name that the table which a statement writes or defines has afterwards.
fn target(sql: &[Token]) -> &str {
    let renamed = sql.windows(2).position(|pair| pair[0].0 == "rename" && pair[1].0 == "to");
    let verb = || sql.iter().position(|(token, _)| is_in("into update table view", token));
    let Some(at) = renamed.map(|at| at + 1).or_else(verb) else { return "" };
    let skipped = "or abort fail ignore replace rollback if not exists .";
    let is_name = |at: &usize| !is_in(skipped, word(sql, *at)) && word(sql, at + 1) != ".";
    (at + 1..sql.len()).find(is_name).map_or("", |at| word(sql, at))
}

/// The words and quoted names in `sql`.
pub(super) fn list_names(sql: &[Token]) -> impl Iterator<Item = &str> {
    let begins_name = |c: char| c.is_alphabetic() || !c.is_ascii() || c == '_' || c == '"';
    sql.iter().map(|(token, _)| token.as_str()).filter(move |token| token.starts_with(begins_name))
}

/// The tokens after position `at`, up to one of the `ends` or the end of the enclosing parentheses.
pub(super) fn take_after<'s>(sql: &'s [Token], at: usize, ends: &str) -> &'s [Token] {
    let rest = sql.get(at + 1..).unwrap_or_default();
    &rest[..count_nested(rest.iter(), ["( case", ") end"], ends)]
}

/// The same for the tokens before it.
pub(super) fn take_before<'s>(sql: &'s [Token], at: usize, ends: &str) -> &'s [Token] {
    &sql[at - count_nested(sql[..at].iter().rev(), [") end", "( case"], ends)..at]
}

fn count_nested<'s>(
    sql: impl Iterator<Item = &'s Token>,
    [opens, closes]: [&str; 2],
    ends: &str,
) -> usize {
    let mut depth = 0;
    sql.take_while(|(token, _)| {
        depth += i32::from(is_in(opens, token)) - i32::from(is_in(closes, token));
        depth > 0 || depth == 0 && !is_in(ends, token)
    })
    .count()
}
