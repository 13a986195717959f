//! What the parts of `demo` share: its output, and the checks so far.

use std::time::Instant;

use serde_json::{Value, json};

use crate::cli::{Context, Failure, output};

pub(super) const INTERRUPTED: &str = "the demo was interrupted; run it again to start over";

/// A demo as it goes.
pub(super) struct Demo<'d> {
    pub context: &'d Context,
    pub began: Instant,
    /// The checks of the current part, and whether each passed.
    pub checks: Vec<(&'static str, bool)>,
    /// The first check of either part that failed.
    pub broken: Option<&'static str>,
}

impl Demo<'_> {
    pub fn say(&self, text: &str) -> Result<(), Failure> {
        if self.context.args.output.json { Ok(()) } else { output::print_text(text) }
    }

    pub fn check(&mut self, what: &'static str, held: bool) -> Result<(), Failure> {
        self.checks.push((what, held));
        self.broken = self.broken.or((!held).then_some(what));
        self.say(&format!("  {}  {what}\n", if held { "ok    " } else { "FAILED" }))
    }
}

pub(super) fn checks_json(checks: &[(&str, bool)]) -> Value {
    checks.iter().map(|(what, held)| json!({"what": what, "held": held})).collect()
}
