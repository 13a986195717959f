//! Commands as they are typed into a shell.

use std::path::Path;

/// `dotfill VERB ID --db FILE`.
pub(crate) fn dotfill(verb: &str, id: &str, db: &Path) -> String {
    format!("dotfill {verb} {} --db {}", word(id), word(&db.display().to_string()))
}

/// `dotfill apply PLACE --db FILE`.
pub(crate) fn apply(place: &str, db: &Path) -> String {
    format!("dotfill apply {} --db {}", self::place(place), word(&db.display().to_string()))
}

/// Where deltas are: a folder, or - for a stream.
pub(crate) fn place(deltas: &str) -> String {
    if deltas == "-" { deltas.to_owned() } else { word(deltas) }
}

/// `dotfill run ID --db FILE --deltas PLACE`.
pub(crate) fn ship(id: &str, deltas: &str, db: &Path) -> String {
    format!("{} --deltas {}", dotfill("run", id, db), place(deltas))
}

/// `sqlite3 FILE 'SQL'`.
pub(super) fn sqlite(db: &Path, sql: &str) -> String {
    format!("sqlite3 {} {}", word(&db.display().to_string()), quoted(sql))
}

/// `text` as one word of a POSIX shell.
pub(crate) fn word(text: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "/._-+=:@,".contains(c);
    if !text.is_empty() && !text.starts_with('-') && text.chars().all(plain) {
        return text.to_owned();
    }
    quoted(text)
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
