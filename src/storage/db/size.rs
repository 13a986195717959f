//! The size of tables and indexes in bytes: exact, or estimated from their first pages.

use std::collections::HashMap;

use rusqlite::Connection;

use super::{DbError, Sql, each_row, used_bytes};

const WHAT: &str = "measure the tables";

/// The pages of one b-tree that an estimate reads.
const PAGES_READ: u32 = 256;
/// Without overflow pages, further leaves add little. So many suffice if the tree is clearly too large to be read whole.
const PLAIN_PAGES_READ: u32 = 64;

/// The b-trees of a table and of its indexes.
pub fn trees_of(conn: &Connection, table: &str) -> Result<Vec<String>, DbError> {
    let sql = "SELECT name FROM sqlite_schema WHERE tbl_name = ?1 COLLATE NOCASE AND rootpage > 0";
    conn.all(WHAT, sql, [table], |row| row.get(0))
}

/// The bytes that a fresh copy of `tree` has at least. Reads all of its pages.
pub fn packed(conn: &Connection, tree: &str) -> Result<u64, DbError> {
    let sql =
        "SELECT coalesce(sum(pgsize - unused), 0) FROM dbstat WHERE aggregate = TRUE AND name = ?1";
    conn.value(WHAT, sql, [tree])
}

/// The bytes of each of `trees`, exact for small ones. The time does not grow with a tree.
#[expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "an estimate"
)]
pub fn estimated(conn: &Connection, trees: &[String]) -> Result<Vec<u64>, DbError> {
    let mut guesses = HashMap::new();
    let mut guess = |tree: &String| {
        let known = guesses.get(tree).copied().map_or_else(|| Guess::read(conn, tree), Ok)?;
        guesses.insert(tree.clone(), known);
        Ok(known)
    };
    let wanted = trees.iter().map(&mut guess).collect::<Result<Vec<Guess>, DbError>>()?;
    let (mut seen, mut unseen) = (0.0, 0.0);
    // The first pages of a tree may be unlike the rest, but all trees together fill the file.
    if wanted.iter().any(|one| one.unseen > 0.0) {
        let sql = "SELECT name FROM sqlite_schema WHERE rootpage > 0";
        for tree in conn.all(WHAT, sql, [], |row| row.get(0))? {
            let one = guess(&tree)?;
            (seen, unseen) = (seen + one.seen, unseen + one.unseen);
        }
    }
    let correction = (used_bytes(conn)? as f64 - seen).max(0.0) / f64::max(unseen, 1.0);
    Ok(wanted.iter().map(|one| (one.seen + one.unseen * correction) as u64).collect())
}

/// A rougher estimate for one b-tree, which reads no other.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "an estimate")]
pub fn guessed(conn: &Connection, tree: &str) -> Result<u64, DbError> {
    Guess::read(conn, tree).map(|guess| (guess.seen + guess.unseen) as u64)
}

/// The bytes of a b-tree that were read, and those that probably follow.
#[derive(Clone, Copy)]
struct Guess {
    seen: f64,
    unseen: f64,
}

impl Guess {
    /// `dbstat` walks depth first, so the place of the last page among its ancestors' children says how far it has come.
    fn read(conn: &Connection, tree: &str) -> Result<Self, DbError> {
        let sql = "SELECT path, pagetype = 'internal', ncell, pgsize FROM dbstat WHERE name = ?1";
        let (mut pages, mut seen, mut last, mut fanouts) = (0, 0.0, String::new(), Vec::new());
        let (mut has_overflow, mut continues) = (false, true);
        each_row(conn, (WHAT, sql), [tree], &mut |row| {
            let (path, is_inner, cells, bytes): (String, bool, f64, f64) = row.try_into()?;
            // A path such as `/1c2/000+00000f` is an overflow page of cell 0 of the root's child 0x1c2.
            if path.contains('+') {
                has_overflow = true;
            } else {
                fanouts.truncate(path.matches('/').count().saturating_sub(1));
                fanouts.push(cells + f64::from(u8::from(is_inner)));
            }
            (pages, seen, last) = (pages + 1, seen + bytes, path);
            let is_large =
                || f64::from(pages) > share_through(&last, &fanouts) * f64::from(2 * PAGES_READ);
            continues =
                pages < PAGES_READ && (pages != PLAIN_PAGES_READ || has_overflow || !is_large());
            Ok(continues)
        })?;
        let unseen =
            if continues { 0.0 } else { (seen / share_through(&last, &fanouts) - seen).max(1.0) };
        Ok(Self { seen, unseen })
    }
}

/// The share of a b-tree up to the end of the page at `path`, whose ancestors have these `fanouts`.
fn share_through(path: &str, fanouts: &[f64]) -> f64 {
    let places = path.split('/').filter_map(|step| step.split('+').next());
    let places = places.filter_map(|step| u16::from_str_radix(step, 16).ok());
    let (mut passed, mut width) = (0.0, 1.0);
    for (place, fanout) in places.zip(fanouts) {
        width /= fanout.max(1.0);
        passed += f64::from(place) * width;
    }
    passed + width
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guess_is_exact_for_a_small_tree_and_near_for_a_large_one() {
        for (rows, bytes, percent) in [(240, 3000, 0), (6000, 3000, 15), (400, 9000, 15)] {
            let conn = Connection::open_in_memory().expect("a database");
            conn.execute_batch(&format!(
                "CREATE TABLE t AS WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {rows})
                 SELECT zeroblob({bytes}) FROM n"
            ))
            .expect("a table");
            let sql = "SELECT sum(pgsize) FROM dbstat WHERE name = 't'";
            let exact: u64 = conn.value(WHAT, sql, []).expect("a size");
            let guess = guessed(&conn, "t").expect("a guess");
            assert!(guess.abs_diff(exact) <= exact * percent / 100, "{guess} for {exact}");
        }
    }
}
