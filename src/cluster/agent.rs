//! The Corrosion agent of this machine, which is asked through its HTTP API, as applications ask
//! it.

use std::ffi::OsStr;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;
use toml::Table;

use crate::db::DbError;

/// How long a request may take.
const PATIENCE: Duration = Duration::from_secs(30);

/// An agent, as its configuration describes it.
#[derive(Clone, Debug)]
pub struct Agent {
    /// The configuration file.
    pub config: PathBuf,
    db: PathBuf,
    url: String,
    token: Option<String>,
}

impl Agent {
    /// The agent that has this configuration file.
    pub fn configured(config: &Path) -> Result<Self, DbError> {
        let io = DbError::io(config, "read the agent's configuration");
        let text = crate::input::open_stream(config).and_then(io::read_to_string).map_err(io)?;
        let unusable = |problem: &str| {
            let remedy =
                "give the configuration file of this machine's Corrosion agent with --agent";
            DbError::unusable(config, problem, remedy)
        };
        let all: Table = text.parse().map_err(|error: toml::de::Error| {
            unusable(&error.message().lines().collect::<Vec<_>>().join(" "))
        })?;
        let of = |section: &str, names: &[&str]| {
            let section = all.get(section)?;
            names.iter().find_map(|name| section.get(name)).cloned()
        };
        let address = of("api", &["addr", "bind_addr"]);
        let address =
            address.as_ref().and_then(|one| one.get(0).unwrap_or(one).as_str()?.parse().ok());
        let address = address.ok_or_else(|| unusable("it names no api.addr"))?;
        let db = of("db", &["path"]).and_then(|path| path.as_str().map(PathBuf::from));
        let db = db.ok_or_else(|| unusable("it names no db.path"))?;
        let token = of("api", &["authz", "authorization"]).and_then(|authz| {
            let names = ["bearer-token", "bearer"];
            names.iter().find_map(|name| authz.get(name)?.as_str().map(str::to_owned))
        });
        Ok(Self { config: config.to_owned(), db, url: url(address), token })
    }

    /// The agent of `db`, if it runs here and its configuration can be read.
    pub fn beside(db: &Path) -> Option<Self> {
        let file = std::fs::metadata(db).ok()?;
        let is_same = |agent: &Self| {
            let theirs = std::fs::metadata(&agent.db);
            theirs.is_ok_and(|theirs| (theirs.dev(), theirs.ino()) == (file.dev(), file.ino()))
        };
        let agents = std::fs::read_dir("/proc")
            .ok()?
            .filter_map(|process| Self::configured(&configuration_of(&process.ok()?.path())?).ok());
        agents.into_iter().find(is_same)
    }

    /// Executes statements in one transaction, which the agent sends to the other nodes.
    pub fn execute(&self, statements: &[String]) -> Result<(), DbError> {
        let doing = "write through the API of the agent with this configuration";
        let failed = DbError::io(&self.config, doing);
        let said = self.post(statements).map_err(|error| failed(io::Error::other(error)))?;
        let answer: Value = serde_json::from_str(&said).unwrap_or_default();
        let results = answer["results"].as_array();
        let error = results.into_iter().flatten().find_map(|result| result["error"].as_str());
        match (results, error) {
            (Some(_), None) => Ok(()),
            (_, error) => Err(failed(io::Error::other(error.unwrap_or(&said).to_owned()))),
        }
    }

    fn post(&self, statements: &[String]) -> Result<String, ureq::Error> {
        let agent: ureq::Agent = ureq::Agent::config_builder()
            .timeout_global(Some(PATIENCE))
            .http_status_as_error(false)
            .build()
            .into();
        let mut request = agent.post(&self.url).header("content-type", "application/json");
        if let Some(token) = &self.token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        request.send(Value::from(statements).to_string())?.body_mut().read_to_string()
    }
}

/// Where an agent answers that listens at `address`.
fn url(mut address: SocketAddr) -> String {
    match address.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => address.set_ip(Ipv4Addr::LOCALHOST.into()),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => address.set_ip(Ipv6Addr::LOCALHOST.into()),
        _ => {}
    }
    format!("http://{address}/v1/transactions")
}

/// The configuration file that a process was started with, if it is an agent.
fn configuration_of(process: &Path) -> Option<PathBuf> {
    let line = std::fs::read(process.join("cmdline")).ok()?;
    let words: Vec<&[u8]> = line.split(|byte| *byte == 0).collect();
    if !words.contains(&&b"agent"[..]) {
        return None;
    }
    let mut named: &[u8] = b"corrosion.toml";
    for (at, word) in words.iter().enumerate() {
        if matches!(*word, b"-c" | b"--config") {
            named = words.get(at + 1)?;
        } else if let Some(name) = word.strip_prefix(b"--config=") {
            named = name;
        }
    }
    Some(std::fs::read_link(process.join("cwd")).ok()?.join(OsStr::from_bytes(named)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(text: &str) -> Result<Agent, DbError> {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(file.path(), text).expect("written");
        Agent::configured(file.path())
    }

    #[test]
    fn a_configuration_tells_where_the_agent_answers() {
        let agent = load(
            "[db]\npath = \"/x/state.db\"\n[api]\naddr = [\"0.0.0.0:9000\", \"[::1]:9\"]\n\
             authz.bearer-token = \"t\"\n",
        );
        let agent = agent.expect("an agent");
        assert_eq!(agent.url, "http://127.0.0.1:9000/v1/transactions");
        assert_eq!(agent.token.as_deref(), Some("t"));
        for (text, want) in [
            ("[db]\npath = \"/x\"\n", "names no api.addr"),
            ("[api]\nbind_addr = \"[::]:1\"\n", "names no db.path"),
            ("[db", "expected"),
        ] {
            let error = load(text).expect_err(text).to_string();
            assert!(error.contains(want) && error.contains("--agent"), "{error}");
        }
    }
}
