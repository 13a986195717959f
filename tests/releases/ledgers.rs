//! Every stored ledger converts to its typed form and back, and one that contradicts itself is refused.

use std::fs;

use dotfill::internal::rewrite_ledgers;
use rusqlite::Connection;
use serde_json::{Value, json};

use crate::fixture::{fixture, text};
use crate::{NEXT, with_sql_files};

/// A database with only the ledgers of the fixture `name`, if that has any.
fn load(name: &str) -> Option<Connection> {
    let dump = text(name);
    let is_ledger = |line: &&str| {
        ["CREATE TABLE _dotfill_scripts ", "INSERT INTO _dotfill_scripts "]
            .iter()
            .any(|start| line.starts_with(start))
    };
    let sql = dump.lines().filter(is_ledger).collect::<String>();
    assert_eq!(sql.is_empty(), !dump.contains("_dotfill_scripts ("), "{name}");
    let conn = Connection::open_in_memory().unwrap();
    conn.execute_batch(&sql).unwrap();
    (!sql.is_empty()).then_some(conn)
}

/// `application` is kept beside a ledger between two jobs. The other two keys are no longer read.
fn states(conn: &Connection) -> Vec<String> {
    let sql = "SELECT json_remove(state, '$.application', '$.table_ends', '$.fill_attempts') \
               FROM _dotfill_scripts ORDER BY n";
    let mut query = conn.prepare(sql).unwrap();
    query.query_map([], |row| row.get(0)).unwrap().map(Result::unwrap).collect()
}

/// Whether `new` has all that `old` says. An inner object may gain the members of later releases.
fn keeps(old: &Value, new: &Value) -> bool {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            old.iter().all(|(key, old)| new.get(key).is_some_and(|new| keeps(old, new)))
        }
        (Value::Array(old), Value::Array(new)) => {
            old.len() == new.len() && old.iter().zip(new).all(|(old, new)| keeps(old, new))
        }
        _ => old == new,
    }
}

#[test]
fn every_stored_ledger_converts_there_and_back_unchanged() {
    let mut count = 0;
    for release in with_sql_files() {
        for entry in fs::read_dir(fixture(release)).unwrap() {
            let name = format!("{release}/{}", entry.unwrap().file_name().display());
            let Some(conn) = name.ends_with(".sql").then(|| load(&name)).flatten() else {
                continue;
            };
            let stored = states(&conn);
            rewrite_ledgers(&conn).unwrap();
            let written = states(&conn);
            for (old, new) in stored.iter().zip(&written) {
                let [mut old, new] =
                    [old, new].map(|it| serde_json::from_str::<Value>(it).unwrap());
                old["version"] = new["version"].clone();
                assert!(keeps(&old, &new), "{name}\n{old}\n{new}");
                assert_eq!(
                    old.as_object().unwrap().len(),
                    new.as_object().unwrap().len(),
                    "{name}"
                );
            }
            if release == NEXT {
                assert_eq!(written, stored, "{name}");
            }
            rewrite_ledgers(&conn).unwrap();
            assert_eq!(states(&conn), written, "{name}");
            count += stored.len();
        }
    }
    assert!(count >= 380, "{count}");
}

fn state_of(name: &str) -> Value {
    let conn = load(&format!("2027-01.5/{name}.sql")).unwrap();
    rewrite_ledgers(&conn).unwrap();
    serde_json::from_str(&states(&conn)[0]).unwrap()
}

/// Stores `state`, converts it there and back, and returns the result or the error.
fn rewritten(state: &Value) -> Result<Value, String> {
    let conn = load("2027-01.5/cut-half.sql").unwrap();
    conn.execute("UPDATE _dotfill_scripts SET state = ?1", [state.to_string()]).unwrap();
    rewrite_ledgers(&conn).map_err(|error| error.to_string())?;
    Ok(serde_json::from_str(&states(&conn)[0]).unwrap())
}

/// A killed job, an edit of the file or a rollback leaves combinations that no fixture has.
#[test]
fn every_combination_of_stages_is_kept_or_refused() {
    let fill = state_of("fill-half");
    let keys = [
        ("own_fill", fill["own_fill"].clone()),
        ("void_after", json!(0)),
        ("is_altering", json!(true)),
        ("current", fill["current"].clone()),
        ("sharing", json!(["a", "b"])),
        ("is_packed", json!(true)),
        ("is_bare", json!(true)),
    ];
    let plain = state_of("cut-half");
    let stages = ["none", "copying", "prepared", "discarding", "switched"];
    for (stage, is_part) in stages.into_iter().flat_map(|one| [(one, false), (one, true)]) {
        for bits in 0..(1 << keys.len()) {
            let mut state = plain.clone();
            state["cutover"]["stage"] = json!(stage);
            state["cutover"]["is_part"] = json!(is_part);
            state.as_object_mut().unwrap().retain(|key, _| key != "cutover" || stage != "none");
            for (_, (key, value)) in keys.iter().enumerate().filter(|(at, _)| (bits >> at) & 1 == 1)
            {
                state[key] = value.clone();
            }
            let has = |keys: &[&str]| keys.iter().any(|key| !state[key].is_null());
            let has_copies = !["none", "switched"].contains(&stage);
            let (cuts_over, is_packed) = (has_copies && !is_part, has(&["is_packed"]));
            let is_busy = has(&["own_fill", "void_after", "is_altering"]);
            let is_impossible = cuts_over && (is_busy || has(&["current"]))
                || is_packed && (is_busy || has_copies)
                || has(&["is_bare"]) && !is_packed;

            let result = rewritten(&state);
            if is_impossible {
                let error = result.unwrap_err();
                assert!(error.contains("contradicts itself about migration shout"), "{error}");
                continue;
            }
            // What is left of a statement that an edit has replaced means nothing in these stages.
            if cuts_over || is_packed {
                state["current"] = Value::Null;
                state.as_object_mut().unwrap().remove("sharing");
            }
            assert_eq!(result.unwrap(), state);
        }
    }
}
