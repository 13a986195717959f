//! The text of a table or an index under another name.

use std::ops::Range;

use crate::db::quote::ident;
use crate::migration::script::tokens::Tokens;

/// The edits that put `name` in place of the table `table` wherever a column is qualified by it.
fn qualifiers(
    tokens: &Tokens<'_>,
    from: usize,
    table: &str,
    name: &str,
) -> Vec<(Range<usize>, String)> {
    let is_qualifier =
        |at: &usize| tokens.is(at + 1, ".") && tokens.name(*at).eq_ignore_ascii_case(table);
    (from..tokens.all().end)
        .filter(is_qualifier)
        .map(|at| (tokens.bytes(&(at..at + 1)), ident(name)))
        .collect()
}

/// A stored `CREATE TABLE` for a table called `name`, without foreign keys.
pub(super) fn table(sql: &str, name: &str) -> String {
    let mut sql = sql.to_owned();
    while let Some(without) = without_first_foreign_key(&sql) {
        sql = without;
    }
    let Ok(tokens) = Tokens::new(&sql) else { return sql };
    let mut edits = qualifiers(&tokens, 3, &tokens.name(2), name);
    edits.push((tokens.bytes(&(2..3)), ident(name)));
    tokens.replaced(edits)
}

/// A stored `CREATE INDEX` for an index called `name` of the table `table`.
pub(super) fn index(sql: &str, name: &str, table: &str) -> String {
    let Ok(tokens) = Tokens::new(sql) else { return sql.to_owned() };
    let on = tokens.find(tokens.all(), "on").unwrap_or(1);
    let mut edits = qualifiers(&tokens, on + 2, &tokens.name(on + 1), table);
    edits.extend(
        [(on - 1, name), (on + 1, table)]
            .map(|(at, name)| (tokens.bytes(&(at..at + 1)), ident(name))),
    );
    tokens.replaced(edits)
}

fn without_first_foreign_key(sql: &str) -> Option<String> {
    let tokens = Tokens::new(sql).ok()?;
    let items: Vec<usize> = tokens.outer(tokens.inside(3)).collect();
    let found = items.iter().position(|at| tokens.is(*at, "references"))?;
    let before = |steps: usize| found.checked_sub(steps).map_or(0, |at| items[at]);
    let mut start =
        if tokens.skip(before(3), "foreign key") > before(3) { before(3) } else { items[found] };
    if tokens.is(start - 2, "constraint") {
        start -= 2;
    }
    let mut end = items[found] + 2;
    if tokens.is(end, "(") {
        end = tokens.close(end) + 1;
    }
    loop {
        end += match () {
            () if tokens.is(end, "on") && tokens.is_any(end + 2, "set no") => 4,
            () if tokens.is(end, "on") => 3,
            () if tokens.is_any(end, "match initially")
                || tokens.skip(end, "not deferrable") > end =>
            {
                2
            }
            () if tokens.is(end, "deferrable") => 1,
            () => break,
        };
    }
    if tokens.is(start - 1, ",") && tokens.is_any(end, ", )") {
        start -= 1;
    }
    Some(tokens.replaced(vec![(tokens.bytes(&(start..end)), " ".to_owned())]))
}

#[cfg(test)]
mod tests {
    #[test]
    fn foreign_keys_go_and_all_else_stays() {
        let sql = "CREATE TABLE \"t\"(a INT CONSTRAINT f REFERENCES p(id) ON DELETE SET NULL NOT DEFERRABLE NOT NULL, \
                   b DEFAULT 'references' REFERENCES q DEFERRABLE INITIALLY DEFERRED CHECK (t.b > 0), \
                   FOREIGN KEY (a, b) REFERENCES r ON UPDATE CASCADE CONSTRAINT g FOREIGN KEY (a) REFERENCES s, UNIQUE (a))";
        let words = super::table(sql, "x").split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(
            words,
            "CREATE TABLE \"x\"(a INT NOT NULL, b DEFAULT 'references' CHECK (\"x\".b > 0) , UNIQUE (a))"
        );
    }
}
