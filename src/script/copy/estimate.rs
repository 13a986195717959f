//! What a rebuild costs, measured on a private database that has a sample of the rows.

use std::time::Instant;

use rusqlite::Connection;

use super::plan::Rebuild;
use super::shadow::Shadow;
use super::state::Progress;
use crate::db::{DbError, Doing, Pick, Range, used_bytes};

/// Copies and compares the rows of `sample`, and leaves it as it was. Returns the seconds, and the bytes of the copy.
pub(crate) fn try_copy(sample: &Connection, rebuild: Rebuild) -> Result<(f64, u64), DbError> {
    let trial = sample.unchecked_transaction().doing("try a rebuild")?;
    let progress = Progress::create(&trial, "", &rebuild.source.name, "")?;
    let (shadow, all) = (Shadow::new(rebuild, progress), Range::beyond(None));
    shadow.create(&trial)?;
    let (before, began) = (used_bytes(&trial)?, Instant::now());
    shadow.insert(&trial, Pick::Range(&all))?;
    shadow.compare(&trial, Pick::Range(&all))?;
    Ok((began.elapsed().as_secs_f64(), used_bytes(&trial)?.saturating_sub(before)))
}
