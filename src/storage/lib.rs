//! The lowest layer: the releases, the text of SQL, connections, values and tables, and raw pages.
//! It knows nothing of migrations or jobs, and uses no other crate of dotfill.
//!
//! This crate is internal to dotfill, and any release may change it. Applications use the crate `dotfill`.
#![allow(
    missing_docs,
    clippy::missing_panics_doc,
    clippy::len_without_is_empty,
    reason = "most items are public only for the crates above"
)]
#![allow(rustdoc::private_intra_doc_links, reason = "its readers are contributors")]

mod literal;
#[macro_use]
mod words;

pub mod compat;
pub mod db;
pub mod pages;
pub mod text;
