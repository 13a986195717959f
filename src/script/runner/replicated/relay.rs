//! Writes to the tables of a Corrosion node through its agent, which must make every replicated write itself.
//!
//! A transaction is first made on our own connection, where temporary triggers write down each row that it changes, and
//! is then rolled back. The agent commits those changes as one transaction: the application's rows together with the undo
//! block, the marks and the checkpoint. Each row is guarded by the values that it had, and the whole by the lease and the end
//! of the undo log, so a transaction that the application has overtaken, or that arrives twice, fails and is made again.
//! A purge also has the agent repeat what it has read of other rows ([`require_if_written`]).

use std::cell::RefCell;
use std::time::Instant;

use rusqlite::Connection;
use rusqlite::functions::FunctionFlags;
use rusqlite::types::ValueRef;

use crate::connection::register_once;
use crate::db::cluster::Agent;
use crate::db::quote::{chain, ident, list, text};
use crate::db::{self, Datum, DbError, Doing, Sql, Table};
use crate::job::error::{Result, RunError};
use crate::job::session::{Committed, Session};
use crate::job::state::lease::Fence;
use crate::statement::ledger::Ledger;

const WHAT: &str = "prepare a transaction for the agent";

/// How often a transaction is made again because the application has written one of its rows.
const TRIES: u32 = 100;

/// What a guard that fails makes `SQLite` say.
const OVERTAKEN: &str = "_dotfill_scripts.state";

thread_local! {
    /// The statements that repeat the current transaction of this thread.
    static JOURNAL: RefCell<Option<Vec<String>>> = RefCell::default();
}

/// An expression that has exactly this value in the agent.
pub(crate) fn literal(value: ValueRef<'_>) -> String {
    match value {
        ValueRef::Text(bytes) if bytes.contains(&0) || std::str::from_utf8(bytes).is_err() => {
            format!("CAST(x'{}' AS TEXT)", db::hex(bytes))
        }
        ValueRef::Real(real) if real.is_infinite() => format!("{}e999", real.signum()),
        value => Datum::from(value).to_string(),
    }
}

fn add_to_journal(statement: String) {
    JOURNAL.with_borrow_mut(|journal| journal.as_mut().map(|journal| journal.push(statement)));
}

/// Has the agent refuse the current transaction unless `condition` holds at this point. It is only evaluated if the
/// application has written a tracked table since the transaction read all notes.
pub(crate) fn require_if_written(ledger: &Ledger, condition: &str) {
    let is_written = ledger.write_logs.iter().map(|write_log| {
        format!(
            "(SELECT verb FROM {} WHERE verb IS NOT NULL ORDER BY rowid) <> 'ours'",
            write_log.notes()
        )
    });
    let is_written = chain(is_written, " OR ");
    add_to_journal(fails_unless(
        ledger,
        &format!("CASE WHEN {is_written} THEN {condition} ELSE 1 END"),
    ));
}

fn register(conn: &Connection) -> rusqlite::Result<()> {
    conn.create_scalar_function("_dotfill_literal", 1, FunctionFlags::SQLITE_UTF8, |call| {
        Ok(literal(call.get_raw(0)))
    })?;
    conn.create_scalar_function("_dotfill_journal", -1, FunctionFlags::SQLITE_UTF8, |call| {
        let parts: rusqlite::Result<String> =
            (0..call.len()).map(|at| call.get::<String>(at)).collect();
        parts.map(add_to_journal).map(|()| 0)
    })
}

/// The way to the agent.
#[derive(Debug)]
pub(crate) struct Relay {
    agent: Agent,
    /// The version of the schema for which the triggers were made.
    journalled: Option<i64>,
    /// Transactions in a row whose guard has failed.
    overtaken: u32,
}

impl Relay {
    pub fn new(agent: Agent) -> Self {
        Self { agent, journalled: None, overtaken: 0 }
    }

    /// Fails unless the agent can compile `query`: it lacks the user's functions, and may have another `SQLite`.
    pub fn compile(&self, ledger: &Ledger, query: &str) -> Result<(), DbError> {
        let never = format!("CASE WHEN n < 0 THEN EXISTS ({query}) ELSE 1 END");
        self.agent.execute(&[fails_unless(ledger, &never)])
    }

    /// As [`Session::transact`], committed by the agent; `None` if a guard has failed. `body` must not change the schema.
    pub fn transact<T>(
        &mut self,
        session: &mut Session<'_>,
        (id, ledger): (&str, &Ledger),
        body: impl FnOnce(&Connection) -> Result<T>,
    ) -> Result<Option<Committed<T>>> {
        if self.journalled != Some(session.schema_version()) {
            register_once(session.conn(), "SELECT _dotfill_journal()", register)?;
            journal_all(session.conn(), ledger)?;
            self.journalled = Some(session.schema_version());
        }
        let mut made = None;
        let rolled_back = session.transact(|conn| {
            let record = ledger.last_record(conn)?;
            JOURNAL.set(Some(Vec::new()));
            let value = body(conn);
            let journal = JOURNAL.take().unwrap_or_default();
            made = Some((value?, record, journal));
            Err::<(), _>(RunError::TooMuch)
        });
        let Some((value, record, journal)) = made else { return rolled_back.map(|_| None) };
        let sent = self.send(session, (id, ledger), record, journal)?;
        Ok(sent.map(|done| done.map(|()| value)))
    }

    /// Has the agent run `journal`, if this job still holds the lease and `record` is still the last of its undo log.
    fn send(
        &mut self,
        session: &mut Session<'_>,
        (id, ledger): (&str, &Ledger),
        record: i64,
        journal: Vec<String>,
    ) -> Result<Option<Committed<()>>> {
        let (token, log) = (session.token(), ledger.table("undo"));
        let is_ours =
            format!("(SELECT token FROM _dotfill_lease WHERE migration = {}) = {token}", text(id));
        let guard = fails_unless(
            ledger,
            &format!("{is_ours} AND (SELECT coalesce(max(id), 0) FROM {log}) = {record}"),
        );
        // In the agent's connection the triggers of the write logs fire for these writes too.
        let notes: Vec<String> = ledger
            .write_logs
            .iter()
            .map(crate::runner::conflicts::write_log::WriteLog::notes)
            .collect();
        let first = notes.iter().map(|notes| format!("INSERT INTO {notes} (verb) VALUES ('ours')"));
        let last = notes.iter().map(|notes| {
            format!(
                "DELETE FROM {notes} WHERE rowid >= (SELECT rowid FROM {notes} WHERE verb = 'ours')"
            )
        });
        let began = Instant::now();
        match self.agent.execute(
            &[guard].into_iter().chain(first).chain(journal).chain(last).collect::<Vec<_>>(),
        ) {
            Err(error) if error.to_string().contains(OVERTAKEN) => self.overtaken += 1,
            sent => {
                let stop = sent.and_then(|()| session.fence())? == Fence::StopRequested;
                self.overtaken = 0;
                return Ok(Some(Committed {
                    value: (),
                    hold: began.elapsed(),
                    waited: std::time::Duration::ZERO,
                    foreign_commits: 1,
                    pages: 0,
                    stop,
                }));
            }
        }
        if self.overtaken < TRIES {
            return Ok(None);
        }
        let remedy = "repeat the command with a smaller --records-per-transaction";
        Err(RunError::refused(
            id,
            "the application changes rows faster than they can be sent to the agent",
            remedy,
        ))
    }
}

/// The beginning of a statement that fails unless the condition that follows, in parentheses, holds.
fn guard_head(ledger: &Ledger) -> String {
    format!("UPDATE _dotfill_scripts SET state = NULL WHERE n = {} AND NOT ", ledger.n)
}

fn fails_unless(ledger: &Ledger, condition: &str) -> String {
    format!("{}coalesce(({condition}), 0)", guard_head(ledger))
}

/// Creates the triggers that write down the changes of all tables that a file writes.
fn journal_all(conn: &Connection, ledger: &Ledger) -> Result<(), DbError> {
    let names = |sql: &str| conn.all(WHAT, sql, [], |row| row.get::<_, String>(0));
    crate::runner::log::capture::drop_temporary(conn, "_dotfill_journal_*")?;
    let mut own: Vec<String> = ["undo", "staged", "left"].map(|name| ledger.table(name)).into();
    own.extend(ledger.find_notes_table(conn)?);
    own.extend(
        ledger.write_logs.iter().flat_map(|write_log| [write_log.notes(), write_log.marks()]),
    );
    own.extend(["_dotfill_scripts", "_dotfill_changes"].map(str::to_owned));
    let applications = names(
        "SELECT name FROM pragma_table_list WHERE schema = 'main' AND type IN ('table', 'shadow') AND name NOT GLOB 'sqlite_*' \
         AND name NOT GLOB '_dotfill_*' AND name NOT GLOB '__corro_*' AND name NOT GLOB '*crsql_*'",
    )?;
    for (number, name) in own.iter().chain(&applications).enumerate() {
        let Ok(table) = Table::read_to_index(conn, name) else { continue };
        for (event, body) in journal(&table, (number >= own.len()).then_some(ledger)) {
            let name = format!("_dotfill_journal_{number}_{}", event.replace(' ', "_"));
            conn.execute_batch(&format!(
                "CREATE TEMP TRIGGER {name} {event} ON main.{} BEGIN {body} END",
                table.sql()
            ))
            .doing(WHAT)?;
        }
    }
    Ok(())
}

/// The events and bodies of the triggers for one table. With `guarded`, a change requires the row that it has replaced.
fn journal(table: &Table, guarded: Option<&Ledger>) -> Vec<(&'static str, String)> {
    let stored = table.stored_columns().map(|column| ident(&column.name));
    let hidden = (table.key_kind == db::KeyKind::Rowid).then(|| table.scan.terms[0].sql.clone());
    let columns: Vec<String> = stored.chain(hidden).collect();
    let keys: Vec<String> = table.scan.terms.iter().map(|term| term.sql.clone()).collect();
    // Arguments of `_dotfill_journal`: each name with a sign, and its value in `row` as a literal.
    let pairs = |names: &[String], row: &str, (sign, between): (&str, &str)| {
        let pair = |(at, name): (usize, &String)| {
            format!(
                "{}, _dotfill_literal({row}{name})",
                text(&format!("{}{name} {sign} ", if at == 0 { "" } else { between }))
            )
        };
        list(names.iter().enumerate().map(pair))
    };
    let (name, is) = (table.sql(), ("IS", " AND "));
    let write =
        |head: String, rest: String| format!("SELECT _dotfill_journal({}, {rest})", text(&head));
    let exists = |ledger, not: &str, found: String| {
        write(
            format!("{}{not} EXISTS (SELECT 1 FROM {name} WHERE ", guard_head(ledger)),
            format!("{found}, ')'"),
        )
    };
    let guard =
        guarded.map_or_default(|ledger| exists(ledger, "", pairs(&columns, "OLD.", is)) + ";");
    let values = columns
        .iter()
        .map(|column| format!("_dotfill_literal(NEW.{column})"))
        .collect::<Vec<_>>()
        .join(", ', ', ");
    let at = pairs(&keys, "OLD.", is);
    let mut triggers = vec![
        (
            "AFTER INSERT",
            write(
                format!("INSERT OR REPLACE INTO {name} ({}) VALUES (", columns.join(", ")),
                format!("{values}, ')'"),
            ) + ";",
        ),
        (
            "AFTER UPDATE",
            format!(
                "{guard} {};",
                write(
                    format!("UPDATE OR REPLACE {name} SET "),
                    format!("{}, ' WHERE ', {at}", pairs(&columns, "NEW.", ("=", ", ")))
                )
            ),
        ),
        (
            "AFTER DELETE",
            format!("{guard} {};", write(format!("DELETE FROM {name} WHERE "), at.clone())),
        ),
    ];
    if let Some(ledger) = guarded {
        // The key of a new row must be as free, or as taken, as it is now.
        let (taken, key) = (
            format!("{name} WHERE {}", table.has_key_of(&name, &table.keys_of("NEW"))),
            table.keys(),
        );
        let same = format!("{} FROM {taken};", exists(ledger, "", pairs(&columns, "", is)));
        let free = format!(
            "{} WHERE NOT EXISTS (SELECT 1 FROM {taken});",
            exists(ledger, "NOT", pairs(&key, "NEW.", is))
        );
        triggers.push(("BEFORE INSERT", same + &free));
    }
    triggers
}
