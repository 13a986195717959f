//! One table that is compared, and how its rows are read on both sides.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use rusqlite::{Connection, params_from_iter};

use super::digest::{Digest, Profile, Summing};
use super::layout::{Layout, list_entries};
use super::parents::{self, Parent};
use super::usage::TableId;
use super::watch::Watch;
use super::{File, WHAT};
use crate::db::quote::{ident, list};
use crate::db::{self, Cells, Datum, Doing, Position, Range, ScanKey, Sql};
use crate::job::error::{Result, RunError, Stop};
use crate::job::readers::Readers;

/// What one snapshot of a copy reads at most, apart from the rest of a term of a search index.
const SNAPSHOT_ROWS: u64 = 16_384;
const SNAPSHOT_BYTES: usize = 8 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    /// What the file leaves in one go.
    Plain = 0,
    /// What the switch would leave.
    Switched = 1,
}

/// Where the rows are that the switch would leave.
pub(super) enum Stored {
    /// In a table of the application's database, in this order.
    Copy { table: String, order: ScanKey },
    /// In this FTS5 table there.
    Search(String),
    /// The rehearsal of the switch has read them.
    Rows(Vec<Cells>),
}

pub(super) struct Subject {
    /// The table that it belongs to; `None` for the counters.
    pub table: Option<TableId>,
    /// Its name after the file.
    pub name: String,
    pub layout: Layout,
    pub stored: Stored,
    /// If set, only rows with one of these values in their first column count.
    pub only: Option<BTreeSet<Vec<u8>>>,
    /// The places of the columns that are not compared.
    pub open: BTreeSet<usize>,
    /// The columns that are compared by the row that they refer to.
    pub references: References,
    /// The place of an open id that an [`OrderSum`](super::digest::OrderSum) compares instead.
    pub numbered: Option<usize>,
}

pub(super) type References = BTreeMap<usize, Parent>;

impl Subject {
    pub fn new(table: Option<TableId>, name: &str, layout: Layout, stored: Stored) -> Self {
        let (only, open, references) = Default::default();
        Self {
            table,
            name: name.to_owned(),
            layout,
            stored,
            only,
            open,
            references,
            numbered: None,
        }
    }

    /// The places of the values that are compared, in a row that was read with `references`.
    pub fn compared(&self, references: &References) -> Vec<usize> {
        let count = self.layout.columns.len();
        let own = (0..count).filter(|at| !self.open.contains(at) && !references.contains_key(at));
        own.chain(count..count + references.len()).collect()
    }

    /// Its columns, and then the rows that `references` lead to, of a table with the alias `t`.
    fn select(&self, side: Side, references: &References) -> String {
        let column = |at: usize| format!("t.{}", ident(&self.layout.columns[at]));
        let parents = references.iter().map(|(at, parent)| parent.lookup(side, &column(*at), 0));
        format!("SELECT {}", list((0..self.layout.columns.len()).map(column).chain(parents)))
    }

    fn counts(&self, row: &Cells) -> bool {
        self.only.as_ref().is_none_or(|only| only.contains(row.get(0)))
    }
}

/// One side of the comparison.
pub(super) trait Source {
    /// Shows each row of `subject`, followed by the rows that `references` lead to.
    fn read(&self, subject: &Subject, references: &References, see: See<'_>) -> Result<()>;

    fn digest(&self, subject: &Subject, references: &References) -> Result<Digest> {
        let mut summing = Summing::new(&subject.compared(references));
        self.read(subject, references, &mut |row| {
            summing.add(row);
            Ok(())
        })?;
        Ok(summing.digest)
    }

    fn profile(&self, subject: &Subject, references: &References) -> Result<Profile> {
        let mut profile = Profile::default();
        self.read(subject, references, &mut |row| {
            profile.add(row, &subject.layout.key);
            Ok(())
        })?;
        Ok(profile)
    }
}

pub(super) type See<'s> = &'s mut dyn FnMut(&Cells) -> rusqlite::Result<()>;

/// The scratch database, after the file.
pub(super) struct PlainRows<'p>(pub &'p Connection);

impl Source for PlainRows<'_> {
    fn read(&self, subject: &Subject, references: &References, see: See<'_>) -> Result<()> {
        let table = match &subject.stored {
            Stored::Search(_) => {
                format!("{} AS t", list_entries(self.0, "fts5", "main", &subject.name)?)
            }
            // The rows come in the order of the copy, also where an index has all of their columns.
            Stored::Copy { order, .. } if subject.layout.rowid.is_none() => {
                format!("main.{} AS t ORDER BY {}", ident(&subject.name), order.order())
            }
            _ => format!("main.{} AS t NOT INDEXED", ident(&subject.name)),
        };
        let sql = format!("{} FROM {table}", subject.select(Side::Plain, references));
        parents::with_lists(self.0, Side::Plain, references, &|step| step(), || {
            Ok(db::scan(self.0, (WHAT, &sql), [], &mut |cells| {
                if subject.counts(cells) { see(cells).map(|()| true) } else { Ok(true) }
            })?)
        })
    }
}

/// The copies, which do not change during a proof, and so can be read in many short snapshots.
pub(super) struct SwitchedRows<'s> {
    /// From [`open_reader`].
    pub conn: &'s Connection,
    pub readers: &'s Readers,
    pub watch: &'s Watch,
}

/// A private connection that has the database of `live` under that name.
pub(super) fn open_reader(live: &Connection, file: &File<'_>) -> Result<Connection> {
    let mut conn = db::open_private(":memory:").doing(WHAT)?;
    conn.pragma_update(None, "encoding", live.setting::<String>("encoding")?).doing(WHAT)?;
    file.equipment.equip(&conn)?;
    db::absent::imitate_collations(&conn).doing(WHAT)?;
    db::attach_to_read(&mut conn, Path::new(live.path().unwrap_or_default()), "live")?;
    conn.execute_batch("PRAGMA live.cache_size = -2048").doing(WHAT)?;
    Ok(conn)
}

impl SwitchedRows<'_> {
    /// Reads the rows of `query`, which gets the position after which it continues. The values at `places` are a position.
    fn read_in_parts(
        &self,
        all: &Range,
        query: &dyn Fn(&Range) -> String,
        places: &[usize],
        see: See<'_>,
    ) -> Result<()> {
        let mut rest = Some(all.clone());
        while let Some(range) = rest.take() {
            if self.watch.wait() {
                return Err(RunError::Stopped(Stop::Interrupted));
            }
            let mut buffer = Vec::new();
            let (mut rows, mut bytes, mut last) = (0, 0, None::<Vec<u8>>);
            let mut more = |cells: &Cells| {
                if let Some(last) =
                    last.as_ref().filter(|last| **last != cells.pick(places, &mut buffer))
                {
                    rest = Some(Range { after: Position::decode(last), ..all.clone() });
                    return Ok(false);
                }
                (rows, bytes) = (rows + 1, bytes + cells.bytes().len());
                if last.is_none() && (rows >= SNAPSHOT_ROWS || bytes >= SNAPSHOT_BYTES) {
                    last = Some(cells.pick(places, &mut buffer).to_vec());
                }
                see(cells).map(|()| true)
            };
            let (sql, bounds) = (query(&range), params_from_iter(range.parameters()));
            self.readers.read(|_| Ok(db::scan(self.conn, (WHAT, &sql), bounds, &mut more)?))?;
        }
        Ok(())
    }

    /// As [`Source::read`]. Of a [`Stored::Copy`] it reads only `range`.
    pub fn read_range(
        &self,
        subject: &Subject,
        references: &References,
        range: &Range,
        see: See<'_>,
    ) -> Result<()> {
        let (layout, select) = (&subject.layout, subject.select(Side::Switched, references));
        match &subject.stored {
            Stored::Rows(rows) => {
                Ok(rows.iter().filter(|row| subject.counts(row)).try_for_each(see).doing(WHAT)?)
            }
            Stored::Copy { table, order } => {
                let places = layout.rowid.map_or_else(|| layout.key.clone(), |at| vec![at]);
                let query = |range: &Range| {
                    let (rest, order) = (order.within(range), order.order());
                    format!("{select} FROM live.{table} AS t WHERE {rest} ORDER BY {order}")
                };
                self.read_in_parts(range, &query, &places, see)
            }
            Stored::Search(table) => {
                let entries = list_entries(self.conn, "fts5", "live", table)?;
                // The entries come in the order of their terms. A term is a text in UTF-8, whatever the database has.
                let query = |range: &Range| {
                    let rest =
                        if range.after.is_some() { "term >= ?1 AND term <> ?1" } else { "1" };
                    format!("{select} FROM {entries} AS t WHERE {rest}")
                };
                self.read_in_parts(&Range::beyond(None), &query, &[1], see)
            }
        }
    }
}

impl Source for SwitchedRows<'_> {
    fn read(&self, subject: &Subject, references: &References, see: See<'_>) -> Result<()> {
        let in_snapshot = |step: parents::Step<'_>| {
            if self.watch.wait() {
                return Err(RunError::Stopped(Stop::Interrupted));
            }
            self.readers.read(|_| step())
        };
        parents::with_lists(self.conn, Side::Switched, references, &in_snapshot, || {
            self.read_range(subject, references, &Range::beyond(None), see)
        })
    }
}

/// The value that stands for the name of a table in [`Subject::only`].
pub(super) fn name_value(name: &str) -> Vec<u8> {
    db::encoded(&[Datum::Text(name.as_bytes().to_vec())])
}
