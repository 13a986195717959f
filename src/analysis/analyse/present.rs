//! Finds the statements that compare values with the present time.
//!
//! A file has one instant, so a time that the application stores later lies in the file's future.
//! That does not matter to a statement that only stores `'now'`, or that compares with a time in the
//! past, such as `date('now', '-30 days')`.

use std::collections::{BTreeMap, BTreeSet};

use super::rehearse::Step;
use crate::db::clock::CLOCKS;
use crate::migration::script::Action;
use crate::text::tokens::{Span, Tokens};

const SEPARATORS: &str = ", select from join on where set and or when then else group having order";
const ORDERINGS: &str = "< <= > >= between";
const EQUALITIES: &str = "= == <> != in like glob";
const COMPARING_FUNCTIONS: &str = "min max sign nullif";

/// Sets [`Step::compares_now`], also for a statement that stores the time for a later comparison.
pub(super) fn mark_comparisons(steps: &mut [Step]) {
    let mut scan = Scan::default();
    for (at, step) in steps.iter().enumerate() {
        if step.statement.action != Action::Rows {
            continue;
        }

        let (text, tokens) = (&step.statement.text, step.statement.text.tokens());
        if scan.names.is_empty() && !tokens.all().any(|at| reads_present(&tokens, at)) {
            continue;
        }

        scan.step = at;
        let origins = scan.visit(&tokens, tokens.all());
        if text.inserts_values() && !origins.is_empty() {
            scan.stored.push((text.clauses().table.to_ascii_lowercase(), origins));
        }
        scan.names.extend(scan.stored.drain(..));
    }

    for at in scan.comparing {
        steps[at].compares_now = true;
    }
}

/// The numbers of the steps whose reading of the clock is part of a value.
type Origins = BTreeSet<usize>;

#[derive(Default)]
struct Scan {
    step: usize,
    /// The aliases, columns and tables that hold the present time, in lower case.
    names: BTreeMap<String, Origins>,
    /// The columns and tables that will hold it once the current statement has run.
    stored: Vec<(String, Origins)>,
    comparing: BTreeSet<usize>,
}

impl Scan {
    /// Visits each expression of a statement, or of a pair of parentheses.
    fn visit(&mut self, tokens: &Tokens<'_>, span: Span) -> Origins {
        let mut is_between = false;
        let is_separator = |at: &usize| {
            is_between |= tokens.is(*at, "between");
            tokens.is_any(*at, SEPARATORS) && !std::mem::take(&mut is_between)
        };

        let (outer, mut all): (Vec<usize>, _) =
            (tokens.outer(span.clone()).collect(), Origins::new());
        for expression in outer.split(is_separator) {
            let (column, value) = match expression {
                [column, sign, value @ ..]
                    if span.start == 0
                        && tokens.is_any(*sign, "= ==")
                        && tokens.is_any(column.wrapping_sub(1), "set ,") =>
                {
                    (Some(*column), value)
                }
                value => (None, value),
            };
            let origins = self.visit_expression(tokens, value);
            if origins.is_empty() {
                continue;
            }

            let name = |at: usize| (tokens.name(at).to_ascii_lowercase(), origins.clone());
            // A row value is stored in all of its columns.
            let columns = column.into_iter().flat_map(|at| at..=tokens.close(at));
            self.stored.extend(columns.filter(|at| !tokens.is_any(*at, "( , )")).map(name));
            match value {
                [.., keyword, alias] if tokens.is(*keyword, "as") && !tokens.is(*alias, "(") => {
                    self.names.extend([name(*alias)]);
                }
                // The columns of a common table expression may be listed before its query.
                _ if let Some(at) = value.iter().position(|at| tokens.is(*at, "as"))
                    && at > 0
                    && tokens.is(value[at - 1], "(")
                    && tokens.is_subquery(value[at] + 1) =>
                {
                    self.names.extend(tokens.inside(value[at - 1]).step_by(2).map(name));
                }
                _ => {}
            }
            all.extend(origins);
        }
        all
    }

    fn visit_expression(&mut self, tokens: &Tokens<'_>, expression: &[usize]) -> Origins {
        let mut origins = Origins::new();
        for &at in expression {
            if tokens.is(at, "(") {
                origins.extend(self.visit(tokens, tokens.inside(at)));
            } else if reads_present(tokens, at) {
                origins.insert(self.step);
            } else if let Some(earlier) = self.names.get(&tokens.name(at).to_ascii_lowercase()) {
                origins.extend(earlier);
            }
        }

        let has = |words| {
            expression.iter().any(|at| tokens.is_any(*at, words) || tokens.calls_any(*at, words))
        };
        if !origins.is_empty()
            && (has(ORDERINGS)
                || has(COMPARING_FUNCTIONS)
                || origins.contains(&self.step) && has(EQUALITIES))
        {
            self.comparing.extend(origins.iter().chain([&self.step]));
        }
        origins
    }
}

/// Whether the keyword or the call at `at` reads the clock, without subtracting a constant.
fn reads_present(tokens: &Tokens<'_>, at: usize) -> bool {
    let is_keyword = |at| tokens.is_any(at, "current_timestamp current_date current_time");
    let is_negative = |at| tokens.word(at).starts_with("'-");
    if is_keyword(at) {
        return !is_negative(at + 2);
    }

    let clock = CLOCKS.iter().find(|(name, ..)| tokens.calls_any(at, name));
    let Some(&(_, time, _)) = clock else { return false };
    let (inside, end) = (tokens.inside(at + 1), tokens.close(at + 1));
    let is_now = |at| tokens.is_any(at, "'now' \"now\" 'subsec' 'subsecond'");
    let is_past =
        inside.clone().any(is_negative) || tokens.is(end + 1, "-") && tokens.is_literal(end + 2);
    !is_past && (tokens.items(inside.clone()).len() == time || inside.into_iter().any(is_now))
}
