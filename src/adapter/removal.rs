//! The indexes and keys that a migration removes on purpose while its framework rebuilds their table.
//!
//! No statement names them, so the review of the statements would warn that the new table has lost them.

use serde::Deserialize;

use crate::db::quote::{ident, list};

#[derive(Clone, Deserialize)]
pub(super) struct Removal {
    kind: Kind,
    /// `None` stands for any table.
    table: Option<String>,
    /// The name of an index, or the columns of a key. None stand for any.
    #[serde(default)]
    names: Vec<String>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Kind {
    Index,
    UniqueKey,
    ForeignKey,
}

impl Removal {
    /// Whether a warning of the review is about this removal.
    pub fn is_subject_of(&self, warning: &str) -> bool {
        let table = self.table.as_deref().map_or_default(ident);
        let names = list(self.names.iter().map(|name| ident(name)));
        let end = if names.is_empty() { "" } else { ")" };
        let what = match self.kind {
            Kind::Index => format!("index {names}"),
            Kind::UniqueKey => format!("the unique key ({names}{end}"),
            Kind::ForeignKey => format!("the foreign key ({names}{end}"),
        };
        let phrase = format!("{table} lacks {what}");
        warning.to_ascii_lowercase().contains(&phrase.to_ascii_lowercase())
    }
}
