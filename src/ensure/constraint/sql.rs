//! A constraint as SQL text: writing it from the file, and comparing it with what a server prints.

use crate::db::quote;
use crate::ensure::tokens::{Token, tokens};
use crate::migration::{Action, ConstraintChange, Deferrable, ForeignKey, Match, Rule};

/// The statement that adds the constraint to `table`, which is quoted.
pub(in crate::ensure) fn add(change: &ConstraintChange, table: &str, clause: &str) -> String {
    format!("ALTER TABLE {table} ADD CONSTRAINT {} {clause}", quote::ident(&change.name))
}

/// `CHECK (..)` or `FOREIGN KEY ..`; `referenced` is quoted.
pub(in crate::ensure) fn clause(change: &ConstraintChange, referenced: &str) -> String {
    match &change.rule {
        // The condition may end in a comment.
        Rule::Check(condition) => format!("CHECK ({condition}\n)"),
        Rule::ForeignKey(key) => foreign_key(key, referenced, &key.referenced_columns),
        other => unreachable!("a migration file has no other rule: {other:?}"),
    }
}

/// Leaves defaults out, as the servers do when they print a foreign key.
pub(super) fn foreign_key(key: &ForeignKey, table: &str, columns: &[String]) -> String {
    let list = |names: &[String]| quote::list(names.iter().map(|name| quote::ident(name)));
    let mut parts = vec![format!("FOREIGN KEY ({}) REFERENCES {table}", list(&key.columns))];
    parts.extend((!columns.is_empty()).then(|| format!("({})", list(columns))));
    parts.extend((key.matching == Match::Full).then(|| "MATCH FULL".to_owned()));
    for (event, action) in [("UPDATE", key.on_update), ("DELETE", key.on_delete)] {
        if action != Action::NoAction {
            parts.push(format!("ON {event} {}", action.as_str().to_uppercase()));
        }
    }
    match key.deferrable {
        Deferrable::No => {}
        Deferrable::Immediate => parts.push("DEFERRABLE".to_owned()),
        Deferrable::Deferred => parts.push("DEFERRABLE INITIALLY DEFERRED".to_owned()),
    }
    parts.join(" ")
}

/// A foreign key without the name of the referenced table, which servers print in several ways: its
/// columns, the referenced columns, and its options in a fixed order.
pub(super) fn key_parts(clause: &str) -> Vec<Vec<String>> {
    let tokens = tokens(clause);
    let mut lists = tokens.splitn(3, |token| *token == Token::Mark(')'));
    let names = |tokens: &[Token]| -> Vec<String> {
        tokens.iter().filter_map(Token::name).map(str::to_owned).collect()
    };
    let columns = lists.by_ref().take(2).map(|list| names(after_parenthesis(list))).collect();
    let starts_option = |token: &Token| ["MATCH", "ON", "DEFERRABLE"].iter().any(|w| token.is(w));
    let options = lists.next().unwrap_or_default().chunk_by(|_, next| !starts_option(next));
    let mut options: Vec<_> = options.map(names).collect();
    options.sort();
    [columns, options].concat()
}

/// The columns of `PRIMARY KEY (a, b)`. `CockroachDB` prints a direction after each.
pub(super) fn primary_key_columns(clause: &str) -> Vec<String> {
    let tokens = tokens(clause);
    let list = after_parenthesis(&tokens).split(|token| *token == Token::Mark(')')).next();
    let terms = list.unwrap_or_default().split(|token| *token == Token::Mark(','));
    terms.filter_map(|term| term.first()?.name()).map(str::to_owned).collect()
}

fn after_parenthesis(tokens: &[Token]) -> &[Token] {
    tokens.splitn(2, |token| *token == Token::Mark('(')).nth(1).unwrap_or_default()
}

/// The query for rows of `table` that fail a check, each named by its `key` columns or, without any, by
/// the start of the row.
pub(super) fn failing_rows(condition: &str, table: &str, key: &[String], limit: u32) -> String {
    let texts = key.iter().map(|column| format!("{}::text", quote::ident(column)));
    let key = if key.is_empty() {
        format!("left(to_json({table}.*)::text, 200)")
    } else {
        quote::list(texts)
    };
    format!(
        "/* look for violating rows */ SELECT ARRAY[{key}] AS key, 1 AS rows FROM {table} \
         WHERE NOT ({condition}\n) LIMIT {limit}"
    )
}

/// The query for the most frequent values of a foreign key that the `referenced` table lacks.
pub(super) fn missing_keys(
    key: &ForeignKey,
    table: &str,
    (referenced, referenced_columns): (&str, &[String]),
    limit: u32,
) -> String {
    let columns: Vec<_> = key.columns.iter().map(|c| format!("c.{}", quote::ident(c))).collect();
    let texts = quote::list(columns.iter().map(|c| format!("coalesce({c}::text, 'NULL')")));
    let filled: Vec<_> = columns.iter().map(|column| format!("{column} IS NOT NULL")).collect();
    let filled = filled.join(if key.matching == Match::Full { " OR " } else { " AND " });
    let pairs = columns.iter().zip(referenced_columns);
    let equal = quote::all(pairs.map(|(ours, its)| format!("p.{} = {ours}", quote::ident(its))));
    format!(
        "/* look for violating rows */ SELECT ARRAY[{texts}] AS key, count(*) AS rows \
         FROM {table} AS c WHERE ({filled}) \
         AND NOT EXISTS (SELECT 1 FROM {referenced} AS p WHERE {equal}) \
         GROUP BY {} ORDER BY 2 DESC, 1 LIMIT {limit}",
        columns.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn foreign_keys_are_equal_however_a_server_prints_them() {
        let of = |rest: &str| key_parts(&format!("FOREIGN KEY (a, \"B)\") REFERENCES {rest}"));
        let wanted = of("\"s\".\"t\" (\"x\", \"y\") ON UPDATE CASCADE ON DELETE SET NULL");
        assert_eq!(wanted, of("t(x, y) ON DELETE SET NULL ON UPDATE CASCADE"));
        for other in [
            "t(y, x) ON DELETE SET NULL ON UPDATE CASCADE",
            "t(x, y) ON DELETE CASCADE ON UPDATE SET NULL",
            "t(x, y) ON UPDATE CASCADE ON DELETE SET NULL (a)",
            "t(x, y) ON UPDATE CASCADE ON DELETE SET NULL NOT ENFORCED",
            "t(x, y) MATCH FULL ON UPDATE CASCADE ON DELETE SET NULL",
        ] {
            assert_ne!(wanted, of(other), "{other}");
        }
    }

    #[test]
    fn a_primary_key_is_read_from_either_server() {
        assert_eq!(primary_key_columns("PRIMARY KEY (a, \"B\") INCLUDE (c)"), ["a", "B"]);
        assert_eq!(primary_key_columns("PRIMARY KEY (a ASC, \"B\" DESC)"), ["a", "B"]);
    }
}
