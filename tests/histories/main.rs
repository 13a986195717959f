//! Random histories of replicas on which old clients, new clients, operators and dotfill do anything in
//! any order, against the five promises of a migration of sets: 100 over plain databases in memory
//! and 10 over replicas with the real extension; 10,000 and 1,000 in `tools/test --long`.
//! A failure prints its seed, the promise, and the shortest history that breaks it.
//!
//! `DOTFILL_TEST_HISTORIES=N` tells so many of each kind, `DOTFILL_TEST_SEED=N` begins with that seed,
//! `DOTFILL_TEST_MODEL=off` looks at the promises alone and not at what the model says.
//!
//! "In memory" is a file on a file system in memory, because `SQLite`'s in-memory databases have no WAL,
//! which dotfill needs. Kills are interrupts after a commit here; `replica` and `derived` kill processes at
//! every commit.
//!
//! # What the histories notice
//! Each of these was taken out of the source, on 2026-11-21, and was noticed by a promise alone, with the
//! model off, within 40 histories with the extension or 150 without (every one but the last three by
//! both, where it is there in both):
//!
//! | taken out | what broke |
//! |---|---|
//! | a translated element has its migration dot | stable translation |
//! | the quarantine lists what is refused | no silent semantic drop |
//! | the view leaves out what was removed | no silent semantic drop |
//! | notes of what arrives in a closed epoch | mixed-version convergence, no silent semantic drop |
//! | the refusal of local old writes | epoch enforcement |
//! | the question whether an object is in the cohort | epoch enforcement |
//! | what blocks the way back | rollback safety |
//! | rule P: publishing what others cannot derive | mixed-version convergence (with the extension) |
//! | the removal of what is refused, for all | mixed-version convergence (with the extension) |
//! | the comparison of both forms at a gate | epoch enforcement (plain) |
//!
//! So was, on 2026-12-24, an epoch that each replica of a fleet closes in one step: what another has accepted is
//! lost (no silent semantic drop, with the extension).
//!
//! With the model on, all of them are noticed by one kind or both, and also that a removed element is told
//! from a new one, that an open object loses what its old form no longer has, that a step derives first
//! what is noted, and that a set ends with its object.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod checks;
#[path = "../common/mod.rs"]
#[allow(dead_code, unused_imports, reason = "shared with tests that need more of it")]
mod common;
mod crsqlite;
mod ending;
mod form;
mod jobs;
mod model;
mod plain;
mod reach;
mod seen;
mod shrink;
mod step;
mod story;
mod teller;
mod world;
mod writes;

mod minimised;
mod over_plain_databases;
mod over_replicas_of_crsqlite;

use common::watch;
