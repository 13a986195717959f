//! The engine for TOML files on real databases, called as a library; one behaviour per file.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]
#![allow(clippy::pedantic, reason = "tests are written to be read, not to be called")]

#[path = "../common/mod.rs"]
#[allow(dead_code, unused_imports, reason = "shared with tests that need more of it")]
mod common;

mod applications;
mod columns;
mod deltas;
mod indexes;
mod jobs;
mod kinds;
mod known_bugs;
mod plan_bill;
mod replicas;
mod sets;

use common::{job, scene, steal, watch};
