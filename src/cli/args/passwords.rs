//! Keeps passwords and tokens out of messages. Only `--url` takes one. Any other argument may be repeated in an error or
//! in JSON, so a secret in it is replaced before the arguments are read.

use std::ffi::OsString;

use crate::cli::files::url::{is_keyword_list, names_files};

const HIDDEN: &str = "***";
/// What shows that a URL or a list of pairs names a database server.
const SERVER_WORDS: [&str; 7] =
    ["postgres", "cockroach", "mysql", "libsql:", "authtoken=", "host=", "dbname="];
/// The connection parameters whose values are no secrets.
const PUBLIC_KEYS: [&str; 7] = ["host", "hostaddr", "port", "dbname", "user", "service", "sslmode"];

/// The arguments, without the secrets of those that are a server's URL or connection parameters and not the
/// value of `--url`.
pub(super) fn hide_misplaced(mut args: Vec<OsString>) -> Vec<OsString> {
    let takes_url = args.iter().any(|word| word == "ensure" || word == "status");
    // After `--`, nothing is a flag.
    let flags_end = args.iter().position(|word| word == "--").unwrap_or(args.len());
    for n in 1..args.len() {
        let word = args[n].to_string_lossy();
        let value_start = word.find('=').filter(|_| word.starts_with('-')).map_or(0, |at| at + 1);
        let (flag, value) = word.split_at(value_start);
        let is_url = flag == "--url=" || flag.is_empty() && args[n - 1] == "--url";
        // Other URLs and pairs may be data, such as the key of an object.
        let is_server = flag == "--db="
            || args[n - 1] == "--db"
            || SERVER_WORDS.iter().any(|word| value.to_ascii_lowercase().contains(word));
        if is_server
            && !(is_url && takes_url && n < flags_end)
            && let Some(value) = without_secrets(value).filter(|_| !names_files(value))
        {
            args[n] = format!("{flag}{value}").into();
        }
    }
    args
}

/// `None` if `text` has nothing to hide, or is neither a URL nor connection parameters.
fn without_secrets(text: &str) -> Option<String> {
    let has_password = text.to_ascii_lowercase().replace(' ', "").contains(";password=");
    let shown = if is_keyword_list(text.trim_start_matches("env:"))
        || has_password && !text.contains("://")
    {
        until_secret_value(text)
    } else {
        let (scheme, rest) = text.split_once(':')?;
        if names_file(text) {
            format!("{scheme}:{}", file_url_without_secrets(rest)?)
        } else {
            server_url_without_secrets(text)?
        }
    };
    (shown != text).then_some(shown)
}

/// Whether `url` has the scheme of a file, and no credentials.
fn names_file(url: &str) -> bool {
    let (head, rest) = url.split_once('/').unwrap_or((url, ""));
    let head = head.to_ascii_lowercase();
    let authority = rest.strip_prefix('/').and_then(|rest| rest.split('/').next());
    let has_credentials = authority.is_some_and(|it| it.contains('@') && it.contains(':'));
    head.split([':', '+']).any(|word| ["file", "sqlite", "sqlite3"].contains(&word))
        && !has_credentials
}

/// dotfill reads only the parameter `mode` of such a URL.
fn file_url_without_secrets(url: &str) -> Option<String> {
    let (place, query) = url.split_once('?')?;
    let shown = query.split('&').map(|one| if one == "mode=memory" { one } else { HIDDEN });
    query.contains('=').then(|| format!("{place}?{}", shown.collect::<Vec<_>>().join("&")))
}

fn server_url_without_secrets(url: &str) -> Option<String> {
    let (scheme, rest) = url.split_once("://")?;
    let is_scheme = scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+:_-\"' ".contains(c));
    if !is_scheme || scheme.trim().contains(' ') {
        return None;
    }
    // A password may contain any mark without an escape, so it reaches as far as it can. A token may stand for the user.
    let rest = rest.rsplit_once('@').map_or(rest.to_owned(), |(credentials, place)| {
        let is_in_query = credentials.contains(['?', '#', '=']);
        format!("{HIDDEN}@{}", if is_in_query { "" } else { place })
    });
    Some(match rest.find(['?', '#', ';']) {
        Some(at) => format!("{scheme}://{}{HIDDEN}", &rest[..=at]),
        None => format!("{scheme}://{}", until_secret_value(&rest)),
    })
}

/// Ends `text` at the first value of a parameter that may be a secret.
fn until_secret_value(text: &str) -> String {
    let is_public = |before: &str| {
        let key = before.trim_end().rsplit([' ', ';', ':']).next().unwrap_or_default();
        PUBLIC_KEYS.contains(&key.to_ascii_lowercase().as_str())
    };
    match text.match_indices('=').find(|(at, _)| !is_public(&text[..*at])) {
        Some((at, _)) => format!("{}={HIDDEN}", &text[..at]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hidden(args: &[&str]) -> String {
        let args = ["dotfill"].iter().chain(args).map(OsString::from).collect();
        hide_misplaced(args)[1..].join(" ".as_ref()).to_string_lossy().into_owned()
    }

    #[test]
    fn only_the_flag_url_keeps_a_password() {
        for url in [
            "postgres://app:hunter2@db/shop",
            "postgresql+psycopg://app:a/b@hunter2@db/shop",
            "jdbc:postgresql://db:1/shop?user=app&Password=a@hunter2",
            "env:mysql://app:hunter2@db",
            "host=db password = 'a hunter2'",
        ] {
            let joined = format!("--db={url}");
            for args in [
                ["run", "--db", url],
                ["run", "--url", url],
                ["ensure", "m", url],
                ["run", "m", &joined],
            ] {
                assert!(!hidden(&args).contains("hunter2"), "{}", hidden(&args));
            }
            assert!(hidden(&["ensure", "--url", url]).ends_with(url));
            assert!(hidden(&["status", &format!("--url={url}")]).ends_with(url));
        }
    }

    #[test]
    fn paths_and_commands_stay() {
        for word in
            ["sqlite:///a:b@c.db", "psql postgres://app:x@db -c 1", "https://a:b@c", "password=x"]
        {
            assert_eq!(hidden(&["run", word]), format!("run {word}"));
        }
    }
}
