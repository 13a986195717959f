//! Guesses from the code of a migration that has not run yet whether it changes a table.
//!
//! Rehearsing that code would run it before a loop that precedes it, with all its effects outside the
//! database. The guess only chooses between two ways that lose no value. After a wrong yes, earlier
//! migrations run under the lock. After a wrong no, the command may stop before a removal.

/// How the words begin with which code changes a definition.
const SCHEMA_VERBS: &str = "drop remove rename alter changecolumn changetable unique trigger view";
/// The same for rows, and for a loop or a model that may write them.
const ROW_VERBS: &str =
    "del destroy truncate update save insert replace constraint each findeach inbatches getmodel";

/// The words of a migration's code, in lower case and without underscores.
pub(super) struct Code {
    words: Vec<String>,
    /// The index of the first word that may be a verb.
    start: usize,
    counts_rows: bool,
}

impl Code {
    pub fn new(text: &str) -> Self {
        let words = text.split(|c: char| !c.is_alphanumeric() && c != '_');
        let words = words.filter(|word| !word.is_empty()).map(normalise).collect();
        Self { words, start: 0, counts_rows: true }
    }

    /// Only the changes of the schema after the first `each`, whose function writes rows itself.
    pub fn after_each(text: &str) -> Self {
        let code = Self::new(text);
        let start = code.words.iter().position(|word| word == "each").unwrap_or(code.words.len());
        Self { start, counts_rows: false, ..code }
    }

    pub fn may_change(&self, table: &str) -> bool {
        // A model's name lacks the prefix and the plural ending of its table.
        let endings = table.match_indices('_').map(|(at, _)| &table[at..]);
        let models: Vec<_> = endings.chain([table]).map(normalise).collect();
        let is_table = |word: &String| models.iter().any(|model| stem(model) == stem(word));
        self.words.iter().any(is_table) && (self.start..self.words.len()).any(|at| self.is_verb(at))
    }

    fn is_verb(&self, at: usize) -> bool {
        let word = |at: usize| self.words.get(at).map_or("", String::as_str);
        let is_harmless = word(at.wrapping_sub(1)) == "on"
            || word(at) == "altertable"
            || word(at).ends_with("index")
            || word(at + 1) == "index" && word(at) != "unique";
        let mut verbs =
            SCHEMA_VERBS.split(' ').chain(ROW_VERBS.split(' ').filter(|_| self.counts_rows));
        !is_harmless && verbs.any(|verb| word(at).starts_with(verb))
    }
}

fn normalise(word: &str) -> String {
    word.to_ascii_lowercase().replace('_', "")
}

fn stem(word: &str) -> &str {
    word.trim_end_matches(['s', 'e', 'i', 'y'])
}
