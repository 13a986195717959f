//! The build lock where there are no advisory locks: a row of `_dotfill_lease` with an owner and a
//! counter that the owner moves. Clocks are never compared: who waits takes it over when the
//! counter has not moved for a while by its own clock.

use std::time::{Duration, Instant};

use serde::Deserialize;

use crate::db::quote;
use crate::ensure::{Fault, Session};

/// How long a counter may stand still before another caller takes over.
const PERIOD: Duration = Duration::from_secs(15);

/// The lease of one index, as one caller sees it.
pub struct Lease {
    table: String,
    index: String,
    owner: String,
    period: Duration,
    /// The owner and the counter that were seen, and since when.
    seen: Option<(Row, Instant)>,
}

#[derive(Clone, PartialEq, Deserialize)]
struct Row {
    owner: String,
    beat: String,
}

impl Lease {
    /// Of an index whose table is in `schema`; `owner` names the caller, and nobody else. A counter that
    /// stands still for the `period`, which is the same for everybody, lets another caller take over.
    pub fn new(schema: &str, index: &str, owner: String, period: Duration) -> Self {
        let table = format!("{}.\"_dotfill_lease\"", quote::ident(schema));
        Self { table, index: index.to_owned(), owner, period, seen: None }
    }

    /// That of this process.
    pub(in crate::ensure) fn ours(schema: &str, index: &str) -> Self {
        let owner = crate::state::lease::Owner::this();
        let started = owner.started.unwrap_or_default();
        Self::new(schema, index, format!("{}:{} {started}", owner.host, owner.pid), PERIOD)
    }

    /// Who has it: nobody, we (`Some(None)`), or another, by name. One that has not moved for the
    /// period counts as nobody.
    pub fn holder(&mut self, session: &Session) -> Result<Option<Option<String>>, Fault> {
        let sql = format!(
            "SELECT owner, beat::text FROM {} WHERE index_name = $1 AND owner IS NOT NULL",
            self.table
        );
        let row: Option<Row> = match session.ask(&sql, &[&self.index]) {
            // There is no table yet.
            Err(fault) if fault.is("42P01") => None,
            rows => rows?.pop(),
        };
        let Some(row) = row else { return Ok(None) };
        if row.owner == self.owner {
            return self.beat(session).map(|()| Some(None));
        }
        let known = self.seen.take_if(|(seen, _)| *seen == row);
        let (row, since) = self.seen.insert(known.unwrap_or_else(|| (row, Instant::now())));
        Ok((since.elapsed() < self.period).then(|| Some(row.owner.clone())))
    }

    /// Takes it, if it is free, or stands still as it was seen last. False if somebody was faster.
    pub fn take(&self, session: &Session) -> Result<bool, Fault> {
        let create = format!(
            "CREATE TABLE IF NOT EXISTS {} (
               index_name text PRIMARY KEY, owner text, beat bigint NOT NULL)",
            self.table
        );
        let take = format!(
            "INSERT INTO {} AS l (index_name, owner, beat) VALUES ($1, $2, 1)
             ON CONFLICT (index_name) DO UPDATE SET owner = $2, beat = l.beat + 1
             WHERE l.owner IS NULL OR (l.owner = $3 AND l.beat::text = $4) RETURNING owner",
            self.table
        );
        let still = self.seen.as_ref().filter(|(_, since)| since.elapsed() >= self.period);
        let (owner, beat) = still.map_or(("", ""), |(row, _)| (&row.owner, &row.beat));
        session.run(&create, &[])?;
        let taken = session.run(&take, &[&self.index, &self.owner, owner, beat]);
        Ok(!taken?.is_empty())
    }

    /// Moves the counter, if it is ours.
    pub fn beat(&self, session: &Session) -> Result<(), Fault> {
        self.update(session, "beat = beat + 1")
    }

    /// Gives it back, if it is ours; who waits need not wait for the period then.
    pub fn release(&self, session: &Session) -> Result<(), Fault> {
        self.update(session, "owner = NULL")
    }

    fn update(&self, session: &Session, set: &str) -> Result<(), Fault> {
        let table = &self.table;
        let sql = format!("UPDATE {table} SET {set} WHERE index_name = $1 AND owner = $2");
        session.run(&sql, &[&self.index, &self.owner]).map(drop)
    }
}
