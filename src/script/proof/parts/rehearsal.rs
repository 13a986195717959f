//! Goes through the file in an empty part, checks each statement as the parts will compile it, and
//! follows which tables are split.
//!
//! A part cannot see that another one has the same key. Two such rows would both be in the copy,
//! whose b-tree and unique indexes have their own check. That holds only if the rows and the key
//! last to the end of the file, so the rehearsal refuses whatever could remove either.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use rusqlite::Connection;

use super::numbering::has_plain_ids;
use super::outline::{KeyChecks, list_triggers};
use super::program::{OPENS_TREE, Program, Tree, TreeKey};
use super::row_wise::{self, Change, NewRowids};
use super::subqueries::{LIST_PREFIX, SharedQuery, Sharing, VALUE_PREFIX};
use super::{Checked, FIRES_TRIGGER, Steps, require};
use crate::analyse::rehearse::Step;
use crate::analyse::settings;
use crate::db::{DbError, Doing, Sql};
use crate::job::thresholds::thresholds;
use crate::migration::script::{Ddl, ParsedSql};
use crate::proof::plain::{Parts, execute};
use crate::proof::usage::{Instruction, StepUsage, TableId, explain};
use crate::proof::{Halt, Proof, WHAT};

/// Following the registers of a longer statement would take too much time and memory.
const INSTRUCTIONS_MAX: usize = 5000;
const MAY_HIDE_DUPLICATE: &str = "could remove a duplicate key that spans two parts";

/// What a part does for one step of the file.
pub(super) struct PartStep {
    pub statements: Parts,
    pub among: Steps,
    /// What the lead-in computes for it.
    pub subqueries: Vec<SharedQuery>,
    /// Whether it writes other rows in each part.
    pub writes_split: bool,
    /// The table in which it must not leave an id to `SQLite`, if its bytecode allows that.
    pub watched: BTreeSet<TableId>,
    /// Whether a commit must follow, to check deferred foreign keys.
    pub commits: bool,
}

/// The one existing table from which all rows of a split table derive.
#[derive(Clone, Copy, Debug)]
pub(super) struct Origin {
    pub source: TableId,
    /// Whether each row has the rowid, or else the key, of the row from which it derives.
    pub keeps_keys: bool,
    /// Whether one statement inserts all rows, with assigned rowids that follow the order of their source.
    pub keeps_order: bool,
}

pub(super) struct Rehearsal<'r> {
    proof: &'r Proof<'r>,
    conn: Connection,
    /// The tables of which each part has other rows.
    pub split: BTreeSet<TableId>,
    pub origins: BTreeMap<TableId, Origin>,
    written: BTreeSet<TableId>,
    /// The split tables in which two parts may have the same key.
    unchecked_keys: BTreeSet<TableId>,
    /// The functions whose result does not follow from their arguments.
    impure: Vec<String>,
    defers_foreign_keys: bool,
    /// Whether the lead-in may still compute a subquery, and the tables that parts have changed since it ran.
    shares_subqueries: bool,
    changed_in_parts: BTreeSet<TableId>,
}

impl<'r> Rehearsal<'r> {
    pub fn new(
        proof: &'r Proof<'r>,
        conn: Connection,
        split: BTreeSet<TableId>,
        shares_subqueries: bool,
    ) -> Result<Self, DbError> {
        // The connection has replaced these three by constants.
        let sql = "SELECT name FROM pragma_function_list WHERE type = 's' AND NOT flags & 0x800 \
                   AND name NOT IN ('current_date', 'current_time', 'current_timestamp')";
        let impure = conn.all(WHAT, sql, [], |row| row.get(0))?;
        let (written, unchecked_keys, defers_foreign_keys) = Default::default();
        let origins = split
            .iter()
            .map(|id| (*id, Origin { source: *id, keeps_keys: true, keeps_order: false }));
        let origins = origins.collect();
        Ok(Self {
            proof,
            conn,
            split,
            origins,
            written,
            unchecked_keys,
            impure,
            defers_foreign_keys,
            shares_subqueries,
            changed_in_parts: BTreeSet::new(),
        })
    }

    /// Checks the `statements` that a part is to run for `step`, which has that `number`.
    pub fn check_step(
        &mut self,
        (number, step): (usize, &Step),
        used: &StepUsage,
        statements: Parts,
        among: Steps,
    ) -> Result<PartStep, Halt> {
        let refuse = |why: String| Halt::NotInParts(format!("line {} {why}", step.statement.line));
        let mut part = PartStep {
            statements,
            among,
            subqueries: Vec::new(),
            writes_split: false,
            watched: BTreeSet::new(),
            commits: step.statement.settings.ends_member,
        };
        self.defers_foreign_keys |= step.statement.settings.defers_foreign_keys;
        settings::set_up(&self.conn, &step.statement)?;

        if let Some(sql) = part.statements.schema.take() {
            self.check_definition(step, used).map_err(refuse)?;
            if self.runs_definition(step, used)? {
                let is_slow = among == Steps::OfPart
                    && used.outline.redefined.is_some_and(|id| self.is_large_and_shared(id))
                    && visits_rows(step, &explain(&mut self.conn, &sql)?.0);
                require(!is_slow, "scans a large table that is not split").map_err(refuse)?;
                execute(&self.conn, &sql)?;
                part.statements.schema = Some(sql);
            }
        }

        if among == Steps::OfPart {
            self.changed_in_parts.extend(used.writes.iter().chain(&used.outline.redefined));
            self.shares_subqueries &= !matches!(step.ddl(), Some(Ddl::Create { kind, .. } | Ddl::Drop { kind, .. }) if kind == "view");
            if let Some(sql) = part.statements.rows.as_mut().filter(|_| self.shares_subqueries) {
                (*sql, part.subqueries) = self.share_subqueries(number, used, sql)?;
            }
        }

        if let Some(sql) = &part.statements.rows {
            let (program, trees) = match explain(&mut self.conn, sql) {
                Err(error) if error.is_row_error() => {
                    return Err(refuse("needs an index of a table that is split".to_owned()));
                }
                compiled => (compiled?.0, self.read_trees()?),
            };
            check_calls(&program, &self.impure).map_err(refuse)?;
            if among == Steps::OfPart {
                part.watched.extend(self.check_rows(used, &program, &trees).map_err(refuse)?);
            }
            self.written.extend(&used.writes);
            part.writes_split = !used.writes.is_disjoint(&self.split);
            part.commits |= program.iter().any(|instruction| {
                instruction.opcode == "FkCounter"
                    && (self.defers_foreign_keys || instruction.operands[0] != 0)
            });
        }

        settings::restore(&self.conn, &step.statement)?;
        part.end(&self.conn)?;
        Ok(part)
    }

    /// Returns the statement that parts run in place of `sql`, and the subqueries that it leaves to the lead-in.
    fn share_subqueries(
        &mut self,
        step: usize,
        used: &StepUsage,
        sql: &ParsedSql,
    ) -> Result<(ParsedSql, Vec<SharedQuery>), DbError> {
        let trees = self.read_trees()?;
        let is_unchanged = |open: &Instruction| {
            let owner = trees.get(&(open.operands[2], open.operands[1]));
            owner.and_then(|owner| used.outline.tables.get(&owner.name)).is_some_and(|id| {
                self.proof.sources.contains_key(id)
                    && !self.split.contains(id)
                    && !self.changed_in_parts.contains(id)
            })
        };
        let is_constant = |program: &[Instruction]| {
            let mut opened = program.iter().filter(|one| one.is_any(OPENS_TREE)).peekable();
            opened.peek().is_some()
                && opened.all(is_unchanged)
                && check_calls(program, &self.impure).is_ok()
        };
        Sharing { conn: &mut self.conn, is_constant: &is_constant, step }.share_all(sql)
    }

    fn is_large_and_shared(&self, id: TableId) -> bool {
        let rows = self.proof.sources.get(&id).map_or(0, |source| source.rows);
        rows > thresholds().shared_rows && !self.split.contains(&id)
    }

    /// Every change of the schema treats each row by itself, except a unique index.
    fn check_definition(&mut self, step: &Step, used: &StepUsage) -> Checked<()> {
        let table = used.outline.redefined.filter(|id| self.split.contains(id));
        match (table.filter(|_| used.outline.is_unique_index), step.ddl()) {
            (Some(id), Some(Ddl::Create { .. })) => self.leave_keys_to_copy(id),
            (Some(id), _) => require(!self.unchecked_keys.contains(&id), MAY_HIDE_DUPLICATE),
            (None, _) => Ok(()),
        }
    }

    /// A part has only the triggers that fire, and builds no index on a split table.
    fn runs_definition(&self, step: &Step, used: &StepUsage) -> Result<bool, DbError> {
        Ok(match step.ddl() {
            Some(Ddl::Create { kind, name } | Ddl::Drop { kind, name }) if kind == "trigger" => {
                self.proof.list_fired_triggers().contains(name.to_ascii_lowercase().as_str())
            }
            Some(Ddl::Create { kind, name }) if kind == "index" => {
                used.outline.redefined.is_some_and(|id| !self.split.contains(&id))
                    && self.proof.usage.indexes.contains(&name.to_ascii_lowercase())
            }
            Some(Ddl::Drop { kind, name }) if kind == "index" => {
                self.conn.has(WHAT, "SELECT 1 FROM pragma_index_xinfo(?1)", [name])?
            }
            _ => true,
        })
    }

    fn leave_keys_to_copy(&mut self, id: TableId) -> Checked<()> {
        let name = self.proof.usage.table(id).after.as_ref();
        let has_copy = name.is_some_and(|name| self.proof.candidate.copy_of(name).is_some());
        self.unchecked_keys.insert(id);
        require(has_copy, "checks the keys of a table that has no copy")
    }

    fn read_trees(&self) -> Result<Trees, DbError> {
        let of = |number: u8, schema: &str| {
            format!(
                "SELECT {number}, rootpage, lower(tbl_name), \
                 EXISTS (SELECT 1 FROM pragma_table_info(tbl_name, '{schema}') WHERE pk) AND NOT \
                 EXISTS (SELECT 1 FROM pragma_index_list(tbl_name, '{schema}') WHERE origin = 'pk'), \
                 iif(type = 'table', (SELECT count(*) FROM pragma_index_info(tbl_name, '{schema}')), NULL), \
                 (SELECT cid FROM pragma_index_info(own.name, '{schema}') WHERE seqno = 0) \
                 FROM {schema}.sqlite_schema AS own WHERE rootpage"
            )
        };
        let sql = format!("{} UNION ALL {}", of(0, "main"), of(1, "temp"));
        let trees = self.conn.all(WHAT, &sql, [], |row| {
            let (database, root, name, declares_rowid, key_fields, first) = row.try_into()?;
            let key = match key_fields {
                None => Option::map_or(first, TreeKey::Other, TreeKey::Index),
                Some(0) => TreeKey::Rowid,
                Some(count) => TreeKey::Fields(count),
            };
            Ok(((database, root), TreeOwner { name: (database, name), declares_rowid, key }))
        })?;
        Ok(trees.into_iter().collect())
    }

    /// Returns the table whose ids the parts must watch.
    fn check_rows(
        &mut self,
        used: &StepUsage,
        instructions: &[Instruction],
        trees: &Trees,
    ) -> Checked<Option<TableId>> {
        require(instructions.len() <= INSTRUCTIONS_MAX, "is too long")?;
        let uses_split = used.reads.union(&used.writes).any(|id| self.split.contains(id));
        let target = used.writes.first().copied().filter(|_| uses_split);
        let is_empty = target.is_some_and(|id| {
            self.proof.usage.table(id).before.is_none() && !self.written.contains(&id)
        });
        self.split.extend(target.filter(|_| is_empty));

        let id_of = |owner: &TreeOwner| used.outline.tables.get(&owner.name).copied();
        let describe = |database, root| {
            let owner = trees.get(&(database, root))?;
            let tree = match id_of(owner) {
                Some(_) if owner.name.1 == "sqlite_sequence" => Tree::Counters,
                Some(id) if self.split.contains(&id) => Tree::Split(id),
                Some(id) => Tree::Shared { is_large: self.is_large_and_shared(id) },
                None if owner.name.1.starts_with(LIST_PREFIX) => Tree::Shared { is_large: true },
                None if owner.name.1.starts_with(VALUE_PREFIX) => Tree::Shared { is_large: false },
                None => return None,
            };
            Some((tree, owner.key))
        };
        let programs = instructions.chunk_by(|_, next| next.address != 0);
        let programs = programs.map(|own| Program::read(own, &describe));
        let programs = programs.collect::<Checked<Vec<_>>>()?;
        let (program, triggers) = programs.split_first().ok_or("has no code")?;
        let has_same_triggers = list_triggers(instructions) == used.outline.triggers;
        require(has_same_triggers && (uses_split || triggers.is_empty()), FIRES_TRIGGER)?;
        if !uses_split {
            return row_wise::check_cost(program, usize::MAX).map(|()| None);
        }

        let target = target.filter(|id| used.writes.len() == 1 && self.split.contains(id));
        let target = target.ok_or("writes a table that is not split")?;
        require(
            used.outline.key_checks != KeyChecks::Other,
            "changes a key or resolves a conflict",
        )?;
        match row_wise::check(program, triggers, target)? {
            Change::Update => require(used.outline.key_checks == KeyChecks::None, "changes a key")?,
            Change::Delete => require(!self.unchecked_keys.contains(&target), MAY_HIDE_DUPLICATE)?,
            Change::Insert { from, rowids } => {
                let origin = self.origins.get(&from).copied().filter(|_| is_empty);
                let is_declared = trees
                    .values()
                    .any(|owner| owner.declares_rowid && id_of(owner) == Some(target));
                let keeps_order = rowids == NewRowids::Assigned
                    && origin.is_some_and(|origin| origin.source == from)
                    && used.outline.scanned == Some(from)
                    && self.proof.usage.writers(target).count() == 1
                    && (!is_declared || has_plain_ids(program) && self.is_only_filled(target));
                self.origins.remove(&target);
                self.origins.extend(origin.map(|origin| {
                    // The affinity of a table in between could change a key.
                    let keeps_key = rowids == NewRowids::KeptKey && from == origin.source;
                    let keeps_keys = origin.keeps_keys && (keeps_key || rowids == NewRowids::Kept);
                    (target, Origin { keeps_keys, keeps_order, ..origin })
                }));
                let insert = Insert { target, rowids, is_declared, is_empty, keeps_order };
                self.check_insert(used, &insert)?;
                return Ok((rowids == NewRowids::Computed).then_some(target));
            }
        }
        Ok(None)
    }

    /// Whether nothing but one statement sees the rows of a new table, which the file leaves.
    fn is_only_filled(&self, id: TableId) -> bool {
        let (file, usage) = (self.proof.file, &self.proof.usage);
        let checks_rows = |(step, used): (&Step, &StepUsage)| {
            used.outline.redefined == Some(id)
                && matches!(step.ddl(), Some(Ddl::AddColumn { .. } | Ddl::Alter { .. }))
        };
        usage.table(id).after.is_some()
            && usage.steps.iter().filter(|used| used.reads.contains(&id)).count() == 1
            && !file.steps.iter().zip(&usage.steps).any(checks_rows)
    }

    fn check_insert(&mut self, used: &StepUsage, insert: &Insert) -> Checked<()> {
        let (usage, target) = (&self.proof.usage, insert.target);
        let has_unique_index = used.outline.key_checks != KeyChecks::None;
        // In a part, a table that existed has no key, which in a STRICT table also refuses NULL.
        let is_new = usage.table(target).before.is_none();
        require(is_new || !has_unique_index, "adds keys to an existing table")?;

        // Distinct rowids stay distinct. The source's may not be, but then they have their check.
        let may_repeat_rowid = match insert.rowids {
            NewRowids::None | NewRowids::KeptKey => false,
            NewRowids::Kept => !insert.is_empty,
            NewRowids::Computed => true,
            NewRowids::Assigned => {
                let is_read = usage.steps.iter().any(|step| step.reads_ids.contains(&target));
                require(
                    (!insert.is_declared || insert.keeps_order) && !is_read,
                    "leaves ids to SQLite",
                )?;
                false
            }
        };
        require(insert.is_declared || !may_repeat_rowid, "sets hidden rowids")?;
        if has_unique_index || may_repeat_rowid { self.leave_keys_to_copy(target) } else { Ok(()) }
    }
}

impl PartStep {
    /// Does what follows its statements.
    pub fn end(&self, conn: &Connection) -> Result<(), DbError> {
        if self.commits {
            conn.execute_batch("COMMIT; BEGIN").doing(WHAT)?;
        }
        Ok(())
    }
}

/// By the number of their database and their root page.
type Trees = HashMap<(i64, i64), TreeOwner>;

struct TreeOwner {
    /// The number of the table's database, and its name in lower case.
    name: (i64, String),
    declares_rowid: bool,
    key: TreeKey,
}

struct Insert {
    target: TableId,
    rowids: NewRowids,
    /// Whether the rowid is a column of the table, and whether the table has no rows yet.
    is_declared: bool,
    is_empty: bool,
    /// See [`Origin::keeps_order`].
    keeps_order: bool,
}

fn check_calls(instructions: &[Instruction], impure: &[String]) -> Checked<()> {
    let calls = instructions.iter().filter(|call| call.is_any(&["Function", "PureFunc"]));
    let mut names = calls.filter_map(|call| call.text.split('(').next());
    let impure = names.find(|name| impure.iter().any(|impure| impure == name));
    impure.map_or(Ok(()), |name| Err(format!("calls {name}()")))
}

/// Whether a change of the schema reads or frees all pages of a b-tree.
fn visits_rows(step: &Step, program: &[Instruction]) -> bool {
    matches!(step.ddl(), Some(Ddl::DropColumn { .. } | Ddl::Alter { .. }))
        || program.iter().any(|instruction| instruction.is_any(&["VOpen", "Destroy", "SorterOpen"]))
}
