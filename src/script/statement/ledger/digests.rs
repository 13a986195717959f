//! The digests of a file's finished statements. Every transaction copies and compares the ledger, and each statement saves
//! it twice, so the list is kept as the text that is stored, and copies share it.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// Stored as a JSON array of texts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<String>", into = "Vec<String>")]
pub(crate) struct Digests {
    count: usize,
    /// The array without its brackets.
    items: Arc<String>,
}

impl Digests {
    pub fn push(&mut self, digest: String) {
        let items = Arc::make_mut(&mut self.items);
        if self.count > 0 {
            items.push(',');
        }
        items.push_str(&serde_json::Value::String(digest).to_string());
        self.count += 1;
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn len(&self) -> usize {
        self.count
    }

    pub fn to_vec(&self) -> Vec<String> {
        serde_json::from_str(&format!("[{}]", self.items)).expect("`push` writes JSON")
    }

    /// Puts the list into `ledger`, which is the JSON of a ledger without finished statements.
    ///
    /// A long result ends in spaces, so that its length seldom changes: `SQLite` then writes only the pages that differ.
    pub fn inserted_into(&self, mut ledger: String) -> String {
        const START: &str = r#""done":["#;
        let at = ledger.find(START).expect("a ledger has this member") + START.len();
        ledger.insert_str(at, &self.items);
        if self.items.len() > 4096 {
            let length = ledger.len().next_multiple_of(ledger.len().next_power_of_two() / 8);
            ledger += &" ".repeat(length - ledger.len());
        }
        ledger
    }
}

impl FromIterator<String> for Digests {
    fn from_iter<I: IntoIterator<Item = String>>(digests: I) -> Self {
        let mut all = Self::default();
        digests.into_iter().for_each(|digest| all.push(digest));
        all
    }
}

impl From<Vec<String>> for Digests {
    fn from(digests: Vec<String>) -> Self {
        digests.into_iter().collect()
    }
}

impl From<Digests> for Vec<String> {
    fn from(digests: Digests) -> Self {
        digests.to_vec()
    }
}
