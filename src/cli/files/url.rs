//! Turns the value of `--db` into a path: `env:NAME`, and the `sqlite:` and `file:` URLs that
//! applications keep in `DATABASE_URL`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

const USE_ENSURE: &str =
    "`dotfill ensure FILE --url URL` builds indexes and constraints on PostgreSQL";

/// Whether `text` looks like the `keyword=value` pairs of `libpq`, and has a password or several pairs.
pub(crate) fn is_keyword_list(text: &str) -> bool {
    let keywords = ["host", "hostaddr", "port", "dbname", "user", "password", "service", "sslmode"];
    let text = text.to_ascii_lowercase();
    let Some((first, rest)) = text.split_once('=') else { return false };
    let has_more = rest.contains('=') && rest.contains([' ', ';']);
    keywords.contains(&first.trim()) && (has_more || first.trim() == "password")
}

/// Whether `text` is the path of a file, begins with an existing folder, or is a pattern with a match.
/// Folders such as `service=mail/tenant=a b` look like connection parameters.
pub(crate) fn names_files(text: &str) -> bool {
    let path = Path::new(text);
    path.symlink_metadata().is_ok()
        || path.iter().next().is_some_and(|first| Path::new(first).is_dir())
        || super::search::has_match(path)
}

/// The problem, if `text` names a server and no files. It does not repeat `text`, which may have a password.
pub(super) fn names_server(text: &str) -> Option<String> {
    describe_server(text).filter(|_| !names_files(text))
}

fn describe_server(text: &str) -> Option<String> {
    if is_keyword_list(text) {
        return Some(format!("connection parameters name no SQLite file; {USE_ENSURE}"));
    }
    // A file of environment variables may have left quotes around the URL.
    let url = text.trim_start_matches(['"', '\'', ' ']).trim_start_matches("jdbc:");
    let (scheme, _) = url.split_once("://")?;
    let scheme = scheme.split('+').next().unwrap_or_default().to_ascii_lowercase();
    let is_file = ["sqlite", "sqlite3", "file"].contains(&scheme.as_str());
    let is_postgres = scheme.starts_with("postgres") || scheme.starts_with("cockroach");
    let remedy = if is_postgres { USE_ENSURE } else { "give a path, or a sqlite: or file: URL" };
    (!is_file && scheme.chars().all(|c| c.is_ascii_alphanumeric()))
        .then(|| format!("a {scheme}: URL names no SQLite file; {remedy}"))
}

/// Resolves an argument. Paths, patterns and lists are returned unchanged, and so is a URL that is
/// the name of an existing file.
pub(crate) fn resolve(argument: OsString) -> Result<PathBuf, String> {
    let name = argument.to_str().and_then(|text| text.strip_prefix("env:"));
    let value = match name.filter(|_| !Path::new(&argument).exists()) {
        Some(name) => {
            std::env::var_os(name).filter(|value| !value.is_empty()).ok_or_else(|| {
                format!("the environment variable {name} is not set, or empty; export it first")
            })?
        }
        None => argument,
    };
    match value.to_str().filter(|text| !Path::new(text).exists()) {
        Some("") => Err("give the path of the database".to_owned()),
        Some(text) => from_url(text, &|path| path.exists()),
        None => Ok(value.into()),
    }
}

fn from_url(text: &str, exists: &dyn Fn(&Path) -> bool) -> Result<PathBuf, String> {
    if let Some(problem) = names_server(text) {
        return Err(problem);
    }
    let url = text.strip_prefix("jdbc:").unwrap_or(text);
    let Some((scheme, rest)) = url.split_once(':') else { return Ok(text.into()) };
    // SQLAlchemy appends the driver: `sqlite+aiosqlite`.
    let scheme = scheme.split('+').next().unwrap_or_default().to_ascii_lowercase();
    let is_sqlite = scheme == "sqlite" || scheme == "sqlite3";
    if !is_sqlite && scheme != "file" {
        return Ok(text.into());
    }
    let (place, query) = rest.split_once('?').unwrap_or((rest, ""));
    let path = decode(place.strip_prefix("//").unwrap_or(place));
    let is_memory = place.trim_start_matches('/').is_empty()
        || place.ends_with(":memory:")
        || query.split('&').any(|option| option == "mode=memory");
    if is_memory {
        return Err("dotfill cannot reach an in-memory database; give a database file".to_owned());
    }
    if !is_sqlite {
        return Ok(place
            .strip_prefix("//localhost/")
            .map_or(path, |rest| decode(&format!("/{rest}"))));
    }
    // After three slashes the path is relative for SQLAlchemy and Django, and absolute for sqlx,
    // Rails and dbmate. The file that exists decides.
    match place.strip_prefix("///").map(decode) {
        Some(other) if other.is_absolute() => Ok(other),
        Some(relative) if exists(&relative) && exists(&path) => {
            if super::file::File::at(&relative)
                .zip(super::file::File::at(&path))
                .is_some_and(|(a, b)| a.identity == b.identity)
            {
                return Ok(path);
            }
            let (relative, path) = (relative.display(), path.display());
            Err(format!("both ./{relative} and {path} exist; give the path of the one you mean"))
        }
        Some(relative) if !exists(&path) => Ok(relative),
        _ => Ok(path),
    }
}

fn decode(text: &str) -> PathBuf {
    OsString::from_vec(percent_encoding::percent_decode_str(text).collect()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_of_common_tools_name_their_file() {
        let exists =
            |path: &Path| ["app.db", "/srv/a.db", "x.db", "/x.db"].map(Path::new).contains(&path);
        for (url, path) in [
            ("sqlite:app.db", "app.db"),
            ("sqlite://app.db?mode=rwc", "app.db"),
            ("sqlite:///app.db", "app.db"),
            ("sqlite+aiosqlite:///./b.db", "./b.db"),
            ("sqlite:///srv/a.db", "/srv/a.db"),
            ("sqlite:////srv/b.db", "/srv/b.db"),
            ("jdbc:sqlite:/srv/b.db", "/srv/b.db"),
            ("sqlite3:db/dev.sqlite3", "db/dev.sqlite3"),
            ("file:./dev.db?connection_limit=1", "./dev.db"),
            ("file:///srv/a%20b.db", "/srv/a b.db"),
            ("file://localhost/srv/b.db", "/srv/b.db"),
            ("12:30.db", "12:30.db"),
        ] {
            assert_eq!(from_url(url, &exists), Ok(PathBuf::from(path)), "{url}");
        }
        for (url, problem) in [
            ("sqlite:///:memory:", "in-memory"),
            ("sqlite://", "in-memory"),
            ("file:x?mode=memory", "in-memory"),
            ("mysql://ann@host/db", "no SQLite file"),
            ("postgresql+psycopg://ann@host/db", "dotfill ensure"),
            ("host=db password=x", "dotfill ensure"),
            ("sqlite:///x.db", "both ./x.db and /x.db exist"),
        ] {
            assert!(from_url(url, &exists).is_err_and(|error| error.contains(problem)), "{url}");
        }
    }
}
