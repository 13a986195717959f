//! Connections to a server, used from ordinary threads. Every answer is waited for with a bound.
//! Knows nothing of indexes.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use tokio::runtime::Runtime;
use tokio::time::timeout;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Row};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::{Fault, Nature, Target, tls};
use crate::db::quote;
use crate::threads;

/// How long an answer may take that a healthy server gives at once. The server is told to give up
/// before, so that this is only for one that has stopped.
const ANSWER_MAX: Duration = Duration::from_secs(30);
/// Time between two questions whether a build goes on.
const WATCH_EVERY: Duration = Duration::from_millis(20);
/// How long a cancelled statement may take to end.
const CANCEL_MAX: Duration = Duration::from_secs(5);

/// How sessions of one target are made.
#[derive(Clone)]
pub struct Link {
    runtime: Arc<Runtime>,
    pub(super) target: Target,
    tls: MakeRustlsConnect,
}

/// One connection.
pub struct Session {
    client: Client,
    link: Link,
}

impl Link {
    /// Prepares connections to a target. Connects to nothing yet.
    pub fn new(target: &Target) -> Result<Self, Fault> {
        // If the system allows no thread, the runtime would panic.
        drop(threads::detached(|| ()).map_err(Fault::of_url)?.join());
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build().map_err(Fault::of_url)?;
        let tls = tls::connector(&target.trust).map_err(Fault::of_url)?;
        Ok(Self { runtime: Arc::new(runtime), target: target.clone(), tls })
    }

    /// Connects once.
    pub fn open(&self) -> Result<Session, Fault> {
        let connect = self.target.config.connect(self.tls.clone());
        let (client, connection) = self.wait(&format!("connect to {}", self.target), connect)?;
        // It ends with the client; what ends it early shows in the client's next answer.
        self.runtime.spawn(async move {
            let _ = connection.await;
        });
        Ok(Session { client, link: self.clone() })
    }

    /// Connects once, and sets what the session needs: with the statement `set`, and by looking for
    /// tables in the schema that the URL names.
    pub(super) fn enter(&self, set: &str) -> Result<Session, Fault> {
        let session = self.open()?;
        session.run(set, &[])?;
        if let Some(schema) = &self.target.schema {
            session.run("SELECT set_config('search_path', $1, false)", &[&quote::ident(schema)])?;
        }
        Ok(session)
    }

    fn wait<T>(
        &self,
        doing: &str,
        asked: impl Future<Output = Result<T, tokio_postgres::Error>>,
    ) -> Result<T, Fault> {
        let answer = self.runtime.block_on(async { timeout(ANSWER_MAX, asked).await });
        answer
            .map_err(|_| Fault::lost(doing, format!("no answer within {ANSWER_MAX:?}")))?
            .map_err(|error| Fault::of(doing, &error))
    }
}

impl Session {
    /// Runs one statement, whatever its text is: the server refuses a second one. Parameters are texts.
    /// It is one message there and one back, after which nothing is left on the server.
    pub(super) fn run(&self, sql: &str, params: &[&str]) -> Result<Vec<Row>, Fault> {
        let typed = params.iter().map(|param| (param as &(dyn ToSql + Sync), Type::TEXT));
        let typed: Vec<_> = typed.collect();
        self.link.wait(doing(sql), self.client.query_typed(sql, &typed))
    }

    /// The rows of a question, whose columns are the fields of `T`.
    pub(super) fn ask<T: DeserializeOwned>(
        &self,
        sql: &str,
        params: &[&str],
    ) -> Result<Vec<T>, Fault> {
        parsed(&self.run(&as_json(sql), params)?)
    }

    /// The only value of the first row.
    pub(super) fn value<T: DeserializeOwned>(
        &self,
        sql: &str,
        params: &[&str],
    ) -> Result<Option<T>, Fault> {
        let row: Option<HashMap<String, Option<T>>> = self.ask(sql, params)?.pop();
        Ok(row.and_then(|row| row.into_values().next()).flatten())
    }

    /// Runs one statement that may take long, and asks `watch` meanwhile whether to go on: `false`
    /// ends it on the server, an error leaves it to the server.
    pub(super) fn work(
        &self,
        sql: &str,
        watch: &mut dyn FnMut() -> Result<bool, Fault>,
    ) -> Result<Vec<Row>, Fault> {
        let (mut asked, mut cancelled) = (pin!(self.client.query_typed(sql, &[])), None);
        loop {
            let answer = async { timeout(WATCH_EVERY, &mut asked).await };
            match (self.link.runtime.block_on(answer), cancelled) {
                (Ok(answer), _) => return answer.map_err(|error| Fault::of(doing(sql), &error)),
                (Err(_), None) if !watch()? => {
                    // If the server cannot be asked, the statement's end shows it.
                    let token = self.client.cancel_token();
                    let _ = self.link.wait("", token.cancel_query(self.link.tls.clone()));
                    cancelled = Some(Instant::now());
                }
                (Err(_), Some(at)) if at.elapsed() >= CANCEL_MAX => {
                    return Err(Fault::lost(doing(sql), "it was cancelled, and does not end"));
                }
                (Err(_), _) => {}
            }
        }
    }
}

/// What a statement does, for messages: the comment that it begins with, or its first words.
fn doing(sql: &str) -> &str {
    let said = sql.strip_prefix("/* ").and_then(|sql| sql.split(" */").next());
    said.unwrap_or_else(|| sql.split(['(', '\n']).next().unwrap_or(sql).trim_end())
}

/// A question whose rows are one JSON object each; both kinds of server take it.
pub(super) fn as_json(sql: &str) -> String {
    format!("/* {} */ SELECT to_json(t.*)::text FROM ({sql}) AS t", doing(sql))
}

/// The answer to [`as_json`].
pub(super) fn parsed<T: DeserializeOwned>(rows: &[Row]) -> Result<Vec<T>, Fault> {
    // An answer that is not what was asked for: no repetition helps.
    let unreadable = |error| Fault::new(Nature::Definition, format!("read an answer: {error}"));
    rows.iter().map(|row| serde_json::from_str(row.get(0)).map_err(unreadable)).collect()
}
