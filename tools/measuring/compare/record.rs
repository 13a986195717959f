//! Results for programs: one JSON object.

use serde_json::{Value, json};

use crate::results::Results;
use crate::targets::Target;

/// Everything that was measured.
pub fn record(results: &Results, targets: &[Target]) -> Value {
    json!({
        "machine": results.machine,
        "rows": results.rows,
        "repeat": results.repeat,
        "applications": results.applications,
        "way_back": results.way_back,
        "shrinking": results.shrinking,
        "packing": results.packing,
        "files": results.files.as_ref().map(crate::files::Files::record),
        "functions": results.functions.as_ref().map(crate::functions::Functions::record),
        "sets": results.sets,
        "deltas": results.deltas.as_ref().map(crate::deltas::Deltas::record),
        "targets": targets,
    })
}
