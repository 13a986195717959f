//! An FTS5 table that the file creates: its stand-in, the definition of its copy, and its commands.

use std::collections::BTreeMap;

use rusqlite::Connection;

use super::super::syntax::unquoted;
use crate::db::keys::parameters;
use crate::db::quote::{ident, list};
use crate::db::{self, DbError, Sql, Table};
use crate::migration::script::ParsedSql;
use crate::text::table::{CreateVirtualTable, ModuleArgument};
use crate::text::tokens::Tokens;

/// The options that decide what an index stores. Its copy needs them from the beginning.
const STORAGE_OPTIONS: [&str; 2] = ["pgsz", "secure-delete"];

/// The options for queries and for later writes. The switch sets them on the table itself.
const OTHER_OPTIONS: [&str; 7] =
    ["rank", "automerge", "crisismerge", "usermerge", "deletemerge", "hashsize", "insttoken"];

#[derive(Clone, Debug)]
pub struct Search {
    pub(super) columns: Vec<String>,
    /// The table that has its content, and that table's key.
    pub(super) content: Option<(String, String)>,
    /// Whether it stores its content. If not, only the rowid ties an entry to a row of the application.
    pub has_content: bool,
    /// False with `detail = none`.
    pub has_positions: bool,
    /// Its table, if it exists, and slices [refill](super::refill) it in place of its triggers.
    pub mirror: Option<Box<Mirror>>,
    /// Its arguments, without those that say where the content is.
    arguments: Vec<String>,
    /// The values that the file leaves for [`STORAGE_OPTIONS`].
    pub options: BTreeMap<String, i64>,
}

/// The table whose rows the triggers of an existing index keep there, as it is before the file.
#[derive(Clone, Debug)]
pub struct Mirror {
    pub table: Table,
    /// The columns that an entry reads.
    pub columns: Vec<String>,
    /// The query for the entry of the row `?1`, as the parameters of [`Search::insert`].
    pub select_entry: String,
    /// A query that has a row if the index stores what its triggers give for the rowid `?1`. It is `None` if the index stores
    /// only terms.
    pub is_entry_current: Option<String>,
}

/// What an `INSERT` into the column with the table's own name does.
pub(super) enum Command {
    /// The same as these statements on the stand-in.
    Rows(Vec<String>),
    /// It sets options, of which these are [`STORAGE_OPTIONS`].
    Configure(Vec<(String, i64)>),
}

impl Search {
    /// Reads a `CREATE VIRTUAL TABLE`. `None` if it is not FTS5, or its index has a format that depends on its content.
    pub(crate) fn read(sql: &ParsedSql) -> Option<Self> {
        let table = CreateVirtualTable::parse(sql).filter(|table| table.module == "fts5")?;
        let (mut columns, mut arguments) = (Vec::new(), Vec::new());
        let (mut content, mut key) = (None, "rowid".to_owned());
        let (mut has_content, mut has_positions) = (true, true);
        for ModuleArgument { text, name, value } in table.arguments {
            let option = value.is_some().then(|| name.to_ascii_lowercase());
            let value = value.unwrap_or_default();
            match option.as_deref() {
                Some("content") => {
                    (content, has_content) = (Some(value).filter(|table| !table.is_empty()), false);
                }
                Some("content_rowid") => key = value,
                Some("tokenize" | "prefix" | "detail" | "columnsize" | "tokendata") | None => {
                    if option.as_deref() == Some("detail") {
                        // FTS5 accepts any beginning of the value.
                        has_positions = !"none".starts_with(&value.to_ascii_lowercase());
                    }
                    columns.extend(option.is_none().then_some(name));
                    arguments.push(text.to_owned());
                }
                Some(_) => return None,
            }
        }
        let content = content.map(|table| (table, key));
        Some(Self {
            columns,
            content,
            has_content,
            has_positions,
            mirror: None,
            arguments,
            options: BTreeMap::new(),
        })
    }

    /// Takes the options that the existing table `name` has.
    pub(super) fn read_options(&mut self, live: &Connection, name: &str) -> Result<(), DbError> {
        let Some([_, config, _]) = db::relation(live, &format!("{name}_config"))? else {
            return Ok(());
        };
        let sql = format!(
            "SELECT CAST(v AS INTEGER) FROM main.{} WHERE k = ?1 COLLATE NOCASE",
            ident(&config)
        );
        for option in STORAGE_OPTIONS {
            let value =
                live.first("read the options of a search index", &sql, [option], |row| row.get(0))?;
            self.options.extend(value.map(|value| (option.to_owned(), value)));
        }
        Ok(())
    }

    /// The statements that give the FTS5 table `name` its options.
    pub fn configure(&self, name: &str) -> String {
        let set = |(option, value)| {
            format!("INSERT INTO {name} ({name}, rank) VALUES ('{option}', {value});")
        };
        self.options.iter().map(set).collect::<Vec<_>>().concat()
    }

    fn column_list(&self) -> String {
        list(self.columns.iter().map(|name| ident(name)))
    }

    /// An ordinary table with its columns.
    pub(crate) fn stand_in(&self, name: &str) -> String {
        format!("CREATE TABLE {} ({})", ident(name), self.column_list())
    }

    /// A table with the same index that also stores the content, so that a row can be deleted by its rowid alone.
    pub fn copy(&self, name: &str) -> String {
        format!("CREATE VIRTUAL TABLE {} USING fts5({})", ident(name), self.arguments.join(", "))
    }

    /// A table with the same index and no content.
    pub fn index(&self, name: &str) -> String {
        format!(
            "CREATE VIRTUAL TABLE {name} USING fts5({}, content = '')",
            self.arguments.join(", ")
        )
    }

    /// The statement that adds an entry to the table `name`. It takes the rowid, and the value of each column.
    pub fn insert(&self, name: &str) -> String {
        let values = parameters(1 + self.columns.len());
        format!("INSERT INTO {name} (rowid, {}) VALUES ({values})", self.column_list())
    }

    /// An ordinary table with its columns that stores rows as the content of [`Self::copy`] does.
    pub fn content(&self, name: &str) -> String {
        format!("CREATE TABLE {name} (_dotfill_id INTEGER PRIMARY KEY, {})", self.column_list())
    }

    /// Reads `INSERT INTO name (name, ..) VALUES ('command', ..)`.
    pub(super) fn command(&self, name: &str, sql: &ParsedSql) -> Option<Command> {
        let tokens = sql.tokens();
        let (_, open) = tokens.qualified_name(tokens.find(tokens.all(), "into")? + 1);
        let values = tokens.close(open) + 1;
        if tokens.name(open + 1) != name || !tokens.is(values, "values") {
            return None;
        }
        let rows = tokens.items(values + 1..tokens.all().end);
        if let Some(options) = options_set_by(&tokens, &rows) {
            return Some(Command::Configure(options));
        }
        if rows.len() > 1 {
            return None;
        }
        let (table, columns) = (ident(name), self.column_list());
        let clear = format!("DELETE FROM {table}");
        Some(
            match (unquoted(tokens.word(values + 2)).to_ascii_lowercase().as_str(), &self.content) {
                ("rebuild", Some((content, key))) => {
                    let (content, key) = (ident(content), ident(key));
                    let fill = format!(
                        "INSERT INTO {table} (rowid, {columns}) SELECT {key}, {columns} FROM {content}"
                    );
                    Command::Rows(vec![clear, fill])
                }
                // The copy is built in one segment. Without a statement, the switch would optimise the former index.
                ("optimize", _) if self.mirror.is_some() => {
                    Command::Rows(vec![format!("{clear} WHERE 0")])
                }
                ("delete-all", _) => Command::Rows(vec![clear]),
                ("rebuild" | "optimize" | "merge" | "integrity-check" | "flush", _) => {
                    Command::Rows(Vec::new())
                }
                _ => return None,
            },
        )
    }
}

/// The values that the `rows` of a `VALUES` clause give to [`STORAGE_OPTIONS`]. `None` unless each row sets an option, and
/// those values are plain numbers.
fn options_set_by(
    tokens: &Tokens<'_>,
    rows: &[std::ops::Range<usize>],
) -> Option<Vec<(String, i64)>> {
    let mut options = Vec::new();
    for row in rows {
        let option = unquoted(tokens.word(row.start + 1)).to_ascii_lowercase();
        if STORAGE_OPTIONS.contains(&option.as_str()) && tokens.is(row.start + 4, ")") {
            let value = match unquoted(tokens.word(row.start + 3)).to_ascii_lowercase().as_str() {
                "true" => 1,
                "false" => 0,
                number => number.parse().ok()?,
            };
            options.push((option, value));
        } else if !OTHER_OPTIONS.contains(&option.as_str()) {
            return None;
        }
    }
    Some(options)
}
