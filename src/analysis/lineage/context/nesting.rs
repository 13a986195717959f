//! How deep the tracing is inside queries and triggers, and which `WITH` clauses are in scope there.

use sqlite3_parser::ast::{CommonTableExpr, With};

use super::super::error::{Opaque, TraceError};

/// How deep views, subqueries and triggers may be nested.
const DEPTH_MAX: usize = 12;

/// The most queries and triggers that are traced for one statement.
const EFFORT_MAX: u32 = 2000;

#[derive(Clone, Default)]
pub(crate) struct Nesting<'a> {
    /// The common table expressions of each `WITH` in scope, the outermost first.
    pub withs: Vec<&'a [CommonTableExpr<'a>]>,
    /// Those that `SQLite` computes once, before an `UPDATE` writes its first row.
    pub computed_first: Vec<&'a CommonTableExpr<'a>>,
    depth: usize,
    effort: u32,
}

/// A tracer that descends into queries or triggers.
pub(crate) trait Descend<'a>: Sized {
    fn nesting(&mut self) -> &mut Nesting<'a>;

    /// Does `work` one level deeper, with the tables that `with` defines.
    fn nested<T>(
        &mut self,
        with: Option<&'a With<'a>>,
        work: impl FnOnce(&mut Self) -> Result<T, TraceError>,
    ) -> Result<T, TraceError> {
        let nesting = self.nesting();
        if nesting.depth == DEPTH_MAX {
            return Err(Opaque("it is recursive, or nested too deeply"));
        }
        nesting.effort += 1;
        if nesting.effort > EFFORT_MAX {
            return Err(Opaque("it is too complex"));
        }
        let outer = nesting.withs.len();
        nesting.withs.extend(with.map(|with| with.ctes));
        nesting.depth += 1;
        let done = work(self);
        self.nesting().depth -= 1;
        self.nesting().withs.truncate(outer);
        done
    }

    /// Does `work` with only the outermost `withs` clauses in scope. A view, a trigger or a common table expression sees the
    /// clauses around its definition, and not those around its use.
    fn with_only<T>(&mut self, withs: usize, work: impl FnOnce(&mut Self) -> T) -> T {
        let hidden = self.nesting().withs.split_off(withs);
        let done = work(self);
        self.nesting().withs.extend(hidden);
        done
    }
}
