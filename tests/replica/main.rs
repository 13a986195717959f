//! Replicas on cr-sqlite and Corrosion, the modes of sets, and admission; one behaviour per file.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

#[path = "../common/mod.rs"]
#[allow(dead_code, unused_imports, reason = "shared with tests that need more of it")]
mod common;

mod admit;
mod crsqlite;
mod epoch;
mod files;

use common::steal;
