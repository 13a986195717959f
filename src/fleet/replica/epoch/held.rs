//! `quarantine replay` and `quarantine drop` of old writes: what an operator decides of the new
//! elements of a write that arrived in a closed epoch.
//!
//! # Operations
//! - The migration dots of new elements were given up for good when the write was refused or held, so that
//!   every replica agrees. So replaying it publishes adds with fresh dots: [`DotDeriver::fresh_dot`] with the
//!   text `quarantine SOURCE` as its cause, where `SOURCE` is what was written, as JSON. Replaying it twice, here
//!   or on several replicas, adds nothing.
//! - A write to a former life of its object adds nothing, and neither does an element that has had an add since.
//! - Dropping it changes nothing, and neither does deciding a write that brought nothing new.
//!
//! [`DotDeriver::fresh_dot`]: crate::exchange::digest::dot::DotDeriver::fresh_dot

use std::path::Path;

use rusqlite::types::ValueRef;
use rusqlite::{Connection, TransactionBehavior};
use serde_json::Value;

use super::old_writes::is_deleted_after;
use super::records::Records;
use super::sets_in;
use crate::db::{self, Datum, Doing, from_json};
use crate::derived::kind::set::lives::OtherAdds;
use crate::job::error::{Result, RunError};
use crate::job::panics::caught;
use crate::job::session::connect;
use crate::job::state::{self, MigrationRow, QuarantineRow, QuarantineSource, QuarantineStatus};
use crate::migration::{Migration, OldWrites};

/// What an operator decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeldVerdict {
    /// The new elements are to be shown after all.
    Replay,
    /// They are given up.
    Drop,
}

/// What deciding a write came to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HeldSettled {
    /// It waits no more; so many rows of the new form were published.
    Done {
        /// Adds or removes.
        rows: u64,
    },
    /// It was decided before.
    Before(QuarantineStatus),
    /// It is not a write, or there is no such row: not for us.
    NotAWrite,
}

/// Decides one write in quarantine. Takes no lease: a runner may go on meanwhile. It is one
/// transaction, which carries nothing over from another one: whether the write still waits, and
/// whose it is, is read inside it, so that of two who decide it one finds it decided.
///
/// # Errors
/// [`RunError`]; nothing was changed then.
pub fn settle_held(db: &Path, id: i64, verdict: HeldVerdict) -> Result<HeldSettled> {
    caught("settling a held write", || {
        let what = "decide a write in quarantine";
        let mut conn = connect(db)?;
        if !state::exists(&conn)? {
            return Ok(HeldSettled::NotAWrite);
        }
        let tx = db::begin(&mut conn, TransactionBehavior::Immediate, what)?;
        state::create_parts(&tx, &[])?;
        let row = QuarantineRow::read(&tx, id)?;
        let Some(row) = row.filter(|row| row.source == QuarantineSource::Write) else {
            return Ok(HeldSettled::NotAWrite);
        };
        if row.status != QuarantineStatus::Waiting {
            return Ok(HeldSettled::Before(row.status));
        }
        let (status, rows) = match verdict {
            HeldVerdict::Replay => (QuarantineStatus::Replayed, publish(&tx, db, &row)?),
            HeldVerdict::Drop => (QuarantineStatus::Dropped, 0),
        };
        QuarantineRow::settle(&tx, id, status)?;
        if let Some(migration) = &row.migration {
            let detail = format!("write {id} {status}; {rows} rows published");
            state::event(&tx, migration, "quarantine", &detail)?;
        }
        tx.commit().doing(what)?;
        Ok(HeldSettled::Done { rows })
    })
}

/// Adds the new elements of a write, unless `translate` has done so.
fn publish(conn: &Connection, db: &Path, row: &QuarantineRow) -> Result<u64> {
    let datums = |array: &Value| -> Vec<Datum> {
        array.as_array().into_iter().flatten().filter_map(from_json).collect()
    };
    let elements = datums(&row.detail["new"]);
    if elements.is_empty() || row.detail["policy"] == OldWrites::Translate.as_str() {
        return Ok(0);
    }
    let id = row.migration.as_deref().unwrap_or_default();
    let unknown = || {
        RunError::refused(
            id,
            format!("{} no longer knows the set of row {}", db.display(), row.id),
            "drop the row; the elements are in its detail",
        )
    };
    let known = MigrationRow::read(conn, id)?.ok_or_else(unknown)?;
    let migration = Migration::parse(&known.text, Path::new(id)).map_err(|error| {
        RunError::refused(id, error.to_string(), "use the dotfill release that recorded it")
    })?;
    let sets = sets_in(conn, &migration)?;
    let set = sets.iter().find(|set| Some(set.target.n) == row.change_n).ok_or_else(unknown)?;
    let mut records = Records::new(conn, set)?;
    if !records.can_write {
        return Err(RunError::refused(
            id,
            "what dotfill publishes beside a Corrosion agent reaches no other node",
            "write the adds through the agent's API, each with a new dot: `dotfill quarantine \
             export` has the elements",
        ));
    }
    let key = datums(&row.object["key"]);
    let lives = set.target.lives();
    let life = lives.read_one(conn, &key)?;
    if row.detail["life"].as_u64().is_some_and(|then| then != u64::from(life.0))
        || is_deleted_after(conn, set, &key, 0)?
    {
        return Ok(0);
    }
    let refs: Vec<ValueRef<'_>> = key.iter().map(Datum::as_ref).collect();
    let cause = format!("quarantine {}", row.detail["source"]);
    let (mut dots, mut rows) = (set.target.dots.clone(), 0);
    for element in &elements {
        let given_up = lives.dot_in(conn, life, dots.dot(&refs, element.as_ref()))?;
        let others = lives.find_others(conn, &key, element, given_up)?;
        if matches!(others, OtherAdds::None | OtherAdds::Blocker) {
            let dot = dots.fresh_dot(&refs, element.as_ref(), ValueRef::Text(cause.as_bytes()));
            rows += u64::from(records.add(&key, element, dot.in_life(life))?);
        }
    }
    Ok(rows)
}
