//! Guesses from the code of a migration that has not run yet whether it changes a table.
//!
//! Rehearsing that code would run it before a loop that precedes it, with all its effects outside the
//! database. The guess only chooses between two ways that lose no value. After a wrong yes, earlier
//! migrations run under the lock. After a wrong no, the command may stop before a removal.

use super::sources::Source;
use super::usage::{ColumnName, Columns};

/// How the words begin with which code changes a definition.
const SCHEMA_VERBS: &str = "drop remove rename alter changecolumn changetable unique trigger view";
/// The same for rows, and for a loop or a model that may write them.
const ROW_VERBS: &str = "destroy truncate update bulkupdate save insert replace constraint each \
                         findeach inbatches getmodel";
/// These are whole words, because many names of variables and permissions begin with them.
const DELETES: [&str; 4] = ["del", "delete", "deleteall", "deleteby"];
/// Whole words with which code reads rows.
const READS: &str =
    "select query all where pluck joins includes getmodel each findeach join leftjoin";
/// Calls whose arguments name columns without changing an existing value.
const LOOKUPS: [&str; 5] = ["filter", "exclude", "where", "get", "getorcreate"];

/// The words of one step of a migration, in lower case and without underscores.
pub struct Code {
    words: Vec<String>,
    /// For each word, whether it is an argument of one of [`LOOKUPS`].
    is_lookup: Vec<bool>,
    /// The index of the first word that may be a verb.
    start: usize,
    counts_rows: bool,
}

impl Code {
    /// The steps of `migrations`. An adapter that can tell them apart puts form feeds between them.
    pub fn steps<'t>(migrations: impl IntoIterator<Item = &'t String>) -> Vec<Self> {
        migrations.into_iter().flat_map(|text| text.split('\x0c')).map(Self::new).collect()
    }

    pub fn new(text: &str) -> Self {
        let ends_word = |c: char| !c.is_alphanumeric() && c != '_';
        let (mut words, mut is_lookup, mut calls) = (Vec::new(), Vec::new(), Vec::new());
        // Django joins fields and operators by two underscores.
        for piece in text.replace("__", " ").split_inclusive(ends_word) {
            let word = normalise(piece.trim_end_matches(ends_word));
            let is_argument = calls.last() == Some(&true);
            if piece.ends_with('(') {
                calls.push(LOOKUPS.contains(&word.as_str()));
            } else if piece.ends_with(')') {
                calls.pop();
            }
            if !word.is_empty() {
                words.push(word);
                is_lookup.push(is_argument);
            }
        }
        Self { words, is_lookup, start: 0, counts_rows: true }
    }

    /// Only the changes of the schema after the first `each`, whose function writes rows itself.
    pub fn after_each(text: &str) -> Self {
        let code = Self::new(text);
        let start = code.words.iter().position(|word| word == "each").unwrap_or(code.words.len());
        Self { start, counts_rows: false, ..code }
    }

    pub fn has_verb(&self) -> bool {
        self.verbs().next().is_some()
    }

    pub fn may_change(&self, table: &str) -> bool {
        self.names(table) && self.has_verb()
    }

    fn names(&self, table: &str) -> bool {
        // A model's name lacks the prefix and the plural ending of its table.
        let endings = table.match_indices('_').map(|(at, _)| &table[at..]);
        let models: Vec<_> = endings.chain([table]).map(normalise).collect();
        let is_table = |at: usize| {
            self.word(at.wrapping_sub(1)) != "field"
                && models.iter().any(|model| stem(model) == stem(self.word(at)))
        };
        (0..self.words.len()).any(is_table)
    }

    /// Whether it may use what an earlier migration has converted, or change what that has read.
    pub fn may_need(&self, source: &Source) -> bool {
        let changes_read = |verb: usize| match (self.word(verb), self.word(verb + 1)) {
            (word, _) if word.starts_with("getmodel") => false,
            ("update" | "updateall", _) | ("alter" | "remove" | "rename", "field") => {
                self.mentions(&source.columns).any(|at| at > verb && !self.is_lookup[at])
            }
            _ => true,
        };
        let reads = READS.split(' ').any(|read| self.words.iter().any(|word| word == read));
        let uses = |table: &String| self.names(table) && (reads || self.has_verb());
        // Code reaches a filled table through a relation, whose name can be any word.
        let is_converted = source.converted.iter().any(ColumnName::is_rows)
            || self.mentions(&source.converted).next().is_some()
            || source.filled.iter().any(|table| reads || uses(table));
        uses(&source.table) && (is_converted || self.verbs().any(changes_read))
            || reads && source.filled.iter().any(uses)
    }

    /// Where it names one of `columns`. Django omits `_id` after a field.
    fn mentions(&self, columns: &Columns) -> impl Iterator<Item = usize> {
        let fields = columns.iter().filter_map(|name| name.column.strip_suffix("_id"));
        let names = fields.chain(columns.iter().map(|name| name.column.as_str()));
        let names: Vec<_> = names.map(normalise).collect();
        (0..self.words.len()).filter(move |at| names.contains(&self.words[*at]))
    }

    fn word(&self, at: usize) -> &str {
        self.words.get(at).map_or("", String::as_str)
    }

    fn verbs(&self) -> impl Iterator<Item = usize> {
        (self.start..self.words.len()).filter(|&at| {
            let word = self.word(at);
            let is_harmless = self.word(at.wrapping_sub(1)) == "on"
                || self.is_lookup[at]
                || word == "altertable"
                || word.ends_with("index")
                || self.word(at + 1) == "index" && word != "unique";
            let mut verbs =
                SCHEMA_VERBS.split(' ').chain(ROW_VERBS.split(' ').filter(|_| self.counts_rows));
            let deletes = self.counts_rows && DELETES.contains(&word);
            !is_harmless && (deletes || verbs.any(|verb| word.starts_with(verb)))
        })
    }
}

fn normalise(word: &str) -> String {
    word.to_ascii_lowercase().replace('_', "")
}

fn stem(word: &str) -> &str {
    word.trim_end_matches(['s', 'e', 'i', 'y'])
}
