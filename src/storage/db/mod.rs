//! Opening database files, quoting names, describing tables, judging expressions, and looking at
//! locks. Owns no policy: who may write, when, and how much is decided elsewhere.

pub mod absent;
mod affinity;
pub mod application;
pub mod authorizer;
mod begin;
pub mod bulk_create;
pub mod busy_handler;
pub mod clock;
pub mod cluster;
pub mod collations;
pub mod crdt;
mod datum;
mod default;
pub mod descriptors;
pub mod effects;
mod error;
pub mod explain;
pub mod expr;
mod extension;
pub mod feed;
mod file;
pub mod foreign_keys;
pub mod free_space;
pub mod full_text;
pub mod holders;
pub mod imposter;
pub mod index;
mod inserts;
pub mod interrupt;
pub mod keys;
mod litestream;
pub mod locks;
pub mod mapped;
pub mod marker;
pub mod math;
mod memory;
mod names;
mod open;
pub mod output;
pub mod quote;
pub mod raw_pages;
pub mod record;
pub mod replace;
pub mod reserved;
pub mod sabotage;
mod scan;
pub mod schema;
pub mod scratch;
pub mod series;
pub mod size;
pub mod split;
mod sql;
pub mod sql_tokens;
pub mod statistics;
mod table;
pub mod temporary;
pub mod threads;
pub mod turso;
pub mod unlocked;
mod vfs;
pub mod violation;
pub mod witness;
pub mod written;

pub use application::SqliteVersion;
pub use begin::{begin, begin_unless, end_waits_with, may_wait, until_free, without_waiting};
pub use begin::{begin_snapshot, ensure_snapshot, repair_found};
pub use datum::{Datum, encode, from_json};
pub use datum::{decode, decode_all, encode_all, encoded, hash_value, hex, order, to_json, unhex};
pub use default::default_value;
pub(crate) use default::value_in_older_rows;
pub use error::DbError;
pub use error::{Doing, is_busy, is_row_error, is_statement_error};
pub use extension::load_extension;
pub use file::{
    beside, file_bytes, file_uri, let_go, make_closed_durable, make_durable, start_writeback,
    sync_beside, sync_database, used_bytes,
};
pub use inserts::{Inserts, Lending};
pub use litestream::{checkpoint_automatically, has_litestream};
pub use memory::{JOURNAL_BYTES_MAX, PagesWritten, release_free_memory};
pub use memory::{with_large_statement_journals, with_reused_memory, without_memory_statistics};
pub use names::{NamedFile, PinnedFile, check_single};
pub use open::{Access, open};
pub use open::{
    attach_to_read, begins_as_database, commit_private, fire_triggers, is_database, is_in_wal_mode,
    open_private, set_syncs,
};
pub use open::{check_file, open_with_our_vfs};
pub use raw_pages::{open_in_memory, without_raw_pages};
pub use reserved::ignore_reserved_bytes;
pub use scan::{
    Cells, INVALID_UTF16, LongQuery, ScannedRow, is_utf16, scan, scan_exact_values, scan_values,
};
pub use split::Pick;
pub use split::{Position, Range, Splitter};
pub use sql::{Sql, cells, each_row, encode_row, json_column};
pub use sql_tokens::with_column;
pub use table::{Affinity, Table};
pub use table::{
    COLLATIONS, COLUMNS_MAX, Column, KeyColumn, KeyKind, ROWID, ScanKey, ScanTerm, count_rows,
    definition, has_table, relation, rows_of, spelled_column,
};
pub(crate) use vfs::{FilePages, append_frames, overwrite_pages, rewrite_pages};
pub use vfs::{
    Overlay, Piece, ReadShared, ShiftedClock, Snapshot, WalMark, count_appended_frames,
    holds_write_lock, keep_checkpoint_lock, truncate_wal,
};
pub use vfs::{are_restarts_guarded, lacks_read_mark, pause_readers, pause_readers_briefly};
pub use vfs::{begin_snapshot_at_commit, take_snapshot_of_commit};
pub use vfs::{has_own_process, with_own_process, without_foreign_checkpoints};
pub use vfs::{pause_readers_as_guest, without_pausing_readers};
pub use vfs::{sparing_transactions, take_wait_for_readers};
