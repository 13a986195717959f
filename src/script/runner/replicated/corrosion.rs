//! The schema statements that may run beside a Corrosion agent.
//!
//! | object | what is safe |
//! |---|---|
//! | a table that is not replicated, and its indexes; a view; a trigger | everything, because the agent ignores them |
//! | an index of a replicated table | building one that the agent accepts, and dropping one that it has not recorded |
//! | a replicated table; an object of the agent or of cr-sqlite | nothing |

use rusqlite::Connection;

use super::ReplicatedTables;
use crate::analyse::Refusal;
use crate::analyse::rehearse::Step;
use crate::db::crdt::corrosion::schema::{is_agents_table, why_index_stays};
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::job::agent_indexes::{record_build, why_not_built};
use crate::job::error::Result;
use crate::job::options::RunOptions;
use crate::migration::script::Ddl;
use crate::runner::Runner;

const OWNED: &str = "the Corrosion agent owns the schema";

/// Whether the agent or cr-sqlite gives this name to an object. `crsql_set_` is for dotfill's sets.
fn is_internal(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    name.starts_with("__corro")
        || name.contains("__crsql_")
        || name.starts_with("crsql_") && !name.starts_with("crsql_set_")
}

/// Refuses a statement that the table above does not allow. An added column or a changed constraint
/// is refused where the extension is looked for.
pub(super) fn check(
    conn: &Connection,
    tables: &ReplicatedTables,
    step: &Step,
    options: &RunOptions,
) -> Result<(), Refusal> {
    let edits_record = step.written_tables().any(|one| one.eq_ignore_ascii_case("__corro_schema"));
    if edits_record || step.is_locked_only() {
        return Err(Refusal(format!(
            "{OWNED}, and this edits it; change the schema files instead"
        )));
    }
    let Some(ddl) = step.schema_change().filter(|_| step.is_effective) else { return Ok(()) };

    let mut names: Vec<_> = step.given_name().into_iter().chain(step.indexed_table()).collect();
    names.extend(ddl.changed_table().cloned());
    match &ddl {
        Ddl::Create { kind, .. } if kind == "trigger" => names.extend(step.sql.owning_table()),
        Ddl::Drop { kind, name } => {
            let found = Objects::of(conn).kinds(&[kind]).named(name).first()?;
            names.extend(found.into_iter().flat_map(|object| [object.name, object.table]));
        }
        _ => {}
    }
    if let Some(name) = names.iter().find(|name| is_internal(name)) {
        let name = ident(name);
        return Err(Refusal(format!(
            "{name} belongs to the Corrosion agent, which needs it as it is; remove this statement"
        )));
    }

    let problem = match (&ddl, step.indexed_table()) {
        (_, Some(table)) if tables.contains(&table) => {
            let why = why_not_built(conn, options.agent.as_deref(), &step.sql)?;
            why.map(|(problem, remedy)| format!("{problem}; {remedy}"))
        }
        (Ddl::Drop { kind, name }, _) if kind == "index" => why_index_stays(conn, name)?,
        _ => ddl.removes_from().filter(|table| tables.contains(table)).map(|table| {
            let remedy = match ddl {
                Ddl::DropColumn { .. } => {
                    "`dotfill fleet start MIGRATION --retire --nodes NAMES --db FILE` empties the \
                     column on every node instead, permanently"
                }
                Ddl::RenameColumn { .. } => {
                    "derive a new column with `fleet start --rolling` instead, and later empty the \
                     former one with `fleet start --retire`"
                }
                _ => "remove this statement, and leave the former one unused",
            };
            format!(
                "table {} is replicated, and {OWNED}, from which it cannot drop or rename a table \
                 or a column; {remedy}",
                ident(table)
            )
        }),
    };
    problem.map_or(Ok(()), |problem| Err(Refusal(problem)))
}

/// Records the indexes that `steps` build on the agent's tables, whatever way they take.
pub(crate) fn record_index_builds(runner: &mut Runner<'_, '_>, steps: &[Step]) -> Result<()> {
    let (id, mut names) = (runner.job.id(), Vec::new());
    for step in steps.iter().filter(|step| step.is_effective) {
        if let Some(table) = step.indexed_table()
            && is_agents_table(runner.job.conn(), &table)?
        {
            names.extend(step.given_name());
        }
    }
    if !names.is_empty() {
        runner.transact(|conn, ledger| {
            // The operator closes the file once the agent's schema files have its indexes.
            ledger.settings.closes = false;
            Ok(names.iter().try_for_each(|it| record_build(conn, id, it))?)
        })?;
    }
    Ok(())
}
