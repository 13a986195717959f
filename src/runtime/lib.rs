//! What every engine needs: migration files, the user's functions, the formats that replicas exchange, and a job's
//! lease, pace and threads. It also has `shrink`, which needs no engine. It may use only `dotfill-storage`.
//!
//! This crate is internal to dotfill, and any release may change it. Applications use the crate `dotfill`.
#![allow(
    missing_docs,
    clippy::missing_panics_doc,
    clippy::new_without_default,
    reason = "most items are public only for the crates above"
)]
#![allow(rustdoc::private_intra_doc_links, reason = "its readers are contributors")]

#[macro_use]
extern crate dotfill_storage;

pub mod connection;
pub mod exchange;
pub mod function;
pub mod job;
pub mod migration;
pub mod shrink;

use dotfill_storage::{compat, db, pages, text};
