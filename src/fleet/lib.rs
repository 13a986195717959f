//! The engine for replicated data. [`derived`] is the pipeline for columns, sets and indexes, [`replica`] compares and feeds
//! replicas, and [`commands`] joins the two. It may use `dotfill-storage` and `dotfill-runtime`, and not the engine for SQL files.
//!
//! This crate is internal to dotfill, and any release may change it. Applications use the crate `dotfill`.
#![allow(
    missing_docs,
    clippy::missing_panics_doc,
    reason = "most items are public only for the crates above"
)]
#![allow(rustdoc::private_intra_doc_links, reason = "its readers are contributors")]

#[macro_use]
extern crate dotfill_storage;

pub mod commands;
pub mod derived;
pub mod replica;

use dotfill_runtime::{exchange, job, migration};
use dotfill_storage::{compat, db, pages, text};
