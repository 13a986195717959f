//! The tables and indexes in the schema files of a Corrosion agent, read as the agent reads them.
//!
//! The agent takes its paths in their order, and the files of a folder in the order of their
//! names. It joins all texts with a semicolon. An index needs its table before it, and a later
//! definition of a table replaces the earlier one together with its indexes.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::db::crdt::corrosion::schema::{CreateIndex, created_table};
use crate::text::input;
use crate::text::tokens::Tokens;

/// The size of the largest file that is read.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// What the agent would read at its next reload or start.
#[derive(Debug, Default)]
pub struct SchemaFiles {
    /// Each table, with the file of its last definition.
    pub(super) tables: Vec<(String, PathBuf)>,
    pub indexes: Vec<WrittenIndex>,
    /// Why the agent rejects or skips a file, and the remedy.
    pub flaw: Option<(String, &'static str)>,
}

/// A `CREATE INDEX` of the schema files.
#[derive(Debug)]
pub struct WrittenIndex {
    pub index: CreateIndex,
    pub file: PathBuf,
    /// When that file was last changed.
    pub changed_at: SystemTime,
    pub position: IndexPosition,
}

/// Where an index stands in relation to the definitions of its table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IndexPosition {
    /// After the last one, so the agent has it.
    AfterTable,
    /// Before the first one, so the agent rejects all files.
    BeforeTable,
    /// Between two, so the agent forgets it.
    Hidden,
}

/// One file of the joined text.
struct Part {
    start: usize,
    path: PathBuf,
    changed_at: SystemTime,
}

impl SchemaFiles {
    /// Reads each of `paths` that is a file, and the `.sql` files of each folder.
    pub(super) fn read(paths: &[PathBuf]) -> io::Result<Self> {
        let (mut files, mut joined, mut parts) = (Self::default(), String::new(), Vec::new());
        for path in list_files(paths)? {
            let file = input::open(&path)?;
            let metadata = file.metadata()?;
            let bytes = input::read_text(file, FILE_BYTES_MAX)?;
            if bytes.len() as u64 != metadata.len() || str::from_utf8(&bytes).is_err() {
                let problem = format!("the agent cannot read {}", path.display());
                files.flaw = Some((problem, "save it as UTF-8, without a byte order mark"));
            }
            parts.push(Part { start: joined.len(), path, changed_at: metadata.modified()? });
            joined.push_str(&String::from_utf8_lossy(&bytes));
            joined.push(';');
        }

        let tokens = Tokens::new(&joined).map_err(|_| io::Error::from(ErrorKind::InvalidData))?;
        for statement in tokens.statements() {
            let start = tokens.bytes(&statement).start;
            if let Some(part) = parts.iter().rfind(|part| part.start <= start) {
                let is_drop =
                    tokens.skip(statement.start, "drop index if exists") > statement.start;
                if !is_drop {
                    files.add(tokens.text(statement), part);
                }
            }
        }
        Ok(files)
    }

    fn add(&mut self, sql: &str, Part { path, changed_at, .. }: &Part) {
        if let Some(table) = created_table(sql) {
            for earlier in &mut self.indexes {
                if earlier.index.table.as_str() == table
                    && earlier.position == IndexPosition::AfterTable
                {
                    earlier.position = IndexPosition::Hidden;
                }
            }
            self.tables.retain(|(name, _)| *name != table);
            self.tables.push((table, path.clone()));
        } else if let Some(index) = CreateIndex::parse(sql) {
            let position = match self.file_of_table(&index.table) {
                Some(_) => IndexPosition::AfterTable,
                None => IndexPosition::BeforeTable,
            };
            let (file, changed_at) = (path.clone(), *changed_at);
            self.indexes.push(WrittenIndex { index, file, changed_at, position });
        } else {
            let problem = format!(
                "the agent rejects all of them, because {} has a statement that creates neither a \
                 table nor an index",
                path.display()
            );
            self.flaw = Some((problem, "remove that statement"));
        }
    }

    /// The file with the last definition of a table, whose name is spelled as the agent has it.
    pub fn file_of_table(&self, table: &str) -> Option<&Path> {
        self.tables.iter().find(|(name, _)| name == table).map(|(_, file)| file.as_path())
    }

    /// The last statement for the index `name` that stands in this `position`.
    pub fn index(&self, name: &str, position: IndexPosition) -> Option<&WrittenIndex> {
        let mut placed = self.indexes.iter().filter(|one| one.position == position);
        placed.rfind(|one| one.index.name == name)
    }
}

/// The files in the agent's order. It skips a path that is neither a file nor a folder.
fn list_files(paths: &[PathBuf]) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for path in paths {
        if !path.is_dir() {
            // An error means that only the agent may look there.
            files.extend(path.try_exists()?.then(|| path.clone()));
            continue;
        }
        let first = files.len();
        for entry in std::fs::read_dir(path)? {
            let file = entry?.path();
            if file.extension().is_some_and(|extension| extension == "sql") && file.is_file() {
                files.push(file);
            }
        }
        files[first..].sort();
    }
    Ok(files)
}
