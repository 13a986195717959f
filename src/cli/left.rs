//! `--left`: lists the rows that a command has left alone. A command over several databases or
//! migrations writes one file for all, in which each row says whose it is.

use super::left_file::LeftFile;
use super::{Context, Failure};
use crate::api::engine;

#[derive(serde::Serialize)]
struct Line<'l> {
    #[serde(flatten)]
    row: engine::LeftRow,
    #[serde(skip_serializing_if = "Option::is_none")]
    migration: Option<&'l str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    db: Option<&'l str>,
}

/// Lists the rows of migration `id`, if the command has `--left`.
pub(super) fn list(context: &Context, id: &str) -> Result<(), Failure> {
    let Some(path) = &context.flags().left else { return Ok(()) };
    let Some(shared) = &context.part.left else {
        let mut file = LeftFile::create(path, &context.db, false)?;
        add_rows(&mut file, context, id)?;
        return Ok(file.finish()?);
    };
    let mut shared = shared.lock();
    let file = match &mut *shared {
        Some(file) => file,
        None => shared.insert(LeftFile::create(path, &context.db, true)?),
    };
    add_rows(file, context, id)
}

/// Finishes the shared file, after the last part of the command.
pub(super) fn finish(context: &Context) -> Result<(), Failure> {
    let file = context.part.left.as_ref().and_then(|shared| shared.lock().take());
    Ok(file.map_or(Ok(()), LeftFile::finish)?)
}

fn add_rows(file: &mut LeftFile, context: &Context, id: &str) -> Result<(), Failure> {
    let db = context.part.is_one_of_many.then(|| context.db.to_string_lossy());
    let mut written = Ok(());
    engine::rows_left(&context.db, id, &mut |mut row| {
        let mut migration = context.part.in_folder.is_some().then_some(id);
        if let Some(group) = &context.part.group {
            let (member, line) = group.locate(row.line);
            (migration, row.line) = (Some(member.id.as_str()), line);
        }
        written = file.push(&Line { row, migration, db: db.as_deref() });
        written.is_ok()
    })?;
    Ok(written?)
}
