//! What the statements of the file and of the down file say about one column of the new version.
//!
//! A column is converted if a statement of the file sets it, even if no row has changed. An insert
//! writes every column, including those that get their default. The down migration need not set a
//! foreign key whose duplicate parents the file has merged, because the remaining parents are
//! unchanged.

use super::down::{Down, NewTable, Pairing};
use super::flow::{Origin, Value, origin};
use super::is_same;
use super::log::Log;
use crate::analyse::rehearse::statements;
use crate::db::DbError;
use crate::db::foreign_keys::{Action, ForeignKey};
use crate::migration::script::{self, Ddl};

/// A stored column of a table after the file.
pub(super) struct Meaning<'m> {
    pub name: Origin,
    /// What the file stores in it.
    pub value: Value,
    /// The former table, and the number of the former column, that it continues.
    pub former: Option<(&'m Pairing<'m>, usize)>,
    /// What the down file leaves in that former column.
    pub returned: Value,
}

impl Meaning<'_> {
    fn former_name(&self) -> Option<Origin> {
        self.former.map(|(pairing, at)| pairing.origin(at))
    }

    /// Whether it has the values of the former column, and no statement of the file sets it.
    pub fn is_copied_up(&self) -> bool {
        self.former_name().is_some_and(|name| self.value == Value::Copy(name))
    }

    /// Whether the former column gets its values, and no statement of the down file sets it.
    pub fn is_copied_down(&self) -> bool {
        matches!(&self.returned, Value::Copy(name) if *name == self.name)
    }

    /// Whether neither file sets it.
    pub fn is_carried(&self) -> bool {
        self.is_copied_up() && self.is_copied_down()
    }

    /// The condition that the file can have turned another value into `cell`; `None` if that may
    /// hold for any value.
    pub fn new_form_condition(&self, cell: &str) -> Option<String> {
        let (source, result) = match &self.value {
            Value::Filled(source, literal) => (source, literal.clone()),
            Value::Normalised(source, function) => {
                (source, format!("{function}(coalesce({cell}, ''))"))
            }
            _ => return None,
        };
        (self.former_name().as_ref() == Some(source))
            .then(|| format!("({cell} IS {result} OR {cell} || '' = {result} || '')"))
    }
}

impl Pairing<'_> {
    pub fn origin(&self, at: usize) -> Origin {
        origin(&self.table.name, &self.columns[at])
    }

    /// What the down file leaves in column number `at`.
    pub fn returned(&self, down: &Down<'_>, at: usize) -> Value {
        let cell = self.source.as_ref().zip(self.cells[at].as_ref());
        cell.map_or(Value::Unset, |(source, cell)| down.back_flow.value(&source.name, cell))
    }

    /// The number in the heir's log of a former column that neither file sets.
    pub fn carried_in_heir(&self, down: &Down<'_>, column: &str) -> Option<usize> {
        let at = self.in_heir(column)?;
        down.meaning(self.heir?, at).is_carried().then_some(at)
    }
}

fn is_default(log: &Log, at: usize, literal: &str) -> bool {
    let default = log.table.column(&log.columns[at]).and_then(|column| column.default.as_deref());
    default.map_or(is_same(literal, "null"), |default| default == literal)
}

impl Down<'_> {
    /// Whether the file sets a parent's key, and leaves its children to `ON UPDATE CASCADE`.
    pub fn relies_on_cascade(&self) -> Result<bool, DbError> {
        let is_copied = |table: &str, column: &str| {
            let pairing = self.old.iter().find(|old| old.table.name == table)?;
            Some(self.meaning(pairing.heir?, pairing.in_heir(column)?).is_copied_up())
        };

        let keys = ForeignKey::all(&self.former_schema)?;
        Ok(keys.iter().filter(|key| key.on_update == Action::Cascade).any(|key| {
            key.columns.iter().any(|(own, theirs)| {
                is_copied(&key.child, own).zip(is_copied(&key.parent, theirs))
                    == Some((true, false))
            })
        }))
    }

    /// Whether the file writes through a view, or has a trigger only for its own statements.
    pub fn converts_by_triggers(&self) -> bool {
        statements(&self.up).iter().any(|statement| match &statement.action {
            script::Action::Rows => {
                self.target.iter().any(|view| view.is("view", &statement.text.clauses().table))
            }
            script::Action::Schema(Ddl::Create { kind, name }) if kind == "trigger" => {
                !self.kept.after.iter().chain(&self.target).any(|object| object.is(kind, name))
            }
            _ => false,
        })
    }

    /// The literals that a `CASE` or an `iif` gives, in the file's statements that name `column`.
    pub fn mapped_literals(&self, column: &str) -> Vec<String> {
        let mut found = Vec::new();
        for statement in statements(&self.up).iter().filter(|one| one.text.mentions(&[column])) {
            let tokens = statement.text.tokens();
            let branches =
                tokens.all().filter(|at| tokens.is_any(*at, "then else")).map(|at| at + 1);
            let calls =
                tokens.all().filter(|at| tokens.is_any(*at, "iif if") && tokens.is(at + 1, "("));
            let arguments =
                calls.flat_map(|at| tokens.items(tokens.inside(at + 1)).into_iter().skip(1));
            let results = branches.chain(arguments.map(|item| item.start));
            found.extend(
                results.filter(|at| tokens.is_literal(*at)).map(|at| tokens.word(at).to_owned()),
            );
        }
        found
    }

    /// The meaning of column number `at` of new table number `new`.
    pub fn meaning(&self, new: usize, at: usize) -> Meaning<'_> {
        let log = &self.new[new].log;
        let former = self.predecessor(new).and_then(|(_, pairing)| {
            Some((pairing, pairing.heir_columns.iter().position(|now| *now == Some(at))?))
        });

        // A rebuild that gives a new column its default does what `ADD COLUMN` does.
        let value = match self.up_flow.value(&log.table.name, &log.columns[at]) {
            Value::Constant(literal) if former.is_none() && is_default(log, at, &literal) => {
                Value::Unset
            }
            value => value,
        };

        Meaning {
            name: origin(&log.table.name, &log.columns[at]),
            value,
            returned: former.map_or(Value::Unset, |(pairing, at)| pairing.returned(self, at)),
            former,
        }
    }

    /// The former table whose heir is new table number `new`, with its number.
    pub fn predecessor(&self, new: usize) -> Option<(usize, &Pairing<'_>)> {
        self.old.iter().enumerate().find(|(_, pairing)| pairing.heir == Some(new))
    }

    /// Whether the down file reads column number `at` of new table number `new`, or renames it to
    /// a former column.
    pub fn uses_column(&self, new: usize, at: usize) -> bool {
        let NewTable { log, read, .. } = &self.new[new];
        let copy = Value::Copy(origin(&log.table.name, &log.columns[at]));
        read.as_ref().is_some_and(|read| read.contains(&at))
            || self
                .old
                .iter()
                .any(|old| (0..old.declared()).any(|at| old.returned(self, at) == copy))
    }

    /// Whether the file computes `value` from a column that it drops, and that the down file does
    /// not compute from anything.
    pub fn replaces_dropped_column(&self, value: &Value) -> bool {
        let sources = value.sources();
        self.old.iter().any(|pairing| {
            (0..pairing.declared()).any(|at| {
                sources.contains(&pairing.origin(at))
                    && pairing.heir_columns[at].is_none()
                    && pairing.returned(self, at).sources().is_empty()
            })
        })
    }

    /// Whether the down file is `SELECT 1`, which says that the old version can read what the new
    /// one has written to converted columns.
    pub fn accepts_new_forms(&self) -> bool {
        let Some([only]) = self.file.map(statements) else { return false };
        only.text.tokens().all().len() == 2 && only.text.has_phrase("select 1")
    }
}
