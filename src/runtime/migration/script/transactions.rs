//! Follows the transactions and savepoints of a file that has a `ROLLBACK`, and marks the statements that it undoes.

use super::Statement;
use super::action::{Action, Upkeep};
use super::temporary::{Temporaries, Temporary};
use crate::text::tokens::{Span, Tokens};

/// The most transactions and savepoints that are open at once.
const DEPTH_MAX: usize = 100;

/// A statement that begins or ends a transaction or a savepoint. Names are in lower case.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Control {
    Begin,
    Commit,
    Savepoint(String),
    Release(String),
    /// To this savepoint, or the whole transaction.
    Rollback(Option<String>),
}

impl Control {
    /// Reads a statement that begins with `ROLLBACK`; `None` for a syntax error.
    pub fn rollback(tokens: &Tokens<'_>, span: &Span) -> Option<Self> {
        let at = tokens.skip(span.start + 1, "transaction");
        if at == span.end {
            return Some(Self::Rollback(None));
        }
        let name = tokens.skip(at + 1, "savepoint");
        (tokens.is(at, "to") && name + 1 == span.end)
            .then(|| Self::Rollback(Some(tokens.name(name).to_ascii_lowercase())))
    }
}

/// A statement that the file itself rolls back. It changes nothing, but it runs, because it may fail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RolledBack {
    pub action: Action,
    pub temporary: Temporary,
    /// The savepoints that begin before it, and those that are rolled back after it.
    pub opens: usize,
    pub closes: usize,
}

/// A transaction, or a savepoint with its name.
struct Open {
    name: Option<String>,
    line: usize,
    /// The number of the first statement that a rollback undoes, and the temporary objects before it.
    first: usize,
    temporaries: Temporaries,
}

/// What is open, the outermost first.
#[derive(Default)]
pub(super) struct Transactions(Vec<Open>);

impl Transactions {
    pub fn is_open(&self) -> bool {
        !self.0.is_empty()
    }

    /// Follows the statement in `line`, which comes after `statements`. Fails where `SQLite` does.
    pub fn follow(
        &mut self,
        (control, line): (Control, usize),
        statements: &mut [Statement],
        temporaries: &mut Temporaries,
    ) -> Result<(), String> {
        let first = statements.len();
        let open = |name| Open { name, line, first, temporaries: temporaries.clone() };
        match control {
            Control::Begin if self.is_open() => {
                let begun = self.0[0].line;
                return Err(format!(
                    "cannot start a transaction within the one of line {begun}; end that first, or use SAVEPOINT"
                ));
            }
            Control::Savepoint(_) if self.0.len() == DEPTH_MAX => {
                return Err(format!("at most {DEPTH_MAX} savepoints may be open; RELEASE some"));
            }
            Control::Commit | Control::Rollback(None) if !self.is_open() => {
                return Err("no transaction is active; add a BEGIN, or remove this line".into());
            }
            Control::Begin => self.0.push(open(None)),
            Control::Savepoint(name) => self.0.push(open(Some(name))),
            Control::Commit => self.0.clear(),
            Control::Release(name) => self.0.truncate(self.position(&name)?),
            Control::Rollback(name) => {
                let at = name.as_deref().map_or(Ok(0), |name| self.position(name))?;
                let undone = std::mem::replace(&mut self.0[at].first, first);
                temporaries.clone_from(&self.0[at].temporaries);
                // The savepoint itself stays open.
                self.0.truncate(at + usize::from(name.is_some()));
                roll_back(&mut statements[undone..])?;
            }
        }
        Ok(())
    }

    /// The innermost savepoint of this name.
    fn position(&self, name: &str) -> Result<usize, String> {
        self.0.iter().rposition(|open| open.name.as_deref() == Some(name)).ok_or_else(|| {
            let name: String = name.chars().take(40).collect();
            format!("no such savepoint: {name:?}; correct the name, or add a SAVEPOINT before this")
        })
    }

    /// Refuses statements that nothing commits, with the line and the remedy. The `sqlite3` shell discards them, and a
    /// tool that wraps the file in a transaction keeps them.
    pub fn finish(self, statements: &[Statement]) -> Result<(), (usize, String)> {
        let Some(open) = self.0.first() else { return Ok(()) };
        let Some(kept) = statements[open.first..]
            .iter()
            .find(|one| is_transactional(one) && one.rolled_back().is_none())
        else {
            return Ok(());
        };
        let end = if open.name.is_some() { "RELEASE" } else { "COMMIT" };
        let problem = format!(
            "this is still open at the end of the file, so sqlite3 would discard line {}; end it with {end} or ROLLBACK",
            kept.line
        );
        Err((open.line, problem))
    }
}

/// Whether a rollback undoes the statement.
fn is_transactional(statement: &Statement) -> bool {
    !matches!(statement.action, Action::Attach(_) | Action::Detach(_))
}

/// Marks the statements between a savepoint and its rollback.
fn roll_back(statements: &mut [Statement]) -> Result<(), String> {
    let mut undone = Vec::new();
    for statement in statements.iter_mut().filter(|one| is_transactional(one)) {
        if statement.action == Action::Afterwards(Upkeep::Vacuum) {
            let line = statement.line;
            return Err(format!("line {line} cannot VACUUM within a transaction; move it out"));
        }
        if statement.rolled_back().is_none() {
            let action = std::mem::replace(&mut statement.action, Action::Other);
            let temporary = std::mem::take(&mut statement.temporary);
            let marked = RolledBack { action, temporary, opens: 0, closes: 0 };
            statement.action = Action::RolledBack(Box::new(marked));
            // A file that commits the same statement is another file.
            let digest = blake3::hash(format!("rolled back {}", statement.digest).as_bytes());
            digest.to_hex()[..32].clone_into(&mut statement.digest);
        }
        if let Action::RolledBack(marked) = &mut statement.action {
            undone.push(marked);
        }
    }
    undone.first_mut().into_iter().for_each(|first| first.opens += 1);
    undone.last_mut().into_iter().for_each(|last| last.closes += 1);
    Ok(())
}
