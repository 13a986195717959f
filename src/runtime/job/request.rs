//! The command line with which a job was started, so that other commands can print how to continue
//! it.
//!
//! # Format 1
//! The newest event of the kind `request 1 VERB` has the JSON of a [`Request`]. It is only ever
//! printed: no job takes its options from it.

use rusqlite::Connection;
use serde::{Deserialize, Serialize};

use super::state::{self, REQUEST_EVENT};
use crate::db::DbError;

/// The arguments of one command, without its database.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Request {
    pub verb: String,
    /// The arguments that are no flags, such as the migration files or their folder.
    pub operands: Vec<String>,
    pub flags: Vec<Flag>,
    /// The working directory, to which its paths are relative.
    pub directory: String,
}

/// One occurrence of a flag, as it was typed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Flag {
    /// Without the dashes.
    pub name: String,
    pub value: Option<String>,
}

impl Request {
    /// Stores it in the caller's transaction.
    pub(crate) fn save(&self, conn: &Connection, id: &str) -> Result<(), DbError> {
        let json = serde_json::json!(self).to_string();
        state::event(conn, id, &format!("{REQUEST_EVENT} 1 {}", self.verb), &json)
    }

    /// The last command `verb` that has started a job of migration `id`. The library, the adapters
    /// and earlier releases leave none.
    pub fn read(conn: &Connection, id: &str, verb: &str) -> Result<Option<Self>, DbError> {
        let event = state::last_event(conn, id, &format!("{REQUEST_EVENT} 1 {verb}"))?;
        Ok(event.and_then(|(_, json)| serde_json::from_str(&json).ok()))
    }
}
