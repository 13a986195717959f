//! Finds and removes a command's records of loops and stops. `stored.rs` has their format.
//!
//! A loop is known by its table, its query and the query's parameters, apart from points in time.
//! So the code may leave out a finished loop; a repeatable one that still waits for a later step is
//! then undone, and the code runs again. Another query in place of one that has committed a batch
//! stops the command, and so does beginning with another migration.

use super::stored::Stored;
use crate::adapter::direct::blocked;
use crate::adapter::protocol::Each;
use crate::adapter::session::{Session, not_begun};
use crate::ending::Failure;

impl Session<'_> {
    /// Waits for loops that other processes run, and removes those of recorded migrations.
    pub(in crate::adapter) fn tidy_loops(&mut self) -> Result<(), Failure> {
        let attempts = self.attempts();
        let conn = attempts.reader()?;
        self.stored_loops.clear();
        let all = Stored::all(&conn)?;
        // The stop of an earlier release may name a recorded loop's table of keys.
        let has_stop = all.iter().any(|stored| stored.stop.is_some());
        for stored in all.into_iter().filter(|one| !one.has_only_sources()) {
            attempts.wait_for(&stored.id())?;
            if !stored.is_recorded(&conn)? {
                self.stored_loops.push(stored);
            } else if !has_stop {
                attempts.forget(&stored.id())?;
            }
        }
        Ok(())
    }

    /// Reads the records again, because this command repeats a loop that it has begun.
    pub(super) fn read_stored(&mut self) -> Result<(), Failure> {
        let conn = self.attempts().reader()?;
        self.stored_loops.clear();
        for stored in Stored::all(&conn)? {
            if !stored.has_only_sources() && !stored.is_recorded(&conn)? {
                self.stored_loops.push(stored);
            }
        }
        Ok(())
    }

    /// The record of the loop that `request` begins or continues. The code may leave out loops that an
    /// earlier command has finished, so the query decides which one it is.
    pub(super) fn identify_loop(&mut self, request: &Each) -> Result<Stored, Failure> {
        let current = self.current.as_mut().ok_or_else(not_begun)?;
        let mut stored = Stored {
            migration: current.rehearsal.migration.clone(),
            table: request.table.to_ascii_lowercase(),
            recorded_if: request.recorded_if.clone(),
            query: digest_query(request),
            ..Stored::default()
        };
        let next = current.next_loops.entry(stored.table.clone()).or_default();
        let mut begun: Vec<_> = self
            .stored_loops
            .iter()
            .filter(|begun| {
                begun.migration == stored.migration
                    && begun.table == stored.table
                    && begun.number >= *next
            })
            .collect();
        begun.sort_by_key(|begun| begun.number);

        let is_repeated = self.ending_locked.contains_key(&stored.migration);
        let is_unknown = |begun: &&&Stored| {
            begun.number == *next
                && (is_repeated || begun.query.is_none() || stored.query.is_none())
        };
        let same = begun.iter().find(|begun| begun.query.is_some() && begun.query == stored.query);
        stored.number = match (same.or_else(|| begun.iter().find(is_unknown)), begun.last()) {
            (Some(same), _) => same.number,
            (None, Some(other))
                if other.number == *next && other.is_at_start(&self.context.db)? =>
            {
                *next
            }
            (None, Some(other)) if other.query.is_some() => {
                let state = other.describe(&self.context.db);
                return Err(blocked(format!(
                    "the query of `each` has changed; restore it, because {state}"
                )));
            }
            (None, _) => *next,
        };
        *next = stored.number + 1;
        Ok(stored)
    }

    pub(in crate::adapter) fn warn_of_loops(&self) {
        for stored in &self.stored_loops {
            log::warn!("{}", stored.describe(&self.context.db));
        }
    }

    /// Refuses a migration that has been stopped, and a command that does not begin with the migration
    /// of an unfinished loop. Another migration could undo what the loop has done, and the cursor
    /// would then skip those rows.
    pub(in crate::adapter) fn check_no_other_loop(
        &self,
        migration: &str,
        position: usize,
    ) -> Result<(), Failure> {
        let all = || self.stored_loops.iter();
        if let Some(stop) =
            all().find(|stored| stored.stop.is_some() && stored.migration == migration)
        {
            return Err(blocked(stop.describe(&self.context.db)));
        }
        let is_continued =
            position > 0 || all().any(|one| one.is_loop() && one.migration == migration);
        match all().find(|one| one.is_loop() && !is_continued) {
            None => Ok(()),
            Some(stored) => Err(blocked(format!(
                "{migration} is not applied, because {}",
                stored.describe(&self.context.db)
            ))),
        }
    }
}

/// The same for two runs of one query. A point in time is left out, because it is usually the present.
fn digest_query(request: &Each) -> Option<String> {
    let text =
        format!("{}\n{}", request.sql.as_deref().unwrap_or_default(), request.parameters.as_ref()?);
    let is_time = |piece: &str| {
        let mut pattern = "0000-00-00 00:00".bytes().zip(piece.bytes());
        piece.len() >= 16 && pattern.all(|(wanted, byte)| (wanted == b'0') == byte.is_ascii_digit())
    };
    let pieces: Vec<_> = text.split(['\'', '"']).filter(|piece| !is_time(piece)).collect();
    Some(blake3::hash(pieces.join("'").as_bytes()).to_hex()[..32].to_owned())
}
