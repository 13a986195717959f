//! Random values that a row gets again each time that a statement runs.
//!
//! Each call of `random()` or `randomblob()` becomes a BLAKE3 hash of a secret seed, the place of the call, and the keys of its
//! row. Without the seed, such values cannot be told from independent random ones.
//!
//! Prepared copies hold these values, so another hash needs a new version in `script/statement/ledger/cutover.rs`.

use rusqlite::Connection;
use rusqlite::functions::{Context, FunctionFlags};

use crate::migration::script::ParsedSql;

/// The default of `SQLITE_MAX_LENGTH`.
const BLOB_BYTES_MAX: usize = 1_000_000_000;

/// What the random calls of one statement are computed from.
#[derive(Clone, Debug)]
pub struct Seeding {
    /// SQL expressions whose values differ for any two rows, statements or cut-overs.
    pub arguments: Vec<String>,
}

impl Seeding {
    /// `sql` with a hash in place of each random call.
    pub fn apply(&self, sql: &ParsedSql) -> ParsedSql {
        let (tokens, arguments, mut edits) = (sql.tokens(), self.arguments.join(", "), Vec::new());
        for at in tokens.all() {
            let (head, tail) = match tokens.call(at).as_deref() {
                Some("random") => (" _dotfill_random(", ""),
                Some("randomblob") => (" _dotfill_randomblob(CAST((", ") AS INTEGER), "),
                _ => continue,
            };
            let (call, close) = (edits.len() / 2, tokens.close(at + 1));
            edits.push((tokens.bytes(&(at..at + 2)), head.to_owned()));
            edits.push((tokens.bytes(&(close..close + 1)), format!("{tail}{call}, {arguments})")));
        }
        sql.edited(edits)
    }
}

/// Registers the functions that [`Seeding::apply`] calls.
pub(crate) fn register(conn: &Connection, flags: FunctionFlags) -> rusqlite::Result<()> {
    conn.create_scalar_function("_dotfill_random", -1, flags, |call| {
        let mut bytes = [0; 8];
        hash_arguments(call, &mut bytes);
        // SQLite never returns the one number whose `abs()` overflows.
        Ok(i64::from_le_bytes(bytes).max(-i64::MAX))
    })?;
    conn.create_scalar_function("_dotfill_randomblob", -1, flags, |call| {
        let asked = if call.is_empty() { None } else { call.get::<Option<i64>>(0)? };
        let length = usize::try_from(asked.unwrap_or(1).max(1)).unwrap_or(usize::MAX);
        if length > BLOB_BYTES_MAX {
            return Err(rusqlite::Error::UserFunctionError("string or blob too big".into()));
        }
        let mut bytes = vec![0; length];
        hash_arguments(call, &mut bytes);
        Ok(bytes)
    })
}

fn hash_arguments(call: &Context<'_>, hash: &mut [u8]) {
    let encoded = super::packed(call, 0..call.len());
    blake3::Hasher::new().update(&encoded).finalize_xof().fill(hash);
}
