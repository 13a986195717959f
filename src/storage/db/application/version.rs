//! A version of `SQLite`, and what is known about how it computes.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The last minor version whose source has been compared with ours.
const NEWEST_EXAMINED: u32 = 55;

/// A version of `SQLite` 3. Parse it from text such as `3.40.1` or `3.45`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SqliteVersion(u32);

impl SqliteVersion {
    /// Version `3.minor.0`.
    #[doc(hidden, alias = "internal")]
    pub const fn minor(minor: u32) -> Self {
        Self(3_000_000 + minor * 1000)
    }

    /// The version that is built into dotfill.
    #[doc(hidden, alias = "internal")]
    pub fn own() -> Self {
        Self(rusqlite::version_number().unsigned_abs())
    }

    /// The version with this `SQLITE_VERSION_NUMBER`.
    pub(crate) fn from_number(number: u32) -> Option<Self> {
        (3_000_000..4_000_000).contains(&number).then_some(Self(number))
    }

    #[doc(hidden, alias = "internal")]
    pub fn number(self) -> u32 {
        self.0
    }

    /// The significant digits of a REAL that becomes text.
    #[doc(hidden, alias = "internal")]
    pub fn real_digits(self) -> u8 {
        if self < Self::minor(52) { 15 } else { 17 }
    }

    /// Whether it converts between floating point numbers and text with the same code as ours.
    pub(crate) fn computes_like_own(self) -> bool {
        self.is_own_release() || (Self::minor(53)..Self::own()).contains(&self)
    }

    /// Whether it has the corrections of 3.55 to `round()`, `log()`, `substr()`, `printf()`, `'floor'` and the text `Inf`,
    /// which ours lacks.
    pub(crate) fn has_later_corrections(self) -> bool {
        self >= Self::minor(55)
    }

    /// Whether its differences from ours are known. Those of a newer one may be anywhere.
    #[doc(hidden, alias = "internal")]
    pub fn is_examined(self) -> bool {
        self < Self::minor(NEWEST_EXAMINED + 1)
    }

    /// Whether it differs from ours only by patches.
    #[doc(hidden, alias = "internal")]
    pub fn is_own_release(self) -> bool {
        self.0 / 1000 == Self::own().0 / 1000
    }
}

/// The versions that an application may have. A result is safe if all of them compute it as ours does.
#[derive(Clone, Copy, Debug)]
pub struct VersionRange {
    pub oldest: SqliteVersion,
    pub newest: SqliteVersion,
}

impl VersionRange {
    /// From the version of Debian 12 on.
    pub const ALL: Self =
        Self { oldest: SqliteVersion::minor(40), newest: SqliteVersion::minor(NEWEST_EXAMINED) };

    pub fn only(version: SqliteVersion) -> Self {
        Self { oldest: version, newest: version }
    }

    /// See [`SqliteVersion::has_later_corrections`].
    pub(super) fn has_later_corrections(self) -> bool {
        self.newest.has_later_corrections()
    }
}

impl fmt::Display for SqliteVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "3.{}.{}", self.0 / 1000 % 1000, self.0 % 1000)
    }
}

impl FromStr for SqliteVersion {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts: Option<Vec<u32>> = text
            .trim()
            .split('.')
            .map(|part| part.parse().ok().filter(|number| *number < 1000))
            .collect();
        match parts.as_deref() {
            Some(&[3, minor]) => Ok(Self::minor(minor)),
            Some(&[3, minor, patch]) => Ok(Self(Self::minor(minor).0 + patch)),
            _ => Err(format!(
                "{text:?} is not a version of SQLite; write what `SELECT sqlite_version()` \
                 returns in the application, such as 3.40.1"
            )),
        }
    }
}
