//! Reads the `WHERE` clause of a fill: which of its terms only ask that the cell is still empty.

use crate::db::{Affinity, Datum, default_value};
use crate::migration::script::ParsedSql;
use crate::migration::translated::end_of_literal;
use crate::text::select::{split_operands, unqualify};
use crate::text::tokens::{Span, Tokens};

/// Which empty cells a statement asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Emptiness {
    pub null: bool,
    pub default: bool,
}

/// The column that is filled.
pub(super) struct Cell<'c> {
    pub name: &'c str,
    pub affinity: Affinity,
    pub default: Option<&'c Datum>,
}

/// An `UPDATE` whose expressions name their columns without the table or its alias.
pub(super) fn without_qualifiers(sql: &ParsedSql) -> ParsedSql {
    let clauses = sql.clauses();
    sql.rewritten(unqualify(sql, clauses.alias.as_deref().unwrap_or(&clauses.table)))
}

impl Cell<'_> {
    /// Splits `condition` into its test for an empty cell, and the rest.
    pub fn split(&self, condition: &str) -> (Option<Emptiness>, Option<String>) {
        let parsed = ParsedSql::new(condition);
        let tokens = parsed.tokens();
        let terms = split_operands(&tokens, tokens.all(), "and");

        let (mut emptiness, mut rest) = (None, Vec::new());
        for term in terms {
            match self.read_test(&tokens, term.clone()) {
                Some(test) if emptiness.is_none() => emptiness = Some(test),
                _ => rest.push(tokens.text(term)),
            }
        }
        (emptiness, (!rest.is_empty()).then(|| rest.join(" AND ")))
    }

    /// Reads `c IS NULL`, `c = DEFAULT`, or both with `OR` between them.
    fn read_test(&self, tokens: &Tokens<'_>, term: Span) -> Option<Emptiness> {
        let mut found = Emptiness::default();
        for test in split_operands(tokens, term, "or") {
            let Span { start, end } = tokens.unwrapped(test);
            tokens.column_name(&(start..start + 1)).filter(|one| one == self.name)?;

            let is = |words| end > start + 1 && tokens.skip(start + 1, words) == end;
            if is("is null") || is("isnull") {
                found.null = true;
                continue;
            }

            let compares = tokens.is_any(start + 1, "= == is")
                && end_of_literal(tokens, start + 2) == Some(end);
            let literal = compares.then(|| tokens.text(start + 2..end))?;
            default_value(self.affinity, Some(literal)).filter(|one| Some(one) == self.default)?;
            found.default = true;
        }
        Some(found)
    }
}
