//! Traces one step of the file, and falls back to what `SQLite`'s authorizer reports if it is not understood.

use std::collections::BTreeSet;
use std::sync::mpsc;

use rusqlite::hooks::{AuthAction, AuthContext, Authorization};

use super::catalog::Kind;
use super::order::Order;
use super::part::{Opaque, Part};
use super::scope::ROWID;
use super::search::Command;
use super::value::Value;
use super::{Operation, Role, RowAccess, Tracer, Use};
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing};
use crate::function::Remembered;
use crate::job::error::Result;
use crate::job::thresholds::thresholds;
use crate::migration::script::Action;
use crate::migration::script::clauses::{Body, Clauses};
use crate::migration::script::tokens::Tokens;
use crate::script::analyse::joined::Joined;
use crate::script::analyse::rehearse::{Step, cut};
use crate::script::analyse::{self, settings};
use crate::script::cutover::index_types::{ObjectId, SourceId, StepId};

const WHAT: &str = "rehearse a statement";

/// What is known of the statement that is being traced.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Current {
    /// Its text. Tracing may make it also copy rowids.
    pub sql: String,
    pub rows: RowAccess,
    /// The objects that `SQLite` says it can write.
    pub will_write: BTreeSet<ObjectId>,
    /// Those that tracing has found it to leave as they are.
    pub unaffected: BTreeSet<ObjectId>,
    /// The triggers and foreign key actions that are running.
    pub firing: Vec<String>,
    /// The triggers that run in its place, if it writes a view.
    pub instead: Vec<String>,
    pub order: Order,
    /// The duplicates for which it may fail.
    pub duplicates: Vec<super::Risk>,
    /// The table whose new ids it has tried to read.
    pub ids_of: Option<ObjectId>,
    pub foreign_keys: Option<Vec<ForeignKey>>,
    pub effort: u32,
    pub checks_keys: bool,
    /// Whether any statement of the file does.
    pub any_checks_keys: bool,
    /// Whether a violation may last from one statement of the file to another.
    pub any_defers_keys: bool,
    pub is_temporary: bool,
    /// Whether no later statement can tell which hidden rowids its rows get.
    pub may_keep_rowids: bool,
    pub has_query: bool,
    /// Whether it names its one row by a key, or inserts constants.
    pub is_pinpoint: bool,
    pub is_volatile: bool,
}

/// What a statement accesses, by name.
#[derive(Default)]
struct Accesses {
    reads: BTreeSet<String>,
    writes: BTreeSet<String>,
    /// Tables, each with a column that is read.
    columns: BTreeSet<(String, String)>,
    /// Triggers, views and common table expressions.
    through: BTreeSet<String>,
}

/// `sql` with an ordinary object in place of each temporary one.
fn without_temporary(sql: &str) -> String {
    let Ok(tokens) = Tokens::new(sql) else { return sql.to_owned() };
    let mut edits = Vec::new();
    for at in tokens.all() {
        let is_schema = tokens.name(at).eq_ignore_ascii_case("temp")
            && tokens.is(at + 1, ".")
            && (tokens.is(at + 3, ".")
                || tokens.is_any(
                    at.wrapping_sub(1),
                    "from join into update table index view trigger exists",
                ));
        if is_schema {
            edits.push((tokens.bytes(&(at..at + 1)), "main".to_owned()));
        } else if at == 1 && tokens.is(0, "create") && tokens.is_any(at, "temp temporary") {
            edits.push((tokens.bytes(&(at..at + 1)), String::new()));
        }
    }
    tokens.replaced(edits)
}

pub(crate) fn mentions(sql: &str, words: &[&str]) -> bool {
    let is_word = |name: String| words.iter().any(|word| word.eq_ignore_ascii_case(&name));
    Tokens::new(sql).is_ok_and(|tokens| tokens.all().any(|at| is_word(tokens.name(at))))
}

impl Tracer<'_> {
    pub(super) fn step(
        &mut self,
        steps: &[Step],
        at: StepId,
        functions: &Remembered,
    ) -> Result<()> {
        let step = &steps[at];
        let sql = without_temporary(&step.whole_sql());
        let new = |sql: String| Current {
            checks_keys: step.statement.foreign_keys,
            any_checks_keys: steps.iter().any(|step| step.statement.foreign_keys),
            any_defers_keys: steps.iter().any(|step| step.prefers_one_transaction),
            is_temporary: step.statement.temporary == crate::migration::script::Temporary::Target,
            sql,
            ..Current::default()
        };
        self.statement = new(String::new());
        settings::set_up(&self.scratch, &step.statement)?;
        db::fire_triggers(&self.scratch, true)?;
        let statements = match &step.statement.action {
            Action::Schema(ddl) if step.is_effective => {
                return Ok(self.change_schema(at, ddl, &sql)?);
            }
            Action::Rows => self.row_statements(at, sql)?,
            _ => Vec::new(),
        };
        for sql in statements {
            let answered = self.guards.as_ref().and_then(|guards| {
                let Clauses { table, body, .. } = cut(&step.sql);
                let creates = matches!(body, Body::Insert { create: Some(_), .. });
                guards.answer_all(&self.scratch, &sql, creates.then_some(&table))
            });
            let sql = answered.unwrap_or(sql);
            self.volatile_calls = functions.volatile_calls(&sql)?;
            let is_volatile = self.is_volatile(&sql, false);
            let last =
                || steps.iter().rposition(|step| mentions(&step.sql, &ROWID)).map(StepId::from);
            let may_keep_rowids = *self.last_rowid_reader.get_or_init(last) <= Some(at);
            self.rows(at, &|| Current { may_keep_rowids, is_volatile, ..new(sql.clone()) })?;
        }
        Ok(())
    }

    /// The statements that do in a private database what `sql` does. Creates the table of a `CREATE TABLE .. AS`.
    fn row_statements(&mut self, step: StepId, sql: String) -> Result<Vec<String>, DbError> {
        let Clauses { table, body, .. } = cut(&sql);
        if let Body::Insert { select, create: Some(head), .. } = body {
            if db::relation(&self.scratch, &table)?.is_some() {
                return Ok(Vec::new());
            }
            db::absent::imitate(&self.scratch, &format!("{head} SELECT * FROM ({select}) LIMIT 0"))
                .doing(WHAT)?;
            let definition = db::definition(&self.scratch, "table", &table)?.unwrap_or_default();
            let (sql, role) = self.create_table(&table, &definition)?;
            self.operations.push(Operation { step, sql, role });
            return Ok(vec![format!("INSERT INTO {} {select}", ident(&table))]);
        }
        let Some(object) = self.object(&table)? else { return Ok(vec![sql]) };
        self.adopt_search(step, object, &sql)?;
        let Kind::Search(search) = &mut self.objects[object].kind else { return Ok(vec![sql]) };
        Ok(match search.command(&table, &sql) {
            None => vec![sql],
            Some(Command::Rows(statements)) => statements,
            Some(Command::Configure(options)) => {
                search.options.extend(options);
                Vec::new()
            }
        })
    }

    /// The objects of those `names` that are tables.
    pub(super) fn objects_of(
        &mut self,
        names: &BTreeSet<String>,
    ) -> Result<BTreeSet<ObjectId>, DbError> {
        names.iter().filter_map(|name| self.object(name).transpose()).collect()
    }

    /// Traces a statement that writes rows, and adds its operation.
    fn rows(&mut self, step: StepId, begin: &dyn Fn() -> Current) -> Result<(), DbError> {
        self.statement = begin();
        let accesses = self.accesses()?;
        let (reads, writes) =
            (self.objects_of(&accesses.reads)?, self.objects_of(&accesses.writes)?);
        let opaque = loop {
            let before = self.objects.clone();
            self.statement = Current { will_write: writes.clone(), ..begin() };
            self.used = BTreeSet::from([Use::Operation(self.operations.len())]);
            let Err(Opaque(why)) = self.write_statement().and_then(|()| self.check_writes()) else {
                break None;
            };
            self.failure.take().map_or(Ok(()), Err)?;
            self.objects[..before.next_key()].clone_from_slice(&before);
            (self.defined, self.depth) = (Vec::new(), 0);
            let ids_of = self.statement.ids_of;
            if !ids_of.is_some_and(|object| self.fix_ids(object) || self.keep_ids(object).is_some())
            {
                break Some(why);
            }
        };
        if opaque.is_some() {
            self.statement = begin();
            self.share_random_values(&writes, &accesses.through)?;
            self.depend_on_all(&reads, &writes, &accesses.through)?;
        }
        let (at, Current { sql, mut rows, is_pinpoint, has_query, is_volatile, duplicates, .. }) =
            (self.operations.len(), std::mem::take(&mut self.statement));
        self.volatile.extend(is_volatile.then_some(at));
        if is_pinpoint && !has_query && rows.writes.len() == 1 {
            rows.size = 0;
        } else if opaque.is_some() && mentions(&sql, &["recursive", "generate_series"]) {
            rows.size = u64::MAX;
        }
        for (table, column) in &accesses.columns {
            rows.columns.extend(self.object(table)?.map(|at| (at, column.to_ascii_lowercase())));
        }
        let rows = RowAccess { opaque, ..rows };
        self.note_risks(&sql, &rows, &accesses.through, duplicates)?;
        self.operations.push(Operation { step, sql, role: Role::Rows(rows) });
        Ok(())
    }

    fn check_writes(&self) -> Result<(), Opaque> {
        let Current { will_write, rows, unaffected, .. } = &self.statement;
        let is_known = |object| rows.writes.contains(object) || unaffected.contains(object);
        will_write
            .iter()
            .all(is_known)
            .then_some(())
            .ok_or(Opaque("it writes a table in a way that is not understood"))
    }

    /// If a table derives from few rows, makes each of its rows depend on all of them: its new ids are then the same in
    /// every slice. Returns whether that has changed anything.
    fn fix_ids(&mut self, object: ObjectId) -> bool {
        let parts = &self.objects[object].parts;
        let values = parts.first().map(|part| part.values.clone()).unwrap_or_default();
        let values =
            values.iter().map(|value| Value { is_assigned: false, ..value.without_lineage() });
        let has_new_ids =
            parts.iter().any(|part| part.values.iter().any(|value| value.is_assigned));
        match Part::of_all(&self.sources, parts, values.collect()) {
            Ok(all) if has_new_ids && self.size(parts) <= thresholds().shared_rows => {
                self.objects[object].parts = vec![all];
            }
            _ => return false,
        }
        true
    }

    /// Makes every row that the statement can write depend on every row that it can read.
    fn depend_on_all(
        &mut self,
        reads: &BTreeSet<ObjectId>,
        writes: &BTreeSet<ObjectId>,
        through: &BTreeSet<String>,
    ) -> Result<(), DbError> {
        self.used = BTreeSet::from([Use::Operation(self.operations.len())]);
        for name in through {
            self.used.extend([Use::Trigger, Use::View].map(|used| used(name.to_ascii_lowercase())));
        }
        let (mut all, target) = (Part::default(), cut(&self.statement.sql).table);
        if db::definition(&self.scratch, "view", &target)?.is_some() {
            self.statement.rows.obstacle =
                Some(format!("it writes through view {}", ident(&target)));
        }
        // Whatever it writes may come from a column's default or from a trigger.
        self.statement.is_volatile = true;
        self.unread.clear();
        for &at in reads.union(writes) {
            let object = &self.objects[at];
            self.used.extend(object.uses.iter().cloned());
            if !matches!(object.kind, Kind::Table) {
                self.statement.rows.obstacle =
                    Some(format!("it uses table {}, which cannot be copied", ident(&object.name)));
            }
            let is_scanned = matches!(object.kind, Kind::Foreign)
                && object.former_name.is_some()
                && (reads.contains(&at) && object.name.eq_ignore_ascii_case(&target)
                    || !writes.contains(&at));
            let size = if is_scanned { u64::MAX } else { self.size(&object.parts) };
            self.statement.rows.size = self.statement.rows.size.max(size);
            if object.parts.iter().any(|part| {
                !part.volatile.is_empty() || part.values.iter().any(|value| value.is_assigned)
            }) {
                let operation =
                    |used: &Use| if let Use::Operation(at) = used { Some(*at) } else { None };
                self.shared.extend(object.uses.iter().filter_map(operation));
            }
            let sources: BTreeSet<SourceId> =
                object.parts.iter().flat_map(|part| &part.nodes).map(|node| node.source).collect();
            for source in sources {
                let node = super::Node {
                    anchor: super::Anchor::Everywhere,
                    ..Part::of_source(source, Vec::new()).nodes.remove(0)
                };
                all.nodes.extend((!all.nodes.contains(&node)).then_some(node));
            }
        }
        for &at in writes {
            let Some(shape) = self.objects[at].shape.clone() else { continue };
            self.hide_duplicates(at);
            let object = &mut self.objects[at];
            let values =
                shape.columns.iter().map(|column| Value::default().stored_in(column)).collect();
            object.parts = vec![Part { values, ..all.clone() }];
            object.uses.clone_from(&self.used);
            object.changes_rows = true;
            if object.name.eq_ignore_ascii_case(&target)
                && let Body::Update { sets, .. } = cut(&self.statement.sql).body
            {
                // A name that no column has is one of the rowid's.
                let is_key =
                    |name: &String| shape.position(name).is_none_or(|at| shape.key().contains(&at));
                object.sets_key |= sets.iter().flat_map(|set| &set.columns).any(is_key);
            }
            object.is_filled = matches!(object.kind, Kind::Table);
            object
                .updated
                .extend(shape.table.columns.iter().map(|column| column.name.to_ascii_lowercase()));
            if object.name.eq_ignore_ascii_case(&target)
                && !matches!(cut(&self.statement.sql).body, Body::Update { .. } | Body::Delete(_))
            {
                self.note_counter(at, None, true)?;
            }
        }
        (self.statement.rows.reads, self.statement.rows.writes) = (reads.clone(), writes.clone());
        Ok(())
    }

    /// Compiles the statement, with its triggers and foreign key actions.
    fn accesses(&mut self) -> Result<Accesses, DbError> {
        let mut accesses = Accesses::default();
        let sql = self.statement.sql.clone();
        // The first pass also connects virtual tables, which compile statements of their own.
        db::absent::naming_functions(&self.scratch, || self.scratch.prepare(&sql).map(drop))
            .doing(WHAT)?;
        let (sender, seen) = mpsc::channel();
        let authorizer = move |context: AuthContext<'_>| {
            let table = match context.action {
                AuthAction::Read { table_name, column_name } => {
                    Some((table_name.to_owned(), Some(column_name.to_owned())))
                }
                AuthAction::Insert { table_name }
                | AuthAction::Delete { table_name }
                | AuthAction::Update { table_name, .. } => Some((table_name.to_owned(), None)),
                _ => None,
            };
            sender
                .send((table, context.accessor.map(str::to_owned)))
                .map_or(Authorization::Deny, |()| Authorization::Allow)
        };
        self.scratch.authorizer(Some(authorizer)).doing(WHAT)?;
        let compiled = self.scratch.prepare(&sql).map(drop);
        self.scratch
            .authorizer(None::<fn(AuthContext<'_>) -> Authorization>)
            .and(compiled)
            .doing(WHAT)?;
        for (table, accessor) in seen.try_iter() {
            accesses.through.extend(accessor);
            match table {
                Some((table, Some(column))) => _ = accesses.columns.insert((table, column)),
                Some((table, None)) => _ = accesses.writes.insert(table),
                None => {}
            }
        }
        let joined = Joined::of(&self.scratch, &sql, &accesses.through)?;
        accesses.columns.extend(joined.reads);
        accesses.reads.extend(accesses.columns.iter().map(|(table, _)| table.clone()));
        accesses.through.extend(joined.through);
        self.add_contents(&sql, &mut accesses)?;
        Ok(accesses)
    }

    /// Adds the tables that virtual ones read for a statement, such as the content of a search index. The authorizer does
    /// not report those. Only a plain `INSERT` of rows needs none of them.
    fn add_contents(&mut self, sql: &str, accesses: &mut Accesses) -> Result<(), DbError> {
        let reads_content =
            mentions(sql, &["rebuild", "integrity-check", "replace", "update", "delete"]);
        let written = accesses.writes.iter().filter(|_| reads_content);
        let mut waiting: Vec<String> = accesses.reads.iter().chain(written).cloned().collect();
        while let Some(name) = waiting.pop() {
            let definition = db::definition(&self.scratch, "table", &name)?.unwrap_or_default();
            let Ok(tokens) = Tokens::new(&definition) else { continue };
            let Some(using) =
                tokens.find(tokens.all(), "using").filter(|_| tokens.is(1, "virtual"))
            else {
                continue;
            };
            let is_index = tokens.is_any(using + 1, "fts3 fts4 fts5");
            // FTS5 accepts any beginning of an option's name.
            let is_content =
                |at: usize| "content".starts_with(&tokens.name(at).to_ascii_lowercase());
            let may_be_table =
                |at: &usize| !is_index || tokens.is(at - 1, "=") && is_content(at - 2);
            for at in (using + 2..tokens.all().end).filter(may_be_table) {
                // A word that names no table or view does not compile.
                let all = format!("SELECT * FROM {}", ident(&tokens.name(at)));
                let read = analyse::reads(&mut self.scratch, &all).unwrap_or_default();
                waiting.extend(read.into_keys().filter(|one| accesses.reads.insert(one.clone())));
            }
        }
        Ok(())
    }
}
