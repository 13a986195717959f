//! Commands as they are typed into a shell.

use std::path::Path;

use crate::api::inspect::suggestion::Suggestion;
use crate::db::quote::shown;
use crate::migration::MigrationId;

/// `dotfill VERB ID --db FILE`.
pub(crate) fn dotfill(verb: &str, id: &str, db: &Path) -> String {
    Suggestion::new(verb, id, db).to_string()
}

/// The id of a migration, a path, or - for a stream.
pub(crate) fn operand(name: &str) -> String {
    let is_id = name != "-" && MigrationId::new(name).is_ok() && !Path::new(name).is_file();
    if is_id { word(name) } else { place(name) }
}

/// `dotfill shrink --db FILE`, with `--pack` if it `packs`.
pub(crate) fn shrink(db: &Path, packs: bool) -> String {
    let flag = if packs { " --pack" } else { "" };
    format!("dotfill shrink --db {}{flag}", path(&db.display().to_string()))
}

/// `dotfill apply PLACE --db FILE`.
pub(crate) fn apply(place: &str, db: &Path) -> String {
    format!("dotfill apply {} --db {}", self::place(place), path(&db.display().to_string()))
}

/// Where deltas are: a folder, or - for a stream.
pub(crate) fn place(deltas: &str) -> String {
    if deltas == "-" { deltas.to_owned() } else { path(deltas) }
}

/// `sqlite3 FILE 'SQL'`.
pub(super) fn sqlite(db: &Path, sql: &str) -> String {
    format!("sqlite3 {} {}", path(&db.display().to_string()), quoted(sql))
}

/// A path as one word that no program takes for a flag.
fn path(text: &str) -> String {
    if text.starts_with('-') { word(&format!("./{text}")) } else { word(text) }
}

/// `text` as one word of a POSIX shell.
pub(crate) fn word(text: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "/._-+=:@,".contains(c);
    if !text.is_empty() && !text.starts_with('-') && text.chars().all(plain) {
        return text.to_owned();
    }
    if shown(text) == text {
        return quoted(text);
    }
    // Output escapes what would act on a terminal, and `printf` is the only portable way to type that.
    let escaped = text.bytes().map(|byte| match char::from(byte) {
        c if c != '-' && plain(c) => c.to_string(),
        _ => format!("\\{byte:03o}"),
    });
    format!("\"$(printf '{}')\"", escaped.collect::<String>())
}

fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "'\\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_can_be_pasted() {
        assert_eq!(dotfill("run", "m", Path::new("/a/b.db")), "dotfill run m --db /a/b.db");
        assert_eq!(
            sqlite(Path::new("a b.db"), "DROP TRIGGER \"it's\""),
            "sqlite3 'a b.db' 'DROP TRIGGER \"it'\\''s\"'"
        );
    }
}
