//! `init`: a migration file to start from, written for a table that is there, and the commands that
//! come next. Writes one new file, and never into the database.

mod draft;
mod guess;

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::path::Path;

use draft::{Draft, Subject, comment, lines};
use rusqlite::Connection;
use serde_json::json;

use super::args::control::Init;
use super::outcome::{Ending, Outcome};
use super::{Context, Failure, units};
use crate::api::inspect::doctor::shell::{dotfill, word};
use crate::db::quote::{ident, list};
use crate::db::{self, Access, Affinity, Sql, Table};
use crate::job::state::MigrationRow;
use crate::migration::nearest;
use crate::text::name::SqlName;

/// Rows that are counted; more are "over" these.
const ROWS_COUNTED: u64 = 100_000;

words! {
    /// What a migration does with a column.
    enum Kind {
        /// Fills it.
        Column = "column",
        /// Turns the lists in it into sets that can remove.
        Set = "set",
        /// Builds an index of it.
        Index = "index",
    }
}

/// Runs the command.
pub fn run(args: &Init, context: &Context) -> Result<Outcome, Failure> {
    let db = &context.db;
    let kind = Kind::named(&args.kind).unwrap_or(Kind::Column);
    let target = args.target.clone();
    let conn = db::open(db, Access::Read)?;
    let tables = tables(&conn)?;
    if tables.is_empty() {
        return Err(Failure::refused(format!(
            "{} has no tables yet: there is nothing to fill; is it the right file?",
            db.display()
        )));
    }
    let (table, column) = match target.as_deref() {
        None => return list_tables(&conn, &tables, kind, context),
        Some(target) => match split(target, &tables) {
            None => return Err(unknown(target, &tables, db)),
            Some((table, None)) => return list_tables(&conn, &[table.into()], kind, context),
            Some((table, Some(column))) => (table, column),
        },
    };
    let id = id(&table, &column, kind);
    let back = ["rollback", "forget"].map(|verb| dotfill(verb, &id, db)).join(" && ");
    // It would be held against the file that was run.
    if MigrationRow::read(&conn, &id)?.is_some() {
        let status = dotfill("status", &id, db);
        return Err(Failure::refused(format!(
            "this database has run a migration {id} already: `{status}` shows it; to start \
             again, roll it back first: `{back}`"
        )));
    }
    let file = format!("{id}.toml");
    let subject = Subject { conn: &conn, db, table: &table, column: &column, id: &id };
    let Draft { body, does, notes, flags } = match kind {
        Kind::Column => subject.column()?,
        Kind::Set => subject.set()?,
        Kind::Index => subject.index()?,
    };
    let next = [dotfill("plan", &file, db), dotfill("run", &file, db) + flags];
    let [plan, run] = &next;
    let text = format!(
        "{}#\n# Estimate the cost; this writes nothing:\n#   {plan}\n# Run it; if it is \
         interrupted, the same command continues:\n#   {run}\n# To change this file after a \
         successful run, roll the migration back first:\n#   {back}\n\n{body}",
        comment(&format!("This migration {does}"))
    );
    let written = File::create_new(&file).and_then(|mut out| out.write_all(text.as_bytes()));
    written.map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => Failure::refused(format!(
            "{file} already exists, and was not changed: `{plan}` shows what it does; to start \
             again, delete it first"
        )),
        _ => Failure::failed(format!("cannot write {file}: {error}")),
    })?;
    let notes: String = notes.iter().map(|note| lines("", note)).collect();
    let mut rest = body.lines().skip_while(|line| !line.starts_with("# EDIT"));
    let edit = rest.find(|line| !line.starts_with('#')).unwrap_or_default();
    let told = format!(
        "{}{notes}\nTo change it, edit this line of the file:\n  {edit}\n\n\
         Then estimate the cost, and run it:\n  {plan}\n  {run}\n",
        lines("", &format!("{file} was created. It {does}"))
    );
    context.tell(&Ending::done(&id), &json!({ "file": file, "next": next }), || told)
}

/// What somebody may mean by a table: also what will be refused, with the reason.
fn tables(conn: &Connection) -> Result<Vec<SqlName>, Failure> {
    let sql = "SELECT name FROM pragma_table_list WHERE schema = 'main' \
               AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\' AND name NOT LIKE '\\_dotfill\\_%' ESCAPE '\\' \
               AND name NOT LIKE '%crsql\\_%' ESCAPE '\\' AND name NOT LIKE '\\_\\_corro\\_%' ESCAPE '\\' \
               ORDER BY name COLLATE NOCASE";
    let mut tables = Vec::new();
    for name in conn.all("list the tables", sql, [], |row| row.get::<_, SqlName>(0))? {
        let relation = crate::db::relation(conn, &name)?;
        tables.extend(relation.is_none_or(|[kind, ..]| kind != "shadow").then_some(name));
    }
    Ok(tables)
}

/// The table that `TABLE` or `TABLE.COLUMN` means, as the schema spells it, and the column. A name may have
/// dots in it, so the schema decides where the table ends.
fn split(target: &str, tables: &[SqlName]) -> Option<(String, Option<String>)> {
    let named = |part: &str| tables.iter().find(|t| *t == unquoted(part)).map(ToString::to_string);
    if let Some(table) = named(target) {
        return Some((table, None));
    }
    target.rmatch_indices('.').find_map(|(at, _)| {
        let column = unquoted(&target[at + 1..]).to_owned();
        Some((named(&target[..at])?, Some(column).filter(|column| !column.is_empty())))
    })
}

/// A name without the quotes that SQL has around it.
fn unquoted(part: &str) -> &str {
    part.trim_matches(['"', '`', '[', ']'])
}

fn unknown(target: &str, tables: &[SqlName], db: &Path) -> Failure {
    let typed = unquoted(target.split_once('.').map_or(target, |(table, _)| table));
    let names: Vec<&str> = tables.iter().map(SqlName::as_str).collect();
    let hint = match nearest(typed, &names) {
        Some(near) => format!("did you mean {}?", ident(near)),
        None => format!("`dotfill init --db {}` lists its tables", word(&db.display().to_string())),
    };
    Failure::refused(format!("{} has no table {}; {hint}", db.display(), ident(typed)))
}

/// The id of a migration of `column`.
fn id(table: &str, column: &str, kind: Kind) -> String {
    let name = format!("{table}-{column}").to_ascii_lowercase();
    let words = name.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let mut id = words.collect::<Vec<_>>().join("-");
    // An id has at most 64 characters.
    id.truncate(56);
    let id = Some(id.trim_end_matches('-')).filter(|id| !id.is_empty()).unwrap_or("migration");
    match kind {
        Kind::Column => id.to_owned(),
        Kind::Set => format!("{id}-set"),
        Kind::Index => format!("{id}-index"),
    }
}

/// Lists the tables, or the one that was named, with a command that comes next.
fn list_tables(
    conn: &Connection,
    names: &[SqlName],
    kind: Kind,
    context: &Context,
) -> Result<Outcome, Failure> {
    let (mut text, mut listed, mut example) = (String::new(), Vec::new(), None);
    for name in names {
        let table = match Table::read_to_index(conn, name) {
            // Such as a view beside the tables.
            Err(_) if names.len() > 1 => continue,
            table => table?,
        };
        let sql = format!(
            "SELECT count(*) FROM (SELECT 1 FROM {} LIMIT {})",
            table.sql(),
            ROWS_COUNTED + 1
        );
        let rows: u64 = conn.value("count rows", &sql, [])?;
        let shown = match rows {
            1 => "1 row".to_owned(),
            rows if rows > ROWS_COUNTED => format!("over {} rows", units::count(ROWS_COUNTED)),
            rows => format!("{} rows", units::count(rows)),
        };
        let columns: Vec<String> = table.columns.iter().map(|c| c.name.to_string()).collect();
        text += &lines("  ", &format!("{name} ({shown}): {}", list(columns.iter().cloned())));
        listed.push(json!({ "name": name, "columns": columns, "rows": rows }));
        // The largest table is the most interesting one. Adds and removes belong to a set.
        let is_larger = example.as_ref().is_none_or(|(most, _)| rows > *most);
        if is_larger
            && table.column("dot").is_none()
            && let Some(column) = example_of(conn, &table, kind)?
        {
            example = Some((rows, format!("{name}.{column}")));
        }
    }
    let (say, none, flag) = match kind {
        Kind::Column => {
            ("to fill, existing or new", "can be filled: that needs a table with a primary key", "")
        }
        Kind::Set => (
            "that holds lists",
            "holds lists; a set is made from a column with values such as '[\"a\",\"b\"]' or 'a,b': name it \
             as TABLE.COLUMN",
            " --kind set",
        ),
        Kind::Index => ("to index", "can be indexed", " --kind index"),
    };
    let Some((_, target)) = example else {
        return Err(Failure::refused(format!("no column here {none}")));
    };
    let next = dotfill("init", &target, &context.db) + flag;
    let told = format!("{text}\nName the column {say}. For example:\n  {next}\n");
    let about = json!({ "tables": listed, "next": [next] });
    context.tell(&Ending::none(Outcome::Done, None), &about, || told)
}

/// A column of `table` that the command could be about.
fn example_of(conn: &Connection, table: &Table, kind: Kind) -> Result<Option<String>, Failure> {
    let mut others = table.columns.iter().filter(|c| c.key_position == 0 && !c.generated);
    Ok(match kind {
        // Only an index can do without a key.
        Kind::Column | Kind::Set if Table::read(conn, &table.name).is_err() => None,
        Kind::Column => {
            let text = others.find(|c| Affinity::of(&c.type_name, table.strict) == Affinity::Text);
            Some(text.map_or_else(|| "note".to_owned(), |column| format!("{}_lower", column.name)))
        }
        Kind::Index => others.next().map(|column| column.name.to_string()),
        Kind::Set => {
            for column in others {
                if draft::format_of(conn, table, &column.name)?.is_some() {
                    return Ok(Some(column.name.to_string()));
                }
            }
            None
        }
    })
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::migration::MigrationId;

    #[test]
    fn the_schema_decides_where_a_table_ends() {
        let tables = ["users", "Order Details", "a.b", "a"].map(SqlName::from);
        for (argument, table, column) in [
            ("users", "users", None),
            ("USERS.Email", "users", Some("Email")),
            ("users.", "users", None),
            ("Order Details.Unit Price", "Order Details", Some("Unit Price")),
            ("\"order details\".[a b]", "Order Details", Some("a b")),
            ("a.b", "a.b", None),
            ("a.b.c", "a.b", Some("c")),
            ("a.c.d", "a", Some("c.d")),
        ] {
            let want = Some((table.to_owned(), column.map(str::to_owned)));
            assert_eq!(split(argument, &tables), want, "{argument}");
        }
        assert_eq!(split("user.email", &tables), None);
    }

    #[test]
    fn every_name_has_an_id() {
        let long = "x".repeat(300);
        for (table, column, kind, want) in [
            ("users", "email", Kind::Column, "users-email"),
            ("Order Details", "Price (EUR)", Kind::Index, "order-details-price-eur-index"),
            ("\u{8868}", "\u{5217}", Kind::Set, "migration-set"),
        ] {
            assert_eq!(id(table, column, kind), want);
        }
        assert!(MigrationId::new(&id(&long, "c", Kind::Index)).is_ok());
    }
}
