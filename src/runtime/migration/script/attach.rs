//! Reads `ATTACH` and `DETACH`.

use std::path::PathBuf;

use super::action::{Action, Meaning};
use crate::text::tokens::{Span, Tokens};

/// Another database file, which later statements read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attachment {
    pub path: PathBuf,
    /// Its name in the file, in lower case.
    pub schema: String,
}

pub(super) fn attach(tokens: &Tokens<'_>, span: &Span) -> Meaning {
    let at = tokens.skip(span.start + 1, "database");
    if !tokens.word(at).starts_with(['\'', '"']) || !tokens.is(at + 1, "as") || at + 3 != span.end {
        return Meaning::Refused("write this statement as ATTACH 'PATH' AS name".to_owned());
    }
    let (name, schema) = (tokens.name(at), tokens.name(at + 2).to_ascii_lowercase());
    let uri = name.strip_prefix("file:").map(|uri| uri.strip_suffix("?mode=ro").unwrap_or(uri));
    match uri.unwrap_or(&name) {
        "" | ":memory:" => Meaning::Refused(
            "an attached database can only be read, and this one is empty; use temporary tables instead"
                .to_owned(),
        ),
        path if uri.is_some() && (path.contains(['?', '#', '%']) || path.starts_with("//")) => {
            Meaning::Refused("of a URI, only file:PATH?mode=ro is supported; write the plain path".into())
        }
        path => Meaning::Does(Action::Attach(Attachment { path: path.into(), schema })),
    }
}

pub(super) fn detach(tokens: &Tokens<'_>, span: &Span) -> Meaning {
    let at = tokens.skip(span.start + 1, "database");
    if at + 1 == span.end {
        Meaning::Does(Action::Detach(tokens.name(at).to_ascii_lowercase()))
    } else {
        Meaning::Refused("write this statement as DETACH name".to_owned())
    }
}
