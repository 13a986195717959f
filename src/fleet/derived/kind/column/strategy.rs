//! Which strategy a change gets, and why: the file's choice where it can be had, else the cheapest.

use crate::db::crdt::crsqlite::CANNOT_PUBLISH;
use crate::db::crdt::{Environment, Layout};
use crate::db::expr::{NEVER_FAIL, SCHEMA_TEXT_MAX};
use crate::db::quote::ident;
use crate::db::{Affinity, Datum, Table, default_value};
use crate::derived::kind::resolve::At;
use crate::job::error::{Result, RunError};
use crate::job::state::Strategy;
use crate::migration::{ColumnChange, Strategy as Wish};

/// What the choice depends on.
pub(crate) struct Question<'a> {
    pub change: &'a ColumnChange,
    pub table: &'a Table,
    pub layout: &'a Layout,
    pub environment: &'a Environment,
    pub constant: Option<&'a Datum>,
    /// A function of the expression that may fail for a row.
    pub fallible: Option<&'a str>,
    pub at: At<'a>,
}

impl Question<'_> {
    /// The strategy, and why.
    pub fn choose(&self) -> Result<(Strategy, String)> {
        let asked = "you have asked for this strategy";
        let (strategy, why) = match self.change.strategy {
            Wish::Auto if !self.change.writable => match self.harm() {
                Some(harm) => return Ok((Strategy::Derive, harm)),
                None => (
                    Strategy::Generated,
                    "the column is read-only, so it is computed when it is read",
                ),
            },
            Wish::Auto if self.elidable() && self.leaves_no_null() => {
                (Strategy::Default, "the value is the column's default: no row is written")
            }
            Wish::Auto => {
                (Strategy::Derive, "each replica derives the value from rows that it already has")
            }
            Wish::Generated => (Strategy::Generated, asked),
            Wish::Default => (Strategy::Default, asked),
            Wish::Replicate => (Strategy::Replicate, asked),
            Wish::Derive => (Strategy::Derive, asked),
        };
        self.check(strategy).map(|()| (strategy, why.to_owned()))
    }

    /// The strategies that would be refused, and why.
    pub fn refused(&self) -> Vec<(Strategy, String)> {
        let why = |strategy| match self.check(strategy) {
            Err(RunError::Unfit { problem, .. }) => Some((strategy, problem)),
            _ => None,
        };
        Strategy::ALL.into_iter().filter_map(why).collect()
    }

    fn check(&self, strategy: Strategy) -> Result<()> {
        match strategy {
            Strategy::Generated => self.check_generated(),
            Strategy::Default if !self.elidable() => Err(self.not_elidable()),
            Strategy::Replicate => self.check_replicate(),
            Strategy::Default | Strategy::Derive => Ok(()),
        }
    }

    /// Bytes of the migration file that a generated column puts into the schema.
    fn schema_text(&self) -> usize {
        let texts = [&self.change.value, &self.change.filter];
        texts.into_iter().flatten().map(String::len).sum()
    }

    fn elidable(&self) -> bool {
        let Some(constant) = self.constant.filter(|constant| fits_schema(constant)) else {
            return false;
        };
        let hidden_by_filter = self.change.filter.is_some() && *constant != Datum::Null;
        !hidden_by_filter && default_is(self.table, self.change, constant)
    }

    /// Whether no cell that is to be filled can hold a NULL, and none another value.
    fn leaves_no_null(&self) -> bool {
        let stays = self.constant == Some(&Datum::Null) || !self.change.fill_null;
        let column = self.table.column(&self.change.column);
        !self.change.overwrite && (stays || column.is_none_or(|column| column.not_null))
    }

    fn not_elidable(&self) -> RunError {
        let problem = match self.constant {
            None => {
                "strategy = \"default\" needs a value that is the same for every row".to_owned()
            }
            Some(value) if !fits_schema(value) => {
                "strategy = \"default\" makes the value part of the schema, and it is too long \
                 for that"
                    .to_owned()
            }
            Some(value) => format!(
                "strategy = \"default\" needs {value} to be the declared default of column {}",
                ident(&self.change.column)
            ),
        };
        self.at.refused("strategy", problem, "use strategy = \"derive\"")
    }

    /// Why a generated column of ours could make a statement of the application fail.
    fn harm(&self) -> Option<String> {
        if self.table.column(&self.change.column).is_some() {
            return None;
        }
        if self.schema_text() > SCHEMA_TEXT_MAX {
            return Some(format!(
                "a generated column is part of the schema, which every connection reads, and an \
                 expression of {} bytes is too long for that",
                self.schema_text()
            ));
        }
        if let Some(function) = self.fallible {
            return Some(format!(
                "{function}() may fail for some row, and with a generated column every read and \
                 write of that row would then fail, including the application's"
            ));
        }
        // SQLite looks at it when somebody adds the next column, and refuses that one.
        let typed = self.table.strict && !self.change.type_name.eq_ignore_ascii_case("ANY");
        typed.then(|| {
            "SQLite does not check the type of a generated column in a STRICT table, and if a \
             value had another type, no column could be added any more"
                .to_owned()
        })
    }

    fn check_generated(&self) -> Result<()> {
        match self.table.column(&self.change.column) {
            Some(column) if !column.generated => Err(self.at.refused(
                "strategy",
                format!("column {} exists and is stored", ident(&column.name)),
                "a stored column cannot become a generated one: use strategy = \"derive\" with \
                 writable = true, or another column name",
            )),
            _ => self.harm().map_or(Ok(()), |harm| {
                let remedy =
                    format!("use strategy = \"derive\", or only {}", NEVER_FAIL.join(", "));
                Err(self.at.refused("strategy", harm, remedy))
            }),
        }
    }

    fn check_replicate(&self) -> Result<()> {
        let refused =
            |problem: &str, remedy: &str| Err(self.at.refused("strategy", problem, remedy));
        if matches!(self.layout, Layout::Plain) {
            return refused(
                "strategy = \"replicate\" writes change records, and cr-sqlite does not replicate \
                 this table",
                "use strategy = \"derive\"",
            );
        }
        if !self.environment.site_versions {
            return refused(
                &format!("strategy = \"replicate\" {CANNOT_PUBLISH}"),
                "use strategy = \"derive\" and run dotfill on each replica",
            );
        }
        if self.environment.corrosion {
            return refused(
                "strategy = \"replicate\" cannot be used here: a Corrosion agent sends only the \
                 changes of its own site, so the records would never leave this node, and nodes \
                 would diverge",
                "use strategy = \"derive\" and run dotfill on each node",
            );
        }
        Ok(())
    }
}

/// Whether a value is short enough to be written into the schema.
fn fits_schema(value: &Datum) -> bool {
    match value {
        Datum::Null | Datum::Integer(_) | Datum::Real(_) => true,
        Datum::Text(bytes) => bytes.len() <= SCHEMA_TEXT_MAX,
        // Two digits for each byte.
        Datum::Blob(bytes) => bytes.len() <= SCHEMA_TEXT_MAX / 2,
    }
}

/// Whether the column stores `value` as its default, or could: it is not there yet. A change
/// without a value leaves the default that is there.
fn default_is(table: &Table, change: &ColumnChange, value: &Datum) -> bool {
    let affinity = Affinity::of(&change.type_name, table.strict);
    let value = default_value(affinity, Some(&value.to_string()));
    let is_value = |default| default_value(affinity, default) == value;
    change.value.is_none()
        || value.is_some()
            && table.column(&change.column).is_none_or(|column| is_value(column.default.as_deref()))
}
