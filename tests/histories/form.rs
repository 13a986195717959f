//! The four ways in which an old client stores a list, and the migration file for each.

use std::collections::BTreeSet;

/// The primary key of an object.
pub type Key = u32;
pub type Elements = BTreeSet<String>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Json,
    Csv,
    Lines,
    ChildTable,
}

impl Form {
    pub const ALL: [Self; 4] = [Self::Json, Self::ChildTable, Self::Csv, Self::Lines];

    /// Returns the text of the list's column. Child tables leave that column NULL.
    pub fn encode(self, list: &Elements) -> Option<String> {
        let list: Vec<&str> = list.iter().map(String::as_str).collect();
        match self {
            _ if list.is_empty() => None,
            Self::Json => Some(serde_json::to_string(&list).unwrap()),
            Self::Csv => Some(list.join(", ")),
            Self::Lines => Some(list.join("\r\n")),
            Self::ChildTable => None,
        }
    }

    pub fn format_migration(self, policy: &str) -> String {
        let source = match self {
            Self::Json => "source = 'tags'\nformat = 'json'",
            Self::Csv => "source = 'tags'\nformat = 'csv'",
            Self::Lines => "source = 'tags'\nformat = 'lines'",
            Self::ChildTable => "source_table = 'tags'\nelement = 'tag'\nsource_key = ['project']",
        };
        format!(
            "id = 'tags'\nminimum_client = '2.0'\n[[change]]\nkind = 'or_set'\ntable = 'projects'\n\
             {source}\nadds = 'adds'\nremoves = 'removes'\nview = 'shown'\nold_writes = '{policy}'\n"
        )
    }
}

/// Reads a list in any form. The clients' elements consist of letters and digits.
pub fn decode(text: &str) -> Elements {
    let words = text.split(|letter: char| !letter.is_alphanumeric());
    words.filter(|word| !word.is_empty()).map(str::to_owned).collect()
}

pub fn quote(text: Option<&str>) -> String {
    text.map_or_else(|| "NULL".to_owned(), |text| format!("'{text}'"))
}
