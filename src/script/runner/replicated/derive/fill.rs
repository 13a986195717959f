//! What the statements of a file do to one column, as one expression over its row.

use rusqlite::Connection;

use super::super::sources::why_followed;
use super::condition::{Cell, Emptiness};
use super::refuse;
use crate::analyse::Refusal;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::quote::{ident, text};
use crate::db::sql_tokens::{as_token, tokens};
use crate::db::{Affinity, Column, Datum, DbError, Sql, Table, default_value, expr};
use crate::job::state::ChangeRow;
use crate::migration::script::directive::KEEP_DEFAULTS;
use crate::migration::script::{ParsedSql, Statement};
use crate::migration::translated::{TranslatedChange, are_safe_constraints};
use crate::text::name::SqlName;

pub(super) const UNSAFE_CONSTRAINTS: &str = "a derived column can only have a type, a literal \
    DEFAULT, NOT NULL with that default, and one of SQLite's collations";

/// The words that end the type in a column's definition.
const CONSTRAINTS: &str =
    "constraint primary not null unique check default collate references generated as";

/// One column that a file adds or fills.
pub(super) struct Fill<'f> {
    /// The last statement about it.
    pub statement: &'f Statement,
    table: SqlName,
    column: Column,
    affinity: Affinity,
    /// Its default, unless that is NULL.
    default: Option<Datum>,
    /// Its constraints, if the file adds it.
    constraints: Option<String>,
    /// Its value, and the condition without which it keeps its default.
    value: Option<(String, Option<String>)>,
    /// The empty cells that the first `UPDATE` asks for.
    emptiness: Option<Emptiness>,
    sources: Vec<SqlName>,
    /// The column outside the key that an `UPDATE` assigns to it as it is.
    copied: Option<String>,
}

impl<'f> Fill<'f> {
    pub fn of_existing_column(table: &Table, column: Column, statement: &'f Statement) -> Self {
        let affinity = Affinity::of(&column.type_name, table.strict);
        let default = default_value(affinity, column.default.as_deref());
        Self {
            statement,
            table: table.name.clone(),
            column,
            affinity,
            default: default.filter(|value| *value != Datum::Null),
            constraints: None,
            value: None,
            emptiness: None,
            sources: Vec::new(),
            copied: None,
        }
    }

    pub fn of_new_column(
        table: &Table,
        column: Column,
        statement: &'f Statement,
    ) -> Result<Self, Refusal> {
        let definition = ParsedSql::new(statement.added_column().unwrap_or_default());
        let (tokens, end) = (definition.tokens(), definition.tokens().all().end);
        let constraints = tokens.text(tokens.find(1..end, CONSTRAINTS).unwrap_or(end)..end);
        if !are_safe_constraints(constraints) {
            return refuse(UNSAFE_CONSTRAINTS);
        }

        let constraints = Some(constraints.to_owned());
        Ok(Self { constraints, ..Self::of_existing_column(table, column, statement) })
    }

    pub fn is_of(&self, table: &str, column: &str) -> bool {
        self.table == table && self.column.name == column
    }

    pub fn reads(&self, table: &str, column: &str) -> bool {
        self.table.as_str() == table && self.sources.iter().any(|name| name == column)
    }

    pub fn has_value(&self) -> bool {
        self.value.is_some()
    }

    pub fn is_added(&self) -> bool {
        self.constraints.is_some()
    }

    pub fn is_replicated(&self, conn: &Connection) -> Result<bool, DbError> {
        CrTable::exists(conn, &self.table)
    }

    /// Its name and that of its source, if it is a bare copy of that.
    pub fn copied(&self) -> Option<(&str, &str)> {
        Some((&self.column.name, self.copied.as_deref()?))
    }

    /// Refuses to fill a column that the open column of another migration than `id` follows.
    pub fn check_is_no_source(&self, conn: &Connection, id: &str) -> Result<(), Refusal> {
        if !self.has_value() {
            return Ok(());
        }
        let changes = ChangeRow::all_columns(conn)?;
        why_followed(conn, &changes, id, (&self.table, &self.column.name))?.map_or(Ok(()), refuse)
    }

    /// Refuses a default of which nothing says whether it stands for a missing value.
    pub fn check_default_is_explained(&self) -> Result<(), Refusal> {
        let is_open = self.emptiness.is_none() && !self.sources.is_empty();
        let Some(default) = self.default.as_ref().filter(|_| is_open) else { return Ok(()) };
        if self.filled_cells().default {
            return Ok(());
        }
        let name = ident(&self.column.name);
        refuse(format!(
            "a row that an old client inserts gets {name} = {default}, which a new client may also \
             mean; to fill such rows, add `{name} = {default}` to the first WHERE clause; to leave \
             them as they are, begin the file with `{KEEP_DEFAULTS}`"
        ))
    }

    fn cell(&self) -> Cell<'_> {
        Cell { name: &self.column.name, affinity: self.affinity, default: self.default.as_ref() }
    }

    /// `condition` without its test that this column is empty, if the file has added the column
    /// and not yet written it. `None` if nothing is left.
    pub fn without_true_test(&self, table: &Table, condition: String) -> Option<String> {
        let is_empty = self.table == table.name && self.constraints.is_some() && !self.has_value();
        match self.cell().split(&condition) {
            (Some(test), rest) if is_empty && (test.default || self.default.is_none()) => rest,
            _ => Some(condition),
        }
    }

    /// Adds `SET column = value WHERE condition`.
    pub fn assign(
        &mut self,
        table: &Table,
        (value, condition): (&str, Option<&str>),
        statement: &'f Statement,
    ) -> Result<(), Refusal> {
        let name = self.column.name.as_str();
        let (emptiness, filter) = condition.map_or((None, None), |sql| self.cell().split(sql));

        for sql in std::iter::once(value).chain(filter.as_deref()) {
            let judged = expr::judge(table, name, sql);
            let sources = judged.map_err(|why| Refusal(why.to_string()))?.sources;
            self.sources
                .extend(table.with_bases(&sources).into_iter().chain(sources).map(SqlName::from));
        }
        self.check_emptiness(emptiness)?;
        let mut words = tokens(value);
        words.retain(|(word, _)| word != "(" && word != ")");
        let is_copied = |column: &&Column| {
            column.key_position == 0
                && matches!(&words[..], [(word, _)] if *word == as_token(&column.name))
        };
        if let Some(source) = table.columns.iter().find(is_copied) {
            self.copied = Some(source.name.to_string());
        }

        self.value = Some(match self.expression() {
            None => {
                self.emptiness = emptiness;
                (value.to_owned(), filter)
            }
            // Neither affinity nor collation decides whether a value is NULL.
            Some(earlier) if emptiness.is_some() => {
                let later = conditional(value, filter.as_deref(), "NULL");
                (format!("coalesce({earlier}, {later})"), None)
            }
            Some(earlier) => (conditional(value, filter.as_deref(), &earlier), None),
        });
        self.statement = statement;
        Ok(())
    }

    /// Refuses a statement that asks for other cells than those that a derived column fills.
    fn check_emptiness(&self, emptiness: Option<Emptiness>) -> Result<(), Refusal> {
        let (name, is_new) = (ident(&self.column.name), self.constraints.is_some());
        let is_empty = match &self.default {
            Some(default) => format!("{name} = {default}"),
            None => format!("{name} IS NULL"),
        };

        match emptiness {
            None if !is_new => refuse(format!(
                "it overwrites the values that {name} has; to fill only its empty cells, add \
                 WHERE {is_empty}"
            )),
            Some(asked)
                if self.has_value() && (asked.default || !is_new && self.default.is_some()) =>
            {
                refuse(format!("it reads what the file has written to {name}; use one CASE"))
            }
            Some(asked) if !self.has_value() && self.default.is_some() && !asked.default => {
                refuse(format!("a cell that nobody has written is not NULL, but has {is_empty}"))
            }
            _ => Ok(()),
        }
    }

    fn expression(&self) -> Option<String> {
        let (value, filter) = self.value.as_ref()?;
        let default = self.default.as_ref().unwrap_or(&Datum::Null).to_string();
        Some(conditional(value, filter.as_deref(), &default))
    }

    /// Which cells of inserted rows are filled. Nothing tells an omitted column from an explicit
    /// default, so only NULL and the empty text count as missing, unless the statement asks for
    /// more. A constant marks the rows that exist, and no later ones.
    fn filled_cells(&self) -> Emptiness {
        self.emptiness.unwrap_or_else(|| match &self.default {
            _ if self.sources.is_empty() => Emptiness::default(),
            None => Emptiness { null: true, default: false },
            Some(default) => Emptiness { null: false, default: default.to_string() == "''" },
        })
    }

    /// Refuses a column that exists, if deriving would treat its cells otherwise than the file.
    pub fn check_cells(&self, conn: &Connection) -> Result<(), Refusal> {
        let (table, name) = (Table::read(conn, &self.table)?, ident(&self.column.name));
        let Some(column) = table.column(&self.column.name).filter(|_| self.has_value()) else {
            return Ok(());
        };
        let Some(cr) = CrTable::find(conn, &table)? else {
            let fills_nothing = self.filled_cells() == Emptiness::default();
            return if fills_nothing { refuse(format!("column {name} exists")) } else { Ok(()) };
        };

        // A row that another replica has deleted and inserted again keeps its former value here, at
        // version 0 and with its record. That value was not derived.
        let clock = &cr.clock;
        let sql = format!(
            "SELECT 1 FROM {} WHERE {name} NOT NULL AND {name} COLLATE BINARY IS NOT ?1 \
             AND NOT EXISTS (SELECT 1 FROM {clock} WHERE key = {} AND col_name = {} \
             AND (col_version > 0 OR site_id > 0 OR db_version > 0 AND EXISTS (SELECT 1 \
             FROM {clock} AS life WHERE life.key = {clock}.key AND life.col_name = '-1' \
             AND life.col_version > 1)))",
            table.sql(),
            cr.key_of_row(&table),
            text(&column.name)
        );
        if self.emptiness.is_some() && conn.has("look for derived values", &sql, [&self.default])? {
            return refuse(format!("it would replace values of {name} that were derived earlier"));
        }
        Ok(())
    }

    pub fn to_change(&self, skips_errors: bool) -> TranslatedChange {
        let mut keys: Vec<(_, toml::Value)> = vec![
            ("kind", "column".into()),
            ("table", self.table.as_str().into()),
            ("column", self.column.name.as_str().into()),
            ("type", self.column.type_name.as_str().into()),
            ("strategy", if self.has_value() { "derive" } else { "default" }.into()),
        ];
        let constraints = self.constraints.as_deref().filter(|sql| !sql.is_empty());
        keys.extend(constraints.map(|sql| ("constraints", sql.into())));

        match &self.value {
            // Beside a default, `where` would keep a NULL that was derived from an earlier source.
            Some((value, Some(filter))) if self.default.is_none() => {
                keys.extend([("value", value.as_str().into()), ("where", filter.as_str().into())]);
            }
            _ => keys.extend(self.expression().map(|sql| ("value", sql.into()))),
        }

        let filled = self.filled_cells();
        keys.push(("fill_null", filled.null.into()));
        keys.extend(self.default.as_ref().map(|_| ("fill_default", filled.default.into())));
        keys.extend(skips_errors.then(|| ("on_error", "skip".into())));
        TranslatedChange { line: self.statement.line, keys }
    }
}

fn conditional(value: &str, filter: Option<&str>, otherwise: &str) -> String {
    match filter {
        Some(filter) => format!("CASE WHEN ({filter}) THEN ({value}) ELSE ({otherwise}) END"),
        None => value.to_owned(),
    }
}
