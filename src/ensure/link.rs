//! Opens connections to a target: tries its endpoints in turn, with and without encryption as `sslmode`
//! says, until a server of the wanted kind accepts the login.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use tokio::runtime::Runtime;
use tokio::time::timeout;
use tokio_postgres::config::{LoadBalanceHosts, SslMode};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::target::{Endpoint, Role};
use super::tls::{Encryption, Observed};
use super::{Fault, Nature, Session, Target, random};
use crate::db::quote;
use crate::db::threads;

/// How long an answer may take that a healthy server gives at once. Sessions tell the server to give up
/// sooner, so this limit is for a server that has stopped.
pub(super) const ANSWER_MAX: Duration = Duration::from_secs(30);

/// Opens sessions of one target.
#[derive(Clone)]
pub struct Link {
    pub(super) runtime: Arc<Runtime>,
    pub(super) target: Target,
    pub(super) tls: MakeRustlsConnect,
}

impl Link {
    /// Prepares connections to a target. Connects to nothing yet.
    pub fn new(target: &Target) -> Result<Self, Fault> {
        // If the system allows no thread, the runtime would panic.
        drop(threads::detached(|| ()).map_err(Fault::of_url)?.join());
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build().map_err(Fault::of_url)?;
        let may_encrypt = target.tls.encryption != Encryption::Disable;
        let uses_tcp = !target.endpoints.iter().all(Endpoint::is_socket);
        // A pooler on a socket may lead us to a server on TCP.
        let tls = match target.tls.connector(may_encrypt) {
            Err(_) if !uses_tcp => target.tls.connector(false),
            connector => connector,
        };
        let tls = tls.map_err(Fault::of_url)?;
        Ok(Self { runtime: Arc::new(runtime), target: target.clone(), tls })
    }

    /// Connects, trying each endpoint once.
    pub fn open(&self) -> Result<Session, Fault> {
        let mut endpoints: Vec<_> = self.target.endpoints.iter().collect();
        if self.target.config.get_load_balance_hosts() == LoadBalanceHosts::Random {
            endpoints.sort_by_cached_key(|_| random());
        }
        let mut faults = Vec::new();
        for role in self.target.roles {
            faults.clear();
            for endpoint in &endpoints {
                match self.open_at(endpoint).and_then(|session| require_role(session, *role)) {
                    Err(fault) if endpoints.len() > 1 => {
                        faults.push(fault.during(&endpoint.to_string()));
                    }
                    Err(fault) => faults.push(fault),
                    session => return session,
                }
            }
        }
        Err(Fault::of_all(faults).during(&format!("connect to {}", self.target)))
    }

    /// Connects, and applies the settings that the URL and the environment name.
    pub(super) fn enter(&self) -> Result<Session, Fault> {
        let session = self.open()?;
        for (name, value) in &self.target.settings {
            session.run(&format!("SET {name} = {}", quote::text(value)), &[])?;
        }
        Ok(session)
    }

    /// A link to the server behind the pooler that `session` leads to. It keeps the password, the name
    /// that a certificate must have, and the encryption of that session.
    pub(super) fn behind(&self, session: &Session, at: (IpAddr, u16), database: &str) -> Self {
        let (mut link, mut endpoint) = (self.clone(), session.endpoint.clone());
        if endpoint.is_socket() {
            endpoint.host = at.0.to_string();
        }
        link.target.endpoints = vec![Endpoint { address: Some(at.0), port: at.1, ..endpoint }];
        link.target.config.dbname(database);
        if session.is_encrypted {
            link.target.tls.encryption = Encryption::Require;
        }
        link
    }

    fn open_at(&self, endpoint: &Endpoint) -> Result<Session, Fault> {
        let (first, second) = match self.target.tls.encryption {
            // As in `libpq`, a Unix socket is never encrypted.
            _ if endpoint.is_socket() => (SslMode::Disable, None),
            Encryption::Disable => (SslMode::Disable, None),
            Encryption::Allow => (SslMode::Disable, Some(SslMode::Require)),
            Encryption::Prefer => (SslMode::Prefer, Some(SslMode::Disable)),
            Encryption::Require => (SslMode::Require, None),
        };
        let mut was_encrypted = AtomicBool::new(false);
        let fault = match self.log_in(endpoint, first, &mut was_encrypted) {
            Err(fault) => fault,
            session => return session,
        };
        // `pg_hba.conf` may have other rules for the other kind of connection. A failed handshake is no
        // reason to continue in plain text: `libpq` might have completed it.
        let is_rejected = fault.code.starts_with("28");
        let differs = |mode: &SslMode| *mode == SslMode::Require || was_encrypted.into_inner();
        let Some(second) = second.filter(|_| is_rejected).filter(differs) else {
            return Err(fault);
        };
        self.log_in(endpoint, second, &mut AtomicBool::new(false))
            .map_err(|other| if other.is_busy() { other } else { fault.and(&other) })
    }

    fn log_in(
        &self,
        endpoint: &Endpoint,
        mode: SslMode,
        is_encrypted: &mut AtomicBool,
    ) -> Result<Session, Fault> {
        let mut config = self.target.config.clone();
        match endpoint.host.strip_prefix('@').filter(|_| endpoint.is_socket()) {
            Some(abstract_name) => config.host_path(format!("\0{abstract_name}")),
            None => config.host(&endpoint.host),
        };
        config.port(endpoint.port).ssl_mode(mode);
        endpoint.address.map(|address| config.hostaddr(address));
        endpoint.password.as_ref().map(|password| config.password(password));
        let login = config.connect(Observed(self.tls.clone(), is_encrypted));
        let (client, connection) = self.wait(self.target.login_max.unwrap_or(ANSWER_MAX), login)?;
        // The task ends with the client. If it ends earlier, the client's next answer says why.
        self.runtime.spawn(async move {
            let _ = connection.await;
        });
        let (link, endpoint, is_encrypted) =
            (self.clone(), endpoint.clone(), *is_encrypted.get_mut());
        Ok(Session { client, link, endpoint, is_encrypted })
    }

    /// Waits for an answer of the server, at most for `limit`.
    pub(super) fn wait<T>(
        &self,
        limit: Duration,
        asked: impl Future<Output = Result<T, tokio_postgres::Error>>,
    ) -> Result<T, Fault> {
        let answer = self.runtime.block_on(async { timeout(limit, asked).await });
        answer
            .map_err(|_| Fault::new(Nature::Lost, format!("no answer within {limit:?}")))?
            .map_err(|error| Fault::of(&error))
    }
}

/// Returns the session if its server is of the wanted kind.
fn require_role(session: Session, role: Role) -> Result<Session, Fault> {
    let read_only = "SELECT current_setting('transaction_read_only') = 'on' AS answer";
    let standby = "SELECT pg_is_in_recovery() AS answer";
    let (question, wanted, otherwise) = match role {
        Role::Any => return Ok(session),
        Role::ReadWrite => (read_only, false, "is read-only"),
        Role::ReadOnly => (read_only, true, "is not read-only"),
        Role::Primary => (standby, false, "is a standby"),
        Role::Standby => (standby, true, "is not a standby"),
    };
    if session.value(question, &[])? == Some(wanted) {
        return Ok(session);
    }
    Err(Fault::new(Nature::Lost, format!("the server {otherwise} (target_session_attrs)")))
}
