//! Notices that some databases in a folder may be backups of the others. A pattern or a list says which are meant.

use std::path::{Path, PathBuf};

/// Words that mark a backup anywhere in a path.
const ANYWHERE: [&str; 7] = ["backup", "backups", "bak", "bkp", "bkup", "snapshot", "snapshots"];
/// Words that do so after the name of another database, or as the name of a folder.
const AFTER_NAME: [&str; 7] = ["before", "copy", "old", "orig", "pre", "prev", "previous"];
/// The digits of a date.
const DATE_DIGITS: usize = 8;

fn list_words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphabetic()).filter(|word| !word.is_empty())
}

fn has_word(text: &str, words: &[&str]) -> bool {
    list_words(text).any(|word| words.iter().any(|known| word.eq_ignore_ascii_case(known)))
}

/// Whether `path` is named like a backup. `all` are the sorted paths of its folder.
fn is_named_as_backup(path: &Path, all: &[&Path]) -> bool {
    let stem = path.file_stem().unwrap_or_default().to_string_lossy();
    let extension = path.extension().map_or_default(|it| format!(".{}", it.display()));
    let extends_other = |(at, _): (usize, &str)| {
        let (other, rest) =
            (path.with_file_name(format!("{}{extension}", &stem[..at])), &stem[at..]);
        let digits = rest.bytes().filter(u8::is_ascii_digit).count();
        // Browsers and file managers number a copy as in `a (1).db`.
        let is_numbered = digits > 0 && rest.replace(|c: char| c.is_ascii_digit(), "") == " ()";
        (has_word(rest, &AFTER_NAME) || digits >= DATE_DIGITS || is_numbered)
            && all.binary_search(&&*other).is_ok()
    };
    let is_of_backups =
        |name: &std::ffi::OsStr| AFTER_NAME.iter().any(|it| name.eq_ignore_ascii_case(it));
    has_word(&path.to_string_lossy(), &ANYWHERE)
        || path.parent().is_some_and(|folder| folder.iter().any(is_of_backups))
        || stem.match_indices(['.', '-', '_', ' ']).any(extends_other)
}

/// Why the `databases` of `folder` are not all of one kind, with the remedy.
pub(super) fn find_problem(folder: &Path, databases: &[PathBuf]) -> Option<String> {
    let mut all: Vec<&Path> =
        databases.iter().filter_map(|it| it.strip_prefix(folder).ok()).collect();
    all.sort_unstable();
    let describe = |path: &Path| {
        let extension = path.extension().map(std::ffi::OsStr::to_ascii_lowercase);
        (is_named_as_backup(path, &all), path.iter().count(), extension)
    };
    let usual = all
        .iter()
        .min_by_key(|path| (describe(path).0, path.iter().count(), path.as_os_str().len()))?;
    let kind = describe(usual);
    let other = all.iter().find(|path| describe(path) != kind)?;
    let extension = usual.extension().map_or_default(|it| format!(".{}", it.display()));
    let pattern = folder.join(format!("{}*{extension}", "*/".repeat(kind.1 - 1)));
    let remedy = if kind.1 == other.iter().count() && usual.extension() == other.extension() {
        "move backups out of the folder, or name the databases by a pattern or by --db @LIST"
            .to_owned()
    } else {
        format!("name the databases by a pattern, such as --db '{}'", pattern.display())
    };
    Some(format!(
        "{}: {} may be a backup, because its name or its level is unlike that of {}; {remedy}",
        folder.display(),
        other.display(),
        usual.display()
    ))
}
