//! A form of an expression in which two spellings of it are equal. Where this file cannot be sure, the forms differ.

use super::select::step_cases;
use super::tokens::Tokens;

/// `SQLite`'s operators, from the weakest to the strongest. An operator's *strength* is its line's number, from 1.
const OPERATORS: [&str; 12] = [
    "or",
    "and",
    "not",
    "= == != <> is in between like glob match regexp isnull notnull",
    "< <= > >=",
    "escape",
    "& | << >>",
    "+ -",
    "* / %",
    "|| -> ->>",
    "collate",
    "~",
];
const AND: usize = 2;
const EQUALITY_PRECEDENCE: usize = 4;
const UNARY: usize = 12;

/// The words that can follow the alias of a table in a subquery.
const AFTER_ALIAS: &str = "where on using , join left inner cross natural outer";

/// The words of `sql` regardless of case, quotes, comments, redundant parentheses, `AS`, `SELECT ALL`, and the `alias` by
/// which it calls its table.
pub fn normalize(sql: &str, alias: &str) -> Vec<String> {
    let Ok(tokens) = Tokens::new(sql) else { return vec![sql.to_owned()] };
    let is_alias = |at: usize| tokens.name(at) == alias;
    // A subquery may give the same name to a table of its own.
    let is_shadowed = tokens.all().any(|at| is_alias(at) && tokens.is_any(at + 1, AFTER_ALIAS));
    let is_redundant = find_redundant_parentheses(&tokens);
    let (mut words, mut at, mut subquery_end) = (Vec::new(), 0, 0);
    while at < tokens.all().end {
        if tokens.is_subquery(at) {
            subquery_end = subquery_end.max(tokens.close(at));
        }
        let is_inside = at < subquery_end;
        let is_noise = is_redundant[at]
            || tokens.is(at, "as")
            || tokens.is(at, "all") && tokens.is(at.wrapping_sub(1), "select");
        if tokens.is(at + 1, ".") && tokens.is(at + 3, ".") && is_alias(at + 2) && !is_inside {
            at += 1;
        } else if is_alias(at) && tokens.is(at + 1, ".") && !(is_inside && is_shadowed) {
            words.extend(is_inside.then(String::new));
            at += 1;
        } else if !is_noise {
            words.push(match tokens.word(at) {
                word if tokens.is_literal(at) => word.to_owned(),
                "==" => "=".to_owned(),
                "<>" => "!=".to_owned(),
                _ => tokens.name(at).to_ascii_lowercase(),
            });
        }
        at += 1;
    }
    words
}

/// For each token, whether it is a parenthesis without which the text means the same.
fn find_redundant_parentheses(tokens: &Tokens<'_>) -> Vec<bool> {
    let end = tokens.all().end;
    let has_between = tokens.all().any(|at| tokens.is(at, "between"));
    // Where a word is ambiguous, a neighbour counts as the stronger operator, and a word inside as the weaker one.
    let of_neighbour = |at: usize, is_left: bool| match () {
        () if tokens.is(at, "and") && has_between => EQUALITY_PRECEDENCE,
        () if tokens.is(at, "not") && (!is_left || tokens.is(at.wrapping_sub(1), "is")) => {
            EQUALITY_PRECEDENCE
        }
        () if is_left && tokens.is_any(at, "+ -") && tokens.expects_operand(at) => UNARY,
        () => strength(tokens, at).unwrap_or(0),
    };

    let mut is_redundant = vec![false; end];
    for open in tokens.all().filter(|at| only_groups(tokens, *at)) {
        let close = tokens.close(open);
        let left = (0..open).rfind(|at| !is_redundant[*at]).map_or(0, |at| of_neighbour(at, true));
        let right =
            (close + 1..end).find(|at| !is_redundant[*at]).map_or(0, |at| of_neighbour(at, false));
        let mut cases = 0;
        let outside_cases = tokens.outer(tokens.inside(open)).filter(|at| {
            cases = step_cases(tokens, *at, cases);
            cases == 0
        });
        let inner = outside_cases.filter_map(|at| strength(tokens, at)).min().unwrap_or(usize::MAX);
        // Operators group from the left, and for `AND` and `OR` that makes no difference.
        if inner >= right && (inner > left || inner == left && inner <= AND) {
            (is_redundant[open], is_redundant[close]) = (true, true);
        }
    }
    is_redundant
}

/// Whether a parenthesis at `at` encloses one expression, and belongs to no call, list or subquery.
fn only_groups(tokens: &Tokens<'_>, at: usize) -> bool {
    tokens.close(at) > at
        && tokens.expects_operand(at)
        && !tokens.is_any(at.wrapping_sub(1), "in as from join over")
        && !tokens.is_subquery(at)
        && tokens.find(tokens.inside(at), ", join").is_none()
}

fn strength(tokens: &Tokens<'_>, at: usize) -> Option<usize> {
    OPERATORS.iter().position(|signs| tokens.is_any(at, signs)).map(|line| line + 1)
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    #[test]
    fn spellings_of_one_condition_are_equal() {
        for (a, b) in [
            ("(main.t.'a') == (1 + (b * 2))", "A = 1 + [b] * 2"),
            (
                "NOT (EXISTS (SELECT ALL 1 FROM 'u' AS v WHERE ((x) = t.y)))",
                "not exists (select 1 from u v where x = t.y)",
            ),
            ("(a < 1) AND ((b) AND (NOT c))", "a < 1 AND b AND NOT c"),
        ] {
            assert_eq!(normalize(a, "t"), normalize(b, "t"));
        }
    }

    /// Puts parentheses into all chains of three operators in every way.
    #[test]
    fn expressions_with_one_form_have_one_value() {
        let signs = [
            "OR",
            "AND",
            "AND NOT",
            "=",
            "IS NOT",
            "IS DISTINCT FROM",
            "BETWEEN 0 AND",
            "NOT LIKE",
            "<",
            "&",
            "-",
            "* -",
            "||",
        ];
        let shapes = [
            "a # b # c # d",
            "((a # b)) # c # d",
            "a # (b # c) # d",
            "a # b # (c # d)",
            "a # ((b # c) # d)",
            "(a # (b # c)) # d",
        ];
        let conn = rusqlite::Connection::open_in_memory().expect("memory");
        conn.execute_batch(
            "CREATE TABLE n (x); INSERT INTO n VALUES (0), (1), (2);
             CREATE TABLE t AS SELECT a.x AS a, b.x AS b, c.x AS c, d.x AS d FROM n a, n b, n c, n d",
        )
        .expect("rows");
        let (count, mut values, mut merged) = (signs.len(), HashMap::new(), 0);
        for number in 0..count.pow(3) {
            let chosen = [number % count, number / count % count, number / count / count];
            for shape in shapes {
                let sql = chosen
                    .iter()
                    .fold(shape.to_owned(), |sql, at| sql.replacen('#', signs[*at], 1));
                let query = format!("SELECT group_concat(quote({sql})) FROM t");
                let value: String = conn.query_row(&query, [], |row| row.get(0)).expect(&sql);
                if let Some((other, known)) =
                    values.insert(normalize(&sql, ""), (sql.clone(), value.clone()))
                {
                    assert_eq!(value, known, "{sql} and {other}");
                    merged += 1;
                }
            }
        }
        assert!(merged > count.pow(3), "premise: only {merged} had an equal form");
    }
}
