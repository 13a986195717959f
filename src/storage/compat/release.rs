//! The releases of dotfill, and the only reader of `DOTFILL_COMPAT`.
//!
//! Where two releases contradict each other, the later behaviour is the default. The variable names
//! the release that a script was written for, and selects what that release did.

use std::ffi::OsStr;

const VARIABLE: &str = "DOTFILL_COMPAT";

/// A release of dotfill, oldest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Release {
    /// 2026-11.
    First,
    /// 2026-12.
    Second,
    /// 2026-12.2, the first with SQL files.
    Third,
    /// 2026-12.3, the first with the cut-over.
    Fourth,
    /// 2026-12.4, the first with the proof.
    Fifth,
    /// 2026-12.5, the first with groups.
    Sixth,
    /// 2026-12.6, the first with publications.
    Seventh,
    /// 2026-12.7.
    Eighth,
    /// 2027-01.
    Ninth,
    /// 2027-01.2, the first that edits pages.
    Tenth,
    /// 2027-01.3, the first with bulk fills.
    Eleventh,
    /// The release that this source builds.
    Current,
}

impl Release {
    pub(crate) const ALL: [Self; 12] = [
        Self::First,
        Self::Second,
        Self::Third,
        Self::Fourth,
        Self::Fifth,
        Self::Sixth,
        Self::Seventh,
        Self::Eighth,
        Self::Ninth,
        Self::Tenth,
        Self::Eleventh,
        Self::Current,
    ];

    /// The name in `CHANGELOG.md`: the month, and a number if the month has several releases.
    pub const fn name(self) -> &'static str {
        match self {
            Self::First => "2026-11",
            Self::Second => "2026-12",
            Self::Third => "2026-12.2",
            Self::Fourth => "2026-12.3",
            Self::Fifth => "2026-12.4",
            Self::Sixth => "2026-12.5",
            Self::Seventh => "2026-12.6",
            Self::Eighth => "2026-12.7",
            Self::Ninth => "2027-01",
            Self::Tenth => "2027-01.2",
            Self::Eleventh => "2027-01.3",
            Self::Current => "2027-01.4",
        }
    }

    /// The commit from which an earlier release was built.
    pub(crate) const fn commit(self) -> Option<&'static str> {
        match self {
            Self::First => Some("45f0268"),
            Self::Second => Some("ebacf3c"),
            Self::Third => Some("30d5802"),
            Self::Fourth => Some("bcd8b598"),
            Self::Fifth => Some("ffefeacb"),
            Self::Sixth => Some("057e0a7a"),
            Self::Seventh => Some("e8031acb"),
            Self::Eighth => Some("aae0bbc7"),
            Self::Ninth => Some("5bafbe30"),
            Self::Tenth => Some("074547e6"),
            Self::Eleventh => Some("9187aad6"),
            Self::Current => None,
        }
    }

    /// Whether the user asked for the behaviour of this release or of an earlier one. Call it on the
    /// last release that had the old behaviour.
    pub fn is_selected(self) -> bool {
        Self::selected().is_ok_and(|selected| selected <= self)
    }

    /// The release that `DOTFILL_COMPAT` names. The error is a message for the user.
    pub fn selected() -> Result<Self, String> {
        match std::env::var_os(VARIABLE) {
            Some(given) if !given.is_empty() => Self::named(&given),
            _ => Ok(Self::Current),
        }
    }

    fn named(given: &OsStr) -> Result<Self, String> {
        let is_named =
            |one: &Self| given == one.name() || one.commit().is_some_and(|commit| given == commit);
        Self::ALL.into_iter().find(is_named).ok_or_else(|| {
            let (given, known) = (given.display(), Self::ALL.map(Self::name).join(", "));
            format!("{VARIABLE} is {given}; set it to one of {known}, or unset it")
        })
    }
}
