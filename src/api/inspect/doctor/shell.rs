//! Commands as they are typed into a shell.

use std::path::Path;

use crate::db::quote::shown;
use crate::migration::MigrationId;

/// `dotfill VERB ID --db FILE`.
pub(crate) fn dotfill(verb: &str, id: &str, db: &Path) -> String {
    let is_id = MigrationId::new(id).is_ok() && !Path::new(id).is_file();
    let name = if is_id { word(id) } else { path(id) };
    format!("dotfill {verb} {name} --db {}", path(&db.display().to_string()))
}

/// `dotfill shrink --db FILE`.
pub(crate) fn shrink(db: &Path) -> String {
    format!("dotfill shrink --db {}", path(&db.display().to_string()))
}

/// `dotfill apply PLACE --db FILE`.
pub(crate) fn apply(place: &str, db: &Path) -> String {
    format!("dotfill apply {} --db {}", self::place(place), path(&db.display().to_string()))
}

/// Where deltas are: a folder, or - for a stream.
pub(crate) fn place(deltas: &str) -> String {
    if deltas == "-" { deltas.to_owned() } else { path(deltas) }
}

/// `dotfill run ID --db FILE --deltas PLACE`.
pub(crate) fn ship(id: &str, deltas: &str, db: &Path) -> String {
    format!("{} --deltas {}", dotfill("run", id, db), place(deltas))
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
