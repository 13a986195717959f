//! What neither the file nor its down file can have changed in a former table.
//!
//! A difference there comes from a write that has fired no trigger, such as one through a BLOB handle. The rollback keeps such
//! a cell as it is now, and stops for such a row. Whatever is not known to be untouched counts as the file's work.

use std::collections::BTreeSet;

use super::down::{Down, Pairing};
use super::flow::Rows;
use super::loss::{Loss, Match};
use super::{blocked, is_same};
use crate::analyse::rehearse::statements;
use crate::db::Table;
use crate::db::foreign_keys::{self, ForeignKey};
use crate::db::quote::shown;
use crate::job::diagnosis::OR_LOSE_WRITES;
use crate::job::error::{Result, RunError};
use crate::migration::Migration;
use crate::migration::script::{Action, Ddl, ParsedSql};
use crate::text::clauses::Body;
use crate::text::trigger::CreateTrigger;

/// The words and signs of a condition that cannot fail, and that means the same on every connection.
const PLAIN_TOKENS: &str = "( ) , = == <> != < <= > >= - and or not in is null between";

#[derive(Default)]
pub(super) struct Untouched {
    /// Whether the file has kept every row under its key, and no trigger or foreign key action can have written one.
    pub keeps_rows: bool,
    /// The numbers of the former columns that have the same values.
    pub columns: BTreeSet<usize>,
}

impl Untouched {
    /// `keys` are the foreign keys before and after the file.
    pub fn find(down: &Down<'_>, pairing: &Pairing<'_>, keys: &[ForeignKey]) -> Self {
        let Some((heir, source)) = pairing.heir.zip(pairing.source.as_ref()) else {
            return Self::default();
        };
        let (old, log) = (&pairing.table, &down.new[heir].log);
        let is_own = |name: &str| name == old.name || name == log.table.name;
        let mut actions = keys.iter().filter(|key| {
            is_own(&key.child) && [key.on_delete, key.on_update] != [foreign_keys::Action::Check; 2]
        });
        let is_untouched = |at: &usize| {
            let name = &pairing.columns[*at];
            let affinity = old.affinity_of(name);
            let now = pairing.carried_in_heir(down, name).zip(pairing.cells[*at].as_ref());
            now.is_some_and(|(now, cell)| {
                let mut referring = actions.clone().flat_map(|key| &key.columns);
                [log.affinity(now), source.affinity_of(cell)] == [affinity; 2]
                    && !referring.any(|(own, _)| own == name || own == log.columns[now])
            })
        };
        let columns: BTreeSet<usize> = (0..pairing.declared()).filter(is_untouched).collect();

        let key = pairing.key();
        let has_key = |table: &Table, name: &dyn Fn(usize) -> Option<String>| {
            let own = table.key.iter().map(|key| Some(key.name.to_string()));
            old.key_kind == table.key_kind && own.eq(key.iter().map(|at| name(*at)))
        };
        let has_same_key = if old.is_keyless() {
            pairing.old.successor.is_some() && pairing.carrier == pairing.heir
        } else {
            key.iter().all(|at| columns.contains(at))
                && has_key(&log.table, &|at| Some(log.columns[pairing.heir_columns[at]?].clone()))
                && has_key(source, &|at| pairing.cells[at].clone())
        };
        let keeps_keys = has_same_key
            && !pairing.old.may_move_rows
            && !log.table.resolves_conflicts
            && !source.resolves_conflicts
            && [down.up_flow.rows(&log.table.name), down.back_flow.rows(&source.name)]
                == [Rows::Same; 2]
            && !down.file.into_iter().chain([&down.up]).any(copies_twice)
            && !may_write_by_trigger(down, &[&old.name, &log.table.name]);
        if !keeps_keys {
            return Self::default();
        }
        Self { keeps_rows: actions.next().is_none(), columns }
    }
}

/// Whether `file` inserts from a table that it has filled. A value may have met another affinity there.
fn copies_twice(file: &Migration) -> bool {
    let mut filled: Vec<String> = Vec::new();
    for statement in statements(file) {
        let clauses = statement.text.clauses();
        match (&statement.action, &clauses.body) {
            (Action::Schema(Ddl::RenameTable { from, to }), _)
                if filled.iter().any(|name| name == from) =>
            {
                filled.push(to.to_string());
            }
            (Action::Rows, Body::Insert { select, .. }) => {
                let names: Vec<&str> = filled.iter().map(String::as_str).collect();
                if ParsedSql::new(format!("{} {select}", clauses.with)).mentions(&names) {
                    return true;
                }
                filled.push(clauses.table.to_string());
            }
            _ => {}
        }
    }
    false
}

/// Whether a trigger that the file may have fired names a table with one of these `names`.
fn may_write_by_trigger(down: &Down<'_>, names: &[&str]) -> bool {
    let fires = statements(&down.up).iter().any(|statement| match &statement.action {
        Action::Schema(Ddl::Drop { kind, .. }) => kind == "table",
        action => *action == Action::Rows,
    });
    let all = down.target.iter().chain(&down.kept.after);
    let names_table = |sql: &str| {
        CreateTrigger::parse(sql)
            .is_none_or(|trigger| trigger.statements.iter().any(|sql| sql.mentions(names)))
    };
    let mut triggers = all.filter(|object| object.kind == "trigger");
    fires && (down.converts_by_triggers() || triggers.any(|trigger| names_table(&trigger.sql)))
}

/// Stops a rollback that would delete a row which was inserted without triggers, or restore one that was deleted so. That
/// also works for a file of an earlier release, which has no [sums](super::sums).
pub(super) fn check_rows(down: &Down<'_>, losses: &[Loss]) -> Result<()> {
    for (pairing, loss) in down.old.iter().zip(losses) {
        let is_paired = loss.matching == Match::ByKey;
        if pairing.untouched.keeps_rows && is_paired && loss.made + loss.destroyed > 0 {
            let (table, made, destroyed) = (pairing.table.sql(), loss.made, loss.destroyed);
            let what =
                format!("in table {table}, {made} rows were inserted and {destroyed} deleted");
            return Err(refuse_unlogged(down.id, &what));
        }
    }
    Ok(())
}

/// The error for a write that the log lacks. `what` is a clause that describes it.
pub(super) fn refuse_unlogged(id: &str, what: &str) -> RunError {
    let problem = format!("{} with triggers off or through a BLOB handle", shown(what));
    let remedy = format!(
        "`dotfill close {id} --db FILE` and roll back by a down migration, which converts every \
         row, {OR_LOSE_WRITES}"
    );
    blocked(id, problem, remedy)
}

/// The rows that the file's statements select for setting a column, by values that the file leaves alone.
pub(super) struct Selection {
    /// The condition, with the unqualified names of the present table.
    pub condition: String,
    /// The numbers in the log of the columns that it reads.
    pub columns: BTreeSet<usize>,
}

impl Selection {
    /// `None` if the file may set column number `at` of a former table in any row.
    pub fn of(down: &Down<'_>, pairing: &Pairing<'_>, at: usize) -> Option<Self> {
        let (table, name) = (&pairing.table, &pairing.columns[at]);
        let renames = |action: &Action| {
            matches!(action, Action::Schema(Ddl::RenameTable { .. } | Ddl::RenameColumn { .. }))
        };
        let file = statements(&down.up);
        if !pairing.untouched.keeps_rows
            || pairing.old.successor.as_ref().is_none_or(|now| !now.columns.contains_key(name))
            || file.iter().any(|statement| renames(&statement.action))
        {
            return None;
        }

        let (mut conditions, mut columns) = (Vec::new(), BTreeSet::new());
        let writes = file.iter().filter(|statement| statement.action == Action::Rows);
        let writes = writes.map(|statement| statement.text.clauses());
        for clauses in writes.filter(|clauses| clauses.table == table.name) {
            let Body::Update { sets, filter, from: None } = &clauses.body else { return None };
            if !sets.iter().flat_map(|set| &set.columns).any(|column| is_same(column, name)) {
                continue;
            }
            let condition = ParsedSql::new(filter.condition.as_deref()?);
            let tokens = condition.tokens();
            let is_plain = |at: &usize| tokens.is_literal(*at) || tokens.is_any(*at, PLAIN_TOKENS);
            for token in tokens.all().filter(|at| !is_plain(at)) {
                let column = tokens.name(token);
                let read = pairing.columns.iter().position(|own| own == column)?;
                if !pairing.untouched.columns.contains(&read) || tokens.is(token + 1, "(") {
                    return None;
                }
                columns.insert(pairing.heir_columns[read]?);
            }
            conditions.push(format!("({})", tokens.text(tokens.all())));
        }
        (!conditions.is_empty()).then(|| Self { condition: conditions.join(" OR "), columns })
    }
}
