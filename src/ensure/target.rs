//! What `--url` and the environment say: where the server is, which role logs in, and how. Connects to
//! nothing, and never shows a password.

pub(super) mod params;
mod passfile;
#[cfg(test)]
mod tests;

use std::fmt;
use std::net::IpAddr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

use params::{Environment, Params, shown_word};
use passfile::Passfile;
use tokio_postgres::Config;
use tokio_postgres::config::{ChannelBinding, LoadBalanceHosts, SslNegotiation};

use super::Fault;
use super::tls::{Check, Encryption, Tls};

/// Where `libpq` looks for the server's socket: as Linux distributions build it, and as released.
const SOCKET_FOLDERS: [&str; 2] = ["/var/run/postgresql", "/tmp"];

/// Parameters that restrict a connection in a way that is not implemented, with their harmless values.
/// Ignoring them could make a connection less safe than the user asked for.
const UNSUPPORTED: [(&str, &[&str]); 6] = [
    ("gssencmode", &["disable", "prefer"]),
    ("min_protocol_version", &["3.0"]),
    ("replication", &["0", "false", "no", "off"]),
    ("require_auth", &[]),
    ("scram_client_key", &[]),
    ("scram_server_key", &[]),
];

/// A server and a database, as `--url` names them.
#[derive(Clone, Debug)]
pub struct Target {
    /// What all endpoints share; it has no host and no password.
    pub(super) config: Config,
    pub(super) endpoints: Vec<Endpoint>,
    pub(super) tls: Tls,
    /// `target_session_attrs`: the kinds of server to look for, in order of preference.
    pub(super) roles: &'static [Role],
    /// Settings for each session: Prisma's `schema`, `PGTZ` and `PGDATESTYLE`.
    pub(super) settings: Vec<(&'static str, String)>,
    /// `connect_timeout`, which covers a whole login at one endpoint.
    pub(super) login_max: Option<Duration>,
    /// Why the password file was not used.
    pub(super) warning: Option<String>,
    /// The URL without a password and without parameters.
    shown: String,
}

/// One of the places where the server may be.
#[derive(Clone)]
pub(super) struct Endpoint {
    /// A host name, an address, or the folder of a Unix socket.
    pub host: String,
    /// `hostaddr`: where to connect, while `host` stays the name that the certificate must have.
    pub address: Option<IpAddr>,
    pub port: u16,
    pub password: Option<Vec<u8>>,
}

/// A kind of server that `target_session_attrs` asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Any,
    ReadWrite,
    ReadOnly,
    Primary,
    Standby,
}

impl Target {
    /// Reads a URL such as `postgres://user@host:5432/database?sslmode=verify-full`, `keyword=value`
    /// pairs, or `env:NAME` for an environment variable that holds either.
    ///
    /// Parameters mean what they mean to `libpq`, and those that are left out come from the service
    /// file, the `PG*` variables and the password file. A URL written for Prisma works too. The page
    /// `postgres` of the manual lists the differences from `libpq`.
    pub fn parse(text: &str) -> Result<Self, Fault> {
        let environment = |name: &str| match name {
            "HOME" => std::env::home_dir().map(Into::into),
            name => std::env::var_os(name),
        };
        Self::resolve(text, &environment).map_err(Fault::of_url)
    }

    fn resolve(text: &str, environment: Environment<'_>) -> Result<Self, String> {
        let text =
            match text.strip_prefix("env:") {
                None => text.to_owned(),
                Some(name) => environment(name)
                    .and_then(|value| value.into_string().ok())
                    .ok_or_else(|| match shown_word(name) {
                        Some(name) => format!("the environment variable {name} is not set"),
                        None => "write the name of a variable after env:, not its value".to_owned(),
                    })?,
            };
        let params = Params::collect(&text, environment)?;
        refuse_misplaced_password(&params)?;
        let user = params.text("user").or_else(|| whoami::username().ok());
        let user = user.ok_or("this process has no user name; name the role in the URL")?;
        let (tls, mut endpoints) = (Tls::of(&params)?, endpoints(&params)?);
        refuse_unsupported(&params, &tls, &endpoints)?;
        let warning = add_passwords(&params, &user, &mut endpoints).err();
        let places = endpoints.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        let database = params.text("dbname").map_or_default(|name| format!("/{name}"));
        let shown = match database.rsplit_once('@') {
            // A password with `/` and without escapes may have been read as a port and a database.
            Some((_, rest)) => format!("postgres://***@{rest}"),
            None => format!("postgres://{user}@{places}{database}"),
        };
        let settings =
            [("search_path", "schema"), ("timezone", "timezone"), ("datestyle", "datestyle")];
        let settings = settings.into_iter().filter_map(|(name, of)| Some((name, params.text(of)?)));
        Ok(Self {
            config: config(&params, &user, &tls)?,
            roles: roles(&params)?,
            settings: settings.filter(|(_, value)| value != "default").collect(),
            login_max: seconds(&params, "connect_timeout")?,
            shown,
            endpoints,
            tls,
            warning,
        })
    }

    /// Sets the name under which sessions appear on the server, unless the user gave one.
    pub(super) fn named(mut self, name: &str) -> Self {
        if self.config.get_application_name().is_none() {
            self.config.application_name(name);
        }
        self
    }
}

impl Endpoint {
    pub fn is_socket(&self) -> bool {
        self.address.is_none() && self.host.starts_with(['/', '@'])
    }
}

/// Pairs the lists `host`, `hostaddr` and `port`.
fn endpoints(params: &Params) -> Result<Vec<Endpoint>, String> {
    let [hosts, addresses, ports] = ["host", "hostaddr", "port"].map(|name| params.list(name));
    let count = hosts.len().max(addresses.len()).max(1);
    let fits = |list: &[String]| list.is_empty() || list.len() == count;
    if !fits(&hosts) || !fits(&addresses) || !fits(&ports) && ports.len() != 1 {
        return Err("host, hostaddr and port must list the same number of servers".to_owned());
    }
    let endpoint = |n: usize| {
        let item = |list: &[String], n: usize| list.get(n).filter(|item| !item.is_empty()).cloned();
        let port = item(&ports, if ports.len() == 1 { 0 } else { n });
        let port = port.map_or(Some(5432), |port| port.trim().parse().ok().filter(|n| *n > 0));
        let port = port.ok_or_else(|| format!("{} must be 1 to 65535", params.origin("port")))?;
        let address = item(&addresses, n).map(|address| address.parse::<IpAddr>()).transpose();
        let address =
            address.map_err(|_| format!("{} must be an IP address", params.origin("hostaddr")))?;
        let host = item(&hosts, n).or_else(|| address.map(|address| address.to_string()));
        let host = host.unwrap_or_else(|| default_host(&SOCKET_FOLDERS, port));
        Ok(Endpoint { host, address, port, password: None })
    };
    (0..count).map(endpoint).collect()
}

/// The first of `folders` that exists, if the server has its socket there; otherwise `localhost`.
fn default_host(folders: &[&str], port: u16) -> String {
    let folder = folders.iter().find(|folder| Path::new(folder).is_dir());
    let has_socket = |folder: &&&str| Path::new(&format!("{folder}/.s.PGSQL.{port}")).exists();
    (*folder.filter(has_socket).unwrap_or(&"localhost")).to_owned()
}

/// Messages show these parameters, and so do the server's errors.
fn refuse_misplaced_password(params: &Params) -> Result<(), String> {
    for name in ["host", "user", "dbname"] {
        let value = params.text(name).unwrap_or_default().to_ascii_lowercase();
        if value.contains("://") || value.contains("password=") {
            return Err(format!(
                "{} contains a URL or a password; check the separators between the parameters",
                params.origin(name)
            ));
        }
    }
    Ok(())
}

fn refuse_unsupported(params: &Params, tls: &Tls, endpoints: &[Endpoint]) -> Result<(), String> {
    // The peer of a TCP connection is not checked by `libpq` either.
    let peer = endpoints.iter().any(Endpoint::is_socket).then_some(("requirepeer", &[][..]));
    for (name, harmless) in UNSUPPORTED.into_iter().chain(peer) {
        if params.text(name).is_some_and(|value| !harmless.contains(&value.as_str())) {
            return Err(format!(
                "{} is not supported, and ignoring it would be unsafe; remove it",
                params.origin(name)
            ));
        }
    }
    if tls.check == Check::Name && params.raw("hostaddr").is_some() && params.raw("host").is_none()
    {
        return Err("sslmode=verify-full needs host, the name on the certificate".to_owned());
    }
    Ok(())
}

/// Gives each endpoint its password. The error is a warning about the password file.
fn add_passwords(params: &Params, user: &str, endpoints: &mut [Endpoint]) -> Result<(), String> {
    let given = params.raw("password").map(|password| password.as_bytes().to_vec());
    let file = params.file("passfile", ".pgpass").filter(|_| given.is_none());
    let file = file.map(|path| Passfile::read(&path)).transpose()?.unwrap_or_default();
    let database = params.text("dbname").unwrap_or_else(|| user.to_owned());
    for Endpoint { host, port, password, .. } in endpoints {
        let find = |host: &str| file.password([host, &port.to_string(), &database, user]);
        // The file calls the default socket `localhost`.
        let local = SOCKET_FOLDERS.contains(&host.as_str()).then(|| find("localhost"));
        *password = given.clone().or(local.flatten()).or_else(|| find(host));
    }
    Ok(())
}

fn roles(params: &Params) -> Result<&'static [Role], String> {
    let words: [(&str, &[Role]); 6] = [
        ("any", &[Role::Any]),
        ("read-write", &[Role::ReadWrite]),
        ("read-only", &[Role::ReadOnly]),
        ("primary", &[Role::Primary]),
        ("standby", &[Role::Standby]),
        ("prefer-standby", &[Role::Standby, Role::Any]),
    ];
    params.choice("target_session_attrs", &words)
}

fn seconds(params: &Params, name: &str) -> Result<Option<Duration>, String> {
    Ok(params.positive(name)?.map(|seconds| Duration::from_secs(seconds.into())))
}

fn config(params: &Params, user: &str, tls: &Tls) -> Result<Config, String> {
    use ChannelBinding::{Disable, Prefer, Require};
    let mut config = Config::new();
    config.user(user);
    params.text("dbname").map(|name| config.dbname(name));
    params.text("options").map(|options| config.options(options));
    let name = params.text("application_name").or_else(|| params.text("fallback_application_name"));
    name.map(|name| config.application_name(name));
    let bindings = [("prefer", Prefer), ("require", Require), ("disable", Disable)];
    config.channel_binding(params.choice("channel_binding", &bindings)?);
    let orders = [("disable", LoadBalanceHosts::Disable), ("random", LoadBalanceHosts::Random)];
    config.load_balance_hosts(params.choice("load_balance_hosts", &orders)?);
    if params.choice("sslnegotiation", &[("postgres", false), ("direct", true)])? {
        if tls.encryption != Encryption::Require {
            return Err("sslnegotiation=direct needs sslmode=require or stronger".to_owned());
        }
        config.ssl_negotiation(SslNegotiation::Direct);
    }
    // Unlike in `libpq`, neither connecting nor a silent peer may take forever.
    config.connect_timeout(seconds(params, "connect_timeout")?.unwrap_or(Duration::from_secs(5)));
    let silence_ms = params.positive("tcp_user_timeout")?.unwrap_or(20_000);
    config.tcp_user_timeout(Duration::from_millis(silence_ms.into()));
    config
        .keepalives(params.raw("keepalives").is_none() || params.positive("keepalives")?.is_some());
    config.keepalives_idle(seconds(params, "keepalives_idle")?.unwrap_or(Duration::from_secs(15)));
    seconds(params, "keepalives_interval")?.map(|time| config.keepalives_interval(time));
    let probes = params.positive("keepalives_count")?.or(params.positive("keepalives_retries")?);
    probes.map(|count| config.keepalives_retries(count));
    Ok(config)
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.shown)
    }
}

/// As in a URL.
impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let host = self.host.replace('/', "%2F").replace('@', "%40");
        if host.contains(':') { write!(f, "[{host}]") } else { f.write_str(&host) }?;
        if self.port == 5432 { Ok(()) } else { write!(f, ":{}", self.port) }
    }
}

/// Leaves the password out.
impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
