//! Makes `rollback FOLDER` undo the same migrations in all databases.
//!
//! That step is the newest that any database has. After a failed canary or an interrupted rollback,
//! the newest step of the others belongs to an earlier deploy, and they must keep it.

use std::collections::HashSet;
use std::path::PathBuf;

use parking_lot::Mutex;

use super::queue::Queue;
use crate::cli::files::File;
use crate::cli::folder::Sequence;
use crate::cli::sequence::newest::{Newest, Relation};
use crate::cli::survey::Survey;
use crate::cli::{Context, Failure};
use crate::db;

/// The one step of a command.
pub(super) struct Agreed {
    /// The positions of its migrations.
    pub step: Vec<usize>,
    /// The databases that have none of them.
    pub behind: HashSet<PathBuf>,
}

/// Looks at all `files`. Returns `None` if the command undoes all files that it names.
///
/// # Errors
/// A refusal, if the step differs between databases or one of them cannot be read.
pub(super) fn agree(
    sequence: &Sequence,
    files: &[File],
    workers: usize,
    context: &Context,
) -> Result<Option<Agreed>, Failure> {
    let found = Mutex::new(Vec::new());
    Queue::new(files, workers).work_off(&|file, _| {
        let context = Context { db: file.path.clone(), ..context.clone() };
        let newest = Survey::read(sequence, &context).map_err(Failure::from);
        let newest = newest.and_then(|survey| Newest::find(sequence, &survey, &context));
        db::let_go(&file.path);
        found.lock().push((file.path.clone(), newest));
        true
    })?;
    let mut found = found.into_inner();
    found.sort_by(|(one, _), (other, _)| one.cmp(other));
    if !found.iter().any(|(_, newest)| newest.as_ref().is_ok_and(|newest| newest.goes_singly)) {
        return Ok(None);
    }

    let steps = found.into_iter().map(|(db, newest)| match newest {
        Ok(newest) => Ok((db, newest)),
        Err(failure) => Err(Failure::refused(format!(
            "because of {}, it is unknown which migration is the newest of all databases \
             ({}); repair it or leave it out, or name the file to roll back",
            db.display(),
            failure.message
        ))),
    });
    let steps: Vec<_> = steps.collect::<Result<_, _>>()?;
    let leader = steps
        .iter()
        .rev()
        .max_by_key(|(_, newest)| (newest.positions.last(), newest.positions.len()));
    let Some((leader, Newest { positions: step, .. })) = leader else { return Ok(None) };
    let mut behind = HashSet::new();
    for (db, newest) in &steps {
        match newest.relation_to(step) {
            Relation::Same => {}
            Relation::Behind => _ = behind.insert(db.clone()),
            Relation::Other => {
                return Err(newest.refuse(db, (step, &leader.display().to_string()), sequence));
            }
        }
    }
    Ok((!step.is_empty()).then(|| Agreed { step: step.clone(), behind }))
}
