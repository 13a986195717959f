//! Opening database files, quoting names, describing tables, judging expressions, and looking at
//! locks. Owns no policy: who may write, when, and how much is decided elsewhere.

pub(crate) mod absent;
mod affinity;
pub(crate) mod application;
pub(crate) mod authorizer;
mod begin;
pub(crate) mod bulk_create;
pub(crate) mod busy_handler;
pub(crate) mod clock;
pub(crate) mod cluster;
pub(crate) mod collations;
pub(crate) mod crdt;
mod datum;
mod default;
pub(crate) mod effects;
mod error;
pub(crate) mod explain;
pub(crate) mod expr;
mod extension;
pub(crate) mod feed;
mod file;
pub(crate) mod foreign_keys;
pub(crate) mod free_space;
pub(crate) mod full_text;
pub(crate) mod imposter;
pub(crate) mod index;
mod inserts;
pub(crate) mod interrupt;
pub(crate) mod keys;
pub(crate) mod locks;
pub(crate) mod mapped;
pub(crate) mod marker;
pub(crate) mod math;
mod memory;
mod names;
mod open;
pub(crate) mod output;
pub(crate) mod quote;
pub(crate) mod raw_pages;
pub(crate) mod record;
pub(crate) mod replace;
pub(crate) mod reserved;
mod scan;
pub(crate) mod schema;
pub(crate) mod scratch;
pub(crate) mod series;
pub(crate) mod size;
mod split;
mod sql;
pub(crate) mod sql_tokens;
pub(crate) mod statistics;
mod table;
pub(crate) mod temporary;
pub(crate) mod threads;
pub(crate) mod unlocked;
mod vfs;
pub(crate) mod witness;
pub(crate) mod written;

pub use application::SqliteVersion;
pub(crate) use begin::{begin, begin_unless, end_waits_with, until_free};
pub(crate) use begin::{begin_snapshot, ensure_snapshot, repair_found};
pub use datum::{Datum, encode, from_json};
pub(crate) use datum::{decode, decode_all, encode_all, encoded, hex, order, to_json, unhex};
pub(crate) use default::default_value;
pub use error::DbError;
pub(crate) use error::{Doing, is_busy, is_row_error, is_statement_error};
pub(crate) use extension::load_extension;
pub(crate) use file::{
    beside, file_uri, let_go, make_closed_durable, make_durable, sync_beside, sync_database,
    used_bytes,
};
pub(crate) use inserts::{Inserts, Lending};
pub(crate) use memory::{JOURNAL_BYTES_MAX, PagesWritten, release_free_memory};
pub use memory::{with_large_statement_journals, with_reused_memory, without_memory_statistics};
pub(crate) use names::{NamedFile, PinnedFile, check_single};
pub use open::{Access, open};
pub(crate) use open::{
    attach_to_read, begins_as_database, fire_triggers, is_database, is_in_wal_mode, open_private,
};
pub(crate) use raw_pages::{forget_pages, open_in_memory, without_raw_pages};
pub(crate) use scan::{Cells, scan, scan_values};
pub(crate) use split::Pick;
pub use split::{Position, Range, Splitter};
pub(crate) use sql::{Sql, cells, each_row, encode_row, json_column};
pub(crate) use sql_tokens::with_column;
pub use table::{Affinity, Table};
pub(crate) use table::{
    COLLATIONS, COLUMNS_MAX, Column, KeyColumn, KeyKind, ROWID, ScanKey, ScanTerm, count_rows,
    definition, has_table, relation, rows_of, spelled_column,
};
pub(crate) use vfs::{
    Overlay, Piece, ReadShared, ShiftedClock, Snapshot, WalMark, keep_checkpoint_lock,
};
