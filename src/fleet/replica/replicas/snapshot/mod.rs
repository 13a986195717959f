//! `export --snapshot`: the new form of a migration's sets as it is at one moment, for a client that has
//! to begin from it. Writes no database and takes no lease. The lines are in [`lines`].
//!
//! # One snapshot
//! Everything is read in one read transaction. In batches no two lines would need to belong together: a
//! client would see a state that no replica ever had, and `versions` would promise more than the lines
//! hold. The price: the WAL cannot be cut while it lasts, some seconds for a million objects. A reader
//! of standard output that is slow prolongs it; a file does not.

mod lines;

use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use lines::Lines;
use serde::Serialize;

use crate::db::crdt::reader;
use crate::db::output::{NewFile, check_output};
use crate::db::{Doing, make_durable};
use crate::exchange::segment::DeltaError;
use crate::job::error::{Result, RunError};
use crate::job::monitor::{Monitor, Stage};
use crate::job::panics::caught;
use crate::job::progress::ReadProgress;
use crate::job::report::Outcome;
use crate::job::state::{Mode, ModeRow};
use crate::migration::Migration;
use crate::replica::compare::replica::Replica;
use crate::replica::epoch::wording::counted;
use crate::replica::epoch::{check_has_sets, sets_in, waiting};

pub use lines::Counts;

/// Where a snapshot goes.
pub enum SnapshotTo {
    /// A file, which has that name once it is whole; one of that name is replaced then.
    File(PathBuf),
    /// One stream.
    Stream(Box<dyn Write>),
}

/// What was written, as in `export --snapshot --json`.
#[derive(Clone, Debug, Serialize)]
pub struct SnapshotReport {
    /// The migration.
    #[serde(skip)]
    pub migration: String,
    /// How it ended.
    #[serde(skip)]
    pub outcome: Outcome,
    /// The mode that the snapshot was made in.
    pub mode: Mode,
    /// The file; absent for a stream.
    pub path: Option<PathBuf>,
    /// What the lines hold.
    #[serde(flatten)]
    pub counts: Counts,
    /// The digest of all lines but the last, which says it.
    pub digest: String,
    /// Bytes, the last line included.
    pub bytes: u64,
    /// Seconds in all.
    pub seconds: f64,
}

/// Writes the new form of a verified migration.
///
/// # Errors
/// [`RunError::Refused`] if it has no sets, is not verified, or objects wait to be derived;
/// [`RunError::Interrupted`]; else when the rows cannot be read or the lines not be written. No file of
/// that name is made or changed then.
pub fn snapshot(
    db: &Path,
    migration: &Migration,
    to: SnapshotTo,
    cancel: &Arc<AtomicBool>,
    monitor: &dyn Monitor,
) -> Result<SnapshotReport> {
    caught("writing a snapshot", || {
        check_has_sets(migration)?;
        if let SnapshotTo::File(path) = &to {
            check_output(path, "--snapshot", |head| head.contains(lines::FORMAT))?;
        }
        let began = Instant::now();
        let read_progress =
            ReadProgress::new(Stage::Exporting, "writing the snapshot", cancel, monitor);
        // Refuses what is not verified, or was another file.
        drop(Replica::open(db, migration, &read_progress)?);
        let (path, result) = match to {
            SnapshotTo::Stream(out) => (
                None,
                write(db, migration, out, &read_progress).map_err(|e| e.at("standard output")),
            ),
            SnapshotTo::File(path) => {
                let result = to_file(db, migration, &path, &read_progress);
                (Some(path), result)
            }
        };
        let (mode, whole) = read_progress.unless_cancelled(result)?;
        read_progress.end();
        Ok(SnapshotReport {
            migration: migration.id.to_string(),
            outcome: Outcome::Complete,
            mode,
            path,
            counts: whole.counts,
            digest: whole.digest,
            bytes: whole.bytes,
            seconds: began.elapsed().as_secs_f64(),
        })
    })
}

/// Why a snapshot was not written.
enum Failed {
    Run(RunError),
    Io(io::Error),
}

impl<E: Into<RunError>> From<E> for Failed {
    fn from(error: E) -> Self {
        Self::Run(error.into())
    }
}

impl Failed {
    fn at(self, place: impl Into<PathBuf>) -> RunError {
        match self {
            Self::Run(error) => error,
            Self::Io(source) => {
                let place = place.into();
                let place = format!("{} (--snapshot can name another file)", place.display());
                DeltaError::Io { doing: "write".to_owned(), place, source }.into()
            }
        }
    }
}

fn to_file(
    db: &Path,
    migration: &Migration,
    path: &Path,
    read_progress: &ReadProgress<'_>,
) -> Result<(Mode, lines::Whole)> {
    let failed = |error: io::Error| Failed::Io(error).at(path);
    let mut file = NewFile::create(path, Some(db)).map_err(failed)?;
    let written = write(db, migration, &mut file, read_progress).map_err(|e| e.at(path))?;
    file.finish().map_err(failed)?;
    Ok(written)
}

fn write(
    db: &Path,
    migration: &Migration,
    out: impl Write,
    read_progress: &ReadProgress<'_>,
) -> Result<(Mode, lines::Whole), Failed> {
    let mut conn = reader(db)?;
    read_progress.guard(&mut conn)?;
    conn.execute_batch("BEGIN").doing("begin a snapshot")?;
    let row = ModeRow::read(&conn, migration.id.as_str())?;
    let sets = sets_in(&conn, migration)?;
    let noted = waiting(&conn, migration.id.as_str())?;
    if noted > 0 {
        let id = migration.id.as_str();
        return Err(RunError::refused(
            id,
            counted(noted, "object is", "objects are")
                + " dirty: the new form is behind the old one",
            format!("`dotfill run {id} --db {}` first", db.display()),
        )
        .into());
    }
    let mut lines = Lines::new(BufWriter::new(out));
    lines.header(&conn, migration, &sets, row)?;
    for set in &sets {
        lines.objects(&conn, set, read_progress)?;
        lines.removes(&conn, set)?;
    }
    // The last line makes it whole.
    make_durable(db)?;
    let whole = lines.finish(migration)?;
    conn.execute_batch("COMMIT").doing("end a snapshot")?;
    Ok((row.mode, whole))
}
