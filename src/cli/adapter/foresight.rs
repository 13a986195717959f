//! Guesses from the code of a migration that has not run yet what it removes.
//!
//! The guess only chooses between two safe ways. After a wrong yes, earlier migrations run under
//! the lock. After a wrong no, the command may stop before the removal.

use super::scratch::ColumnName;

/// How many words may lie between a verb and its object.
const DISTANCE_MAX: usize = 6;
const COLUMN_VERBS: [&str; 3] = ["drop", "remove", "rename"];
const ROW_VERBS: &str =
    "delete del deleteall destroyall truncate droptable droptableifexists renametable";

/// The words of a migration's code, in lower case and without underscores.
pub(super) struct Code(Vec<String>);

impl Code {
    pub fn new(text: &str) -> Self {
        let words = text.split(|c: char| !c.is_alphanumeric() && c != '_');
        Self(words.filter(|word| !word.is_empty()).map(normalise).collect())
    }

    pub fn may_remove(&self, name: &ColumnName) -> bool {
        let words = &self.0;
        // A model's name lacks the prefix and the plural ending of its table.
        let endings = name.table.match_indices('_').map(|(at, _)| &name.table[at..]);
        let models: Vec<_> = endings.chain([name.table.as_str()]).map(normalise).collect();
        let is_table = |word: &String| models.iter().any(|model| stem(model) == stem(word));
        let fields = [name.column.as_str(), name.column.trim_end_matches("_id")].map(normalise);

        let removes = |(at, verb): (usize, &String)| {
            let before = &words[at.saturating_sub(DISTANCE_MAX)..at];
            let after = &words[at + 1..words.len().min(at + 1 + DISTANCE_MAX)];
            let object = after.first().map_or("", String::as_str);
            if COLUMN_VERBS.contains(&verb.as_str()) && ["table", "model"].contains(&object)
                || ROW_VERBS.split(' ').any(|known| known == verb)
            {
                return before.last().is_none_or(|word| word != "on")
                    && before.iter().chain(after).any(is_table);
            }
            COLUMN_VERBS.iter().any(|known| verb.starts_with(known))
                && !verb.ends_with("index")
                && after.iter().any(|word| fields.contains(word))
        };
        words.iter().any(is_table) && words.iter().enumerate().any(removes)
    }
}

fn normalise(word: &str) -> String {
    word.to_ascii_lowercase().replace('_', "")
}

fn stem(word: &str) -> &str {
    word.trim_end_matches(['s', 'e', 'i', 'y'])
}
