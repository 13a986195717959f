//! Version markers of stored formats, and the refusal of what a later release wrote.

use rusqlite::Connection;

use crate::db::{DbError, Sql};

/// The version of the state tables, the triggers and the recorded proof that this release writes.
pub const VERSION: u32 = 7;

/// The marker in the text of `_dotfill_migrations` and of every trigger.
pub const COMMENT: &str = "/* version 7 */";

/// The marker of a set's triggers, which have changed within version 7. Releases up to 2026-12.6 refuse it as a later one.
pub const SET_COMMENT: &str = "/* version 8: sets */";

/// The marker of the triggers that set format 3 has changed. Releases up to 2026-12.7 refuse it.
pub const SET_3_COMMENT: &str = "/* version 8: sets 3 */";

/// The same for set format 4.
pub const SET_4_COMMENT: &str = "/* version 8: sets 4 */";

/// How the marker of a trigger begins. Names and literals of the user cannot imitate it, because it
/// follows the trigger's own name.
const TRIGGER: &str = "\" /* version ";

/// The format of the triggers that keep the rule of ownership of a derived column on cr-sqlite.
pub const RULE_FORMAT: u32 = 3;

/// The format of the one among them that follows a changed key. Releases up to 2027-01 refuse it.
pub const RULE_MOVE_FORMAT: u32 = 4;

/// How the body of such a trigger begins. The number of its format follows.
pub const RULE: &str = "  /* rule format ";

/// The format of a trigger of the rule of ownership; `None` before format 2.
pub fn of_rule(sql: &str) -> Option<u32> {
    number_after(sql, &format!("BEGIN\n{RULE}"))
}

/// The version in the text of the table `_dotfill_migrations`.
pub fn of_table(sql: &str) -> Option<u32> {
    number_after(sql, "(/* version ")
}

/// The version in the text of a trigger. Earlier releases wrote none.
pub fn of_trigger(sql: &str) -> Option<u32> {
    let rest = sql.strip_prefix("CREATE TRIGGER \"")?;
    let rest = &rest[rest.find('"')?..];
    let is_of_set = |rest: &str| {
        [SET_COMMENT, SET_3_COMMENT, SET_4_COMMENT].iter().any(|one| rest.starts_with(one))
    };
    if rest.strip_prefix("\" ").is_some_and(is_of_set) {
        return Some(VERSION);
    }
    rest.starts_with(TRIGGER).then(|| number_after(rest, TRIGGER)).flatten()
}

/// Adds the marker to the JSON object of a proof.
pub fn mark_proof(json: &str) -> String {
    match json.strip_prefix("{\"") {
        Some(rest) if !rest.starts_with("version\"") => format!("{{\"version\":{VERSION},\"{rest}"),
        _ => json.to_owned(),
    }
}

/// Refuses a proof that a later release recorded.
pub fn check_proof(conn: &Connection, json: Option<&str>) -> Result<(), DbError> {
    let version = json.and_then(|json| number_after(json, "{\"version\":"));
    check(conn, "the recorded verification", version)
}

/// Refuses a database in which a later release has written one of dotfill's triggers.
pub fn check_triggers(conn: &Connection) -> Result<(), DbError> {
    let sql =
        "SELECT name, sql FROM sqlite_schema WHERE type = 'trigger' AND name GLOB '_dotfill_*'";
    let all =
        conn.all("list dotfill's triggers", sql, [], |row| <(String, String)>::try_from(row))?;
    all.iter().try_for_each(|(name, sql)| {
        let what = format!("trigger {name}");
        check(conn, &what, of_trigger(sql))?;
        check_up_to(conn, &what, of_rule(sql), RULE_MOVE_FORMAT)
    })
}

/// Refuses `what` if its version is later than ours.
pub fn check(conn: &Connection, what: &str, version: Option<u32>) -> Result<(), DbError> {
    check_up_to(conn, what, version, VERSION)
}

/// As [`check`], for a format that has versions of its own, of which `newest` is ours.
pub fn check_up_to(
    conn: &Connection,
    what: &str,
    version: Option<u32>,
    newest: u32,
) -> Result<(), DbError> {
    match version {
        Some(version) if version > newest => Err(DbError::unusable(
            conn.path().unwrap_or_default(),
            format!(
                "a later release of dotfill wrote {what} (version {version}; this release reads up \
                 to {newest})"
            ),
            "upgrade dotfill",
        )),
        _ => Ok(()),
    }
}

fn number_after(text: &str, prefix: &str) -> Option<u32> {
    let (_, rest) = text.split_once(prefix)?;
    rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_marker_is_read_only_in_its_place() {
        assert_eq!(of_table(&format!("CREATE TABLE t ({COMMENT} id)")), Some(VERSION));
        assert_eq!(of_trigger(&format!("CREATE TRIGGER \"t\" {COMMENT} AFTER")), Some(VERSION));
        assert_eq!(of_trigger("CREATE TRIGGER \"t\" AFTER INSERT ON \"u\" /* version 9 */"), None);
    }
}
