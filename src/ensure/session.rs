//! One connection to a server, used from ordinary threads. Every answer is waited for with a bound.
//! Knows nothing of indexes.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Row};

use super::target::Endpoint;
use super::{Fault, Link, Nature};

/// How long a cancelled statement may take to end.
const CANCEL_MAX: Duration = Duration::from_secs(5);

/// One connection.
pub struct Session {
    pub(super) client: Client,
    pub(super) link: Link,
    pub(super) endpoint: Endpoint,
    pub(super) is_encrypted: bool,
    /// Whether an answer is missing. Later statements would queue behind it.
    pub(super) is_lost: AtomicBool,
}

impl Session {
    /// Runs one statement, whatever its text is: the server refuses a second one. Parameters are texts.
    /// It is one message there and one back, after which nothing is left on the server.
    pub(super) fn run(&self, sql: &str, params: &[&str]) -> Result<Vec<Row>, Fault> {
        let typed = params.iter().map(|param| (param as &(dyn ToSql + Sync), Type::TEXT));
        let typed: Vec<_> = typed.collect();
        self.wait(self.client.query_typed(sql, &typed)).map_err(|fault| fault.during(doing(sql)))
    }

    /// Has the server parse a statement, without running it.
    pub(super) fn parse(&self, sql: &str) -> Result<(), Fault> {
        self.wait(self.client.prepare(sql)).map(drop)
    }

    fn wait<T>(
        &self,
        asked: impl Future<Output = Result<T, tokio_postgres::Error>>,
    ) -> Result<T, Fault> {
        if self.is_lost.load(Ordering::Relaxed) {
            return Err(Fault::new(Nature::Lost, "the server has stopped answering"));
        }
        let answer = self.link.wait(self.link.patience.answer_max, asked);
        let is_lost = |fault: &Fault| fault.nature == Nature::Lost && fault.code.is_empty();
        self.is_lost.store(answer.as_ref().is_err_and(is_lost), Ordering::Relaxed);
        answer
    }

    /// The rows of a query, whose columns are the fields of `T`.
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

    /// Runs one statement that may take long, and asks `should_continue` meanwhile whether to continue: `false`
    /// ends it on the server, an error leaves it to the server.
    pub(super) fn work(
        &self,
        sql: &str,
        should_continue: &mut dyn FnMut() -> Result<bool, Fault>,
    ) -> Result<Vec<Row>, Fault> {
        let (mut asked, mut cancelled) = (pin!(self.client.query_typed(sql, &[])), None);
        loop {
            if let Some(answer) = self.link.poll(asked.as_mut()) {
                return answer.map_err(|error| Fault::of(&error).during(doing(sql)));
            }
            match cancelled {
                None if !should_continue()? => {
                    // If the server cannot be asked, the statement's end shows it.
                    cancelled = Some(Instant::now());
                    let token = self.client.cancel_token();
                    let _ = self.link.wait(CANCEL_MAX, token.cancel_query(self.link.tls.clone()));
                }
                Some(at) if at.elapsed() >= CANCEL_MAX => {
                    self.is_lost.store(true, Ordering::Relaxed);
                    let problem = "the statement was cancelled, but keeps running";
                    return Err(Fault::lost(doing(sql), problem));
                }
                _ => {}
            }
        }
    }
}

/// What a statement does, for messages: the comment that it begins with, or its first words.
fn doing(sql: &str) -> &str {
    let said = sql.strip_prefix("/* ").and_then(|sql| sql.split(" */").next());
    said.unwrap_or_else(|| sql.split(['(', '\n']).next().unwrap_or(sql).trim_end())
}

/// A query whose rows are one JSON object each; both kinds of server take it.
pub(super) fn as_json(sql: &str) -> String {
    format!("/* {} */ SELECT to_json(t.*)::text FROM ({sql}) AS t", doing(sql))
}

/// The answer to [`as_json`].
pub(super) fn parsed<T: DeserializeOwned>(rows: &[Row]) -> Result<Vec<T>, Fault> {
    // An answer that is not what was asked for: no repetition helps.
    let unreadable = |error| Fault::new(Nature::Definition, format!("read an answer: {error}"));
    rows.iter().map(|row| serde_json::from_str(row.get(0)).map_err(unreadable)).collect()
}
