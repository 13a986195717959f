//! The Corrosion agent of this machine: how it is configured, and requests to its HTTP API.
//!
//! Corrosion reads a TOML file and then lets environment variables override its keys, with `__`
//! between the parts of a key (`API__ADDR`). Relative paths start at its working directory.

mod process;
mod schema_files;
mod start;

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use process::{Process, is_same_file};
pub use schema_files::{IndexPosition, SchemaFiles, WrittenIndex};
use serde_json::Value;
pub use start::AgentStart;
use toml::Table;

use crate::db::DbError;

/// How long a request may take.
const REQUEST_MAX: Duration = Duration::from_secs(30);

/// Keys of the configuration, each in every spelling that Corrosion accepts.
const DB_PATH: &[&str] = &["db.path"];
const SCHEMA_PATHS: &str = "db.schema_paths";
const ADDRESS: &[&str] = &["api.addr", "api.bind_addr"];
const TOKEN: &[&str] = &[
    "api.authz.bearer-token",
    "api.authz.bearer",
    "api.authorization.bearer-token",
    "api.authorization.bearer",
];

/// An agent, as its configuration describes it.
#[derive(Clone, Debug)]
pub struct Agent {
    /// The configuration file.
    pub(crate) config: PathBuf,
    db: PathBuf,
    address: SocketAddr,
    token: Option<String>,
    /// Empty if they are unknown.
    schema_paths: Vec<PathBuf>,
    process: Option<Box<Process>>,
}

impl Agent {
    /// The agent of `db` that has this configuration file. If its process is visible, the overrides
    /// from that process's environment apply.
    pub(crate) fn configured(config: &Path, db: &Path) -> Result<Self, DbError> {
        let uses_config = |agent: &Self| is_same_file(&agent.config, config);
        Self::running(db).find(uses_config).map_or_else(|| Self::read(config, None), Ok)
    }

    /// The agent of `db`, if it runs here and its configuration can be read.
    pub(crate) fn beside(db: &Path) -> Option<Self> {
        Self::running(db).next()
    }

    /// The running agents that are configured for `db`, the most likely one first.
    fn running(db: &Path) -> impl Iterator<Item = Self> {
        Self::with_processes(db).map(|(agent, _)| agent)
    }

    fn with_processes(db: &Path) -> impl Iterator<Item = (Self, Process)> {
        let agents = Process::agents(db).into_iter().flat_map(|process| {
            let read =
                |file: &PathBuf| Some((Self::read(file, Some(&process)).ok()?, process.clone()));
            process.configs.iter().filter_map(read).collect::<Vec<_>>()
        });
        agents.filter(move |(agent, _)| is_same_file(&agent.db, db))
    }

    fn read(config: &Path, process: Option<&Process>) -> Result<Self, DbError> {
        let text = crate::text::input::open_stream(config)
            .and_then(crate::text::input::read_settings)
            .map_err(DbError::io(config, "read the agent's configuration"))?;
        let unusable = |problem: &str| {
            let remedy =
                "give the configuration file of this machine's Corrosion agent with --agent";
            DbError::unusable(config, problem, remedy)
        };
        let file =
            toml::Value::Table(text.parse::<Table>().map_err(|error| {
                unusable(&error.message().lines().collect::<Vec<_>>().join(" "))
            })?);
        let find = |key: &str| key.split('.').try_fold(&file, |table, part| table.get(part));
        let in_file = |key: &&str| {
            let value = find(key)?;
            value.get(0).unwrap_or(value).as_str()
        };
        let setting = |keys: &[&str]| {
            let overridden = keys.iter().find_map(|key| process?.overrides.get(*key));
            overridden.map(String::as_str).or_else(|| keys.iter().find_map(in_file))
        };
        let address = setting(ADDRESS).and_then(|address| address.parse().ok());
        let address = address.ok_or_else(|| unusable("it names no api.addr"))?;
        let db = Path::new(setting(DB_PATH).ok_or_else(|| unusable("it names no db.path"))?);
        let resolve = |path: &Path| process.map_or_else(|| path.to_owned(), |it| it.resolve(path));
        // Only the process shows where a relative path starts.
        let locate = |path: &toml::Value| {
            let path = Path::new(path.as_str()?);
            (process.is_some() || path.is_absolute()).then(|| resolve(path))
        };
        let is_overridden = process.is_some_and(|it| it.overrides.contains_key(SCHEMA_PATHS));
        let paths = find(SCHEMA_PATHS).and_then(toml::Value::as_array).filter(|_| !is_overridden);
        let paths = paths.and_then(|paths| paths.iter().map(locate).collect());
        Ok(Self {
            config: config.to_owned(),
            db: resolve(db),
            schema_paths: paths.unwrap_or_default(),
            process: process.cloned().map(Box::new),
            address,
            token: setting(TOKEN).map(str::to_owned),
        })
    }

    /// Its schema files; `None` if it has none, or if one cannot be read.
    pub fn schema_files(&self) -> Option<SchemaFiles> {
        SchemaFiles::read(&self.schema_paths).ok().filter(|files| !files.tables.is_empty())
    }

    /// When its process began, if that is visible.
    pub fn started_at(&self) -> Option<SystemTime> {
        self.process.as_ref()?.started_at()
    }

    /// Executes statements in one transaction, which the agent sends to the other nodes.
    pub fn execute(&self, statements: &[String]) -> Result<(), DbError> {
        self.execute_counting(statements).map(drop)
    }

    /// As [`Self::execute`]; returns the number of rows that the statements have changed.
    pub fn execute_counting(&self, statements: &[String]) -> Result<u64, DbError> {
        let doing = "write through the API of the agent with this configuration";
        let failed = DbError::io(&self.config, doing);
        let said = self.post(statements).map_err(|error| failed(io::Error::other(error)))?;
        let answer: Value = serde_json::from_str(&said).unwrap_or_default();
        let results = answer["results"].as_array();
        let error = results.into_iter().flatten().find_map(|result| result["error"].as_str());
        match (results, error) {
            (Some(results), None) => {
                Ok(results.iter().filter_map(|result| result["rows_affected"].as_u64()).sum())
            }
            (_, error) => Err(failed(io::Error::other(error.unwrap_or(&said).to_owned()))),
        }
    }

    fn post(&self, statements: &[String]) -> Result<String, ureq::Error> {
        let mut request =
            client().post(url(self.address)).header("content-type", "application/json");
        if let Some(token) = &self.token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        request.send(Value::from(statements).to_string())?.body_mut().read_to_string()
    }
}

/// The agent is local and requests carry its token, so they follow neither a proxy nor a redirect.
fn client() -> ureq::Agent {
    let config = ureq::Agent::config_builder().proxy(None).max_redirects(0);
    config.timeout_global(Some(REQUEST_MAX)).http_status_as_error(false).build().into()
}

/// The URL for transactions of an agent that listens at `address`.
fn url(mut address: SocketAddr) -> String {
    match address.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => address.set_ip(Ipv4Addr::LOCALHOST.into()),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => address.set_ip(Ipv6Addr::LOCALHOST.into()),
        _ => {}
    }
    format!("http://{address}/v1/transactions")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(text: &str) -> Result<Agent, DbError> {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(file.path(), text).expect("written");
        Agent::read(file.path(), None)
    }

    #[test]
    fn a_running_agent_is_read_with_its_folder_and_its_environment() {
        use std::io::Read;
        use std::process::{Command, Stdio};
        let folder = tempfile::tempdir().expect("a folder");
        let config = "[db]\npath = 'other.db'\n[api]\naddr = '127.0.0.1:1'\n";
        for (name, text) in [("c.toml", config), ("state.db", ""), ("wait", "echo; read line")] {
            std::fs::write(folder.path().join(name), text).expect("written");
        }
        let mut command = Command::new("sh");
        command.args(["wait", "agent", "--config=c"]).current_dir(&folder);
        command.env("DB__PATH", "state.db").env("API__ADDR", "127.0.0.1:2");
        command.env("API__AUTHZ__BEARER", "t").stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().expect("sh starts");
        process.stdout.take().expect("a pipe").read_exact(&mut [0]).expect("it runs");
        let db = folder.path().join("state.db");
        let found = Agent::beside(&db).expect("an agent");
        let named = Agent::configured(&folder.path().join("c.toml"), &db).expect("an agent");
        for agent in [found, named] {
            assert_eq!(url(agent.address), "http://127.0.0.1:2/v1/transactions");
            assert_eq!(agent.token.as_deref(), Some("t"));
        }
        process.wait().expect("it ends with its input");
    }

    #[test]
    fn a_proxy_in_the_environment_is_not_used() {
        const NAME: &str = "cluster::agent::tests::a_proxy_in_the_environment_is_not_used";
        if std::env::var_os("DOTFILL_TEST_HAS_PROXY").is_some() {
            assert!(ureq::Proxy::try_from_env().is_some());
            return assert!(client().config().proxy().is_none());
        }
        // Only a new process can have another environment. Nothing connects to this proxy.
        let mut again = std::process::Command::new(std::env::current_exe().expect("a path"));
        again.arg(NAME).env("DOTFILL_TEST_HAS_PROXY", "1").env("ALL_PROXY", "http://127.0.0.1:1");
        let output = again.output().expect("it starts");
        assert!(String::from_utf8_lossy(&output.stdout).contains(" 1 passed"), "{output:?}");
    }

    #[test]
    fn a_configuration_tells_where_the_agent_answers() {
        let agent = load(
            "[db]\npath = \"/x/state.db\"\n[api]\naddr = [\"0.0.0.0:9000\", \"[::1]:9\"]\n\
             authz.bearer-token = \"t\"\n",
        );
        let agent = agent.expect("an agent");
        assert_eq!(url(agent.address), "http://127.0.0.1:9000/v1/transactions");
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
