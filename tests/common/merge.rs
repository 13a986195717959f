//! Replication as a syncer does it: by (site, `db_version`), into `crsql_changes`.

use rusqlite::params;

use super::records::{ChangeRecord, begin, versions};
use super::{Records, Replica};

/// Brings to `to` what `from` has and `to` has not seen, per site, in one transaction; the count
/// of records sent.
pub fn merge(from: &Replica, to: &Replica) -> u64 {
    let seen = versions(to);
    let own = to.site_id();
    // Before the records are read: others may write meanwhile, and what is not sent is not seen.
    let known = versions(from);
    let sent: Vec<ChangeRecord> = Records::of(from)
        .changes
        .into_iter()
        .filter(|change| change.site_id != own)
        .filter(|change| change.db_version > seen.get(&change.site_id).copied().unwrap_or(0))
        .collect();
    begin(to, "IMMEDIATE");
    for change in &sent {
        apply(to, change);
    }
    for (site, version) in known.into_iter().filter(|(site, _)| *site != own) {
        to.run("SELECT crsql_set_db_version(?1, ?2)", params![site, version]);
    }
    to.execute_batch("COMMIT").unwrap();
    sent.len() as u64
}

/// Merges until neither replica has anything for the other; the count of records sent.
pub fn merge_both_ways(a: &Replica, b: &Replica) -> u64 {
    let mut sent = 0;
    for _ in 0..4 {
        match merge(a, b) + merge(b, a) {
            0 => return sent,
            round => sent += round,
        }
    }
    panic!("replicas keep sending records to each other")
}

/// Inserts one change record, inside whatever transaction is open.
pub fn apply(to: &Replica, change: &ChangeRecord) {
    try_apply(to, change).unwrap_or_else(|error| panic!("merging {change:?}: {error}"));
}

/// As [`apply`], outside a transaction, for a restored copy that may receive its own later records.
/// The extension of Corrosion 1.0 refuses those until the copy has reached their version.
pub fn apply_to_restored(to: &Replica, change: &ChangeRecord) {
    if let Err(error) = try_apply(to, change) {
        assert!(error.to_string().contains("Unable to insert db version"), "{error}");
        for _ in to.count("SELECT crsql_db_version()")..change.db_version {
            to.execute_batch("BEGIN IMMEDIATE").unwrap();
            to.count("SELECT crsql_next_db_version()");
            to.execute_batch("COMMIT").unwrap();
        }
        apply(to, change);
    }
}

/// As [`apply`], where a merge that fails is what the test looks for.
pub fn try_apply(to: &Replica, change: &ChangeRecord) -> rusqlite::Result<()> {
    let mut statement = to.prepare_cached(
        "INSERT INTO crsql_changes
           (\"table\", pk, cid, val, col_version, db_version, site_id, cl, seq, ts)
         VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10)",
    )?;
    statement.execute(params![
        change.table,
        change.pk,
        change.column,
        change.value,
        change.col_version,
        change.db_version,
        change.site_id,
        change.causal_length,
        change.seq,
        change.ts,
    ])?;
    Ok(())
}
