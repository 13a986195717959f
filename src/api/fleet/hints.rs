//! The `dotfill fleet` commands that messages suggest, complete enough to be pasted.

use std::path::Path;

use super::orders::{End, Wanted};
use crate::api::inspect::doctor::shell::word;
use crate::job::state::Mode;
use crate::replica::epoch::{Readiness, version};

/// Builds commands for one migration and one node.
#[derive(Clone, Debug)]
pub struct Hints {
    id: String,
    /// `--db FILE`, and the flags that lead to the cluster.
    tail: String,
}

impl Hints {
    /// `flags` comes from [`Self::flags`].
    pub fn new(id: &str, db: &Path, flags: &str) -> Self {
        Self { id: id.to_owned(), tail: format!("--db {}{flags}", word(&db.display().to_string())) }
    }

    /// The flags that name the agent's configuration or cr-sqlite's extension, each after a space.
    pub fn flags(agent: Option<&Path>, crsqlite: Option<&Path>) -> String {
        let flag = |(name, path): (&str, Option<&Path>)| {
            let path = path?.canonicalize().ok()?;
            Some(format!(" --{name} {}", word(&path.display().to_string())))
        };
        [("agent", agent), ("crsqlite", crsqlite)].into_iter().filter_map(flag).collect()
    }

    /// `dotfill fleet VERB ID ARGUMENTS --db FILE`.
    pub fn command(&self, verb: &str, arguments: &[&str]) -> String {
        let arguments: String = arguments.iter().map(|one| format!(" {one}")).collect();
        format!("dotfill fleet {verb} {}{arguments} {}", word(&self.id), self.tail)
    }

    /// The order to go to a mode, with every statement that its gates need.
    pub fn mode(&self, wanted: &Wanted, to: Mode) -> String {
        self.mode_with(wanted, to, &[])
    }

    fn mode_with(&self, wanted: &Wanted, to: Mode, more: &[&str]) -> String {
        let minimum = wanted.migration(&self.id).ok().and_then(|file| file.minimum_client);
        let oldest = minimum.filter(|_| to.is_after(Mode::ReadNewWriteBoth)).map(|minimum| {
            let is_enough = |oldest: &&String| version(oldest).ok() >= version(&minimum).ok();
            format!(
                "--oldest-client {}",
                word(wanted.oldest_client.as_ref().filter(is_enough).unwrap_or(&minimum))
            )
        });
        let mut arguments = [&[to.as_str()], more].concat();
        arguments.extend(oldest.as_deref());
        if to == Mode::CompactOld {
            arguments.extend(Readiness::default().missing());
        }
        self.command("mode", &arguments)
    }

    /// The command that gives an order.
    pub fn repeat(&self, wanted: &Wanted) -> String {
        match (wanted.end, wanted.mode) {
            (Some(End::Close), _) if wanted.publish_anyway => {
                self.command("publish", &["--anyway"])
            }
            (Some(End::Close), _) if wanted.publisher.is_some() => self.command("publish", &[]),
            (Some(End::Close), _) => self.command("close", &[]),
            (Some(End::Remove), _) => self.command("remove", &[]),
            (None, Some(to)) => {
                let percent = wanted.percent.map(|percent| format!("--percent {percent}"));
                let export = wanted
                    .export
                    .as_ref()
                    .map(|path| format!("--export {}", word(&path.display().to_string())));
                // The order keeps its other named objects.
                let object = wanted.objects.last().map(|last| serde_json::json!(last).to_string());
                let object = object.map(|key| format!("--object {}", word(&key)));
                let flags = percent.iter().chain(&export).chain(&object).map(String::as_str);
                let more: Vec<&str> =
                    flags.chain(wanted.keep_guards.then_some("--keep-guards")).collect();
                self.mode_with(wanted, to, &more)
            }
            (None, None) => self.command("start", &["--nodes", &word(&wanted.nodes.join(","))]),
        }
    }

    /// The command that stops waiting for a node.
    pub fn drop_node(&self, node: &str) -> String {
        self.command("drop", &[&word(node)])
    }
}
