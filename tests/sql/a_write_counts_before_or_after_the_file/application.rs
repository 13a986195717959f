//! The application, which writes to each thread at most once.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::Connection;

use super::forms::{Form, Route};
use crate::random_files_end_as_in_one_go::Dice;
use crate::sql_file::has_low_thresholds;

pub const TABLES: [&str; 5] = ["threads", "posts", "mirror", "summary", "search"];

/// Each is one transaction. `$t` is the thread, `$p` one of its posts, and `$n` a free id before or after all others.
const WRITES: [&str; 21] = [
    "UPDATE threads SET is_closed = NOT is_closed WHERE thread = $t",
    "UPDATE threads SET title = 'renamed' WHERE thread = $t",
    "UPDATE threads SET memo = 'seen' WHERE thread = $t",
    "DELETE FROM posts WHERE thread = $t; DELETE FROM threads WHERE thread = $t",
    "UPDATE posts SET likes = coalesce(likes, 0) + 3 WHERE id = $p",
    "UPDATE posts SET kind = iif(kind = 'ask', 'tell', 'ask') WHERE id = $p",
    "UPDATE posts SET day = 99 - day WHERE id = $p",
    "UPDATE posts SET heading = 'own' WHERE id = $p",
    "UPDATE posts SET weight = -1 WHERE id = $p",
    "UPDATE posts SET memo = 'seen' WHERE id = $p",
    "UPDATE posts SET id = $n WHERE id = $p",
    "DELETE FROM posts WHERE id = $p",
    "INSERT INTO posts (id, thread, slug, kind, day, likes) VALUES ($n, $t, 'new $t', 'ask', 5, 500)",
    "INSERT INTO posts (id, thread, slug, kind, day, likes) VALUES ($n, $t, 'new $t', 'tell', 95, 500)",
    "REPLACE INTO posts (id, thread, slug, kind, day, likes) VALUES ($p, $t, 'saved $t', 'tell', 5, 500)",
    "REPLACE INTO posts (id, thread, slug, kind, day, likes) SELECT $n, $t, slug, 'ask', 95, 500 FROM posts WHERE id = $p",
    "UPDATE posts SET memo = 'seen' WHERE id = $p;
     REPLACE INTO posts (id, thread, slug, kind, day, likes) SELECT $n, $t, slug, 'ask', 95, 500 FROM posts WHERE id = $p",
    "INSERT INTO posts (id, thread, slug, kind, day, likes) VALUES ($p, $t, 'saved $t', 'ask', 5, 500)
     ON CONFLICT (id) DO UPDATE SET likes = 500",
    "UPDATE search SET likes = 99 - likes WHERE rowid = $p",
    "DELETE FROM search WHERE rowid = $p",
    "INSERT INTO search (rowid, thread, kind, likes) VALUES ($n, $t, 'ask', 70)",
];

/// The writes to the tables that a file fills. The last two would make a statement without a conflict clause fail.
const RESULT_WRITES: [&str; 9] = [
    "UPDATE mirror SET likes = likes + 3 WHERE post = $p",
    "UPDATE mirror SET memo = 'seen' WHERE post = $p",
    "DELETE FROM mirror WHERE post = $p",
    "UPDATE summary SET likes = likes + 300 WHERE thread = $t",
    "UPDATE summary SET memo = 'seen' WHERE thread = $t",
    "DELETE FROM summary WHERE thread = $t",
    "DELETE FROM summary WHERE thread = $t AND likes = 0",
    "REPLACE INTO summary VALUES (NULL, $t, 'own', 700, NULL)",
    "INSERT INTO summary VALUES (NULL, $t, 'own', 700, NULL) ON CONFLICT DO UPDATE SET likes = likes + 700",
];

/// The threads that it never writes. They show when the file changes rows.
pub const WATCHED: &str = "thread % 20 = 1";

/// The application slows down so that its threads last for several times so many commits.
const COMMITS_EXPECTED: usize = 40;
/// The same for the many small slices and rounds of low thresholds.
const COMMITS_EXPECTED_LOW: usize = 160;

pub struct Write {
    pub sql: String,
    /// The commits of the job before it.
    pub moment: u64,
}

pub struct Application {
    pub conn: Connection,
    dice: Dice,
    kinds: Vec<&'static str>,
    /// The kinds so far. It takes them in turn.
    turns: usize,
    unwritten: Vec<i64>,
    /// The posts of each thread before the file.
    posts: BTreeMap<i64, Vec<i64>>,
    /// By thread.
    pub writes: BTreeMap<i64, Write>,
    /// Each table and key that a row of a written thread has had, with that thread.
    pub keys: BTreeSet<(String, String, i64)>,
}

/// The exceptions in `reference/limits.md`: one write reaches several rows of which a batch has taken some, or it overwrites
/// a total that a roll-up is adding to.
fn is_beyond_promise(form: &Form, kind: &str) -> bool {
    let is_archive = form.route == Route::Purge && form.sql.starts_with("INSERT");
    let has_several_summaries = form.mentions("UNIQUE (thread, kind)");
    is_archive && kind.starts_with("DELETE FROM posts WHERE thread")
        || has_several_summaries && kind.starts_with("UPDATE summary SET memo")
        || is_archive && kind.starts_with("REPLACE INTO summary")
}

/// Runs a write, and returns whether its last statement has changed a row. Otherwise nothing of it stays.
pub fn apply(conn: &Connection, sql: &str) -> bool {
    conn.execute_batch("SAVEPOINT write").unwrap();
    let has_effect = match conn.execute_batch(sql) {
        Ok(()) => conn.changes() > 0,
        Err(error) => {
            let message = error.to_string();
            let is_expected =
                ["constraint failed", "no such"].iter().any(|it| message.contains(it));
            assert!(is_expected && !message.contains("dotfill"), "{message}: {sql}");
            false
        }
    };
    let end = if has_effect { "RELEASE write" } else { "ROLLBACK TO write; RELEASE write" };
    conn.execute_batch(end).unwrap();
    has_effect
}

impl Application {
    pub fn new(conn: Connection, form: &Form, seed: u64) -> Self {
        conn.execute_batch("PRAGMA foreign_keys = ON").unwrap();
        let mut posts = BTreeMap::<i64, Vec<i64>>::new();
        {
            let sql = "SELECT thread, id FROM threads LEFT JOIN posts USING (thread)";
            let mut query = conn.prepare(sql).unwrap();
            for row in query.query_map([], |row| <(i64, Option<i64>)>::try_from(row)).unwrap() {
                let (thread, post) = row.unwrap();
                posts.entry(thread).or_default().extend(post);
            }
        }
        let resolves_conflicts = form
            .sql
            .split(';')
            .filter(|sql| sql.contains("INTO"))
            .all(|sql| ["CONFLICT", "IGNORE", "REPLACE"].iter().any(|word| sql.contains(word)));
        let is_possible = |sql: &&str| {
            let mut names = ["weight", "mirror", "summary", "search"].into_iter();
            names.all(|name| form.mentions(name) || !sql.contains(name))
                && !is_beyond_promise(form, sql)
                && (resolves_conflicts || !sql.contains("INTO summary"))
        };
        Self {
            conn,
            dice: Dice(seed),
            kinds: WRITES.into_iter().chain(RESULT_WRITES).filter(is_possible).collect(),
            turns: 0,
            unwritten: posts.keys().copied().filter(|thread| thread % 20 != 1).collect(),
            posts,
            writes: BTreeMap::new(),
            keys: BTreeSet::new(),
        }
    }

    /// Tries some writes in the caller's transaction.
    pub fn write(&mut self, moment: u64, is_omitted: &dyn Fn(&str) -> bool) {
        assert!(!self.unwritten.is_empty(), "premise: a thread is left for commit {moment}");
        let count = if has_low_thresholds() {
            // The last threads have to wait for some commits.
            (self.unwritten.len() + self.pick(COMMITS_EXPECTED_LOW)) / COMMITS_EXPECTED_LOW
        } else {
            self.unwritten.len().div_ceil(COMMITS_EXPECTED)
        };
        for _ in 0..count.min(2 * self.kinds.len()) {
            self.turns += 1;
            let kind = self.kinds[self.turns % self.kinds.len()];
            if !is_omitted(kind) {
                self.attempt(kind, moment);
            }
        }
    }

    fn pick(&mut self, count: usize) -> usize {
        usize::try_from(self.dice.below(count as u64)).unwrap()
    }

    fn attempt(&mut self, kind: &str, moment: u64) {
        let at = self.pick(self.unwritten.len());
        let thread = self.unwritten[at];
        let post = self.pick(self.posts[&thread].len().max(1));
        let post = self.posts[&thread].get(post).copied().unwrap_or(2_000_000 + thread);
        let free = [2 * thread - 1, 1_000_000 + thread][self.pick(2)];
        let values = [("$t", thread), ("$p", post), ("$n", free)];
        let sql = values
            .iter()
            .fold(kind.to_owned(), |sql, (name, value)| sql.replace(name, &value.to_string()));

        let table = TABLES.into_iter().rfind(|table| kind.contains(table)).unwrap();
        self.record_keys(table, &format!("thread = {thread}"));
        if apply(&self.conn, &sql) {
            self.record_keys(table, &format!("thread = {thread}"));
            let posts = self.posts[&thread].iter().map(|id| ("posts", *id));
            let rows = posts.chain([("threads", thread)]);
            self.keys.extend(rows.map(|(table, key)| (table.to_owned(), key.to_string(), thread)));
            self.unwritten.swap_remove(at);
            self.writes.insert(thread, Write { sql, moment });
        }
    }

    /// Adds the rows of `table` that meet `condition` to [`Self::keys`], if that table exists.
    pub fn record_keys(&mut self, table: &str, condition: &str) {
        let key = if table == "posts" { "id" } else { "rowid" };
        let sql = format!("SELECT {key}, thread FROM {table} WHERE {condition}");
        let Ok(mut query) = self.conn.prepare(&sql) else { return };
        for row in query.query_map([], |row| <(i64, i64)>::try_from(row)).unwrap() {
            let (key, thread) = row.unwrap();
            self.keys.insert((table.to_owned(), key.to_string(), thread));
        }
    }
}
