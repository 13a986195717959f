//! The file of `--left`: the rows that a command has left alone, as JSON lines. A command over several
//! databases or migrations writes one file for all, in which each row says whose it is.

use std::collections::HashSet;
use std::io::{BufWriter, Write};
use std::path::Path;

use parking_lot::Mutex;

use super::{Context, Failure};
use crate::api::engine;
use crate::db::DbError;
use crate::db::output::{NewFile, check_output};

/// The file of a command that has several parts, once one of them has begun it.
#[derive(Default)]
pub(super) struct SharedList(Mutex<Option<List>>);

struct List {
    output: BufWriter<NewFile>,
    /// The hashes of the lines, if the file is shared: a database can have a second turn.
    listed: Option<HashSet<[u8; 16]>>,
}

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
        let mut list = List::create(path, context)?;
        list.add(path, context, id)?;
        return list.finish(path);
    };
    let mut shared = shared.0.lock();
    let list = match &mut *shared {
        Some(list) => list,
        None => {
            shared.insert(List { listed: Some(HashSet::new()), ..List::create(path, context)? })
        }
    };
    list.add(path, context, id)
}

/// Gives the shared file its name, after the last part of the command.
pub(super) fn finish(context: &Context) -> Result<(), Failure> {
    let list = context.part.left.as_ref().and_then(|shared| shared.0.lock().take());
    list.zip(context.flags().left.as_ref()).map_or(Ok(()), |(list, path)| list.finish(path))
}

impl List {
    fn create(path: &Path, context: &Context) -> Result<Self, Failure> {
        check_output(path, "--left", |head| head.starts_with("{\"line\":"))?;
        let file =
            NewFile::create(path, Some(&context.db)).map_err(DbError::io(path, "write it"))?;
        Ok(Self { output: BufWriter::new(file), listed: None })
    }

    fn add(&mut self, path: &Path, context: &Context, id: &str) -> Result<(), Failure> {
        let db = context.part.is_one_of_many.then(|| context.db.to_string_lossy());
        let mut written = Ok(());
        engine::rows_left(&context.db, id, &mut |mut row| {
            let mut migration = context.part.in_folder.is_some().then_some(id);
            if let Some(group) = &context.part.group {
                let (file, line) = group.locate(row.line);
                (migration, row.line) = (Some(file.id.as_str()), line);
            }
            written = self.write(&Line { row, migration, db: db.as_deref() });
            written.is_ok()
        })?;
        Ok(written.map_err(DbError::io(path, "write it"))?)
    }

    fn write(&mut self, line: &Line<'_>) -> std::io::Result<()> {
        let text = serde_json::to_string(line)?;
        if let Some(listed) = &mut self.listed
            && let Some(hash) = blake3::hash(text.as_bytes()).as_bytes().first_chunk()
            && !listed.insert(*hash)
        {
            return Ok(());
        }
        writeln!(self.output, "{text}")
    }

    fn finish(self, path: &Path) -> Result<(), Failure> {
        let file = self.output.into_inner().map_err(std::io::Error::from);
        Ok(file.and_then(NewFile::finish).map_err(DbError::io(path, "write it"))?)
    }
}
