//! The forum's schema, and the files that run on it.

/// How a file is expected to run. Each history asserts that it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Route {
    Batches,
    /// One statement whose values come from other rows.
    Lookups,
    VirtualRows,
    /// A cut-over within a file that runs in place.
    Rebuild,
    Edits,
    Whole,
    NewTable,
    /// An R-Tree that is built aside.
    Spatial,
    PostponedIndex,
    Purge,
    /// Several statements, one after another.
    Statements,
    /// Batches that fill new columns, and then catch up.
    OwnFill,
    CutOver,
    /// No flag asks for it.
    ChosenCutOver,
    /// A cut-over that copies no row.
    Shortcut,
}

pub struct Form {
    pub route: Route,
    /// Completes the schema.
    pub setup: &'static str,
    /// The start of the file, which only adds empty tables or columns. No write can come before it.
    pub additions: &'static str,
    pub sql: &'static str,
}

impl Route {
    /// Whether it is taken only for several thousand rows.
    pub fn needs_large_table(self) -> bool {
        matches!(self, Self::Edits | Self::PostponedIndex | Self::Shortcut | Self::Spatial)
    }

    /// Whether no flag asks for it.
    pub fn is_default(self) -> bool {
        matches!(self, Self::OwnFill | Self::ChosenCutOver)
    }

    pub fn is_cut_over(self) -> bool {
        matches!(self, Self::CutOver | Self::ChosenCutOver | Self::Shortcut)
    }
}

impl Form {
    const fn new(route: Route, sql: &'static str) -> Self {
        Self { route, setup: "", additions: "", sql }
    }

    const fn adding(self, additions: &'static str) -> Self {
        Self { additions, ..self }
    }

    const fn on(self, setup: &'static str) -> Self {
        Self { setup, ..self }
    }

    pub fn mentions(&self, text: &str) -> bool {
        [self.setup, self.additions, self.sql].iter().any(|sql| sql.contains(text))
    }

    /// Whether `write` names a column or a table that the file adds, so that it cannot come before the file.
    pub fn is_needed_by(&self, write: &str) -> bool {
        let mut names = ["weight", "mirror", "summary"].into_iter();
        names.any(|name| self.additions.contains(name) && write.contains(name))
    }

    /// Threads with up to five posts, whose ids are even. By the seed, the posts of a thread are neighbours or far apart,
    /// and their table has rowids or none.
    pub fn schema(&self, threads: u64, seed: u64) -> String {
        let order = if seed.is_multiple_of(2) { "k, x" } else { "x, k" };
        let options =
            if seed % 3 == 1 && self.route != Route::Shortcut { "WITHOUT ROWID" } else { "" };
        let action = if self.mentions("/* cascades */") { "ON DELETE CASCADE" } else { "" };
        format!(
            "CREATE TABLE threads (thread INTEGER PRIMARY KEY, is_closed INT, title TEXT, score INT, memo TEXT);
             CREATE TABLE posts (id INTEGER PRIMARY KEY, thread INT NOT NULL REFERENCES threads {action},
                 slug TEXT NOT NULL UNIQUE, kind TEXT, day INT, likes INT, heading TEXT, memo TEXT) {options};
             CREATE INDEX posts_by_thread ON posts (thread);
             CREATE TEMP TABLE c AS WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < {threads})
                 SELECT x FROM c;
             INSERT INTO threads SELECT x, x * 7 % 11 < 5, 'title ' || x, 0, NULL FROM c;
             INSERT INTO posts SELECT 2 * row_number() OVER (ORDER BY {order}), x, x || '/' || k,
                 iif((x * k + k) % 7 < 4, 'ask', 'tell'), (x * 37 + k * 29) % 100, 1 + (x * 13 + k * 101) % 89, NULL, NULL
                 FROM c, (SELECT x AS k FROM c WHERE x <= 5) WHERE k <= x % 6;
             {}",
            self.setup
        )
    }
}

/// The application finds a row of `mirror` by its post, and one of `summary` by its thread.
const MIRROR: &str =
    "CREATE TABLE mirror (post INT UNIQUE, thread INT, kind TEXT, likes INT, memo TEXT);";
const MIRROR_BY_POST: &str =
    "CREATE TABLE mirror (post INTEGER PRIMARY KEY, thread INT, kind TEXT, likes INT, memo TEXT);
     CREATE INDEX mirror_by_likes ON mirror (likes);";
const SOME_MIRRORS: &str =
    "CREATE TABLE mirror (post INT UNIQUE, thread INT, kind TEXT, likes INT, memo TEXT);
     INSERT INTO mirror SELECT id, thread, NULL, 1000, NULL FROM posts WHERE day < 40;";
const SUMMARY: &str =
    "CREATE TABLE summary (post INT, thread INT UNIQUE, kind TEXT, likes INT, memo TEXT);";
/// With the `kind`, posts collide in two keys.
const SUMMARY_OF_TWO_KEYS: &str =
    "CREATE TABLE summary (post INT, thread INT, kind TEXT, likes INT, memo TEXT,
     UNIQUE (thread, kind), UNIQUE (thread, likes));";
const SOME_SUMMARIES: &str =
    "CREATE TABLE summary (post INT, thread INT UNIQUE, kind TEXT, likes INT, memo TEXT);
     INSERT INTO summary SELECT NULL, thread, NULL, 1000, NULL FROM threads WHERE thread % 5 < 2;";
const SUMMARY_THAT_REPLACES: &str = "CREATE TABLE summary (post INT, thread INT UNIQUE ON CONFLICT REPLACE, kind TEXT, likes INT, memo TEXT);";
const SEARCH: &str =
    "CREATE VIRTUAL TABLE search USING fts5(thread UNINDEXED, kind, likes UNINDEXED);
     INSERT INTO search (rowid, thread, kind, likes) SELECT id, thread, kind, likes FROM posts;";
const POSTS_GO_WITH_THREAD: &str = "CREATE TRIGGER gone BEFORE DELETE ON threads BEGIN DELETE FROM posts WHERE thread = old.thread; END;";
/// Gives each batch enough leaves for edits.
const WIDE: &str = "UPDATE posts SET memo = printf('%100d', id)";
const WEIGHT: &str = "ALTER TABLE posts ADD COLUMN weight INT;";

const COPY: &str = "INSERT INTO mirror SELECT id, thread, kind, likes, NULL FROM posts";
const SORTED_COPY: &str =
    "INSERT INTO mirror SELECT id, thread, kind, likes, NULL FROM posts ORDER BY day, id";
const JOINED_COPY: &str = "INSERT INTO mirror SELECT id, thread, title, likes, NULL FROM posts JOIN threads USING (thread)";
const COPY_TO_SUMMARY: &str = "INSERT INTO summary SELECT id, thread, kind, likes, NULL FROM posts";
const FIRST: &str = "INSERT OR IGNORE INTO summary SELECT id, thread, kind, likes, NULL FROM posts";
const LAST: &str = "INSERT OR REPLACE INTO summary SELECT id, thread, kind, likes, NULL FROM posts";
const SUM: &str = "INSERT INTO summary SELECT NULL, thread, NULL, likes, NULL FROM posts WHERE true
     ON CONFLICT (thread) DO UPDATE SET likes = likes + excluded.likes";
const ZERO_THEN_SUM: &str = "INSERT INTO summary SELECT NULL, thread, NULL, 0, NULL FROM threads;
     INSERT INTO summary SELECT NULL, thread, NULL, likes, NULL FROM posts WHERE true
     ON CONFLICT (thread) DO UPDATE SET likes = likes + excluded.likes";
const ARCHIVE: &str =
    "INSERT INTO mirror SELECT id, thread, kind, likes, NULL FROM posts WHERE day < 60;
     DELETE FROM posts WHERE day < 60";
const PURGE_IDLE: &str = "DELETE FROM posts WHERE thread IN (SELECT thread FROM threads WHERE is_closed
         AND thread NOT IN (SELECT thread FROM posts WHERE day > 85));
     DELETE FROM threads WHERE is_closed AND thread NOT IN (SELECT thread FROM posts WHERE day > 85)";
const UPSERT_BY_KEY: &str =
    "INSERT INTO mirror SELECT id, thread, kind, likes, NULL FROM posts WHERE true
     ON CONFLICT (post) DO UPDATE SET likes = excluded.likes";
const REBUILD: &str = "CREATE TABLE next (id INTEGER PRIMARY KEY, thread INT NOT NULL REFERENCES threads,
         slug TEXT NOT NULL UNIQUE, kind TEXT NOT NULL, day INT, likes INT, heading TEXT, memo TEXT);
     INSERT INTO next SELECT * FROM posts; DROP TABLE posts; ALTER TABLE next RENAME TO posts;
     CREATE INDEX posts_by_thread ON posts (thread)";

pub const FORMS: &[Form] = &[
    Form::new(Route::Batches, "UPDATE posts SET heading = kind || likes, likes = likes * 10"),
    Form::new(Route::Batches, "UPDATE posts SET weight = likes * 2 WHERE day < 70").adding(WEIGHT),
    Form::new(Route::Batches, "UPDATE OR IGNORE posts SET slug = thread || kind"),
    Form::new(Route::Batches, "UPDATE OR REPLACE posts SET slug = thread || kind"),
    Form::new(Route::Batches, "DELETE FROM posts WHERE day < 60"),
    Form::new(Route::Batches, "DELETE /* cascades */ FROM threads WHERE is_closed"),
    Form::new(Route::Batches, COPY).adding(MIRROR),
    Form::new(Route::Batches, FIRST).adding(SUMMARY),
    Form::new(Route::Batches, LAST).on(SOME_SUMMARIES),
    Form::new(Route::Batches, SUM).adding(SUMMARY),
    Form::new(Route::Batches, SUM).on(SOME_SUMMARIES),
    Form::new(Route::Batches, COPY_TO_SUMMARY).adding(SUMMARY_THAT_REPLACES),
    Form::new(Route::Batches, UPSERT_BY_KEY).on(SOME_MIRRORS),
    Form::new(Route::Lookups, "UPDATE posts SET heading = (SELECT title FROM threads WHERE thread = posts.thread)"),
    Form::new(Route::Lookups, "UPDATE posts SET heading = title FROM threads AS t WHERE t.thread = posts.thread AND is_closed"),
    Form::new(Route::Lookups, "UPDATE threads SET score = (SELECT sum(likes) FROM posts WHERE thread = threads.thread)"),
    Form::new(Route::Lookups, JOINED_COPY).adding(MIRROR),
    Form::new(Route::VirtualRows, "UPDATE search SET kind = upper(kind) WHERE likes > 40").on(SEARCH),
    Form::new(Route::VirtualRows, "DELETE FROM search WHERE likes > 40").on(SEARCH),
    Form::new(Route::Rebuild, REBUILD),
    Form::new(Route::Edits, "UPDATE posts SET likes = likes * 1000 + day").on(WIDE),
    Form::new(Route::Edits, "UPDATE posts SET weight = likes + length(kind)").on(WIDE).adding(WEIGHT),
    Form::new(Route::Whole, SORTED_COPY).adding(MIRROR),
    Form::new(Route::Whole, "UPDATE posts SET id = id + 500000 WHERE kind = 'ask'"),
    Form::new(
        Route::Whole,
        "INSERT INTO summary SELECT max(id), thread, NULL, sum(likes), NULL FROM posts GROUP BY thread",
    )
    .adding(SUMMARY),
    Form::new(
        Route::Whole,
        "REPLACE INTO summary SELECT id, thread, kind, likes, NULL FROM posts ORDER BY day, id",
    )
    .adding(SUMMARY),
    Form::new(Route::NewTable, COPY).adding(MIRROR_BY_POST),
    Form::new(Route::NewTable, SORTED_COPY).adding(MIRROR),
    Form::new(Route::NewTable, JOINED_COPY).adding(MIRROR),
    Form::new(Route::NewTable, UPSERT_BY_KEY).adding(MIRROR),
    Form::new(Route::NewTable, COPY_TO_SUMMARY).adding(SUMMARY_THAT_REPLACES),
    Form::new(Route::NewTable, FIRST).adding(SUMMARY),
    Form::new(Route::NewTable, LAST).adding(SUMMARY),
    Form::new(Route::NewTable, SUM).adding(SUMMARY),
    Form::new(Route::NewTable, ZERO_THEN_SUM).adding(SUMMARY),
    Form::new(
        Route::NewTable,
        "INSERT OR IGNORE INTO summary SELECT id, thread, kind, likes % 2, NULL FROM posts",
    )
    .adding(SUMMARY_OF_TWO_KEYS),
    Form::new(Route::Spatial, "INSERT INTO mirror SELECT id, day, day + 1, thread, kind, likes, NULL FROM posts")
        .adding("CREATE VIRTUAL TABLE mirror USING rtree(post, first, last, +thread, +kind, +likes, +memo);"),
    Form::new(
        Route::PostponedIndex,
        "CREATE INDEX posts_by_weight ON posts (weight); UPDATE posts SET weight = likes * day",
    )
    .adding(WEIGHT),
    Form::new(Route::Purge, ARCHIVE).on(MIRROR),
    Form::new(Route::Purge, PURGE_IDLE),
    Form::new(
        Route::Purge,
        "DELETE FROM posts WHERE EXISTS (SELECT 1 FROM threads WHERE threads.thread = posts.thread AND is_closed
             AND threads.thread NOT IN (SELECT thread FROM posts WHERE day > 85));
         DELETE FROM threads WHERE is_closed AND threads.thread NOT IN (SELECT thread FROM posts WHERE day > 85)",
    ),
    Form::new(
        Route::Purge,
        "DELETE FROM posts WHERE thread IN (SELECT thread FROM threads WHERE is_closed);
         DELETE FROM threads WHERE is_closed",
    ),
    Form::new(
        Route::Purge,
        "DELETE /* cascades */ FROM threads WHERE is_closed AND thread NOT IN (SELECT thread FROM posts WHERE day > 85)",
    ),
    Form::new(
        Route::Purge,
        "INSERT INTO summary SELECT NULL, thread, NULL, sum(likes), NULL FROM posts WHERE day < 60 GROUP BY thread
         ON CONFLICT (thread) DO UPDATE SET likes = likes + excluded.likes; DELETE FROM posts WHERE day < 60",
    )
    .on(SOME_SUMMARIES),
    Form::new(Route::Purge, "DELETE FROM threads WHERE is_closed AND thread NOT IN (SELECT thread FROM posts WHERE day > 85)")
        .on(POSTS_GO_WITH_THREAD),
    Form::new(Route::Purge, "DELETE FROM posts WHERE id NOT IN (SELECT min(id) FROM posts GROUP BY thread, kind)"),
    Form::new(
        Route::Statements,
        "UPDATE threads SET score = (SELECT sum(likes) FROM posts WHERE thread = threads.thread); UPDATE posts SET likes = NULL",
    ),
    Form::new(
        Route::Statements,
        "UPDATE posts SET heading = (SELECT title FROM threads WHERE thread = posts.thread); UPDATE threads SET title = NULL",
    ),
    Form::new(
        Route::Statements,
        "INSERT INTO mirror SELECT id, thread, kind, likes, NULL FROM posts; UPDATE mirror SET likes = likes * 100",
    )
    .adding(MIRROR),
    Form::new(
        Route::Statements,
        "UPDATE posts SET weight = likes * 2; UPDATE posts SET heading = kind || weight",
    )
    .adding(WEIGHT),
    Form::new(
        Route::Statements,
        "UPDATE posts SET heading = 'old' WHERE day < 50; UPDATE posts SET heading = 'new' WHERE heading IS NULL",
    ),
    Form::new(
        Route::Statements,
        "INSERT INTO mirror SELECT id, thread, kind, likes, NULL FROM posts; UPDATE posts SET likes = NULL",
    )
    .adding(MIRROR),
    Form::new(Route::OwnFill, "UPDATE posts SET weight = likes * 2 + id WHERE day < 70").adding(WEIGHT),
    Form::new(
        Route::OwnFill,
        "UPDATE posts SET weight = likes WHERE kind = 'ask'; UPDATE posts SET weight = day WHERE weight IS NULL;
         CREATE INDEX posts_by_weight ON posts (weight)",
    )
    .adding(WEIGHT),
    Form::new(Route::CutOver, "UPDATE posts SET likes = likes * 10 + (SELECT is_closed FROM threads WHERE thread = posts.thread)"),
    Form::new(Route::CutOver, LAST).on(SOME_SUMMARIES),
    Form::new(Route::CutOver, PURGE_IDLE),
    Form::new(Route::ChosenCutOver, "UPDATE posts SET likes = (SELECT max(likes) FROM posts AS p WHERE p.thread = posts.thread AND p.id <= posts.id)"),
    Form::new(Route::Shortcut, REBUILD),
    Form::new(Route::Shortcut, "UPDATE posts SET heading = 'rare' WHERE day < 3 AND likes < 30"),
];
