//! Decides which statements of an own fill run before its *switch*, the transaction in which the file takes effect. It
//! gives the new columns and indexes [reserved] names: temporary ones that hide them from the application until then.
//!
//! The statements that run before the switch are the `UPDATE`s, each `CREATE INDEX` on an existing table, and each
//! `ADD COLUMN` that one of those needs. All other statements run in the switch. Names are replaced token by token, and
//! `SQLite` must compile the same bytecode for the new text as for the original.

use std::ops::Range;

use rusqlite::Connection;

use crate::analyse::query::Rows;
use crate::analyse::rehearse::{How, Step};
use crate::analyse::{Refusal, analyse, fallible, settings};
use crate::db::explain::bytecode;
use crate::db::quote::{ident, list};
use crate::db::schema::{Object, Objects};
use crate::db::{self, DbError, Sql};
use crate::function::Functions;
use crate::job::btree::schema;
use crate::migration::script::{Action, Ddl, ParsedSql};
use crate::statement::ledger::reserved;
use crate::text::index::CreateIndex;
use crate::text::name::SqlName;

const WHAT: &str = "give the new columns their names";

/// A column or an index that exists before the switch.
pub(crate) struct Reserved<'s> {
    step: &'s Step,
    pub table: SqlName,
    /// The name that the migration gives the object. Until the switch, it has `working_name`.
    pub name: &'s str,
    pub working_name: String,
}

pub(crate) struct Reservation<'s> {
    pub columns: Vec<Reserved<'s>>,
    pub indexes: Vec<Reserved<'s>>,
    updates: Vec<&'s Step>,
}

impl<'s> Reservation<'s> {
    /// Reserves the columns and the indexes of `steps`. `n` is the number under which the database stores the file,
    /// which is part of each reserved name.
    pub fn new(steps: &'s [Step], n: i64) -> Self {
        let effective = || steps.iter().filter(|step| step.is_effective);
        let is_new =
            |table: &str| effective().filter_map(Step::given_name).any(|name| name == table);
        let updates: Vec<&Step> = steps.iter().filter(|step| step.batched().is_some()).collect();
        let mut reservation = Self { columns: Vec::new(), indexes: Vec::new(), updates };
        for step in effective().rev() {
            match step.ddl() {
                Some(Ddl::Create { name, .. })
                    if let Some(table) = step.indexed_table().filter(|table| !is_new(table)) =>
                {
                    let working_name = reserved::index_name(n, step.position, name);
                    reservation.indexes.insert(0, Reserved { step, table, name, working_name });
                }
                Some(Ddl::AddColumn { table, column: name })
                    if !is_new(table) && reservation.needs_column(step.position, table, name) =>
                {
                    let working_name = reserved::column_name(n, step.position, name);
                    let table = table.clone();
                    reservation.columns.insert(0, Reserved { step, table, name, working_name });
                }
                _ => {}
            }
        }
        reservation
    }

    /// Whether the column `name` of `table` must exist before the switch, because an `UPDATE` or an index after
    /// `position` uses it. It must also exist if a later column of the table is reserved, so that the columns keep
    /// their order.
    fn needs_column(&self, position: usize, table: &str, name: &str) -> bool {
        let is_on_table = |reserved: &&Reserved<'_>| reserved.table == table;
        let updates = self.updates.iter().filter(|step| step.changes(table)).copied();
        let mut users =
            updates.chain(self.indexes.iter().filter(is_on_table).map(|index| index.step));
        self.columns.iter().any(|column| is_on_table(&column))
            || users.any(|step| step.position > position && step.sql.mentions(&[name]))
    }

    /// Whether `step` runs before the switch.
    pub fn includes(&self, step: &Step) -> bool {
        let mut objects = self.columns.iter().chain(&self.indexes);
        step.batched().is_some() || objects.any(|object| object.step.position == step.position)
    }

    /// The `ADD COLUMN` statements of the reserved columns, rewritten with the reserved names.
    pub fn list_additions(&self) -> Vec<Step> {
        let rename = |column: &Reserved<'_>| {
            let edit = (column.find_name(), ident(&column.working_name));
            let (table, name) = (column.table.clone(), column.working_name.clone());
            column.restate(
                column.step.sql.edited(vec![edit]),
                Ddl::AddColumn { table, column: name.into() },
            )
        };
        self.columns.iter().map(rename).collect()
    }

    /// The statement that creates `index`, rewritten with the reserved names of the index and of its columns.
    pub fn rename_index(&self, index: &Reserved<'_>) -> Step {
        let sql = self.rename_columns(index.step, &index.table, "(");
        let name = index.working_name.clone();
        let sql =
            CreateIndex::parse(&sql).map_or_default(|index| index.stored_sql(Some(&ident(&name))));
        index.restate(
            ParsedSql::new(sql),
            Ddl::Create { kind: "index".to_owned(), name: name.into() },
        )
    }

    /// Analyses the `UPDATE`s with the reserved names, on a copy of the schema that has the reserved columns.
    pub fn rename_updates(
        &self,
        scratch: &mut Connection,
        functions: &Functions,
    ) -> Result<Vec<Step>, Refusal> {
        let rename = |step: &&Step| {
            let sql = self.rename_columns(step, &step.sql.clauses().table, "set");
            analyse_update(scratch, functions, step, sql)
        };
        self.updates.iter().map(rename).collect()
    }

    /// Returns the text of `step` with the reserved names for the new columns of `table`. Only names after the first
    /// occurrence of the token `start` are replaced.
    fn rename_columns(&self, step: &Step, table: &str, start: &str) -> ParsedSql {
        let tokens = step.sql.tokens();
        let rename = |position: usize| {
            let is_other_name = tokens.is_literal(position)
                || tokens.is_any(position + 1, "( .")
                || tokens.is_any(position - 1, "as collate");
            let name = (!is_other_name).then_some(tokens.name(position))?;
            let column = self.columns.iter().find(|column| {
                column.step.position < step.position && column.table == table && column.name == name
            })?;
            Some((tokens.bytes(&(position..position + 1)), ident(&column.working_name)))
        };
        let first = tokens.find(tokens.all(), start).map_or(usize::MAX, |position| position + 1);
        step.sql.edited((first..tokens.all().end).filter_map(rename).collect())
    }

    /// Whether no reserved object can make a write of the application fail.
    pub fn constrains_no_write(&self) -> bool {
        let is_harmless = |index: &Reserved<'_>| {
            !fallible::index_may_fail(&index.step.sql)
                || self.rename_columns(index.step, &index.table, "(") == index.step.sql
        };
        let is_plain = |column: &Reserved<'_>| {
            let sql = &column.step.sql;
            !sql.checks_rows() && !sql.has_any("references") && suits_a_row(&column.table, sql)
        };
        self.columns.iter().all(is_plain) && self.indexes.iter().all(is_harmless)
    }

    /// Whether `SQLite` compiles the same programs for the reserved names as for the migration's own. `scratch` has the
    /// schema as it is before the migration, and gets the reserved columns.
    pub fn keeps_meaning(
        &self,
        scratch: &mut Connection,
        functions: &Functions,
    ) -> Result<bool, Refusal> {
        scratch.execute_batch("SAVEPOINT as_written")?;
        self.columns.iter().try_for_each(|column| scratch.execute_batch(&column.step.sql))?;
        let analyse = |step: &&Step| analyse_update(scratch, functions, step, step.sql.clone());
        let updates = self.updates.iter().map(analyse).collect::<Result<Vec<_>, _>>()?;
        let indexes = self.indexes.iter().map(|index| index.step);
        let as_written = compile(scratch, updates.iter().chain(indexes))?;
        scratch.execute_batch("ROLLBACK TO as_written; RELEASE as_written")?;

        self.list_additions().iter().try_for_each(|step| scratch.execute_batch(&step.sql))?;
        let mut renamed = self.rename_updates(scratch, functions)?;
        for index in self.indexes.iter().map(|index| self.rename_index(index)) {
            scratch.prepare(&index.sql)?;
            renamed.push(index);
        }
        Ok(as_written == compile(scratch, renamed.iter())?)
    }

    /// Gives the reserved columns and indexes the names and definitions that the file specifies, inside the caller's
    /// transaction. It reads no row.
    ///
    /// This edits the text in `sqlite_schema`, because `RENAME COLUMN` would change the quotes of a name, and would
    /// fail if any view is broken.
    pub fn publish(&self, conn: &Connection) -> Result<(), DbError> {
        let mut edited = Vec::new();
        // The trigger of another migration may name a reserved column too.
        for object in Objects::of(conn).mentioning(reserved::PREFIX).all()? {
            let is_it = |index: &&Reserved<'_>| index.working_name == object.name;
            if let Some(index) = self.indexes.iter().find(is_it) {
                let sql = CreateIndex::parse(&index.step.sql).map(|create| create.stored_sql(None));
                rename_statistics(conn, &object.name, index.name)?;
                edited.push(Object { name: index.name.into(), sql, ..object });
            } else if let Some(sql) = self.restore_names(&object) {
                edited.push(Object { sql: Some(sql), ..object });
            }
        }
        schema::write(conn, &edited)
    }

    /// The definition of `object`, with each reserved column name replaced by the name in the file. Returns `None` if
    /// it mentions no reserved name.
    fn restore_names(&self, object: &Object) -> Option<String> {
        let sql = ParsedSql::new(object.definition());
        let tokens = sql.tokens();
        let restore = |position: usize| {
            let name = tokens.name(position);
            let column = self.columns.iter().find(|column| column.working_name == name.as_str())?;
            let spelling = match object.kind.as_str() {
                "table" => column.step.sql[column.find_name()].to_owned(),
                _ => ident(column.name),
            };
            Some((tokens.bytes(&(position..position + 1)), spelling))
        };
        let edits: Vec<_> = tokens.all().filter_map(restore).collect();
        (!edits.is_empty()).then(|| tokens.replaced(edits))
    }
}

impl Reserved<'_> {
    /// The byte range of the column's name in its `ADD COLUMN` statement.
    fn find_name(&self) -> Range<usize> {
        let tokens = self.step.sql.tokens();
        let at = tokens.skip(tokens.skip(tokens.qualified_name(2).1, "add"), "column");
        tokens.bytes(&(at..at + 1))
    }

    /// A copy of the analysed statement that creates this column or index, with the text `sql` and the schema change
    /// `ddl`.
    fn restate(&self, sql: ParsedSql, ddl: Ddl) -> Step {
        let mut step = self.step.clone();
        (step.statement.text, step.statement.action) = (sql.clone(), Action::Schema(ddl));
        Step { sql, ..step }
    }
}

/// Whether `sql` can add its column to a `table` that has a row. `SQLite` then requires the default to be a valid
/// constant.
fn suits_a_row(table: &str, sql: &str) -> bool {
    let table = ident(table);
    let setup = format!("CREATE TABLE {table} (_dotfill); INSERT INTO {table} VALUES (1)");
    db::open_in_memory().is_ok_and(|conn| {
        db::absent::imitate_collations(&conn).is_ok()
            && conn.execute_batch(&setup).and_then(|()| conn.execute_batch(sql)).is_ok()
    })
}

/// Analyses `step` again, with the text `sql`.
fn analyse_update(
    scratch: &mut Connection,
    functions: &Functions,
    step: &Step,
    sql: ParsedSql,
) -> Result<Step, Refusal> {
    settings::set_up(scratch, &step.statement)?;
    db::fire_triggers(scratch, false)?;
    let batched = analyse(scratch, functions, &sql)?;
    let batched = batched.ok_or_else(|| Refusal("it cannot run in batches".to_owned()))?;
    let how = How::Batched { batched: Box::new(batched), create: None };
    Ok(Step { sql, how, ..step.clone() })
}

/// An instruction of `SQLite`'s bytecode: its opcode, its operands P1 to P3, and its operand P4.
type Instruction = (String, [i64; 3], String);

/// The instructions that compute the values of `steps`, each of which is an `UPDATE` or creates an index.
fn compile<'s>(
    scratch: &Connection,
    steps: impl Iterator<Item = &'s Step>,
) -> rusqlite::Result<Vec<Instruction>> {
    let mut instructions = Vec::new();
    for step in steps {
        let select = match step.batched() {
            Some(batched) => batched.query.sql(Rows::All, false),
            None => CreateIndex::parse(&step.sql).map_or_default(|index| {
                let terms = list(index.terms.iter().map(|term| term.expression.to_owned()));
                let (table, condition) = (ident(&index.table), index.condition.unwrap_or("1"));
                format!("SELECT {terms} FROM {table} WHERE ({condition})")
            }),
        };
        for instruction in bytecode(scratch, &select)? {
            // Leave these instructions out. Their operands contain the schema's version, names or an address, which
            // differ even if the programs mean the same.
            let is_described = ["Transaction", "Explain", "VOpen"].contains(&&*instruction.opcode);
            let operands = [instruction.p1, instruction.p2, instruction.p3];
            instructions.extend((!is_described).then_some((
                instruction.opcode,
                operands,
                instruction.p4,
            )));
        }
    }
    Ok(instructions)
}

/// Renames an index in the statistics that the application's `ANALYZE` may have stored.
fn rename_statistics(conn: &Connection, from: &str, to: &str) -> Result<(), DbError> {
    for table in ["sqlite_stat1", "sqlite_stat4"] {
        if db::has_table(conn, table)? {
            let sql = format!("UPDATE main.{table} SET idx = ?2 WHERE idx = ?1");
            conn.run(WHAT, &sql, [from, to])?;
        }
    }
    Ok(())
}
