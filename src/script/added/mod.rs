//! Undoes a closed file that only adds, by dropping what it has created.
//!
//! [`Additions`] lists that, and writes the statements that drop it. [`values`] looks for a value that would be lost, and
//! [`guard`] notices one that the application writes after that search. [`cascade`] looks for older rows that the file has
//! changed through a foreign key.

mod cascade;
mod copy;
mod earlier;
mod guard;
mod values;

use rusqlite::Connection;

pub use self::earlier::can_leave_open_group;
pub use self::guard::Guard;
use crate::analyse::rehearse::statements;
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::ident;
use crate::db::schema::{Object, Objects};
use crate::db::{self, DbError};
use crate::migration::Migration;
use crate::migration::script::{Action, Ddl, ParsedSql, Statement, Temporary};
use crate::statement::history::members::StoredGroup;
use crate::statement::ledger::Ledger;
use crate::statement::ledger::bare::Footprint;
use crate::text::clauses::Body;
use crate::text::name::SqlName;

/// One thing that a file has created.
#[derive(Clone, Debug)]
enum Added {
    Table(SqlName),
    /// Of a table that existed before.
    Column {
        table: SqlName,
        column: SqlName,
    },
    /// An index, a view or a trigger.
    Other {
        kind: String,
        name: SqlName,
        definition: ParsedSql,
    },
}

/// What a file that only adds has created, in its order.
pub struct Additions<'m> {
    file: &'m Migration,
    footprint: Footprint,
    added: Vec<Added>,
}

impl<'m> Additions<'m> {
    /// Those of a file that has run on `conn`. Otherwise returns the line of a statement that may do more than add.
    pub fn read(conn: &Connection, file: &'m Migration) -> Result<Result<Self, usize>, DbError> {
        let Some(footprint) = read_footprint(conn, file)? else {
            let is_conditional = |one: &&Statement| one.text.has_phrase("if not exists");
            let doubtful = statements(file).iter().find(is_conditional);
            return Ok(doubtful
                .map_or_else(|| Self::list(file, Footprint::default()), |one| Err(one.line)));
        };
        Ok(Self::list(file, footprint))
    }

    /// Whether a file only adds, as far as its text tells.
    pub fn are_all_of(file: &'m Migration) -> bool {
        Self::list(file, Footprint::default()).is_ok()
    }

    fn list(file: &'m Migration, footprint: Footprint) -> Result<Self, usize> {
        let mut all = Self { file, footprint, added: Vec::new() };
        for statement in all.effective() {
            if statement.temporary != Temporary::Target && !all.follow(statement) {
                return Err(statement.line);
            }
        }
        Ok(all)
    }

    fn effective(&self) -> Vec<&'m Statement> {
        let all = statements(self.file).iter().enumerate();
        all.filter(|(at, _)| !self.footprint.void.contains(at)).map(|(_, one)| one).collect()
    }

    /// Notes what `statement` creates or drops again. Returns false if it changes anything else.
    fn follow(&mut self, statement: &Statement) -> bool {
        let is_alter = |name: &&str| name.ends_with("_alter");
        if !statement.crsql_functions().iter().all(is_alter) {
            return false;
        }
        match statement.action.clone() {
            Action::Schema(Ddl::Create { kind, name }) if kind == "table" => {
                self.added.push(Added::Table(name));
            }
            Action::Schema(Ddl::Create { kind, name }) => {
                self.added.push(Added::Other { kind, name, definition: statement.text.clone() });
            }
            Action::Schema(Ddl::AddColumn { table, .. }) if self.has_table(&table) => {}
            Action::Schema(Ddl::AddColumn { table, column }) => {
                self.added.push(Added::Column { table, column });
            }
            Action::Schema(Ddl::Drop { kind, name }) => {
                let position = self.added.iter().position(|one| one.is(&kind, &name));
                return position.map(|at| self.added.remove(at)).is_some();
            }
            Action::Rows => {
                let clauses = statement.text.clauses();
                return match &clauses.body {
                    Body::Insert { create: Some(_), .. } => {
                        self.added.push(Added::Table(clauses.table.clone()));
                        true
                    }
                    _ if self.has_table(&clauses.table) => true,
                    Body::Update { sets, .. } if clauses.conflict.as_deref() != Some("REPLACE") => {
                        let mut columns = sets.iter().flat_map(|set| &set.columns);
                        columns.all(|column| self.has_column(&clauses.table, column))
                    }
                    _ => false,
                };
            }
            Action::Schema(_) | Action::Header(_) => return false,
            Action::Afterwards(_)
            | Action::Other
            | Action::RolledBack(_)
            | Action::Attach(_)
            | Action::Detach(_) => {}
        }
        true
    }

    fn has_table(&self, name: &str) -> bool {
        self.added.iter().any(|one| one.is("table", name))
    }

    fn has_column(&self, of: &str, name: &str) -> bool {
        self.columns().any(|(table, column)| table == of && column == name)
    }

    fn tables(&self) -> impl Iterator<Item = &SqlName> {
        self.added
            .iter()
            .filter_map(|one| if let Added::Table(name) = one { Some(name) } else { None })
    }

    fn columns(&self) -> impl Iterator<Item = (&SqlName, &SqlName)> {
        self.added.iter().filter_map(|one| match one {
            Added::Column { table, column } => Some((table, column)),
            _ => None,
        })
    }

    /// Whether `sql` names something that the file has created.
    pub fn is_named_in(&self, sql: &ParsedSql) -> bool {
        self.added.iter().any(|added| match added {
            Added::Table(name) | Added::Other { name, .. } => sql.mentions(&[name]),
            Added::Column { table, column } => sql.mentions(&[table]) && sql.mentions(&[column]),
        })
    }

    /// Whether a statement or a trigger of the file may write the new table or column `name`.
    fn may_write(&self, name: &SqlName) -> bool {
        let writes = |statement: &&Statement| {
            statement.action == Action::Rows && statement.text.mentions(&[name])
        };
        self.effective().iter().any(writes)
            || self
                .footprint
                .triggered
                .iter()
                .any(|(_, table, column)| column.as_ref().unwrap_or(table) == name)
    }

    /// An index, a view or a trigger that has the name of one of the file's, and another definition.
    fn find_replaced(&self, conn: &Connection) -> Result<Option<String>, DbError> {
        for added in &self.added {
            let Added::Other { kind, name, definition } = added else { continue };
            let present = Objects::of(conn).kinds(&[kind]).named(name).definitions()?.pop();
            if present.is_some_and(|sql| {
                comparable(&ParsedSql::new(sql), kind) != comparable(definition, kind)
            }) {
                return Ok(Some(format!("its {kind} {} has been replaced", ident(name))));
            }
        }
        Ok(None)
    }

    /// Why the schema no longer allows the drops: something is gone, is replaced, or is used by what has come later.
    pub fn find_obstacle(&self, conn: &Connection) -> Result<Option<String>, DbError> {
        if let Some(why) = self.find_replaced(conn)? {
            return Ok(Some(why));
        }
        for (table, column) in self.columns() {
            if db::spelled_column(conn, table, column)?.is_none() {
                return Ok(Some(format!(
                    "its column {}.{} no longer exists",
                    ident(table),
                    ident(column)
                )));
            }
        }
        let views = self.added.iter().filter_map(|one| match one {
            Added::Other { kind, name, .. } if kind == "view" => Some(name.as_str()),
            _ => None,
        });
        let relations: Vec<&str> = self.tables().map(SqlName::as_str).chain(views).collect();
        if relations.is_empty() {
            return Ok(None);
        }
        let is_own = |one: &Object| self.added.iter().any(|own| own.is(&one.kind, &one.name));
        let mut others = Objects::of(conn)
            .kinds(&["index", "view", "trigger"])
            .of_application()
            .defined()
            .all()?;
        others.retain(|one| !is_own(one) && !one.name.starts_with(guard::PREFIX));
        let keys = ForeignKey::all(conn)?;
        for name in relations {
            if self.has_table(name) && db::relation(conn, name)?.is_none() {
                return Ok(Some(format!("its table {} no longer exists", ident(name))));
            }
            let uses = |one: &&Object| {
                one.table == name
                    || one.kind != "index" && ParsedSql::new(one.definition()).mentions(&[name])
            };
            let refers = |key: &&ForeignKey| {
                key.parent == name
                    && !self.has_table(&key.child)
                    && !key.columns.iter().any(|(column, _)| self.has_column(&key.child, column))
            };
            let user =
                others.iter().find(uses).map(|one| format!("{} {}", one.kind, ident(&one.name)));
            let user = user.or_else(|| {
                keys.iter().find(refers).map(|key| format!("table {}", ident(&key.child)))
            });
            if let Some(user) = user {
                return Ok(Some(format!("{user}, which it has not created, uses {}", ident(name))));
            }
        }
        Ok(None)
    }

    /// Why dropping may not give the former state, whatever the new tables and columns hold.
    pub fn find_doubt(&self, conn: &Connection) -> Result<Option<String>, DbError> {
        for (table, _) in self.columns() {
            if db::crdt::crsqlite::CrTable::exists(conn, table)? {
                return Ok(Some(format!(
                    "other replicas may have written its columns in table {}",
                    ident(table)
                )));
            }
        }
        for (_, table, column) in &self.footprint.triggered {
            let is_own = self.has_table(table)
                || column.as_ref().is_some_and(|it| self.has_column(table, it));
            // A search index follows its table, and so has nothing to undo.
            if !is_own && !Objects::virtual_tables(conn).named(table).exists()? {
                return Ok(Some(format!(
                    "its triggers have written table {}, which no drop undoes",
                    ident(table)
                )));
            }
        }
        Ok(None)
    }

    /// The statements that drop everything, the newest first.
    pub fn drop_statements(&self, conn: &Connection) -> Result<Vec<String>, DbError> {
        let (mut first, mut last) = (Vec::new(), Vec::new());
        for added in self.added.iter().rev() {
            match added {
                Added::Table(name) => last.push(format!("DROP TABLE {}", ident(name))),
                Added::Column { table, column } => {
                    last.push(format!(
                        "ALTER TABLE {} DROP COLUMN {}",
                        ident(table),
                        ident(column)
                    ));
                }
                Added::Other { kind, name, .. } => {
                    let found = Objects::of(conn).kinds(&[kind]).named(name).first()?;
                    // An index goes with its table.
                    if found.is_some_and(|one| kind != "index" || !self.has_table(&one.table)) {
                        first.push(format!(
                            "DROP {} IF EXISTS {}",
                            kind.to_ascii_uppercase(),
                            ident(name)
                        ));
                    }
                }
            }
        }
        Ok([first, last].concat())
    }
}

impl Added {
    fn is(&self, of_kind: &str, named: &str) -> bool {
        match self {
            Self::Table(name) => of_kind == "table" && name == named,
            Self::Other { kind, name, .. } => kind == of_kind && name == named,
            Self::Column { .. } => false,
        }
    }
}

/// Whether a `CREATE` of this `kind` is unique, and its words after the name. `SQLite` respells the beginning when it stores
/// the statement, and quotes names when it renames.
fn comparable(sql: &ParsedSql, kind: &str) -> (bool, Vec<String>) {
    let tokens = sql.tokens();
    let name = tokens.skip(tokens.skip(tokens.skip(1, "unique"), kind), "if not exists");
    let word = |at: usize| {
        if tokens.is_literal(at) {
            tokens.word(at).to_owned()
        } else {
            tokens.name(at).to_ascii_lowercase()
        }
    };
    (tokens.is(1, "unique"), (tokens.qualified_name(name).1..tokens.all().end).map(word).collect())
}

/// The ledger of the run that has applied the file `id`, and the position of its first statement there.
fn read_run(conn: &Connection, id: &str) -> Result<Option<(Ledger, usize)>, DbError> {
    let Some(own) = Ledger::read(conn, id)? else { return Ok(None) };
    let Some(group) = &own.settings.group else { return Ok(Some((own, 0))) };
    let first =
        StoredGroup::read(conn, group)?.and_then(|it| Some(it.roster.member(id)?.positions.start));
    Ok(Ledger::read(conn, group)?.zip(first))
}

/// The footprint of a file or of several, by the positions of its own statements.
fn read_footprint(conn: &Connection, migration: &Migration) -> Result<Option<Footprint>, DbError> {
    let mut whole = Footprint::default();
    for (at, file) in migration.files().into_iter().enumerate() {
        let run = read_run(conn, file.id.as_str())?;
        let Some((ledger, first)) = run else { return Ok(None) };
        let Some(own) = ledger.undo.footprint else { return Ok(None) };
        let positions = first..first + statements(file).len();
        let start = migration.members().get(at).map_or(0, |member| member.positions.start);
        whole.void.extend(own.void.range(positions.clone()).map(|at| at - first + start));
        whole.triggered.extend(own.triggered.into_iter().filter(|(at, ..)| positions.contains(at)));
    }
    Ok(Some(whole))
}

/// Gives `options` the settings with which the file `id` has run, unless they have their own.
pub fn adopt_settings(
    conn: &Connection,
    id: &str,
    options: &mut crate::job::options::RunOptions,
) -> Result<(), DbError> {
    let Some((ledger, _)) = read_run(conn, id)? else { return Ok(()) };
    options.user_triggers_skipped = ledger.equipment(options).skips_triggers;
    options.sql.foreign_keys = options.sql.foreign_keys.or(ledger.settings.foreign_keys);
    options.sql.double_quoted_text |= ledger.settings.double_quoted_text;
    Ok(())
}
