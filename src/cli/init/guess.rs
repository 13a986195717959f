//! What a column could hold: guesses from its name, the other columns, and the values that it has.
//! The best comes first; whether the table takes it, a sample decides.

use rusqlite::Connection;

use crate::cli::Failure;
use crate::db::quote::{ident, text};
use crate::db::{Affinity, Column, Datum, Sql, Table};
use crate::derived::kind::column::default_of;

/// Rows that are looked at for the values of a column.
pub(super) const ROWS_SEEN: u32 = 10_000;

/// Types and values as SQL that the column `target` of `table` could have; at least one.
pub(super) fn guesses(
    conn: &Connection,
    table: &Table,
    target: &str,
) -> Result<Vec<(String, String)>, Failure> {
    let existing = table.column(target);
    let mut all = from_columns(table, target);
    if let Some(column) = existing {
        all.extend(repeated(conn, table, column)?.map(|value| (String::new(), value)));
    }
    let words = words(target);
    let is =
        |word: Option<&String>, list: &[&str]| word.is_some_and(|w| list.contains(&w.as_str()));
    let affinity = existing.map(|column| Affinity::of(&column.type_name, table.strict));
    let counts = is(words.last(), &["count", "total", "number", "size"])
        || is(words.first(), &["is", "has", "can"]);
    let values: &[(&str, &str)] = match affinity {
        _ if is(words.last(), &["at", "on", "date", "time"]) => {
            &[("TEXT", "NULL"), ("TEXT", "'1970-01-01 00:00:00'")]
        }
        None if counts => &[("INTEGER", "0")],
        None | Some(Affinity::Text | Affinity::Blob) => &[("TEXT", "'unknown'")],
        Some(_) => &[("INTEGER", "0")],
    };
    all.extend(values.iter().map(|(kind, value)| ((*kind).to_owned(), (*value).to_owned())));
    // For a column whose values have to differ.
    if let [key] = table.key.as_slice() {
        let key = name(&key.name);
        let of_text = affinity.is_none_or(|affinity| affinity == Affinity::Text);
        let value = if of_text { format!("{} || {key}", text(&format!("{target}-"))) } else { key };
        all.push(("TEXT".to_owned(), value));
    }
    if let Some(column) = existing {
        for (type_name, _) in &mut all {
            type_name.clone_from(&column.type_name);
        }
    }
    Ok(all)
}

/// Expressions over columns whose names share a telling word with that of the target.
fn from_columns(table: &Table, target: &str) -> Vec<(String, String)> {
    let wanted = words(target);
    let telling = |word: &&String| word.len() > 2 && !["date", "time"].contains(&word.as_str());
    let shared = |column: &Column| {
        let words = words(&column.name);
        wanted.iter().filter(telling).filter(|word| words.contains(word)).count()
    };
    let mut related: Vec<&Column> = table
        .columns
        .iter()
        .filter(|column| column.name != target && column.key_position == 0)
        .filter(|column| !column.type_name.eq_ignore_ascii_case("BLOB") && shared(column) > 0)
        .collect();
    related.sort_by_cached_key(|column| std::cmp::Reverse(shared(column)));
    let begins = |word: &str| {
        let column = related.iter().find(|c| words(&c.name).first().is_some_and(|w| w == word));
        column.map(|column| name(&column.name))
    };
    let mut found = Vec::new();
    if let (Some(first), Some(last)) = (begins("first"), begins("last")) {
        found.push(("TEXT".to_owned(), format!("{first} || ' ' || {last}")));
    }
    found.extend(related.iter().map(|column| {
        let source = name(&column.name);
        match wanted.last().map(String::as_str) {
            Some(case @ ("lower" | "upper")) => ("TEXT".to_owned(), format!("{case}({source})")),
            _ => (column.type_name.clone(), source),
        }
    }));
    let affinity = |type_name: &str| Affinity::of(type_name, table.strict);
    let existing = table.column(target).map(|column| affinity(&column.type_name));
    found.retain(|(type_name, _)| existing.is_none_or(|existing| existing == affinity(type_name)));
    found
}

/// The words of a name, in lower case: of `firstName` as of `first_name`.
fn words(name: &str) -> Vec<String> {
    let mut spaced = String::new();
    for c in name.chars() {
        if c.is_uppercase() && spaced.ends_with(char::is_lowercase) {
            spaced.push(' ');
        }
        spaced.push(if c.is_alphanumeric() { c } else { ' ' });
    }
    spaced.split_whitespace().map(str::to_lowercase).collect()
}

/// The value that most of the rows with a value of their own have, if several have it and it is short.
fn repeated(conn: &Connection, table: &Table, column: &Column) -> Result<Option<String>, Failure> {
    let sql = format!(
        "SELECT c FROM (SELECT {} AS c FROM {} LIMIT {ROWS_SEEN}) WHERE c != '' AND c IS NOT {} \
         GROUP BY c HAVING count(*) > 1 ORDER BY count(*) DESC LIMIT 1",
        ident(&column.name),
        table.sql(),
        default_of(table, &column.name).unwrap_or(Datum::Null)
    );
    let value: Option<Datum> = conn.first("look at the values", &sql, [], |row| row.get(0))?;
    Ok(value.map(|value| value.to_string()).filter(|value| value.len() <= 50))
}

/// A column as it is written in an expression: in quotes if SQL would take the bare name for something
/// else.
pub(super) fn name(column: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let bare = || {
        let sql = format!("SELECT {column} FROM (SELECT 7 AS {})", ident(column));
        let read = crate::db::open_in_memory()?.query_row(&sql, [], |row| row.get::<_, i64>(0));
        read.map(|value| value == 7)
    };
    let is_number = column.starts_with(|c: char| c.is_ascii_digit());
    if !is_number && column.chars().all(plain) && bare().unwrap_or(false) {
        column.to_owned()
    } else {
        ident(column)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_best_value_comes_first() {
        let conn = Connection::open_in_memory().expect("a database");
        conn.execute_batch(
            "CREATE TABLE users (id INTEGER PRIMARY KEY, \"first name\" TEXT, lastName VARCHAR(9),
               email TEXT, created_at INTEGER, photo BLOB, plan TEXT DEFAULT 'free', age INT);
             INSERT INTO users (plan) VALUES ('free'), ('free'), ('free'), ('pro'), ('pro'), ('x');",
        )
        .expect("a table");
        let table = Table::read(&conn, "users").expect("its description");
        for (target, type_name, value) in [
            ("full_name", "TEXT", "\"first name\" || ' ' || lastName"),
            ("email_lower", "TEXT", "lower(email)"),
            ("backup_email", "TEXT", "email"),
            ("deleted_at", "TEXT", "NULL"),
            ("login_count", "INTEGER", "0"),
            ("is_admin", "INTEGER", "0"),
            ("team", "TEXT", "'unknown'"),
            ("plan", "TEXT", "'pro'"),
            ("age", "INT", "0"),
        ] {
            let all = guesses(&conn, &table, target).expect("guesses");
            let want = (type_name.to_owned(), value.to_owned());
            assert_eq!(all.first(), Some(&want), "{target}: {all:?}");
        }
    }
}
