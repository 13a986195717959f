//! Hands the writer the chunks of all buckets of an index, in order.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, RecvTimeoutError};

use super::entry::Checksum;
use super::merge::Chunk;
use super::sort::Sorted;
use crate::job::Job;
use crate::job::error::{Result, RunError};

/// How often the job listens to the operator while it waits for entries.
const LISTEN_EVERY: Duration = Duration::from_millis(50);

pub(super) struct Feed<'f> {
    sorted: &'f Receiver<Result<Sorted>>,
    bucket: Option<Receiver<Result<Chunk>>>,
    /// Chunks that were received and put back.
    ahead: VecDeque<Chunk>,
    /// That of the entries which were read from the table. It is known before the first chunk.
    pub checksum: Checksum,
    is_received: bool,
}

impl<'f> Feed<'f> {
    pub fn new(sorted: &'f Receiver<Result<Sorted>>) -> Self {
        let checksum = Checksum::default();
        Self { sorted, bucket: None, ahead: VecDeque::new(), checksum, is_received: false }
    }

    pub fn has_ended(&self) -> bool {
        self.is_received && self.ahead.is_empty()
    }

    /// Returns `None` at the end, or if no chunk comes in time.
    pub fn next(&mut self, deadline: Instant) -> Result<Option<Chunk>> {
        if let Some(chunk) = self.ahead.pop_front() {
            return Ok(Some(chunk));
        }
        while !self.is_received {
            if let Some(bucket) = &self.bucket {
                match bucket.recv_deadline(deadline) {
                    Ok(chunk) => return chunk.map(Some),
                    Err(RecvTimeoutError::Timeout) => break,
                    Err(RecvTimeoutError::Disconnected) => self.bucket = None,
                }
            }
            match self.sorted.recv_deadline(deadline) {
                Ok(message) => match message? {
                    Sorted::Scanned(checksum) => self.checksum = checksum,
                    Sorted::Bucket(chunks) => self.bucket = Some(chunks),
                    Sorted::End => self.is_received = true,
                },
                Err(RecvTimeoutError::Timeout) => break,
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(RunError::Panicked { doing: "sorting" });
                }
            }
        }
        Ok(None)
    }

    /// Returns `None` only at the end. The job listens to the operator meanwhile.
    pub fn wait(&mut self, job: &mut Job<'_>) -> Result<Option<Chunk>> {
        loop {
            let chunk = self.next(Instant::now() + LISTEN_EVERY)?;
            if chunk.is_some() || self.has_ended() {
                return Ok(chunk);
            }
            job.pace.idle(&mut job.session, Duration::from_micros(1))?;
        }
    }

    /// Takes all chunks if one of them has a NULL, and the index is within both limits.
    /// Otherwise it takes none.
    pub fn take_small_with_nulls(
        &mut self,
        job: &mut Job<'_>,
        entries_max: u64,
        bytes_max: u64,
    ) -> Result<Option<Vec<Chunk>>> {
        let mut chunks = Vec::new();
        let mut bytes = 0;
        while let Some(chunk) = self.wait(job)? {
            bytes += chunk.bytes() as u64;
            chunks.push(chunk);
            if self.checksum.entries > entries_max || bytes > bytes_max {
                break;
            }
        }
        if self.has_ended() && chunks.iter().any(|chunk| chunk.has_null) {
            return Ok(Some(chunks));
        }
        self.ahead = chunks.into();
        Ok(None)
    }
}
