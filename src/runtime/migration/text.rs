//! Single texts: ids, names, types, sizes, and the word that a typing mistake meant.

use std::fmt;

use rusqlite::Connection;
use serde::Serialize;

use crate::text::type_name::one_spelling;

/// The name of a migration: 1 to 64 characters of `a-z`, `0-9` and `-`.
///
/// Safe to put into SQL literals, file names and messages without quoting.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub struct MigrationId(pub(super) String);

impl MigrationId {
    /// Checks and wraps `id`; or says what is wrong with it.
    pub fn new(id: &str) -> Result<Self, String> {
        let allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
        if (1..=64).contains(&id.len()) && id.bytes().all(allowed) {
            return Ok(Self(id.to_owned()));
        }
        let id = quoted(id);
        Err(format!("{id} is not a migration id; write 1 to 64 characters of a-z, 0-9 and -"))
    }

    /// The id as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for MigrationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// Whether a change may touch a table or column of this name. Names are quoted in SQL, so any letters
/// are fine; refused is what `SQLite` or a replication layer keeps for itself.
pub(super) fn is_free_name(name: &str) -> bool {
    let lower = name.to_ascii_lowercase();
    let reserved = ["sqlite_", "_dotfill", "crsql_", "__corro"];
    (1..=255).contains(&name.len())
        && !name.contains('\0')
        && !lower.contains("__crsql_")
        && !reserved.iter().any(|prefix| lower.starts_with(prefix))
}

/// The type in one spelling; `None` if `text` is more or less than a type. `SQLite` knows: of
/// `TEXT NOT NULL` it keeps `TEXT` as the type. A column may be declared without one.
pub(super) fn plain_type(text: &str) -> Option<String> {
    let spelled = one_spelling(text);
    // Unlike a missing type, an empty name has the affinity NUMERIC.
    if spelled == "\"\"" {
        return Some(spelled);
    }
    if !spelled.chars().all(|c| c.is_ascii_alphanumeric() || "_ (),".contains(c)) {
        return None;
    }
    let conn = Connection::open_in_memory().ok()?;
    conn.execute_batch(&format!("CREATE TABLE t (a, b {spelled})")).ok()?;
    let sql = "SELECT type FROM pragma_table_xinfo('t') WHERE name = 'b'";
    let kept: String = conn.query_row(sql, [], |row| row.get(0)).ok()?;
    // Its own types it keeps in upper case.
    Some(one_spelling(&kept)).filter(|kept| kept.eq_ignore_ascii_case(&spelled))
}

/// Reads a size such as `64MiB`, `10 kB` or `123`: a whole number and an optional unit. Case does not
/// matter: `kB` is 1000 bytes and `KiB` is 1024.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    let size = text.trim();
    let (count, unit) = size.split_at(size.bytes().take_while(u8::is_ascii_digit).count());
    let unit = unit.trim_start().to_ascii_lowercase();
    let power = |base: u64, units: [&str; 5]| {
        let n = (0..).zip(units).find(|(_, name)| *name == unit);
        n.map(|(n, _)| base.pow(n))
    };
    let factor = power(1000, ["b", "kb", "mb", "gb", "tb"])
        .or_else(|| power(1024, ["", "kib", "mib", "gib", "tib"]));
    count.parse::<u64>().ok().zip(factor).and_then(|(n, by)| n.checked_mul(by)).ok_or_else(|| {
        format!(
            "{} is not a size in bytes; write a whole number and a unit of B, kB, MB, GB, TB, KiB, \
             MiB, GiB or TiB, such as 64MiB",
            quoted(text)
        )
    })
}

/// The candidate that a typing mistake most likely meant, if one is near enough to be suggested.
pub fn nearest<'a>(word: &str, candidates: &[&'a str]) -> Option<&'a str> {
    // Longer words are no mistakes of typing, and would cost time.
    if word.len() > 64 {
        return None;
    }
    let lower = word.to_ascii_lowercase();
    let edits_max = word.chars().count().div_ceil(3).min(2);
    let edits = candidates.iter().map(|word| (strsim::osa_distance(&lower, word), *word));
    edits.min_by_key(|(edits, _)| *edits).filter(|(edits, _)| *edits <= edits_max).map(|(_, w)| w)
}

/// `text` in double quotes, with control characters escaped and its end cut off when long.
pub(super) fn quoted(text: &str) -> String {
    match text.char_indices().nth(80) {
        Some((end, _)) => format!("{:?}...", &text[..end]),
        None => format!("{text:?}"),
    }
}
