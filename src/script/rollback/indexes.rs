//! Judges the indexes that the undo log of a file creates again, as `run` judges those of a file.

use crate::db::application::Definition;
use crate::db::application::entries::Written;
use crate::db::application::values::Values;
use crate::db::crdt::corrosion::schema::{CreateIndex, is_agents_table, why_index_stays};
use crate::job::agent_indexes::why_not_built;
use crate::job::application::Application;
use crate::job::error::{Result, RunError};
use crate::runner::Runner;
use crate::runner::log::schema_undo::Inverse;

/// Refuses to drop an index that a Corrosion agent has recorded, or to create one that it rejects.
fn check_agent_accepts(runner: &Runner<'_, '_>, inverses: &[(i64, Inverse)]) -> Result<()> {
    let (conn, config) = (runner.job.conn(), runner.job.options.agent.as_deref());
    let refuse = |problem: &str, remedy: &str| {
        Err(RunError::refused(runner.job.id(), format!("it is not rolled back: {problem}"), remedy))
    };
    for (_, inverse) in inverses {
        if let Some(name) = inverse.dropped_index()
            && let Some(why) = why_index_stays(conn, name)?
        {
            return refuse(&why, "then repeat the command");
        }
        if let Inverse::Execute(statements) = inverse
            && let Some(sql) = statements.first()
            && let Some(index) = CreateIndex::parse(sql)
            && is_agents_table(conn, &index.table)?
            && let Some((problem, _)) = why_not_built(conn, config, sql)?
        {
            return refuse(&problem, "keep the file's result, or undo the rest with a new file");
        }
    }
    Ok(())
}

/// Refuses or warns before the rollback writes. It also guards the rows that it restores.
pub(super) fn check(runner: &mut Runner<'_, '_>) -> Result<()> {
    let (conn, options) = (runner.job.conn(), runner.job.options);
    let inverses = Inverse::all(conn, &runner.ledger)?;
    check_agent_accepts(runner, &inverses)?;
    let statements = inverses.iter().flat_map(|(_, inverse)| match inverse {
        Inverse::Execute(statements) => &statements[..],
        _ => &[],
    });
    let mut indexes: Vec<Definition> = statements.filter_map(|sql| read_index(sql)).collect();
    let mut schema = if indexes.is_empty() { Vec::new() } else { Definition::all(conn)? };
    // The rollback leaves an index that the application has created again.
    indexes.retain(|index| schema.iter().all(|one| one.sql != index.sql));
    schema.retain(|one| one.kind != "index");
    schema.extend(indexes.iter().cloned());

    let application = Application::of(conn, options)?.restoring();
    let values = Values::new(conn, application.versions(), Vec::new(), schema.iter().collect())
        .for_sql_file(application.imitated_version(), options.functions.replaced_functions());
    for Definition { name, table, sql, .. } in &indexes {
        let built =
            Written { table: table.clone(), index: Some(name.clone()), ..Written::default() };
        for mismatch in application.unsound_indexes(&values, &schema, &built)? {
            if mismatch.is_refused {
                let problem = format!("it is not rolled back: {}", mismatch.problem);
                let remedy = format!(
                    "have the application run `{sql}`, and repeat the command; --ignore-sqlite-version proceeds anyway"
                );
                return Err(RunError::refused(runner.job.id(), problem, remedy));
            }
            let warning =
                format!("{}; have the application run REINDEX afterwards", mismatch.problem);
            runner.job.monitor.warn(&warning);
        }
    }
    runner.job.guard_matching(&schema);
    Ok(())
}

/// `sql` is a statement as `sqlite_schema` stores it. Returns `None` unless it creates an index.
fn read_index(sql: &str) -> Option<Definition> {
    let index = crate::text::index::CreateIndex::parse(sql)?;
    let (name, table) = (index.name, index.table);
    Some(Definition { kind: "index".to_owned(), name, table, sql: sql.to_owned() })
}
