//! The file of `--left`: JSON lines, of which none is written twice.

use std::collections::HashSet;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use serde::Serialize;

use crate::db::DbError;
use crate::db::output::{NewFile, check_output};

pub(super) struct LeftFile {
    path: PathBuf,
    output: BufWriter<NewFile>,
    /// The hashes of the lines, if it is shared: a database can have a second turn.
    listed: Option<HashSet<[u8; 16]>>,
}

impl LeftFile {
    /// Begins the file at `path`, with the permissions of the database `db`.
    pub fn create(path: &Path, db: &Path, is_shared: bool) -> Result<Self, DbError> {
        check_output(path, "--left", |head| head.starts_with("{\"line\":"))?;
        let file = NewFile::create(path, Some(db)).map_err(DbError::io(path, "write it"))?;
        let listed = is_shared.then(HashSet::new);
        Ok(Self { path: path.to_owned(), output: BufWriter::new(file), listed })
    }

    pub fn push(&mut self, line: &impl Serialize) -> Result<(), DbError> {
        let failed = DbError::io(&self.path, "write it");
        let text = serde_json::to_string(line).map_err(|error| failed(error.into()))?;
        if let Some(listed) = &mut self.listed
            && let Some(hash) = blake3::hash(text.as_bytes()).as_bytes().first_chunk()
            && !listed.insert(*hash)
        {
            return Ok(());
        }
        writeln!(self.output, "{text}").map_err(failed)
    }

    /// Gives the file its name.
    pub fn finish(self) -> Result<(), DbError> {
        let file = self.output.into_inner().map_err(io::Error::from);
        file.and_then(NewFile::finish).map_err(DbError::io(&self.path, "write it"))
    }
}
