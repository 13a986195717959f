//! An FTS5 table that the file creates: its stand-in, the definition of its copy, and its commands.

use super::scope::unquoted;
use crate::db::quote::{ident, list};
use crate::migration::script::tokens::Tokens;

#[derive(Clone, Debug)]
pub(crate) struct Search {
    columns: Vec<String>,
    /// The table that has its content, and that table's key.
    content: Option<(String, String)>,
    /// Whether it stores its content. If not, only the rowid ties an entry to a row of the application.
    pub has_content: bool,
    /// Its arguments, without those that say where the content is.
    arguments: Vec<String>,
}

/// What an `INSERT` into the column with the table's own name does.
pub(super) enum Command {
    /// The same as these statements on the stand-in.
    Rows(Vec<String>),
    /// It sets an option.
    Configure,
}

impl Search {
    /// Reads a `CREATE VIRTUAL TABLE`. `None` if it is not FTS5, or its index has a format that depends on its content.
    pub fn read(sql: &str) -> Option<Self> {
        let tokens = Tokens::new(sql).ok()?;
        let module = tokens.find(tokens.all(), "using")? + 1;
        if !tokens.name(module).eq_ignore_ascii_case("fts5") {
            return None;
        }
        let (mut columns, mut arguments) = (Vec::new(), Vec::new());
        let (mut content, mut key) = (None, "rowid".to_owned());
        let mut has_content = true;
        for item in tokens.items(tokens.inside(module + 1)) {
            let (name, value) = (tokens.name(item.start), tokens.name(item.start + 2));
            let option = tokens.is(item.start + 1, "=").then(|| name.to_ascii_lowercase());
            match option.as_deref() {
                Some("content") => {
                    (content, has_content) = (Some(value).filter(|table| !table.is_empty()), false);
                }
                Some("content_rowid") => key = value,
                Some("tokenize" | "prefix" | "detail" | "columnsize" | "tokendata") | None => {
                    columns.extend(option.is_none().then_some(name));
                    arguments.push(tokens.text(item).to_owned());
                }
                Some(_) => return None,
            }
        }
        Some(Self { columns, content: content.map(|table| (table, key)), has_content, arguments })
    }

    fn column_list(&self) -> String {
        list(self.columns.iter().map(|name| ident(name)))
    }

    /// An ordinary table with its columns.
    pub fn stand_in(&self, name: &str) -> String {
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

    /// An ordinary table with its columns that stores rows as the content of [`Self::copy`] does.
    pub fn content(&self, name: &str) -> String {
        format!("CREATE TABLE {name} (_dotfill_id INTEGER PRIMARY KEY, {})", self.column_list())
    }

    /// Reads `INSERT INTO name (name, ..) VALUES ('command', ..)`.
    pub(super) fn command(&self, name: &str, sql: &str) -> Option<Command> {
        let tokens = Tokens::new(sql).ok()?;
        let (_, open) = tokens.qualified_name(tokens.find(tokens.all(), "into")? + 1);
        let values = tokens.close(open) + 1;
        if !tokens.name(open + 1).eq_ignore_ascii_case(name) || !tokens.is(values, "values") {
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
                ("delete-all", _) => Command::Rows(vec![clear]),
                ("rebuild" | "optimize" | "merge" | "integrity-check" | "flush", _) => {
                    Command::Rows(Vec::new())
                }
                (
                    "rank" | "automerge" | "crisismerge" | "usermerge" | "deletemerge" | "pgsz"
                    | "secure-delete",
                    _,
                ) => Command::Configure,
                _ => return None,
            },
        )
    }
}
