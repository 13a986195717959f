//! The definition of a table without the constraints that have an index.

use crate::db::KeyKind;
use crate::text::tokens::Tokens;

/// Returns `None` if the table has a conflict clause. A key that is the rowid stays.
pub fn without_keys(definition: &str, key: KeyKind) -> Option<String> {
    let tokens = Tokens::new(definition).ok()?;
    if tokens.all().any(|at| tokens.is(at, "conflict")) {
        return None;
    }
    let constraint = |at: usize| {
        let is_key = key == KeyKind::Rowid && tokens.is(at, "primary");
        let after = (is_key || tokens.is(at, "unique")).then_some(at + 1 + usize::from(is_key))?;
        let end = if tokens.is(after, "(") {
            tokens.close(after) + 1
        } else {
            after + usize::from(tokens.is(after, "asc") || tokens.is(after, "desc"))
        };
        Some((tokens.bytes(&(at..end)), " CHECK (1) ".to_owned()))
    };
    Some(tokens.replaced(tokens.all().filter_map(constraint).collect()))
}
