//! Processes that may be a Corrosion agent, as `/proc` shows them.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The file that an agent reads without `--config`; versions before August 2023 read the second.
const DEFAULT_CONFIGS: [&str; 2] = ["/etc/corrosion/config.toml", "corrosion.toml"];

/// A process that has the word `agent` on its command line.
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

    fn has_open(&self, file: &Path) -> bool {
        let mut descriptors = fs::read_dir(self.folder.join("fd")).into_iter().flatten().flatten();
        descriptors.any(|descriptor| is_same_file(&descriptor.path(), file))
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
