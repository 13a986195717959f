//! What a `--url` says: where the server is, who we are there, and how the connection is encrypted.
//! Connects to nothing, and never shows a password.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use tokio_postgres::Config;
use tokio_postgres::config::{Host, SslMode};

use super::Fault;
use super::fault::with_causes;

/// Schemes that name the same protocol.
const SCHEMES: [&str; 4] = ["postgres", "postgresql", "cockroach", "cockroachdb"];
/// Parameters that the client library does not know. Those from `connection_limit` on say how Prisma
/// keeps its connections: nothing of them concerns us.
const OURS: &str = "sslmode sslrootcert sslcert sslkey sslaccept sslidentity schema \
                    connection_limit pool_timeout pgbouncer socket_timeout statement_cache_size \
                    max_connection_lifetime max_idle_connection_lifetime single_use_connections";

/// A server and a database, as `--url` names them.
#[derive(Clone, Debug)]
pub struct Target {
    pub(super) config: Config,
    pub(super) trust: Trust,
    /// The schema whose tables are meant, as Prisma has it.
    pub(super) schema: Option<String>,
    /// The URL without a password and without parameters.
    shown: String,
}

/// Which certificates of a server are believed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Trust {
    /// Check that the certificate is for the host, and signed by somebody we trust.
    pub verify: bool,
    /// A PEM file of who may sign; without it, whom the system trusts.
    pub root: Option<PathBuf>,
    /// PEM files of our own certificate and key.
    pub client: Option<(PathBuf, PathBuf)>,
}

impl Target {
    /// Reads a URL such as `postgres://user@host:5432/database?sslmode=verify-full`, or
    /// `env:NAME` for one that an environment variable holds. `PGPASSWORD` counts if it has no
    /// password.
    ///
    /// `sslmode` means what it means to `libpq`: `disable`; `prefer`, which encrypts if the server
    /// can; `require`, which does not go on without, but believes any certificate; `verify-full`,
    /// which also checks the certificate and the host's name, against `sslrootcert` or whom the system
    /// trusts. `sslrootcert` with `require` verifies too. `sslcert` and `sslkey` are our own.
    ///
    /// A URL that is written for Prisma means the same here: `schema` is where tables are looked for,
    /// and `sslaccept=strict` checks the certificate against `sslcert`.
    pub fn parse(text: &str) -> Result<Self, Fault> {
        let url = match text.strip_prefix("env:") {
            None => text.to_owned(),
            Some(name) => std::env::var(name).map_err(|_| {
                Fault::of_url(format!("the environment variable {name} is not set"))
            })?,
        };
        let (protocol, rest) = url.split_once("://").unwrap_or_default();
        if !SCHEMES.contains(&protocol) {
            let problem =
                format!("its scheme is {protocol:?}; write postgres://USER@HOST:PORT/DATABASE");
            return Err(Fault::of_url(problem));
        }
        let (place, query) = split_query(rest);
        let is_ours =
            |pair: &&str| OURS.split(' ').any(|name| pair.split('=').next() == Some(name));
        let (ours, others): (Vec<&str>, Vec<&str>) = query.split('&').partition(is_ours);
        let given = |name: &str| {
            let values = ours.iter().filter_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
            values.map(|value| percent_decode_str(value).decode_utf8_lossy().into_owned()).next()
        };
        let config = format!("postgres://{place}?{}", others.join("&")).parse();
        let mut config: Config = config.map_err(|error| Fault::of_url(with_causes(&error)))?;
        let (mode, trust) = trust(given)?;
        config.ssl_mode(mode).keepalives_idle(Duration::from_secs(15));
        // No attempt to connect, and no silence of the other end, lasts for ever.
        if config.get_connect_timeout().is_none() {
            config.connect_timeout(Duration::from_secs(5));
        }
        if config.get_tcp_user_timeout().is_none() {
            config.tcp_user_timeout(Duration::from_secs(20));
        }
        if config.get_hosts().is_empty() && config.get_hostaddrs().is_empty() {
            config.host("localhost");
        }
        if let (None, Ok(password)) = (config.get_password(), std::env::var("PGPASSWORD")) {
            config.password(password);
        }
        let (who, host) = place.rsplit_once('@').unwrap_or(("", place));
        let user = who.split([':', '?']).next().filter(|user| !user.is_empty());
        let user = user.map(|user| format!("{user}@")).unwrap_or_default();
        let schema = given("schema").filter(|name| !name.is_empty());
        Ok(Self { config, trust, schema, shown: format!("postgres://{user}{host}") })
    }

    /// The name under which sessions show up on the server, unless the URL says one.
    pub(super) fn named(mut self, name: &str) -> Self {
        if self.config.get_application_name().is_none() {
            self.config.application_name(name);
        }
        self
    }

    /// The same, at another address. The host's name stays the one that a certificate is checked for.
    pub(super) fn at(mut self, address: IpAddr, port: u16, database: &str) -> Self {
        let old = std::mem::take(&mut self.config);
        let name = old.get_hosts().iter().find_map(|host| match host {
            Host::Tcp(name) => Some(name.clone()),
            Host::Unix(_) => None,
        });
        let new = self.config.host(name.unwrap_or_else(|| address.to_string())).hostaddr(address);
        new.port(port).dbname(database).ssl_mode(old.get_ssl_mode());
        new.options(old.get_options().unwrap_or_default());
        new.application_name(old.get_application_name().unwrap_or_default());
        new.connect_timeout(old.get_connect_timeout().copied().unwrap_or_default());
        new.channel_binding(old.get_channel_binding()).keepalives_idle(old.get_keepalives_idle());
        old.get_tcp_user_timeout().map(|time| new.tcp_user_timeout(*time));
        old.get_user().map(|user| new.user(user));
        old.get_password().map(|password| new.password(password));
        self
    }
}

/// A URL before its parameters, and these. A `?` in a password does not begin them: as for `libpq`, a password ends at an
/// `@` before the first `/`; or at a later one, if no `=` is before it.
fn split_query(url: &str) -> (&str, &str) {
    let user = url.find('@').filter(|at| !(url[..*at].contains('/') && url[..*at].contains('=')));
    let mark = url.match_indices('?').find(|(at, _)| Some(*at) > user);
    mark.map_or((url, ""), |(at, _)| (&url[..at], &url[at + 1..]))
}

/// What the parameters say of encryption.
fn trust(given: impl Fn(&str) -> Option<String>) -> Result<(SslMode, Trust), Fault> {
    let file = |name: &str| given(name).map(PathBuf::from);
    let (mut root, mut cert, key) = (file("sslrootcert"), file("sslcert"), file("sslkey"));
    let strict = given("sslaccept").map(|value| value == "strict");
    let mut mode = given("sslmode").unwrap_or_else(|| "prefer".to_owned());
    if root.as_ref().is_some_and(|root| root.as_os_str() == "system") {
        (root, mode) = (None, "verify-full".to_owned());
    }
    if given("sslidentity").is_some() {
        return Err(Fault::of_url(
            "sslidentity names a PKCS #12 file, which is not read here; give what it holds as two PEM \
             files, sslcert and sslkey",
        ));
    }
    // To Prisma, this is the certificate of whoever has signed the server's.
    if strict.is_some() && key.is_none() {
        root = cert.take().or(root);
    }
    let (mode, verify) = match mode.as_str() {
        "disable" => (SslMode::Disable, strict.unwrap_or(false)),
        "prefer" => (SslMode::Prefer, strict.unwrap_or(false)),
        "require" => (SslMode::Require, strict.unwrap_or(root.is_some())),
        "verify-full" => (SslMode::Require, true),
        _ => {
            let known = "write disable, prefer, require or verify-full";
            return Err(Fault::of_url(format!("sslmode={mode} is not known; {known}")));
        }
    };
    if cert.is_some() != key.is_some() {
        return Err(Fault::of_url("sslcert and sslkey belong together; give both"));
    }
    Ok((mode, Trust { verify, root, client: cert.zip(key) }))
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.shown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Target {
        Target::parse(text).expect("a URL that is right")
    }

    fn problem(text: &str) -> String {
        Target::parse(text).expect_err("a URL that is wrong").to_string()
    }

    #[test]
    fn the_way_around_a_pooler_is_as_safe_as_the_url_asks() {
        let target = parse("postgres://app@db.example/shop?channel_binding=require");
        let direct = target.at([127, 0, 0, 1].into(), 5432, "shop").config;
        assert_eq!(direct.get_channel_binding(), tokio_postgres::config::ChannelBinding::Require);
        assert!(direct.get_tcp_user_timeout().is_some());
    }

    #[test]
    fn a_password_is_never_shown() {
        let target = parse("postgres://app:hunter2@db.example:6432/shop?sslmode=require");
        assert_eq!(target.to_string(), "postgres://app@db.example:6432/shop");
        assert!(!format!("{target:?}").contains("hunter2"));
        for text in [
            "postgres://app:hunter2@db.example:port/shop",
            "postgres://app:hunter2@db.example/shop?sslmode=yes",
            "postgres://app:hunter2@db.example/shop?nonsense=1",
            "mysql://app:hunter2@db.example/shop",
            "app:hunter2@db.example/shop",
            "env:DOTFILL_NO_SUCH_VARIABLE",
        ] {
            assert!(!problem(text).contains("hunter2"), "{}", problem(text));
        }
    }

    #[test]
    fn a_question_mark_in_a_password_hides_no_parameter() {
        for password in ["a?b", "a?b=c", "a/b?c"] {
            let target = parse(&format!("postgres://app:{password}@h/d?sslmode=require"));
            assert_eq!(target.to_string(), "postgres://app@h/d");
            assert_eq!(target.config.get_password(), Some(password.as_bytes()));
            assert_eq!(target.config.get_ssl_mode(), SslMode::Require);
        }
        assert_eq!(parse("postgres://h/d?schema=a@b").schema.as_deref(), Some("a@b"));
    }

    #[test]
    fn sslmode_means_what_it_means_to_libpq() {
        let of = |query: &str| {
            let target = parse(&format!("postgres://h/d{query}"));
            (target.config.get_ssl_mode(), target.trust.verify)
        };
        assert_eq!(of(""), (SslMode::Prefer, false));
        assert_eq!(of("?sslmode=disable"), (SslMode::Disable, false));
        assert_eq!(of("?sslmode=require"), (SslMode::Require, false));
        assert_eq!(of("?sslmode=require&sslrootcert=/ca.pem"), (SslMode::Require, true));
        assert_eq!(of("?sslrootcert=system"), (SslMode::Require, true));
        assert_eq!(of("?sslmode=verify-full"), (SslMode::Require, true));
        assert!(problem("postgres://h/d?sslmode=verify-ca").contains("verify-full"));
        assert!(problem("postgres://h/d?sslcert=a.pem").contains("sslkey"));
    }

    #[test]
    fn a_url_of_prisma_is_understood() {
        let query = "schema=My%20shop&connection_limit=1&pool_timeout=0&pgbouncer=true\
                     &connect_timeout=0&sslcert=ca.pem&sslaccept=";
        let target = parse(&format!("postgresql://h/d?{query}strict"));
        assert_eq!(target.schema.as_deref(), Some("My shop"));
        assert_eq!((target.trust.verify, target.trust.client), (true, None));
        assert_eq!(target.trust.root, Some(PathBuf::from("ca.pem")));
        assert_eq!(target.config.get_connect_timeout(), Some(&Duration::from_secs(5)));
        let target =
            parse(&format!("postgresql://h/d?{query}accept_invalid_certs&sslmode=require"));
        assert!(!target.trust.verify);
        assert!(problem("postgres://h/d?sslidentity=a.p12").contains("PEM"));
    }

    #[test]
    fn other_parameters_reach_the_client() {
        let target =
            parse("cockroach://root@h:26257/d?application_name=shop&sslrootcert=%2Fa%20b.pem");
        assert_eq!(target.config.get_application_name(), Some("shop"));
        assert_eq!(target.trust.root, Some(PathBuf::from("/a b.pem")));
        assert_eq!(target.named("other").config.get_application_name(), Some("shop"));
    }
}
