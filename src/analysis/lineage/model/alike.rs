//! Rows that any one of many source rows gives, as those of `SELECT DISTINCT city` do.
//!
//! A slice needs only one witness of such a row, and a write matters only if it adds the first or removes the last. So a
//! city with a million people costs no more than a city with one. The same holds if only the first witness gives the row, as
//! under `INSERT OR IGNORE`.

use super::expression::SAFE_TEXT;
use super::part::{Anchor, Key, Node, Part, Reach};
use super::table::Sources;
use super::value::{Class, Value};
use crate::db::ROWID;
use crate::text::tokens::Tokens;

impl Part {
    /// Notes that the rows with the same `values` become one row, which has nothing else from their witnesses.
    pub(crate) fn merge_equal(&mut self, sources: &Sources, values: &[Value]) {
        if let Some(alike) = self.merged_by(sources, values).filter(|_| self.is_plain()) {
            self.alike = alike;
        }
    }

    /// Whether each row that meets its filter gives a row, whatever the other rows are.
    pub(crate) fn is_plain(&self) -> bool {
        self.is_exact && self.nodes.len() == 1
    }

    /// The expressions that decide whether the `values` of two rows are equal, if several witnesses can agree in them.
    pub(crate) fn merged_by(&self, sources: &Sources, values: &[Value]) -> Option<Vec<String>> {
        // Values that are equal must also be identical, unlike 1 and 1.0.
        let exact = |value: &Value| {
            let lineage = value.rooted()?;
            let is_exact = matches!(lineage.class, Class::Text | Class::Number)
                && value.collation.name() == "BINARY";
            (lineage.node.is_none() || is_exact).then(|| lineage.clone())
        };
        let all: Vec<_> = values.iter().map(exact).collect::<Option<_>>()?;
        let varying = all.into_iter().filter(|one| one.node.is_some());
        let alike: Vec<String> = varying.map(|one| one.sql).collect();
        (!sources[self.root()?].is_named_by(&alike)).then_some(alike)
    }

    /// Whether all witnesses that `keys` find give the same rows, and an index can find one of them.
    pub fn needs_one_witness(&self, keys: &[Key]) -> bool {
        let is_fixed = |sql: &String| {
            keys.iter().any(|key| key.to == *sql && key.collation == "BINARY" && key.is_safe)
        };
        !self.alike.is_empty() && self.alike.iter().all(is_fixed)
    }

    /// Whether only the first of the witnesses that `keys` find can give a row.
    pub fn needs_first_witness(&self, keys: &[Key]) -> bool {
        let is_fixed = |(sql, collation): &(String, String)| {
            keys.iter()
                .any(|key| key.to == *sql && ["BINARY", collation].contains(&&*key.collation))
        };
        !self.first_of.is_empty() && self.first_of.iter().all(is_fixed)
    }

    /// The anchor of `node`, if its own row is the one witness that the node needs, or else there is none.
    pub(super) fn own_witness(&self, node: &Node) -> Option<usize> {
        let (Anchor::Node(at), Reach::One) = (node.anchor, node.reach) else { return None };
        let anchor = &self.nodes[at];
        let met = if anchor.anchor == Anchor::Root { &self.filter } else { &anchor.filter };
        let is_decided = |sql: &String| met.contains(sql) || is_decided_by(sql, &node.keys);
        (anchor.source == node.source
            && node.keys.iter().all(|key| key.from == key.to)
            && node.filter.iter().all(is_decided))
        .then_some(at)
    }
}

/// Whether `condition` is the same for all rows that `keys` match with one another.
fn is_decided_by(condition: &str, keys: &[Key]) -> bool {
    let mut arguments = keys
        .iter()
        .filter(|key| !key.is_null_equal)
        .flat_map(|key| std::iter::successors(Some(key.to.as_str()), |sql| text_argument(sql)));
    if arguments.any(|sql| condition == format!("({sql} IS NOT NULL)")) {
        return true;
    }
    is_function_of(
        condition,
        keys.iter().filter(|key| key.collation == "BINARY").map(|key| &key.to),
    )
}

/// Whether the lineage `sql` reads its row only through `expressions`.
pub(crate) fn is_function_of<'e>(sql: &str, expressions: impl Iterator<Item = &'e String>) -> bool {
    let rest = expressions.fold(sql.to_owned(), |rest, one| rest.replace(one, " 0 "));
    Tokens::new(&rest).is_ok_and(|tokens| {
        let is_column = |at: usize| {
            let word = tokens.word(at);
            word.starts_with('"') && !tokens.is(at + 1, "(") || ROWID.contains(&word)
        };
        !tokens.all().any(is_column)
    })
}

/// The arguments of a lineage that trims a text or changes its case. It is NULL if one of them is.
pub(crate) fn text_argument(sql: &str) -> Option<&str> {
    let (name, rest) = sql.strip_prefix('"')?.split_once("\"(")?;
    rest.strip_suffix(')').filter(|_| SAFE_TEXT.split(' ').any(|one| one == name))
}
