//! What a chain holds and what it costs, for people: every file verified, every block decoded, and
//! the first thing that is wrong. Prints nothing.
#![expect(missing_docs, reason = "the fields are the keys of `inspect --json`")]

use std::path::Path;

use rusqlite::types::ValueRef;
use serde::Serialize;

use super::set::each_element;
use super::{ChainReader, Coming, DeltaError, Item, Rows, Scope, Segment, Shape};
use crate::db::{Datum, hex};

/// What a folder, a saved stream, or one file of a folder holds. Counts are of sound files, header and
/// manifests included.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Survey {
    /// Sound and complete: a chain to its manifest, or the one file that was asked for.
    pub whole: bool,
    /// What is wrong, if it is not whole.
    #[serde(skip)]
    pub problem: Option<String>,
    #[serde(skip)]
    pub migration: Option<String>,
    pub migration_digest: Option<String>,
    pub tool_version: Option<String>,
    pub sqlite_version: Option<String>,
    pub scope: Option<Scope>,
    pub files: u64,
    pub segments: u64,
    pub rows: u64,
    pub bytes: u64,
    /// The digest of the last file, which stands for the chain.
    pub digest: Option<String>,
    /// What the writer said in the last manifest.
    pub facts: Vec<(String, String)>,
    pub changes: Vec<ChangeSurvey>,
    /// The first rows of each change, as many as were asked for.
    pub examples: Vec<Example>,
}

/// What a chain holds of one change of the migration.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct ChangeSurvey {
    pub table: String,
    pub column: String,
    pub segments: u64,
    pub blocks: u64,
    pub rows: u64,
    /// Rows of segments whose rows may have come before.
    pub rows_again: u64,
    pub rows_null: u64,
    /// Whether rows are objects, and their values sets.
    pub sets: bool,
    pub elements: u64,
    pub bytes: u64,
    /// The key's, then the value's; what is left of the bytes are headers and digests.
    pub columns: Vec<ColumnSurvey>,
}

/// What one column takes, compressed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ColumnSurvey {
    pub name: String,
    pub bytes: u64,
}

/// A row as people write it: SQL literals; a set as `{1, 'vip'}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Example {
    /// The index of its change.
    pub change: usize,
    /// The ordinal of its segment.
    pub segment: u32,
    pub key: Vec<String>,
    pub value: String,
}

/// Looks at a folder, a saved stream, or one file of a folder; `examples` rows of each change are
/// returned. What is wrong is part of the result. `go_on` is asked after each block, with what was
/// found so far; `None` is returned if it says no.
pub fn survey(
    path: &Path,
    examples: u64,
    go_on: &mut dyn FnMut(&Survey) -> bool,
) -> Result<Option<Survey>, DeltaError> {
    let mut found = Survey::default();
    match found.look(path, examples, go_on) {
        Ok(false) => return Ok(None),
        Ok(true) => found.whole = true,
        Err(error @ DeltaError::Io { .. }) => return Err(error),
        Err(error) => found.problem = Some(error.to_string()),
    }
    Ok(Some(found))
}

impl Survey {
    /// Returns false if it was told to end.
    fn look(
        &mut self,
        path: &Path,
        examples: u64,
        go_on: &mut dyn FnMut(&Self) -> bool,
    ) -> Result<bool, DeltaError> {
        let open = if path.is_dir() { ChainReader::open_directory } else { ChainReader::open_file };
        let mut reader = open(path)?;
        let header = reader.header().clone();
        self.migration = Some(header.migration.to_string());
        self.migration_digest = Some(hex(&header.migration_digest));
        self.tool_version = Some(header.tool_version.clone());
        self.sqlite_version = Some(header.sqlite_version.clone());
        self.scope = Some(header.scope);
        self.changes = header.shapes.iter().map(ChangeSurvey::new).collect();
        loop {
            let stats = reader.stats();
            (self.files, self.bytes) = (stats.files.into(), stats.bytes);
            (self.segments, self.rows) = (stats.segments.into(), stats.rows.iter().sum());
            self.digest = (stats.files > 0).then(|| hex(&stats.digest));
            self.facts.clone_from(&stats.facts);
            let segment = match reader.next_item()? {
                None => return reader.finish().map(|_| true),
                Some(Item::Manifest) => continue,
                Some(Item::Segment(segment)) => segment,
            };
            for i in 0..segment.blocks() {
                let (rows, sizes) = segment.decode_sized(i, &header)?;
                let change = &mut self.changes[segment.change];
                let wanted = 0..examples.saturating_sub(change.rows);
                let example = |(i, _)| Example::new(&segment, &rows, i, change.sets);
                self.examples.extend((0..rows.len()).zip(wanted).map(example));
                change.add(&rows, &sizes);
                if !go_on(self) {
                    return Ok(false);
                }
            }
            let change = &mut self.changes[segment.change];
            change.segments += 1;
            change.bytes += segment.bytes.len() as u64;
            change.rows_again += u64::from(segment.coming() == Some(Coming::Again)) * segment.rows;
        }
    }
}

impl ChangeSurvey {
    fn new(shape: &Shape) -> Self {
        let names = shape.key.iter().map(|key| &key.name).chain([&shape.column]);
        Self {
            table: shape.table.clone(),
            column: shape.column.clone(),
            sets: shape.sets,
            columns: names.map(|name| ColumnSurvey { name: name.clone(), bytes: 0 }).collect(),
            ..Self::default()
        }
    }

    /// Counts a block, and what each of its columns takes.
    fn add(&mut self, rows: &Rows, sizes: &[u64]) {
        self.blocks += 1;
        self.rows += rows.len() as u64;
        for value in rows.values.iter() {
            self.rows_null += u64::from(value == ValueRef::Null);
            let set = value.as_blob().ok().filter(|_| self.sets);
            self.elements += set.and_then(|set| each_element(set, |_| {})).unwrap_or(0) as u64;
        }
        for (column, bytes) in self.columns.iter_mut().zip(sizes) {
            column.bytes += bytes;
        }
    }
}

impl Example {
    fn new(segment: &Segment, rows: &Rows, i: usize, sets: bool) -> Self {
        let text = |value: ValueRef<'_>| Datum::from(value).to_string();
        let mut value = text(rows.value(i));
        if let (true, ValueRef::Blob(set)) = (sets, rows.value(i)) {
            let mut elements = Vec::new();
            each_element(set, |element| elements.push(text(element)));
            value = format!("{{{}}}", elements.join(", "));
        }
        let key = rows.key(i).map(text).collect();
        Self { change: segment.change, segment: segment.ordinal, key, value }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_ends_when_it_is_told_to() {
        let chain = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/deltas/fixtures/v1");
        let mut blocks = 0;
        let whole = survey(&chain, 0, &mut |_| {
            blocks += 1;
            true
        });
        assert!(whole.expect("a chain").expect("to its end").whole && blocks > 2);
        let ended = survey(&chain, 0, &mut |_| false);
        assert_eq!(ended.expect("a chain"), None);
    }
}
