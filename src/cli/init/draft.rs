//! The text of a new migration file, for each kind of change.

use std::path::Path;

use rusqlite::Connection;

use super::guess::{ROWS_SEEN, guesses, name};
use crate::api::inspect::doctor::shell::dotfill;
use crate::cli::Failure;
use crate::cli::output::{WIDTH, wrap_at};
use crate::db::crdt::crsqlite::CrTable;
use crate::db::crdt::environment;
use crate::db::quote::{ident, list, shown};
use crate::db::{Datum, DbError, Doing, Table};
use crate::derived::kind::column::default_of;
use crate::derived::plan::{Plan, PlanOptions, plan};
use crate::job::error::{Result, RunError};
use crate::migration::{Migration, SetFormat};

/// A migration file that is to be written.
pub(super) struct Draft {
    /// The text below the heading.
    pub body: String,
    /// What the migration does: the sentence after its subject.
    pub does: String,
    /// What to know before the next commands.
    pub notes: Vec<String>,
    /// More flags that `run` needs.
    pub flags: &'static str,
}

/// A column to change, and where.
pub(super) struct Subject<'a> {
    pub conn: &'a Connection,
    pub db: &'a Path,
    /// The table, as the schema spells it.
    pub table: &'a str,
    /// The column, as it was typed.
    pub column: &'a str,
    /// The migration's id.
    pub id: &'a str,
}

impl Subject<'_> {
    /// Fills a column with the first guess that the rows of a sample take.
    pub fn column(&self) -> Result<Draft, Failure> {
        let table = Table::read(self.conn, self.table)?;
        let existing = table.column(self.column);
        let column = existing.map_or(self.column, |column| &column.name);
        let default = existing.and_then(|column| default_of(&table, &column.name));
        let kept = match &default {
            Some(default) if *default != Datum::Text(Vec::new()) => {
                self.has_other_values(&table, column, default)?
            }
            _ => false,
        };
        let sources = table.columns.iter().filter(|other| other.name.as_str() != column);
        let edit = comment(&format!(
            "EDIT this line: an SQL expression over the columns of the same row. Available: {}",
            list(sources.map(|column| name(&column.name)))
        ));
        let strategy = match CrTable::find(self.conn, &table)? {
            None => String::new(),
            Some(_) => {
                comment(
                    "This table is replicated. Each replica computes the values from its own rows, and \
                     nothing is sent: run this migration on every replica.",
                ) + "strategy = \"derive\"\n"
            }
        };
        let body = |type_name: &str, value: &str| {
            let mut body = self.head("column", "fill a column", &table);
            let (column_is, type_is) = match existing {
                None => ("new: `run` adds it to the table", "TEXT, INTEGER, REAL or BLOB"),
                Some(_) => ("in the table already", "as the table declares it"),
            };
            body += &key("column", &string(column), column_is);
            body += &key("type", &string(type_name), type_is);
            if let Some(default) = default.as_ref().filter(|_| kept) {
                let about =
                    format!("rows that hold the default {default} keep it; true: fill them too");
                body += &key("fill_default", "false", &about);
            }
            body + &format!("\n{edit}value = {}\n{strategy}", string(value))
        };
        let mut best = None;
        for (type_name, value) in guesses(self.conn, &table, self.column)? {
            let body = body(&type_name, &value);
            let change = self.plan(&body).map(|plan| plan.changes.into_iter().next());
            let fits = matches!(&change, Ok(Some(change)) if change.row_error.is_none());
            if fits || best.is_none() {
                best = Some((value, body, change));
            }
            if fits {
                break;
            }
        }
        let (value, body, change) = match best {
            Some((value, body, Ok(Some(change)))) => (value, body, change),
            Some((_, _, Err(error))) => return Err(refusal(error)),
            _ => return Err(Failure::refused("nothing could be filled")),
        };
        let (in_table, column) = (table.sql(), ident(column));
        let does = match (existing, default.filter(|_| !kept)) {
            (None, _) => format!("adds the column {column} to the table {in_table}."),
            (Some(_), default) => {
                let or = default.map(|default| format!(" or the default {default}"));
                format!(
                    "fills the column {column} of the table {in_table}, in rows where it is \
                     NULL{}. Other rows keep their values.",
                    or.unwrap_or_default()
                )
            }
        };
        let note = if let Some(error) = &change.row_error {
            Some(format!("The table rejects this value: {error}. Choose another one."))
        } else if existing.is_some() && change.cells.to_fill.about == 0 {
            Some("No such row was found: there is nothing to fill now.".to_owned())
        } else if value == "NULL" {
            Some("NULL leaves the column empty: write another value to fill it.".to_owned())
        } else {
            None
        };
        Ok(Draft { body, does, notes: note.into_iter().collect(), flags: "" })
    }

    /// True if rows hold other values than the default: it is one of them, and not the mark of an empty cell.
    fn has_other_values(
        &self,
        table: &Table,
        column: &str,
        default: &Datum,
    ) -> Result<bool, DbError> {
        let sql = format!(
            "SELECT EXISTS (SELECT 1 FROM (SELECT {} AS c FROM {} LIMIT {ROWS_SEEN}) WHERE c != {default})",
            ident(column),
            table.sql()
        );
        self.conn.query_row(&sql, [], |row| row.get(0)).doing("look at the values")
    }

    /// Turns the lists in a column into sets.
    pub fn set(&self) -> Result<Draft, Failure> {
        let table = Table::read(self.conn, self.table)?;
        let column = self.column_of(&table)?;
        let format = format_of(self.conn, &table, column)?.unwrap_or(SetFormat::Json);
        let made = |ending: &str| string(&format!("{}_{column}_{ending}", table.name));
        let mut body = [
            self.head("or_set", "convert a list into a set that supports removal", &table),
            key("source", &string(column), "the column that holds the lists"),
            key("adds", &made("adds"), "new table: each row adds an element to a set"),
            key("removes", &made("removes"), "new table: each row cancels one of the adds"),
            key("view", &made("visible"), "new view: the current elements of each set"),
            "\n".to_owned(),
            comment(
                "EDIT this line if it is wrong: the format of the lists. json: [\"a\",\"b\"]; \
                 csv: a,b; lines: one element on each line.",
            ),
            format!("format = {}\n", string(format.as_str())),
        ]
        .concat();
        let plan = self.plan(&body).map_err(refusal)?;
        let mut notes = Vec::new();
        let flaw = plan.changes.iter().find_map(|c| c.set.as_ref()?.flawed_example.clone());
        if let Some(flaw) = flaw {
            let about = "ignore malformed elements; fail: stop at the first";
            body += &key("malformed", &string("skip"), about);
            notes.push(format!("Some rows are malformed, and will be skipped: {flaw}."));
        }
        let mut flags = "";
        if plan.changes.iter().any(|change| change.replicated) {
            if environment(self.conn)?.corrosion {
                let schema = dotfill("schema", &format!("{}.toml", self.id), self.db);
                notes.push(format!(
                    "Corrosion must know the two new tables first: `{schema}` prints them for \
                     the schema files."
                ));
            } else {
                flags = " --crsqlite PATH";
                notes.push(
                    "cr-sqlite must replicate the two new tables: replace PATH with the path of \
                     its extension."
                        .to_owned(),
                );
            }
        }
        let does = format!(
            "turns the lists in the column {} of the table {} into sets that support removal. \
             The column is not changed.",
            ident(column),
            table.sql()
        );
        Ok(Draft { body, does, notes, flags })
    }

    /// Builds an index of one column.
    pub fn index(&self) -> Result<Draft, Failure> {
        let table = Table::read_to_index(self.conn, self.table)?;
        let column = self.column_of(&table)?;
        let others = list(table.columns.iter().map(|column| ident(&column.name)));
        let body = [
            self.head("index", "build an index", &table),
            key("name", &string(&self.id.replace('-', "_")), "the name of the index"),
            key("unique", "false", "true: reject duplicate values"),
            "\n".to_owned(),
            comment(&format!("EDIT this line: the columns, in index order. Available: {others}")),
            format!("columns = [{}]\n", string(column)),
        ]
        .concat();
        self.plan(&body).map_err(refusal)?;
        let does = format!(
            "builds an index of the column {} of the table {}.",
            ident(column),
            table.sql()
        );
        Ok(Draft { body, does, notes: Vec::new(), flags: "" })
    }

    /// The first lines of every file.
    fn head(&self, kind: &str, about: &str, table: &Table) -> String {
        [
            key("id", &string(self.id), "the name of this migration"),
            "\n[[change]]\n".to_owned(),
            key("kind", &string(kind), about),
            key("table", &string(&table.name), "in this table"),
        ]
        .concat()
    }

    /// The column as `table` spells it, which has to have it.
    fn column_of<'t>(&self, table: &'t Table) -> Result<&'t str, Failure> {
        table.column(self.column).map(|column| column.name.as_str()).ok_or_else(|| {
            Failure::refused(format!(
                "table {} has no column {}; there are {}",
                table.sql(),
                ident(self.column),
                list(table.columns.iter().map(|column| column.name.to_string()))
            ))
        })
    }

    /// What `plan` says of a file with `body`.
    fn plan(&self, body: &str) -> Result<Plan> {
        let migration = Migration::parse(body, Path::new(&format!("{}.toml", self.id)))?;
        plan(self.db, &migration, &PlanOptions::default())
    }
}

/// Why nothing is written, without the line of a file that is not there.
fn refusal(error: RunError) -> Failure {
    match error {
        RunError::Unfit { problem, remedy, .. } => Failure::refused(format!("{problem}; {remedy}")),
        other => other.into(),
    }
}

/// How a column writes lists; `None` if most of its first values are none.
pub(super) fn format_of(
    conn: &Connection,
    table: &Table,
    column: &str,
) -> Result<Option<SetFormat>, DbError> {
    let sql = format!(
        "SELECT avg(CASE WHEN json_valid(c) THEN json_type(c) = 'array' ELSE 0 END), \
                avg(instr(c, char(10)) > 0), avg(c GLOB '*[^ ],[^ ]*') \
         FROM (SELECT {0} AS c FROM {1} WHERE {0} != '' LIMIT 1000)",
        ident(column),
        table.sql()
    );
    let shares: [Option<f64>; 3] = conn
        .query_row(&sql, [], |row| Ok([row.get(0)?, row.get(1)?, row.get(2)?]))
        .doing("look for lists")?;
    let formats = shares.iter().zip([SetFormat::Json, SetFormat::Lines, SetFormat::Csv]);
    let mut most = formats.filter(|(share, _)| share.is_some_and(|share| share > 0.5));
    Ok(most.next().map(|(_, format)| format))
}

/// `text` as a TOML value.
fn string(text: &str) -> String {
    toml::Value::String(text.to_owned()).to_string()
}

/// `text` as comment lines.
pub(super) fn comment(text: &str) -> String {
    lines("# ", text)
}

/// `text` as lines that each begin with `indent`.
pub(super) fn lines(indent: &str, text: &str) -> String {
    wrap_at(WIDTH, indent, &shown(text))
}

/// `KEY = VALUE`, and what to know of it.
fn key(key: &str, value: &str, about: &str) -> String {
    format!("{:<26} # {}\n", format!("{key} = {value}"), shown(about))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_quoted_if_sql_needs_it() {
        for (column, want) in [
            ("app", "app"),
            ("Unit Price", "\"Unit Price\""),
            ("order", "\"order\""),
            ("null", "\"null\""),
            ("current_date", "\"current_date\""),
            ("7", "\"7\""),
            ("", "\"\""),
            ("a\"b", "\"a\"\"b\""),
        ] {
            assert_eq!(name(column), want);
        }
    }

    #[test]
    fn a_comment_stays_one() {
        assert_eq!(comment("a\nid = \"b\""), "# a\\u000aid = \"b\"\n");
    }

    #[test]
    fn every_text_is_a_toml_value() {
        for text in ["'o-' || app", "\"a b\"", "\"a b\" || 'x'", "a\nb\\"] {
            let read: toml::Table = format!("v = {}", string(text)).parse().expect("TOML");
            assert_eq!(read["v"].as_str(), Some(text));
        }
    }
}
