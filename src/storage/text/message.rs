//! Parses error messages that exist only as text: those that a database has stored, those that pass through `SQLite`,
//! and those in a `String` of a public type. Only the notation below is parsed, so the words around it are free to
//! change. This module also formats the last three forms.
//!
//! | notation | meaning |
//! |---|---|
//! | `CAUSE; REMEDY` | the first clause is the cause |
//! | `--db FILE`, `MIGRATION --db` | placeholders for arguments that the author did not know |
//! | `dotfill VERB NAME --db FILE FLAGS`, in backquotes | a command that may need more flags |
//! | `migration ID has failed: TEXT` | a stored failure |
//! | `table NAME, row (KEY): TEXT` | the row that has failed |
//! | `function NAME ...` | the failure of a user's function |

use std::path::Path;

const DATABASE: &str = " --db FILE";
pub const MIGRATION: &str = "MIGRATION";
const FAILED: &str = " has failed: ";
const TABLE: &str = "table ";
const ROW: &str = ", row (";
const FUNCTION: &str = "function ";

/// A `dotfill` command that a message recommends, and whose database is the placeholder `FILE`.
pub struct Command<'m> {
    pub verb: &'m str,
    /// The migration's id, or the placeholder [`MIGRATION`].
    pub name: &'m str,
    /// The flags that follow `--db FILE`.
    pub flags: &'m str,
}

/// Formats the message which says that migration `id` has failed, with the error `message` that the database has stored
/// for it.
pub fn stored_failure(id: &str, message: &str) -> String {
    format!("migration {id}{FAILED}{message}")
}

/// Formats the words that name the row of an error: `table NAME, row (KEY)`.
pub fn table_row(table: &str, key: &str) -> String {
    format!("{TABLE}{table}{ROW}{key})")
}

/// The error that a user's function returns to `SQLite`. `problem` may end in a traceback.
pub fn failed_call(function: &str, arguments: &str, problem: &str) -> String {
    format!("{FUNCTION}{function} failed for {arguments}: {problem}")
}

/// Splits the message of a [`failed_call`] before its traceback. Returns `None` for other messages.
pub fn split_failed_call(message: &str) -> Option<(&str, &str)> {
    let line_end = message.find('\n').unwrap_or(message.len());
    message.starts_with(FUNCTION).then(|| message.split_at(line_end))
}

/// The cause in `message`, without the remedy.
pub fn first_clause(message: &str) -> &str {
    message.split("; ").next().unwrap_or_default()
}

/// Replaces each placeholder `--db FILE` in `message`. `db` must already be quoted for the shell.
pub fn with_database(message: &str, db: &str) -> String {
    with_commands(message, db, |_| None)
}

/// Replaces each placeholder [`MIGRATION`] in `message`. `name` must already be quoted for the shell.
pub fn with_migration(message: &str, name: &str) -> String {
    message.replace(&format!("{MIGRATION} --"), &format!("{name} --"))
}

/// Replaces each `dotfill` command that `message` recommends by what `complete` returns for it. If that returns `None`,
/// only the placeholder `FILE` is replaced, by `db`.
pub fn with_commands(
    message: &str,
    db: &str,
    complete: impl Fn(Command<'_>) -> Option<String>,
) -> String {
    let (mut filled, mut rest) = (String::new(), message);
    while let Some((before, after)) = rest.split_once(DATABASE) {
        let start = before.rfind("`dotfill ").map_or(before.len(), |quote| quote + 1);
        let (flags, _) = after.split_once('`').unwrap_or_default();
        if let [_, verb, name] = before[start..].split(' ').collect::<Vec<_>>()[..]
            && is_plain_name(name)
            && let Some(command) = complete(Command { verb, name, flags })
        {
            filled.extend([&before[..start], &command]);
            rest = &after[flags.len()..];
        } else {
            filled.extend([before, " --db ", db]);
            rest = after;
        }
    }
    filled + rest
}

/// Whether a word of a message names a migration, and is neither a flag nor quoted for the shell.
fn is_plain_name(name: &str) -> bool {
    !name.starts_with("--") && !name.contains(['\'', '"', '`'])
}

/// Splits a failure's message into its cause and the row that it names, if any. The cause omits what is specific to one
/// database, such as its `path`, so that equal causes in many databases can be counted together.
pub fn shared_cause(message: &str, path: &Path) -> (String, Option<String>) {
    let path = format!("{}: ", path.display());
    let says = message.rsplit_once(&path).map_or(message, |(_, says)| says);
    let says = says.split_once(FAILED).map_or(says, |(_, why)| why);
    let says = says.strip_prefix(TABLE).unwrap_or(says);
    let is_outside_parentheses = |offset: &usize| {
        says[..*offset].matches('(').count() <= says[..*offset].matches(')').count()
    };
    let mut ends = says.match_indices("; ").map(|(offset, _)| offset);
    let says = &says[..ends.find(is_outside_parentheses).unwrap_or(says.len())];
    let Some((table, rest)) = says.split_once(ROW) else { return (says.to_owned(), None) };
    match rest.split_once("): ") {
        Some((key, why)) => (format!("{table}: {why}"), Some(format!("row ({key})"))),
        None => (says.to_owned(), None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_is_the_same_in_every_file() {
        let of = |message: &str| shared_cause(message, Path::new("a/17.db"));
        let (says, row) =
            of("migration m has failed: table machines, row (1): malformed JSON; correct");
        assert_eq!((says.as_str(), row.as_deref()), ("machines: malformed JSON", Some("row (1)")));
        let (says, row) = of("m.toml, table: a/17.db: no table \"machines\"; check the name");
        assert_eq!((says.as_str(), row), ("no table \"machines\"", None));
    }
}
