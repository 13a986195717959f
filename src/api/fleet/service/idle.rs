//! Skipping polls while the order is carried out and nobody writes the database.
//!
//! A poll opens the database and parses its schema. The service keeps no connection for polling,
//! because the file may be replaced. It watches the files' metadata instead, and still polls at a
//! long interval: a change that the metadata does not show is only noticed later.

use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use crate::db::beside;
use crate::db::cluster::Cadence;

/// How long polls continue after a change. A commit is visible only after its pages are synced,
/// and digests follow a few seconds later.
const ALERT_FOR: Duration = Duration::from_secs(5);

/// Decides for one loop whether it has to poll.
pub(super) struct IdleWatch {
    /// The size and modification time of the database and of its WAL.
    files: [Option<(u64, SystemTime)>; 2],
    active_at: Instant,
    polled_at: Instant,
}

impl IdleWatch {
    pub fn new() -> Self {
        Self { files: [None; 2], active_at: Instant::now(), polled_at: Instant::now() }
    }

    /// Whether to poll `now`. `resting` has the fleet's intervals if the loop has no work left.
    pub fn take_turn(&mut self, db: &Path, resting: Option<Cadence>, now: Instant) -> bool {
        let files = ["", "-wal"].map(|suffix| {
            // A reader may create an empty WAL.
            let file = std::fs::metadata(beside(db, suffix)).ok().filter(|it| it.len() > 0)?;
            Some((file.len(), file.modified().ok()?))
        });
        if std::mem::replace(&mut self.files, files) != files || resting.is_none() {
            self.active_at = now;
        }

        let is_due = resting.is_none_or(|cadence| {
            now < self.active_at + ALERT_FOR + cadence.resting_delay()
                || now >= self.polled_at + cadence.idle_poll()
        });
        if is_due {
            self.polled_at = now;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_or_open_work_ends_the_rest() {
        let folder = tempfile::tempdir().expect("a folder");
        let (db, mut watch) = (folder.path().join("node.db"), IdleWatch::new());
        let (began, resting) = (Instant::now(), Some(Cadence::of(1)));
        let mut polls =
            |second, resting| watch.take_turn(&db, resting, began + Duration::from_secs(second));

        assert!(polls(60, resting) && !polls(61, resting) && polls(61, None));
        assert!(polls(120, resting) && !polls(121, resting));
        std::fs::write(beside(&db, "-wal"), "frame").expect("written");
        assert!(polls(121, resting) && polls(122, resting));
    }
}
