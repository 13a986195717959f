//! This process's locks on the read marks of one WAL index. The offsets are those of `SQLite`'s
//! document "WAL-mode File Format".
//!
//! # Invariants
//! - The lock on a mark is the stronger of what our connections hold and what a pause holds. Each
//!   change is one system call, so the mark of a snapshot is never free in between.
//! - A mark's value rises only under an exclusive lock that no snapshot shares. A lower value only holds checkpoints back.
//! - The sentinel may weaken a pause's exclusive lock to a shared one at any moment. [`Locks::store`] notices that.
//! - The count of copied frames is only ever lowered, and only while no checkpoint or restart can run.

use std::ffi::{c_int, c_short};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::sentinel::Watched;
use super::{DRAIN, HOLD_MAX, POLL};

pub(super) const MARKS: usize = 5;

const COMMIT_COUNT: usize = 8;
const LAST_FRAME: usize = 16;
const SALT: usize = 32;
const COPIED_FRAMES: usize = 96;
const MARK_VALUES: usize = 100;
const WRITE_BYTE: usize = 120;
const MARK_BYTES: usize = 123;
const OPEN_BYTE: usize = 128;
/// The value of a mark that no reader can share.
const UNUSED: u32 = u32::MAX;
/// Allows for a waiter that wakes up late.
const WAKE_UP: Duration = Duration::from_micros(250);

/// The commands of `fcntl` for the locks of one kind of owner.
#[derive(Clone, Copy)]
struct Commands {
    get: c_int,
    set: c_int,
}

const OF_PROCESS: Commands = Commands { get: libc::F_GETLK, set: libc::F_SETLK };
#[cfg(target_os = "linux")]
const OF_DESCRIPTION: Commands = Commands { get: libc::F_OFD_GETLK, set: libc::F_OFD_SETLK };
/// Never used: see [`has_description_locks`].
#[cfg(not(target_os = "linux"))]
const OF_DESCRIPTION: Commands = OF_PROCESS;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Level {
    #[default]
    Free,
    Shared,
    Exclusive,
}

#[derive(Clone, Copy, Default)]
struct Mark {
    /// How many of our connections hold it, and how.
    holders: u32,
    held: Level,
    /// A pause shares the mark of another process, so that no new reader can update its value.
    paused: Level,
    /// How often new transactions were found able to join that process's holders.
    joins: u64,
    /// Its snapshots, while a long read of another process holds it.
    ignored: Option<Snapshots>,
}

/// Tells the holders of a mark from later ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Snapshots {
    /// It changes when the WAL restarts.
    salt: Option<u32>,
    value: Option<u32>,
    joins: u64,
}

pub(super) type LongReads = [Option<Snapshots>; MARKS];

struct Pause {
    began: Instant,
    deadline: Instant,
    /// While the writer takes or releases the write lock: how often [`Locks::resume_if_stalled`] has found it doing so.
    looks: Option<u8>,
}

/// What a guest knows of the other connections in its process. They hold no lock of their own between transactions.
struct Guest {
    /// The count of commits after our last one.
    commits: Option<u32>,
    has_met_writer: bool,
}

pub(super) struct Locks {
    /// Dropped before the file.
    watched: Watched,
    file: Arc<File>,
    /// `None` if the marks are locks of the process.
    guest: Option<Guest>,
    marks: [Mark; MARKS],
    pause: Option<Pause>,
    /// When every reader that has waited for the last pause has tried again.
    gap_end: Instant,
}

impl Locks {
    pub fn new(file: Arc<File>) -> Self {
        let (watched, gap_end) = (Watched::new(file.as_raw_fd()), Instant::now());
        Self { watched, file, guest: None, marks: Default::default(), pause: None, gap_end }
    }

    /// The same with locks of the open file description: see [`super::guest`].
    pub fn of_guest(file: Arc<File>) -> Self {
        let mut locks = Self::new(file);
        locks.guest = Some(Guest { commits: locks.commit_count(), has_met_writer: false });
        locks
    }

    /// Lets a guest see who has committed since the last call. Precedes the taking of the write lock, and its release.
    pub fn note_commits(&mut self, are_own: bool) {
        let commits = self.guest.as_ref().and_then(|_| self.commit_count());
        if let Some(guest) = &mut self.guest {
            let before = std::mem::replace(&mut guest.commits, commits);
            guest.has_met_writer |= !are_own && before.is_some() && before != commits;
        }
    }

    /// Changes how one of our connections holds a mark. Returns false if another prevents that.
    pub fn change_holder(&mut self, at: usize, from: Level, to: Level) -> bool {
        let mut mark = self.marks[at];
        let others = mark.holders - u32::from(from != Level::Free);
        mark.holders = others + u32::from(to != Level::Free);
        if others == 0 {
            // The connection may raise the mark's value, and new readers of other processes would then join that mark.
            if to == Level::Exclusive && mark.paused == Level::Shared {
                mark.paused = Level::Exclusive;
            }
            return self.store(at, Mark { held: to, ..mark });
        }
        let is_allowed = to == Level::Free || to.max(mark.held) == Level::Shared;
        if is_allowed {
            self.marks[at] = mark;
        }
        is_allowed
    }

    /// Locks every mark as far as possible, for [`DRAIN`] from now. Returns those to wait for.
    /// If it `diverts`, new readers wait instead of joining those.
    pub fn pause(&mut self, diverts: bool) -> [bool; MARKS] {
        let began = Instant::now();
        self.pause.get_or_insert(Pause { began, deadline: began, looks: None });
        self.extend_pause(DRAIN);
        for at in 0..MARKS {
            for paused in [Level::Exclusive, Level::Shared] {
                if self.marks[at].paused < paused {
                    self.store(at, Mark { paused, ..self.marks[at] });
                }
            }
            // A recovery of an empty WAL leaves all marks unused. Beside the locks of a stopped process, nobody could
            // change that, and every write would fail. A restart sets this value too.
            if at == 1 && self.is_ours(at) && self.value(at) == Some(UNUSED) {
                self.write(MARK_VALUES + 4 * at, 0);
            }
        }
        // In an empty WAL all snapshots are equal, and no mark can be lower than another.
        if let Some(at) = self.joinable().filter(|_| self.read(LAST_FRAME) != Some(0)) {
            self.marks[at].joins += 1;
        }
        if diverts {
            self.divert_new_readers();
        }
        std::array::from_fn(|at| {
            let is_foreign = !self.is_ours(at);
            if !is_foreign || self.marks[at].ignored != Some(self.snapshots(at)) {
                self.marks[at].ignored = None;
            }
            is_foreign && self.marks[at].ignored.is_none()
        })
    }

    fn is_ours(&self, at: usize) -> bool {
        self.marks[at].paused == Level::Exclusive
    }

    /// Whether there is a mark at which new readers can be made to wait.
    pub fn has_mark(&self) -> bool {
        (1..MARKS).any(|at| self.is_ours(at))
    }

    /// A reader that cannot update a mark shares the last of those with the newest frame. Returns
    /// that one if another process holds it.
    fn joinable(&self) -> Option<usize> {
        let last_frame = self.read(LAST_FRAME)?;
        (1..MARKS)
            .max_by_key(|at| self.value(*at).filter(|frame| *frame <= last_frame))
            .filter(|at| !self.is_ours(*at))
    }

    /// Makes one of our marks the one that new readers join. It stays ahead of the others after the pause, so a long read
    /// gets no new company.
    fn divert_new_readers(&mut self) {
        let Some(last_frame) = self.joinable().and(self.read(LAST_FRAME)) else { return };
        // The last of equal marks wins.
        let is_spare = |at: &usize| self.is_ours(*at) && self.marks[*at].holders == 0;
        if let Some(at) = (1..MARKS).rfind(is_spare)
            && self.store(at, self.marks[at])
            && self.is_ours(at)
        {
            self.write(MARK_VALUES + 4 * at, last_frame);
        }
        // Our own snapshots may hold all of ours, or the other mark is later and as new.
        let can_win = |at| self.value(at).is_some_and(|frame| (1..=last_frame).contains(&frame));
        if !(1..MARKS).any(|at| self.is_ours(at) && can_win(at)) {
            return;
        }
        for _ in 1..MARKS {
            let is_pinned = |at: &usize| self.marks[*at].paused == Level::Shared;
            let Some(at) = self.joinable().filter(is_pinned) else { break };
            // Any mixture of the old bytes and zeros is a lower value too.
            self.write(MARK_VALUES + 4 * at, 0);
            self.marks[at].joins += 1;
        }
    }

    /// While all frames are copied, readers share the first mark, and overlapping ones never release it. So this
    /// declares the last frames not copied, as a recovery does with all. The next checkpoint copies them again.
    pub fn divert_from_first_mark(&self) {
        // A checkpoint needs the first mark for itself, and a restart all the others.
        let is_stable = self.marks[0].paused == Level::Shared && self.has_mark();
        let copied = self.read(COPIED_FRAMES).filter(|copied| is_stable && *copied > 0);
        if let Some(copied) = copied.filter(|copied| self.read(LAST_FRAME) == Some(*copied)) {
            // Only one byte changes, so nobody reads a mixture of two values.
            self.write(COPIED_FRAMES, copied - (1 << (copied.trailing_zeros() / 8 * 8)));
        }
    }

    /// After a failure, the writer only waits longer.
    fn write(&self, offset: usize, value: u32) {
        _ = self.file.write_at(&value.to_ne_bytes(), offset as u64);
    }

    /// Stops waiting for this mark, until its holders change.
    pub fn ignore(&mut self, at: usize) {
        self.marks[at].ignored = Some(self.snapshots(at));
    }

    /// The reads that are ignored, if there are any.
    pub fn long_reads(&self) -> Option<LongReads> {
        Some(self.marks.map(|mark| mark.ignored)).filter(|all| all.iter().any(Option::is_some))
    }

    /// Continues to ignore the reads that earlier connections of this process have found.
    pub fn recall(&mut self, long_reads: LongReads) {
        for (mark, ignored) in self.marks.iter_mut().zip(long_reads) {
            (mark.ignored, mark.joins) = (ignored, ignored.map_or(0, |it| it.joins));
        }
    }

    /// Lets the pause last for `limit` from now. Returns false if there is none.
    pub fn extend_pause(&mut self, limit: Duration) -> bool {
        self.pause.as_mut().map(|pause| pause.deadline = Instant::now() + limit).is_some()
    }

    /// Says whether the writer is taking or releasing the write lock. Returns false if there is no pause.
    pub fn note_lock_call(&mut self, is_calling: bool) -> bool {
        self.pause.as_mut().map(|pause| pause.looks = is_calling.then_some(0)).is_some()
    }

    /// Ends the pause if the writer has been in one such call since the last look, and does not have the write lock. This
    /// needs no clock, which a debugger may have stopped too. Returns whether it has ended the pause.
    pub fn resume_if_stalled(&mut self) -> bool {
        let Some(Pause { looks: Some(looks), .. }) = &mut self.pause else { return false };
        *looks = looks.saturating_add(1);
        let is_stalled = *looks > 1 && !self.may_have_write_lock();
        if is_stalled {
            self.resume();
        }
        is_stalled
    }

    /// Only the system knows that, because the writer may have stalled at the end of its call.
    fn may_have_write_lock(&self) -> bool {
        let holder = || self.find_holder(OF_DESCRIPTION, WRITE_BYTE, Level::Shared);
        !has_description_locks(&self.file) || holder().is_some_and(is_own_process)
    }

    /// Ends the pause, and leaves only the locks of our own connections.
    pub fn resume(&mut self) {
        let Some(pause) = self.pause.take() else { return };
        for at in 0..MARKS {
            self.store(at, Mark { paused: Level::Free, ..self.marks[at] });
        }
        if self.has_neighbour() {
            self.gap_end = Instant::now() + gap_after(pause.began.elapsed());
        }
    }

    pub fn resume_if_overdue(&mut self) {
        if self.pause.as_ref().is_some_and(|pause| pause.deadline <= Instant::now()) {
            self.resume();
        }
    }

    pub fn gap_left(&self) -> Duration {
        self.gap_end.saturating_duration_since(Instant::now())
    }

    /// Whether another process has the database open, or the application around a guest writes it.
    pub fn has_neighbour(&self) -> bool {
        self.guest.as_ref().is_some_and(|guest| guest.has_met_writer)
            || self.find_holder(OF_PROCESS, OPEN_BYTE, Level::Exclusive).is_some()
    }

    pub fn has_other_writer(&self) -> bool {
        self.conflicts(WRITE_BYTE, Level::Shared)
    }

    /// Whether another process copies frames, or pauses readers.
    pub fn has_other_copier(&self) -> bool {
        self.conflicts(MARK_BYTES, Level::Shared)
    }

    pub fn commit_count(&self) -> Option<u32> {
        self.read(COMMIT_COUNT)
    }

    pub fn snapshots(&self, at: usize) -> Snapshots {
        Snapshots { salt: self.read(SALT), value: self.value(at), joins: self.marks[at].joins }
    }

    /// A number that stays the same while a mark is held. The first mark has no frame of its own.
    fn value(&self, at: usize) -> Option<u32> {
        self.read(if at == 0 { COPIED_FRAMES } else { MARK_VALUES + 4 * at })
    }

    /// Returns `None` until `SQLite` has filled the file.
    fn read(&self, offset: usize) -> Option<u32> {
        let mut bytes = [0; 4];
        self.file.read_exact_at(&mut bytes, offset as u64).ok()?;
        Some(u32::from_ne_bytes(bytes))
    }

    /// Gives a mark this state, unless another process prevents its lock.
    fn store(&mut self, at: usize, mark: Mark) -> bool {
        if self.try_store(at, mark) {
            return true;
        }
        // Only the sentinel can have let another process in.
        let is_weakened = self.is_ours(at);
        if is_weakened {
            self.marks[at].paused = Level::Shared;
            self.watched.allow(at, false);
        }
        is_weakened && self.try_store(at, Mark { paused: mark.paused.min(Level::Shared), ..mark })
    }

    fn try_store(&mut self, at: usize, mark: Mark) -> bool {
        let may_weaken = |it: Mark| it.paused == Level::Exclusive && it.held != Level::Exclusive;
        self.watched.allow(at, may_weaken(mark));
        let lock = describe_lock(MARK_BYTES + at, mark.held.max(mark.paused));
        // SAFETY: the descriptor is open, and this command reads one `flock`.
        let code =
            unsafe { libc::fcntl(self.file.as_raw_fd(), self.commands().set, &raw const lock) };
        if code == 0 {
            self.marks[at] = mark;
        } else {
            self.watched.allow(at, may_weaken(self.marks[at]));
        }
        code == 0
    }

    /// Whether another owner prevents this lock.
    fn conflicts(&self, byte: usize, level: Level) -> bool {
        self.find_holder(self.commands(), byte, level).is_some()
    }

    /// The process, other than this one, that holds a mark; 0 if it has no id.
    pub fn find_other_holder(&self, byte: usize) -> Option<i32> {
        let holder = self.find_holder(self.commands(), byte, Level::Exclusive);
        holder.filter(|pid| !is_own_process(*pid)).map(|pid| pid.max(0))
    }

    fn find_holder(&self, commands: Commands, byte: usize, level: Level) -> Option<i32> {
        find_conflict(&self.file, commands, describe_lock(byte, level)).ok()?
    }

    fn commands(&self) -> Commands {
        if self.guest.is_some() { OF_DESCRIPTION } else { OF_PROCESS }
    }
}

/// A guest's file stays open.
impl Drop for Locks {
    fn drop(&mut self) {
        self.resume();
    }
}

fn is_own_process(pid: i32) -> bool {
    pid.cast_unsigned() == std::process::id()
}

/// The id of the process that prevents `lock`. A lock of an open file description has -1.
fn find_conflict(
    file: &File,
    commands: Commands,
    mut lock: libc::flock,
) -> io::Result<Option<i32>> {
    // SAFETY: the descriptor is open, and this command changes one `flock`.
    if unsafe { libc::fcntl(file.as_raw_fd(), commands.get, &raw mut lock) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok((lock.l_type != describe_lock(0, Level::Free).l_type).then_some(lock.l_pid))
}

/// As [`find_conflict`], for a lock of this process on so many bytes. rustix panics at -1 in a debug build.
pub(in crate::db) fn find_lock_holder(
    file: &File,
    (start, length): (usize, u16),
    is_exclusive: bool,
) -> Option<i32> {
    let mut lock =
        describe_lock(start, if is_exclusive { Level::Exclusive } else { Level::Shared });
    lock.l_len = length.into();
    find_conflict(file, OF_PROCESS, lock).ok()?
}

pub(super) fn has_description_locks(file: &File) -> bool {
    cfg!(target_os = "linux")
        && find_conflict(file, OF_DESCRIPTION, describe_lock(0, Level::Shared)).is_ok()
}

/// The time within which every reader tries again that has waited for a pause of this length. `SQLite` sleeps for 39
/// microseconds times the square of the attempt's number.
fn gap_after(pause: Duration) -> Duration {
    let (mut attempt, mut sleep, mut slept) = (0, Duration::ZERO, Duration::ZERO);
    while slept < pause.min(HOLD_MAX) {
        attempt += 1;
        sleep = Duration::from_micros(39 * attempt * attempt);
        slept += sleep;
    }
    (sleep + WAKE_UP).min(pause + POLL)
}

#[cfg(target_os = "linux")]
pub(super) fn describe_shared_mark(at: usize) -> libc::flock {
    describe_lock(MARK_BYTES + at, Level::Shared)
}

/// rustix can lock only whole files.
fn describe_lock(byte: usize, level: Level) -> libc::flock {
    let kind = match level {
        Level::Free => libc::F_UNLCK,
        Level::Shared => libc::F_RDLCK,
        Level::Exclusive => libc::F_WRLCK,
    };
    // SAFETY: the struct has only integers. Zero also means `SEEK_SET`.
    let mut lock: libc::flock = unsafe { std::mem::zeroed() };
    lock.l_type = c_short::try_from(kind).expect("a small constant");
    lock.l_start = byte.try_into().expect("a small constant");
    lock.l_len = 1;
    lock
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LEVELS: [Level; 3] = [Level::Free, Level::Shared, Level::Exclusive];

    /// The locks of an open file description conflict with ours like those of another process.
    fn lock_as_other(file: &File, at: usize, level: Level) -> bool {
        let lock = describe_lock(MARK_BYTES + at, level);
        // SAFETY: the descriptor is open, and this command reads one `flock`.
        unsafe { libc::fcntl(file.as_raw_fd(), libc::F_OFD_SETLK, &raw const lock) == 0 }
    }

    /// The other process holds these marks, with these `values`.
    fn create(last_frame: u32, values: &[(usize, u32)]) -> (tempfile::NamedTempFile, Locks) {
        let other = tempfile::NamedTempFile::new().expect("a file");
        other.as_file().set_len(136).expect("a header");
        let locks = Locks::new(other.reopen().expect("a descriptor").into());
        locks.write(LAST_FRAME, last_frame);
        for (at, value) in values {
            locks.write(MARK_VALUES + 4 * at, *value);
            assert!(lock_as_other(other.as_file(), *at, Level::Shared));
        }
        (other, locks)
    }

    #[test]
    fn a_long_read_is_ignored_only_while_no_new_transaction_can_join_it() {
        for at in 1..MARKS {
            let (_other, mut locks) = create(7, &[(at, 7)]);
            for (diverts, is_awaited) in [(false, true), (true, true), (false, false)] {
                locks.ignore(at);
                assert_eq!(locks.pause(diverts)[at], is_awaited, "mark {at}");
                locks.resume();
            }
            locks.write(LAST_FRAME, 8);
            assert!(!locks.pause(true)[at], "mark {at}");
        }
    }

    #[test]
    fn long_reads_on_all_marks_are_awaited_until_one_ends_even_if_our_snapshot_takes_its_mark() {
        let (other, mut locks) = create(9, &[(1, 2), (2, 8), (3, 4), (4, 6)]);
        for _ in 0..3 {
            (1..MARKS).for_each(|at| locks.ignore(at));
            assert_eq!(locks.pause(true), [false, false, true, false, false]);
            assert!(!locks.has_mark());
        }
        assert!(locks.change_holder(3, Level::Free, Level::Shared));
        assert!(lock_as_other(other.as_file(), 3, Level::Free));
        locks.pause(true);
        assert_eq!((locks.joinable(), locks.value(3)), (None, Some(4)));
        (1..MARKS).for_each(|at| locks.ignore(at));
        assert_eq!(locks.pause(true), [false; MARKS]);
    }

    #[test]
    fn no_transaction_joins_a_mark_that_our_reader_has_taken_over_during_a_pause() {
        let (other, mut locks) = create(9, &[(4, 6)]);
        locks.pause(true);
        assert!(lock_as_other(other.as_file(), 4, Level::Free));
        assert!(locks.change_holder(4, Level::Free, Level::Exclusive));
        locks.write(MARK_VALUES + 4 * 4, 9);
        assert!(locks.change_holder(4, Level::Exclusive, Level::Free));
        assert!(!lock_as_other(other.as_file(), 4, Level::Shared));
        locks.resume();
        assert!(lock_as_other(other.as_file(), 4, Level::Shared));
    }

    #[test]
    fn a_pause_leaves_a_mark_that_can_be_shared() {
        let (_other, mut locks) = create(0, &[]);
        (1..MARKS).for_each(|at| locks.write(MARK_VALUES + 4 * at, UNUSED));
        locks.pause(false);
        assert_eq!(locks.value(1), Some(0));
    }

    #[test]
    fn a_writer_that_stalls_keeps_the_marks_only_with_the_write_lock() {
        for has_lock in [false, true] {
            let (other, mut locks) = create(7, &[]);
            locks.pause(true);
            if has_lock {
                let lock = describe_lock(WRITE_BYTE, Level::Exclusive);
                // SAFETY: the descriptor is open, and this command reads one `flock`.
                unsafe { libc::fcntl(locks.file.as_raw_fd(), libc::F_SETLK, &raw const lock) };
            }
            assert!(locks.note_lock_call(true) && !locks.resume_if_stalled());
            assert_eq!(locks.resume_if_stalled(), !has_lock);
            assert_eq!(lock_as_other(other.as_file(), 1, Level::Shared), !has_lock);
            assert_eq!(locks.note_lock_call(false), has_lock);
        }
    }

    #[test]
    fn overlapping_readers_are_diverted_from_any_mark() {
        for (frames, copied) in [(7_u32, 6), (0x300, 0x200)] {
            for at in 1..MARKS {
                let (other, mut locks) = create(frames, &[(at, frames)]);
                locks.write(COPIED_FRAMES, frames);
                assert!(lock_as_other(other.as_file(), 0, Level::Shared));
                locks.divert_from_first_mark();
                assert_eq!(locks.read(COPIED_FRAMES), Some(frames), "a checkpoint may be running");
                locks.pause(false);
                assert_eq!(locks.joinable(), Some(at));
                locks.pause(true);
                locks.divert_from_first_mark();
                assert_eq!((locks.joinable(), locks.read(COPIED_FRAMES)), (None, Some(copied)));
            }
        }
    }

    proptest! {
        /// Holders 0 to 2 are our connections, and 3 is another process.
        #[test]
        fn a_pause_never_weakens_the_lock_of_a_snapshot(
            steps in prop::collection::vec((0..6_usize, 0..MARKS, 0..3_usize), 1..200),
        ) {
            let other = tempfile::NamedTempFile::new().expect("a file");
            other.as_file().set_len(136).expect("a header");
            let mut locks = Locks::new(other.reopen().expect("a descriptor").into());
            let mut model = [[Level::Free; 4]; MARKS];
            let mut paused = [Level::Free; MARKS];
            for (frame, (who, at, level)) in (1_u32..).zip(steps) {
                let level = LEVELS[level];
                let fits = |held: Level| {
                    held.min(level) == Level::Free || held.max(level) == Level::Shared
                };
                if who == 4 {
                    locks.file.write_at(&frame.to_ne_bytes(), LAST_FRAME as u64).expect("a commit");
                    let value = locks.value(at);
                    let awaited = locks.pause(true);
                    prop_assert_eq!(awaited, model.map(|mark| mark[3] != Level::Free));
                    prop_assert!(model[at] == [Level::Free; 4] || locks.value(at) <= value);
                    paused = model.map(|mark| LEVELS[2 - mark[3] as usize]);
                } else if who == 5 {
                    locks.extend_pause(Duration::ZERO);
                    locks.resume_if_overdue();
                    paused = [Level::Free; MARKS];
                } else {
                    let is_granted = match who {
                        3 => lock_as_other(other.as_file(), at, level),
                        _ => locks.change_holder(at, model[at][who], level),
                    };
                    let is_free = (0..4).all(|one| one == who || fits(model[at][one]));
                    prop_assert_eq!(is_granted, is_free && (who != 3 || fits(paused[at])));
                    if is_granted {
                        model[at][who] = level;
                        if level == Level::Exclusive && paused[at] == Level::Shared {
                            paused[at] = level;
                        }
                    }
                }
            }
        }
    }
}
