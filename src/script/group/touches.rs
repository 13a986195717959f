//! What the migrations of a deploy have done so far to the tables that the application can write.

use std::collections::BTreeMap;

/// A part of a table. Names are in lower case.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Part {
    Whole,
    Column(String),
    /// Which rows it has, but none of their values.
    Presence,
}

impl Part {
    pub fn column(name: &str) -> Self {
        Self::Column(name.to_ascii_lowercase())
    }

    fn overlaps(&self, other: &Self) -> bool {
        self == other || *self == Self::Whole || *other == Self::Whole
    }
}

/// Parts of tables, each with the index of the earliest migration from which its state derives.
#[derive(Debug, Default)]
pub(super) struct Touches(BTreeMap<String, BTreeMap<Part, usize>>);

impl Touches {
    pub fn add(&mut self, table: &str, part: Part, since: usize) {
        let parts = self.0.entry(table.to_ascii_lowercase()).or_default();
        parts.entry(part).and_modify(|known| *known = since.min(*known)).or_insert(since);
    }

    /// The earliest migration that has touched any of `part`.
    pub fn since(&self, table: &str, part: &Part) -> Option<usize> {
        self.since_if(table, |touched| touched.overlaps(part))
    }

    /// The earliest migration that has touched a part of `table` that `matches`.
    pub fn since_if(&self, table: &str, matches: impl Fn(&Part) -> bool) -> Option<usize> {
        let parts = self.0.get(&table.to_ascii_lowercase())?;
        parts.iter().filter(|(part, _)| matches(part)).map(|(_, since)| *since).min()
    }

    /// The earliest migration that has touched anything.
    pub fn earliest(&self) -> Option<usize> {
        self.0.values().flat_map(BTreeMap::values).copied().min()
    }

    /// Follows a renamed table. The old name stays touched, because another table may take it.
    pub fn rename_table(&mut self, from: &str, to: &str) {
        for (part, since) in self.0.get(&from.to_ascii_lowercase()).cloned().unwrap_or_default() {
            self.add(to, part, since);
        }
    }

    pub fn rename_column(&mut self, table: &str, from: &str, to: &str) {
        if let Some(since) = self.since(table, &Part::column(from)) {
            self.add(table, Part::column(to), since);
        }
    }
}
