//! Why something was not done on a server, and what that means for whoever asked.

use std::error::Error as _;
use std::fmt;

use serde_json::{Value, json};

/// Why something was not done: what was tried, and what was found or said.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{text}")]
pub struct Fault {
    /// What it means for the caller.
    pub(crate) nature: Nature,
    /// In words, with the server's SQLSTATE.
    pub(crate) text: String,
    /// The SQLSTATE; empty if no server has said it.
    pub(super) code: String,
    /// The same for machines: an object with `index`, `state`, `examples` and so on, or null.
    pub(crate) details: Value,
}

/// What a fault means. [`crate::ensure::ensure`] ends with one of the first four; it deals with the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Nature {
    /// Mend the file, the URL or what the role may do; nothing was built.
    Refused,
    /// Look after the rows, or the server.
    Failed,
    /// Repeat the call, which goes on.
    Stopped,
    /// Repeat the call, which waits: somebody builds, or the server does for us.
    Building,
    /// The connection is gone: connect again, and look what became of the work.
    Lost,
    /// The rows are such that this cannot be done; trying again changes nothing.
    Data,
    /// The server does not do what is asked for, whatever the rows are.
    Definition,
    /// It may go well another time.
    Passing,
    /// It would have waited for a lock that somebody else has, and was ended.
    Queued,
}

impl Fault {
    /// A fault that no server has told.
    pub(super) fn new(nature: Nature, text: impl Into<String>) -> Self {
        Self { nature, text: text.into(), code: String::new(), details: Value::Null }
    }

    pub(super) fn refused(text: impl Into<String>) -> Self {
        Self::new(Nature::Refused, text)
    }

    /// No answer, or not one to what was asked.
    pub(super) fn lost(doing: &str, problem: impl fmt::Display) -> Self {
        Self::new(Nature::Lost, format!("{doing}: {problem}"))
    }

    pub(super) fn of_url(problem: impl fmt::Display) -> Self {
        Self::refused(format!("--url cannot be used: {problem}"))
    }

    /// Says which index it is about, or other change; `at` is its `FILE:LINE`.
    pub(super) fn about(mut self, at: &str, name: &str) -> Self {
        let is_refused = matches!(self.nature, Nature::Refused | Nature::Definition);
        let place = if is_refused { format!("{at}:") } else { "index".to_owned() };
        self.text = format!("{place} {name:?}: {}", self.text);
        self.details["index"] = json!(name);
        self
    }

    /// What the client library says of a statement or a connection.
    pub(super) fn of(doing: &str, error: &tokio_postgres::Error) -> Self {
        let Some(told) = error.as_db_error() else { return Self::lost(doing, with_causes(error)) };
        let standby = "the server is a standby, which can build nothing; connect to the primary \
                       (target_session_attrs=read-write finds it among several hosts)";
        let code = told.code().code();
        let more = [told.detail(), told.hint(), (code == "25006").then_some(standby)];
        let text = std::iter::once(told.message()).chain(more.into_iter().flatten());
        let text = text.map(|part| part.trim_end_matches('.')).collect::<Vec<_>>().join("; ");
        let nature = Nature::of(code, told.schema() == Some("pg_catalog"));
        Self { code: code.to_owned(), ..Self::new(nature, format!("{doing}: {text} ({code})")) }
    }

    /// Whether the same question may be answered another time.
    pub(super) fn may_pass(&self) -> bool {
        matches!(self.nature, Nature::Lost | Nature::Passing)
    }

    /// Whether the server said this SQLSTATE.
    pub(super) fn is(&self, code: &str) -> bool {
        self.code == code
    }

    /// Whether somebody is in the way: no connection is free, a lock is held, or a cancellation came.
    pub(super) fn is_busy(&self) -> bool {
        ["53300", "55P03", "57014"].contains(&self.code.as_str())
    }
}

impl Nature {
    /// Of a SQLSTATE. `of_catalog`: it is about a table of the server's own catalog.
    fn of(code: &str, of_catalog: bool) -> Self {
        match code {
            // It is shutting down, has crashed, is starting, or has ended an idle session; 25006: it is
            // a standby, which may be promoted.
            "57P01" | "57P02" | "57P03" | "57P05" | "25006" => Self::Lost,
            // Somebody else has made an object of that name: look again.
            "42P07" | "42710" => Self::Passing,
            // Two statements did so at once; the catalog's own index says it.
            "23505" if of_catalog => Self::Passing,
            // 54000: an index row that is larger than a page allows.
            "54000" => Self::Data,
            code => match code.get(..2) {
                Some("08") => Self::Lost,
                Some("22" | "23" | "38" | "39" | "P0" | "2F") => Self::Data,
                Some("0A" | "25" | "28" | "2B" | "3D" | "3F" | "42") => Self::Definition,
                _ => Self::Passing,
            },
        }
    }
}

/// The message of an error and of what caused it.
pub(super) fn with_causes(error: &tokio_postgres::Error) -> String {
    let causes = std::iter::successors(error.source(), |&cause| cause.source());
    causes.map(ToString::to_string).fold(error.to_string(), |text, cause| {
        if text.contains(&cause) { text } else { format!("{text}: {cause}") }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_told_apart() {
        let cases = [
            ("08006", Nature::Lost),
            ("57P01", Nature::Lost),
            ("57P05", Nature::Lost),
            ("42P07", Nature::Passing),
            ("23505", Nature::Data),
            ("22P02", Nature::Data),
            ("22012", Nature::Data),
            ("54000", Nature::Data),
            ("P0001", Nature::Data),
            ("42703", Nature::Definition),
            ("42501", Nature::Definition),
            ("25006", Nature::Lost),
            ("57014", Nature::Passing),
            ("55P03", Nature::Passing),
            ("40P01", Nature::Passing),
            ("53100", Nature::Passing),
            ("XX000", Nature::Passing),
        ];
        for (code, nature) in cases {
            assert_eq!(Nature::of(code, false), nature, "{code}");
        }
        assert_eq!(Nature::of("23505", true), Nature::Passing, "a race for a name");
    }
}
