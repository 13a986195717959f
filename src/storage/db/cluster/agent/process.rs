//! Processes that may be a Corrosion agent, as `/proc` shows them.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// The file that an agent reads without `--config`; versions before August 2023 read the second.
const DEFAULT_CONFIGS: [&str; 2] = ["/etc/corrosion/config.toml", "corrosion.toml"];

/// A process that has the word `agent` on its command line.
#[derive(Clone, Debug)]
pub(super) struct Process {
    /// `/proc/PID`.
    folder: PathBuf,
    /// The files that may be its configuration.
    pub configs: Vec<PathBuf>,
    /// Its environment as configuration keys: `API__ADDR` is `api.addr`.
    pub overrides: HashMap<String, String>,
}

impl Process {
    /// All such processes that this user may inspect. Other programs have an `agent` command too, so
    /// those that have `db` open come first.
    pub fn agents(db: &Path) -> Vec<Self> {
        let folders = fs::read_dir("/proc").into_iter().flatten().flatten();
        let mut agents: Vec<_> = folders.filter_map(|entry| Self::read(entry.path())).collect();
        agents.sort_by_cached_key(|agent| !agent.has_open(db));
        agents
    }

    fn read(folder: PathBuf) -> Option<Self> {
        let line = fs::read(folder.join("cmdline")).ok()?;
        let words: Vec<&[u8]> = line.split(|byte| *byte == 0).collect();
        if !words.contains(&&b"agent"[..]) {
            return None;
        }
        let overrides = overrides(&fs::read(folder.join("environ")).ok()?);
        let mut process = Self { folder, configs: Vec::new(), overrides };
        let names = match config_argument(&words) {
            // Corrosion adds the extension if the name alone is no file.
            Some(name) => [name.to_vec(), [name, b".toml"].concat()],
            None => DEFAULT_CONFIGS.map(Vec::from),
        };
        let paths = names.iter().map(|name| process.resolve(Path::new(OsStr::from_bytes(name))));
        process.configs = paths.filter(|path| path.is_file()).collect();
        Some(process)
    }

    /// The path by which we reach the file that this process calls `path`. The process may have another
    /// working directory, and in a container another root.
    pub fn resolve(&self, path: &Path) -> PathBuf {
        let through_proc = match path.strip_prefix("/") {
            Ok(below_root) => self.folder.join("root").join(below_root),
            Err(_) => self.folder.join("cwd").join(path),
        };
        // A plain path stays valid when the agent restarts.
        let plain = fs::read_link(self.folder.join("cwd")).unwrap_or_default().join(path);
        if is_same_file(&plain, &through_proc) { plain } else { through_proc }
    }

    /// `/proc/PID`.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// When it began, to a hundredth of a second.
    pub fn started_at(&self) -> Option<SystemTime> {
        /// The position of the start time among the fields after the program's name.
        const START_FIELD: usize = 19;
        const TICK: Duration = Duration::from_millis(10);
        let stat = fs::read_to_string(self.folder.join("stat")).ok()?;
        let ticks = stat.rsplit_once(')')?.1.split_whitespace().nth(START_FIELD)?;
        let since_boot = TICK.mul_f64(ticks.parse().ok()?);
        let uptime = fs::read_to_string("/proc/uptime").ok()?;
        let uptime = Duration::try_from_secs_f64(uptime.split(' ').next()?.parse().ok()?).ok()?;
        SystemTime::now().checked_sub(uptime.saturating_sub(since_boot))
    }

    /// False as soon as it has exited, even if its parent has not collected it.
    pub fn is_alive(&self) -> bool {
        fs::read_link(self.folder.join("cwd")).is_ok()
    }

    /// Whether a TCP socket listens on `port` in the network of this process. Port 0 stands for any port.
    pub fn sees_listener(&self, port: u16) -> bool {
        const LISTENS: &str = "0A";
        let port = if port == 0 { String::new() } else { format!(":{port:04X}") };
        let local_address = |line: String| {
            let mut fields = line.split_whitespace();
            let address = fields.nth(1)?;
            (fields.nth(1)? == LISTENS).then(|| address.to_owned())
        };
        let tables = ["net/tcp", "net/tcp6"].map(|table| fs::File::open(self.folder.join(table)));
        tables.into_iter().flatten().any(|table| {
            // The kernel lists listening sockets before connections, of which there may be many.
            let lines = BufReader::new(table).lines().map_while(Result::ok).skip(1);
            lines.map_while(local_address).any(|address| address.ends_with(&port))
        })
    }

    pub fn has_open(&self, file: &Path) -> bool {
        let mut descriptors = fs::read_dir(self.folder.join("fd")).into_iter().flatten().flatten();
        descriptors.any(|descriptor| is_same_file(&descriptor.path(), file))
    }
}

/// The processes and threads that were created between two checks. An agent creates threads before it opens its
/// database, so it is among them even if an old process has become the agent by `exec`.
#[derive(Debug, Default)]
pub(super) struct Newcomers {
    /// The id that the kernel had assigned last at the previous check.
    last_id: Option<u32>,
}

impl Newcomers {
    /// Whether one of them may belong to an agent. True at the first check.
    pub fn may_include_agent(&mut self) -> bool {
        /// With more newcomers than this, reading every process is no slower.
        const IDS_MAX: u32 = 200;
        let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
        let now = load.split_whitespace().nth(4).and_then(|id| id.parse().ok()).unwrap_or(0);
        match self.last_id.replace(now) {
            Some(before) if now.wrapping_sub(before) <= IDS_MAX => {
                (before + 1..=now).any(|id| Process::read(format!("/proc/{id}").into()).is_some())
            }
            _ => true,
        }
    }
}

/// Whether both paths exist and lead to one file.
pub(super) fn is_same_file(one: &Path, other: &Path) -> bool {
    let identity = |path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    identity(one).is_some_and(|one| Some(one) == identity(other))
}

/// The value of `-c` or `--config`, in any spelling.
fn config_argument<'a>(words: &[&'a [u8]]) -> Option<&'a [u8]> {
    words.iter().enumerate().rev().find_map(|(at, word)| match *word {
        b"-c" | b"--config" => words.get(at + 1).copied(),
        word => [&b"--config="[..], b"-c=", b"-c"].iter().find_map(|flag| word.strip_prefix(*flag)),
    })
}

fn overrides(environment: &[u8]) -> HashMap<String, String> {
    let variables = environment.split(|byte| *byte == 0);
    let pairs = variables.filter_map(|variable| str::from_utf8(variable).ok()?.split_once('='));
    pairs.map(|(name, value)| (name.to_lowercase().replace("__", "."), value.to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_configuration_is_named_in_any_spelling() {
        let named = |line: &'static str| {
            config_argument(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
        };
        for line in ["-c x agent", "agent --config x", "agent --config=x", "-cx agent", "-c=x"] {
            assert_eq!(named(line), Some(&b"x"[..]), "{line}");
        }
        assert_eq!(named("corrosion agent"), None);
    }
}
