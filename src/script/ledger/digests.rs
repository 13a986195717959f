//! The digests of a file's finished statements. Every transaction copies and compares the ledger, so copies share the list.

use std::ops::Deref;
use std::sync::Arc;

use serde::{Deserialize, Serialize, Serializer};

/// Stored as a JSON array of texts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "Vec<String>")]
pub(crate) struct Digests(Arc<Vec<String>>);

impl Digests {
    pub fn push(&mut self, digest: String) {
        Arc::make_mut(&mut self.0).push(digest);
    }
}

impl From<Vec<String>> for Digests {
    fn from(digests: Vec<String>) -> Self {
        Self(Arc::new(digests))
    }
}

impl FromIterator<String> for Digests {
    fn from_iter<I: IntoIterator<Item = String>>(digests: I) -> Self {
        Self(Arc::new(digests.into_iter().collect()))
    }
}

impl Deref for Digests {
    type Target = [String];

    fn deref(&self) -> &[String] {
        &self.0
    }
}

impl Serialize for Digests {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        self.0.as_slice().serialize(out)
    }
}
