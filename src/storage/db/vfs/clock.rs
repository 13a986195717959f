//! Lets one thread show `SQLite` another time, and see whether `SQLite` has asked for it.

use std::cell::Cell;
use std::ffi::c_int;
use std::marker::PhantomData;
use std::time::Duration;

use rusqlite::ffi::{self, sqlite3_vfs};

thread_local! {
    static SHIFT_MS: Cell<i64> = const { Cell::new(0) };
    static WAS_READ: Cell<bool> = const { Cell::new(false) };
}

/// Advances the clock of this thread's connections until it is dropped.
pub struct ShiftedClock(PhantomData<*const ()>);

impl ShiftedClock {
    /// Under a foreign VFS the clock cannot be set, so this waits until it shows another second.
    pub fn by(shift: Duration) -> Self {
        if super::name().is_none() {
            std::thread::sleep(shift.min(Duration::from_secs(1)));
        }
        SHIFT_MS.set(i64::try_from(shift.as_millis()).unwrap_or(0));
        WAS_READ.set(false);
        Self(PhantomData)
    }

    /// Turns the clock back by its shift instead.
    pub fn backwards(self) -> Self {
        SHIFT_MS.set(-SHIFT_MS.get());
        self
    }

    pub fn may_have_been_read(&self) -> bool {
        WAS_READ.get() || super::name().is_none()
    }
}

impl Drop for ShiftedClock {
    fn drop(&mut self) {
        SHIFT_MS.set(0);
    }
}

pub(super) unsafe extern "C" fn current_time(_: *mut sqlite3_vfs, julian_ms: *mut i64) -> c_int {
    // SAFETY: the Unix VFS is static, and SQLite passes a place for the result.
    unsafe {
        let unix = ffi::sqlite3_vfs_find(super::UNIX.as_ptr());
        let Some(now) = unix.as_ref().and_then(|unix| unix.xCurrentTimeInt64) else {
            return ffi::SQLITE_ERROR;
        };
        let code = now(unix, julian_ms);
        *julian_ms += SHIFT_MS.get();
        WAS_READ.set(true);
        code
    }
}
