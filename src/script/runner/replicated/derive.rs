//! `--derive`: translates a SQL file that adds columns and fills them from their own row into the
//! `column` and `index` changes of a TOML file.
//!
//! The translation is the same on every replica, whether or not it has the new columns yet.
//! Replicas compare its digest.

mod condition;
mod fill;

use std::collections::BTreeMap;

use rusqlite::Connection;
use sqlite3_parser::lexer::sql::Parser;
use sqlite3_parser::{Bump, FallibleIterator};

use self::fill::Fill;
use super::once::ForeignClaims;
use crate::analyse::rehearse::{refused, statements};
use crate::analyse::{Batched, Refusal};
use crate::db::crdt::crsqlite::column::declared_column;
use crate::db::crdt::environment;
use crate::db::quote::ident;
use crate::db::{DbError, Table, expr};
use crate::job::error::{Result, RunError};
use crate::job::state::{MigrationRow, Phase};
use crate::migration::Migration;
use crate::migration::script::crsql::Control;
use crate::migration::script::directive::{DERIVE, REPEAT};
use crate::migration::script::{Action, Ddl, Statement, is_stored_sql};
use crate::migration::translated::{self, TranslatedChange};
use crate::text::clauses::{Assignment, Body};
use crate::text::index::CreateIndex;

/// Translates the SQL `file`; returns the stored translation if the database has begun with one.
pub fn derive(conn: &Connection, file: &Migration, skips_errors: bool) -> Result<Migration> {
    if file.script().is_some_and(|script| script.repeats) {
        let problem = format!("it says `{REPEAT}`, but a derived file follows its rows instead");
        return Err(RunError::refused(file.id.as_str(), problem, "remove that line"));
    }
    let id = file.id.as_str();
    let known = MigrationRow::read(conn, id)?.filter(|row| row.phase != Phase::RolledBack);
    // The file's digest covers neither, so only a new translation shows whether they have changed.
    let has_options = skips_errors || file.is_marked_owning();
    match &known {
        Some(row) if translated::source_digest(&row.text) == Some(file.digest) && !has_options => {
            return Ok(translated::parse(&row.text, &file.path)?);
        }
        Some(row) if is_stored_sql(&row.text) => {
            let remedy = format!("leave the flag out, or first `dotfill rollback {id} --db FILE`");
            return Err(RunError::refused(id, "it has run here without --derive", remedy));
        }
        _ => {}
    }

    let Translator { fills, indexes, .. } = Translator::read(conn, file)?;
    let mut changes = Vec::new();
    for fill in &fills {
        if known.is_none() {
            fill.check_cells(conn).map_err(|why| not_derivable(file, fill.statement, why))?;
            fill.check_is_no_source(conn, id).map_err(|why| refused(file, fill.statement, why))?;
        }
        if known.is_none() && !file.script().is_some_and(|script| script.keeps_defaults) {
            fill.check_default_is_explained().map_err(|why| refused(file, fill.statement, why))?;
        }
        changes.push(fill.to_change(skips_errors));
    }
    for mut index in indexes {
        index.keys.extend(file.is_marked_owning().then(|| ("owned", true.into())));
        changes.push(index);
    }

    if changes.is_empty() {
        return Err(RunError::refused(id, "it has nothing to derive", "leave out --derive"));
    }
    Ok(translated::parse(&translated::render(file, &changes), &file.path)?)
}

/// Refuses to begin a file as it is written if it says that it is derived. The command line
/// and the library's root functions translate such a file first; the engine's own do not.
pub(super) fn check_is_not_marked(conn: &Connection, file: &Migration) -> Result<()> {
    let id = file.id.as_str();
    if !file.is_marked_derived() || Phase::of(conn, id)?.is_some_and(|one| one != Phase::RolledBack)
    {
        return Ok(());
    }
    Err(RunError::refused(
        id,
        format!("it says `{DERIVE}`, so it must not run as it is written"),
        "run it with `dotfill run MIGRATION --db FILE`; in a program, call `dotfill::derive` first",
    ))
}

/// Whether `file` is derived without being told to. One that adds a column to a replicated table runs
/// on every replica anyway, unless another replica has claimed its writes. Reads no rows.
pub fn is_derived_by_default(conn: &Connection, file: &Migration) -> Result<bool, DbError> {
    let adds = |one: &Statement| matches!(one.action, Action::Schema(Ddl::AddColumn { .. }));
    if !statements(file).iter().any(adds) || !environment(conn)?.crsqlite {
        return Ok(false);
    }
    let Ok(Translator { fills, .. }) = Translator::read(conn, file) else { return Ok(false) };
    let (mut is_added, mut is_filled) = (false, false);
    for fill in &fills {
        if fill.is_replicated(conn)? {
            is_added |= fill.is_added();
            is_filled |= fill.has_value();
        }
    }
    Ok(is_added && is_filled && !ForeignClaims::exist(conn, file)?)
}

/// Refuses to derive a bare copy of a column in a file that does not ask for that. Such a copy either renames its source, and must follow
/// it, or saves its values, and must not.
pub fn check_copies_nothing(conn: &Connection, file: &Migration) -> Result<()> {
    let Translator { fills, .. } = Translator::read(conn, file)?;
    if let Some((fill, (column, source))) =
        fills.iter().find_map(|fill| Some((fill, fill.copied()?)))
    {
        let (column, source) = (ident(column), ident(source));
        let problem = format!(
            "this copies column {source} to {column}, and the file does not say whether the copy follows later changes of {source}. If it \
             should, until `close`, as for a rename, begin the file with `{DERIVE}`. If it saves the present values, add the column in a \
             file of its own on every replica, and then run the UPDATE on one replica with --replicate"
        );
        return Err(refused(file, fill.statement, Refusal(problem)));
    }
    Ok(())
}

/// The first statement that has no translation, and the reason.
pub(super) fn why_not_derivable<'f>(
    conn: &'f Connection,
    file: &'f Migration,
) -> Option<(&'f Statement, String)> {
    let mut translator = Translator::new(conn);
    statements(file).iter().find_map(|statement| {
        let translated = check_syntax(statement).and_then(|()| translator.translate(statement));
        translated.err().map(|Refusal(why)| (statement, why))
    })
}

/// Whether all statements of `file` have a translation. Reads no rows.
pub(super) fn is_derivable(conn: &Connection, file: &Migration) -> bool {
    Translator::read(conn, file).is_ok_and(|read| read.fills.iter().any(Fill::has_value))
}

/// Whether `batched` is an `UPDATE` whose values and condition depend on the rest of its row alone.
pub(super) fn has_derivable_values(batched: &Batched) -> bool {
    let (Body::Update { sets, from: None, filter }, Some(table)) =
        (&batched.clauses.body, &batched.target)
    else {
        return false;
    };

    let is_derivable = |target: &str, sql: &str| expr::judge(table, target, sql).is_ok();
    let is_cell = |name: &str| table.column(name).is_some_and(|column| column.key_position == 0);
    filter.order.is_empty()
        && filter.condition.iter().all(|sql| is_derivable("_dotfill_matches", sql))
        && sets.iter().all(|set| {
            set.columns.iter().all(|name| is_cell(name) && is_derivable(name, &set.value))
        })
}

fn not_derivable(file: &Migration, statement: &Statement, Refusal(why): Refusal) -> RunError {
    let (way, flag) = if statement.action == Action::Rows {
        (
            "run it on one node, which sends throttled change records to the other replicas",
            " --replicate",
        )
    } else {
        ("give it a file of its own, and run that on each replica", "")
    };
    let request = if file.is_marked_derived() { format!("`{DERIVE}`") } else { "--derive".into() };
    let problem = format!(
        "this cannot be derived on each replica: {why}; instead, {way}: \
         `dotfill run MIGRATION --db FILE{flag}`, without {request}"
    );
    refused(file, statement, Refusal(problem))
}

fn refuse<T>(why: impl Into<String>) -> Result<T, Refusal> {
    Err(Refusal(why.into()))
}

struct Translator<'f> {
    conn: &'f Connection,
    /// The tables with the columns that were added so far, by their names in lower case.
    tables: BTreeMap<String, Table>,
    fills: Vec<Fill<'f>>,
    indexes: Vec<TranslatedChange>,
}

impl<'f> Translator<'f> {
    fn new(conn: &'f Connection) -> Self {
        Self { conn, tables: BTreeMap::new(), fills: Vec::new(), indexes: Vec::new() }
    }

    fn read(conn: &'f Connection, file: &'f Migration) -> Result<Self> {
        let mut translator = Self::new(conn);
        for statement in statements(file) {
            check_syntax(statement).map_err(|refusal| refused(file, statement, refusal))?;
            translator.translate(statement).map_err(|why| not_derivable(file, statement, why))?;
        }
        Ok(translator)
    }

    fn translate(&mut self, statement: &'f Statement) -> Result<(), Refusal> {
        let calls = statement.control_calls();
        let is_implied = |control| {
            matches!(control, Control::BeginAlter | Control::CommitAlter | Control::Finalize)
        };
        if !calls.is_empty() && calls.iter().all(|call| is_implied(call.control)) {
            return Ok(());
        }

        match &statement.action {
            Action::Schema(Ddl::AddColumn { table, .. }) => self.add_column(table, statement),
            Action::Schema(Ddl::Create { kind, name }) if kind == "index" => {
                self.indexes.push(index_change(name, statement)?);
                Ok(())
            }
            Action::Rows => self.update(statement),
            _ => refuse("only ADD COLUMN, UPDATE and CREATE INDEX can"),
        }
    }

    fn table(&mut self, name: &str) -> Result<&mut Table, Refusal> {
        let live = Table::read(self.conn, name).map_err(|error| match error {
            DbError::Unusable { problem, .. } => Refusal(problem),
            other => other.into(),
        })?;
        Ok(self.tables.entry(name.to_ascii_lowercase()).or_insert(live))
    }

    fn add_column(&mut self, table: &str, statement: &'f Statement) -> Result<(), Refusal> {
        let Some(column) = statement.added_column().and_then(declared_column) else {
            return refuse(fill::UNSAFE_CONSTRAINTS);
        };
        let name = ident(&column.name);
        if self.fills.iter().any(|fill| fill.is_of(table, &column.name)) {
            return refuse(format!("column {name} exists already"));
        }

        // The Corrosion agent, or a run that was rolled back, may have added it.
        let table = self.table(table)?;
        if table.column(&column.name).is_none() {
            table.columns.push(column.clone());
        } else if !table.has_column_like(&column) {
            return refuse(format!("column {name} exists with another type or default"));
        }

        let fill = Fill::of_new_column(table, column, statement)?;
        self.fills.push(fill);
        Ok(())
    }

    fn update(&mut self, statement: &'f Statement) -> Result<(), Refusal> {
        let sql = condition::without_qualifiers(&statement.text);
        let clauses = sql.clauses();
        let Body::Update { sets, from, filter } = &clauses.body else {
            return refuse("it inserts or deletes rows, which other replicas must hear of");
        };
        if from.is_some() || !clauses.with.is_empty() || !filter.order.is_empty() {
            return refuse("it reads more than its own row");
        }
        if clauses.conflict.is_some() || statement.settings.is_on("case_sensitive_like") {
            return refuse("a derived value follows neither a conflict clause nor a pragma");
        }

        let table = self.table(&clauses.table)?.clone();
        let condition_for = |set: &Assignment| {
            let is_set =
                |fill: &Fill<'_>| set.columns.iter().any(|one| fill.is_of(&table.name, one));
            let mut others = self.fills.iter().filter(|fill| !is_set(fill));
            others.try_fold(filter.condition.clone()?, |sql, fill| {
                fill.without_true_test(&table, sql)
            })
        };
        let conditions: Vec<_> = sets.iter().map(condition_for).collect();

        for (set, condition) in sets.iter().zip(conditions) {
            let [name] = &set.columns[..] else { return refuse("it has a subquery") };
            let fill = self.fill_of(&table, name, statement)?;
            fill.assign(&table, (&set.value, condition.as_deref()), statement)?;
        }

        // A derived value sees the final value of its source, and a statement the earlier one.
        let mut written = sets.iter().flat_map(|set| &set.columns);
        match written.find(|name| self.fills.iter().any(|fill| fill.reads(&table.name, name))) {
            Some(name) => refuse(format!("it writes {}, whose old value was read", ident(name))),
            None => Ok(()),
        }
    }

    fn fill_of(
        &mut self,
        table: &Table,
        name: &str,
        statement: &'f Statement,
    ) -> Result<&mut Fill<'f>, Refusal> {
        let Some(column) = table.column(name) else {
            return refuse(format!("no such column: {name}"));
        };
        if column.key_position > 0 || column.generated {
            return refuse(format!("{} is part of the key, or generated", ident(name)));
        }

        let known = self.fills.iter().position(|fill| fill.is_of(&table.name, name));
        let at = known.unwrap_or_else(|| {
            self.fills.push(Fill::of_existing_column(table, column.clone(), statement));
            self.fills.len() - 1
        });
        Ok(&mut self.fills[at])
    }
}

/// Only a valid statement can be cut into clauses.
fn check_syntax(statement: &Statement) -> Result<(), Refusal> {
    let arena = Bump::new();
    let parsed = Parser::new(&arena, statement.text.as_bytes()).next();
    parsed.map(drop).map_err(|error| Refusal(format!("{error}; correct the statement")))
}

fn index_change(name: &str, statement: &Statement) -> Result<TranslatedChange, Refusal> {
    let index = CreateIndex::parse(&statement.text)
        .ok_or_else(|| Refusal("syntax error in CREATE INDEX; correct the statement".to_owned()))?;
    let terms: Vec<&str> = index.terms.iter().map(|term| term.text).collect();

    let mut keys = vec![
        ("kind", "index".into()),
        ("name", name.into()),
        ("table", index.table.as_str().into()),
        ("expressions", terms.into()),
        ("unique", index.is_unique.into()),
    ];
    keys.extend(index.condition.map(|condition| ("where", condition.into())));
    Ok(TranslatedChange { line: statement.line, keys })
}
