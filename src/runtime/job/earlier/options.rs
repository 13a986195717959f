//! `--limits FILE` and `--pause-file FILE` of release 2026-11: files that steer a running job, as
//! `dotfill tune` and `dotfill pause` do today. And `--recheck`. Only the command line has them, so they
//! hold for the whole process.

use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use serde_json::json;

use crate::job::throttle::{Limits, Tuning, TuningError};
use crate::migration::parse_bytes;
use crate::text::input;

const FILE_BYTES_MAX: u64 = 64 << 10;

/// The options of earlier releases.
#[derive(Debug)]
pub struct EarlierOptions {
    /// A TOML file with the names of the tuning flags, read again while the job runs.
    pub limits: Option<PathBuf>,
    /// The job pauses while this file exists.
    pub pause_file: Option<PathBuf>,
    /// Compares the rows again instead of trusting a recorded verification.
    pub recheck: bool,
}

static GIVEN: OnceLock<EarlierOptions> = OnceLock::new();

/// The options of this process.
pub fn given() -> &'static EarlierOptions {
    static NONE: EarlierOptions = EarlierOptions { limits: None, pause_file: None, recheck: false };
    GIVEN.get().unwrap_or(&NONE)
}

impl EarlierOptions {
    /// Whether a file may pause or limit the job.
    pub fn steers(&self) -> bool {
        self.limits.is_some() || self.pause_file.is_some()
    }

    /// Makes these the options of the process. Refuses a limits file that cannot be used.
    pub fn install(self) -> Result<(), TuningError> {
        if GIVEN.get().is_none() {
            self.read().map_err(|problem| TuningError::Flag { flag: "limits", problem })?;
            GIVEN.get_or_init(|| self);
        }
        Ok(())
    }

    /// What the files ask for now, overridden by what operators have `asked`. A limits file that has
    /// become unusable pauses the job.
    pub(crate) fn under(&self, asked: Limits) -> Limits {
        let mut limits = self.read().unwrap_or_else(|problem| {
            Limits(
                [("paused".to_owned(), json!(format!("--limits {problem}")))].into_iter().collect(),
            )
        });
        let named = limits.0.remove("pause-file").and_then(|path| path.as_str().map(PathBuf::from));
        // A file in a folder that cannot be searched may exist.
        let exists = |path: &&PathBuf| {
            !path.symlink_metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound)
        };
        if let Some(path) = named.as_ref().or(self.pause_file.as_ref()).filter(exists) {
            limits.0.insert("paused".to_owned(), json!(format!("the file {}", path.display())));
        }
        limits.0.extend(asked.0);
        limits
    }

    fn read(&self) -> Result<Limits, String> {
        let Some(path) = &self.limits else { return Ok(Limits::default()) };
        parse(path).map_err(|problem| format!("{}: {problem}; correct the file", path.display()))
    }
}

fn parse(path: &Path) -> Result<Limits, String> {
    let mut text = String::new();
    let read =
        input::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_string(&mut text));
    if read.map_err(|error| error.to_string())? as u64 > FILE_BYTES_MAX {
        return Err("it is larger than 64 KiB".to_owned());
    }
    let mut limits: Limits = toml::from_str(text.trim_start_matches('\u{feff}'))
        .map_err(|error| format!("not valid TOML: {}", error.message()))?;
    let known = json!(Tuning::default());
    for (key, value) in &mut limits.0 {
        match (key.as_str(), value.as_str()) {
            ("pause-file", Some(_)) => {}
            ("bytes-per-second" | "wal-bytes-max", Some(size)) => {
                *value = json!(parse_bytes(size)?);
            }
            (key, _) if key != "paused" && known.get(key).is_some() => {}
            (key, _) => return Err(format!("{key:?} is not a tuning flag with a valid value")),
        }
    }
    match limits.over(&Tuning::default()) {
        Err(TuningError::Unknown(error)) => Err(error.to_string()),
        checked => checked.map(|_| limits).map_err(|error| error.to_string()),
    }
}
