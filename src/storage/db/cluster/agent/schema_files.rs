//! The tables and indexes in the schema files of a Corrosion agent.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::db::crdt::corrosion::schema::CreateIndex;
use crate::text::input;
use crate::text::tokens::Tokens;

/// The size of the largest file that is read.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// What the agent would read at its next reload or start.
#[derive(Debug, Default)]
pub struct SchemaFiles {
    pub tables: Vec<String>,
    /// Each index, with the time at which its file was last changed.
    pub indexes: Vec<(CreateIndex, SystemTime)>,
}

impl SchemaFiles {
    /// Reads each of `paths` that is a file, and the `.sql` files of each folder.
    pub(super) fn read(paths: &[PathBuf]) -> io::Result<Self> {
        let mut files = Self::default();
        for path in paths {
            if !path.is_dir() {
                files.add(path)?;
                continue;
            }
            for entry in std::fs::read_dir(path)? {
                let file = entry?.path();
                if file.extension().is_some_and(|extension| extension == "sql") {
                    files.add(&file)?;
                }
            }
        }
        Ok(files)
    }

    fn add(&mut self, path: &Path) -> io::Result<()> {
        let file = input::open(path)?;
        let changed_at = file.metadata()?.modified()?;
        let bytes = input::read_text(file, FILE_BYTES_MAX)?;
        let text = String::from_utf8_lossy(&bytes);
        let tokens = Tokens::new(&text).map_err(|_| io::Error::from(ErrorKind::InvalidData))?;

        let mut start = 0;
        for end in tokens.all().filter(|at| tokens.is(*at, ";")).chain([tokens.all().end]) {
            let name = tokens.skip(start, "create table");
            if name > start {
                self.tables.push(tokens.qualified_name(tokens.skip(name, "if not exists")).0);
            }
            let index = CreateIndex::parse(tokens.text(start..end));
            self.indexes.extend(index.map(|index| (index, changed_at)));
            start = end + 1;
        }
        Ok(())
    }

    pub fn index(&self, name: &str) -> Option<&(CreateIndex, SystemTime)> {
        self.indexes.iter().find(|(index, _)| index.name.eq_ignore_ascii_case(name))
    }
}
