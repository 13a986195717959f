//! One term of an index, as `CREATE INDEX` has it: what is indexed, and how. Takes a text apart, and
//! judges nothing: the database does.

use std::borrow::Cow;

/// A term.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Term<'t> {
    /// The column, unquoted; `None` for an expression.
    pub column: Option<Cow<'t, str>>,
    /// The expression, or the collation of the column.
    pub expression: Option<&'t str>,
    /// Operator class, direction and place of NULLs, as they are written.
    pub(crate) how: &'t str,
}

impl<'t> Term<'t> {
    /// `created_at DESC`, `"Name" COLLATE "C" text_pattern_ops`.
    pub fn column(text: &'t str) -> Self {
        let (what, how) = split(text);
        let (name, collation) = match collation(what) {
            Some((name, collation)) => (name, Some(collation)),
            None => (what, None),
        };
        let quoted = name.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
        let name = quoted.map_or(Cow::Borrowed(name), |name| name.replace("\"\"", "\"").into());
        Self { column: Some(name), expression: collation, how }
    }

    /// `lower(email) text_pattern_ops`.
    pub fn expression(text: &'t str) -> Self {
        let (what, how) = split(text);
        Self { column: None, expression: Some(what), how }
    }
}

/// What is indexed, and what follows it.
fn split(text: &str) -> (&str, &str) {
    let text = text.trim();
    let nulls =
        ["first", "last"].into_iter().find_map(|word| without(without(text, word)?, "nulls"));
    let what = nulls.unwrap_or(text);
    let what = without(what, "asc").or_else(|| without(what, "desc")).unwrap_or(what);
    let what = without_class(what).unwrap_or(what);
    (what, text[what.len()..].trim())
}

/// `text` without `word` at its end, which stands apart from what is before it.
fn without<'t>(text: &'t str, word: &str) -> Option<&'t str> {
    let (before, last) = text.rsplit_once(char::is_whitespace)?;
    let before = before.trim_end();
    (last.eq_ignore_ascii_case(word) && !before.is_empty()).then_some(before)
}

/// `text` without the operator class at its end, which may have parameters. The names of all that
/// are known end in `_ops`.
fn without_class(text: &str) -> Option<&str> {
    let named = match text.strip_suffix(')') {
        Some(inner) => inner.rsplit_once('(')?.0.trim_end(),
        None => text,
    };
    let (what, class) = named.rsplit_once(char::is_whitespace)?;
    let what = what.trim_end();
    // After an operator or a comma, it is a column of that name.
    let ends = |c: char| c.is_alphanumeric() || "_$\"')]".contains(c);
    let is_class = class.trim_end_matches('"').to_ascii_lowercase().ends_with("_ops");
    (is_class && what.ends_with(ends)).then_some(what)
}

/// A column and its collation, which is a name and nothing else.
fn collation(text: &str) -> Option<(&str, &str)> {
    let (before, collation) = text.rsplit_once(char::is_whitespace)?;
    let is_name = collation.chars().all(|c| c.is_alphanumeric() || "_-.@\"".contains(c));
    without(before.trim_end(), "collate").filter(|_| is_name).map(|name| (name, collation))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_column_is_told_from_what_follows_it() {
        let cases = [
            ("email", ("email", None, "")),
            ("my column", ("my column", None, "")),
            ("createdAt  desc", ("createdAt", None, "desc")),
            ("\"a \"\"b\" DESC NULLS LAST", ("a \"b", None, "DESC NULLS LAST")),
            ("name text_pattern_ops", ("name", None, "text_pattern_ops")),
            ("a x.gist_trgm_ops (n = 3) ASC", ("a", None, "x.gist_trgm_ops (n = 3) ASC")),
            ("name COLLATE \"C\" text_ops", ("name", Some("\"C\""), "text_ops")),
            ("a COLLATE NOCASE||f(a)", ("a COLLATE NOCASE||f(a)", None, "")),
            ("desc", ("desc", None, "")),
            ("nulls first", ("nulls first", None, "")),
            ("my_ops", ("my_ops", None, "")),
        ];
        for (text, wanted) in cases {
            let term = Term::column(text);
            assert_eq!((&*term.column.unwrap_or_default(), term.expression, term.how), wanted);
        }
    }

    #[test]
    fn an_expression_is_told_from_what_follows_it() {
        let cases = [
            ("lower(email)", ("lower(email)", "")),
            ("lower(email) text_pattern_ops DESC", ("lower(email)", "text_pattern_ops DESC")),
            ("data -> 'tags' jsonb_path_ops", ("data -> 'tags'", "jsonb_path_ops")),
            ("a + my_ops", ("a + my_ops", "")),
            ("f(a, my_ops)", ("f(a, my_ops)", "")),
            ("a -- the newest", ("a -- the newest", "")),
        ];
        for (text, (what, how)) in cases {
            let term = Term::expression(text);
            assert_eq!((term.column, term.expression, term.how), (None, Some(what), how));
        }
    }
}
