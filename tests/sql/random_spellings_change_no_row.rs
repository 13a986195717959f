//! Schemas and files in random spellings. The run must leave the rows of plain `SQLite`, and its rollback the former rows with
//! the application's writes. `DOTFILL_TEST_FILES=N` tries more seeds.
//!
//! In a template, keywords are in upper case and names in lower case. `{a|b}` is either text, `[a]` may get parentheses, and
//! `%` may become `main.`. Letter case, quotes and comments are added at random.

use std::path::Path;

use dotfill::internal::engine::RunError;

use crate::random_files_end_as_in_one_go::Dice;
use crate::sql_file::{Contents, SqlFile, assert_same, connect, contents, seed_count};

/// The keywords after which a string is a name.
const BEFORE_NAME: [&str; 12] = [
    "AS",
    "INDEX",
    "INTO",
    "JOIN",
    "OF",
    "REFERENCES",
    "SET",
    "TABLE",
    "TRIGGER",
    "UPDATE",
    "USING",
    "FROM",
];

/// Chooses among the alternatives, parentheses and schemas of `template`.
fn choose(dice: &mut Dice, template: &str) -> String {
    let mut text = template.to_owned();
    while let Some(close) = text.find(['}', ']']) {
        let open = text[..close].rfind(['{', '[']).expect("balanced brackets");
        let inner = &text[open + 1..close];
        let chosen = match (&text[open..=open], dice.below(5)) {
            ("{", _) => dice.pick(&inner.split('|').collect::<Vec<_>>()).to_owned(),
            (_, 0) => format!("(({inner}))"),
            (_, 1 | 2) => format!("({inner})"),
            _ => inner.to_owned(),
        };
        text.replace_range(open..=close, &chosen);
    }
    let mut parts = text.split('%');
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, part| text + dice.pick(&["", "main."]) + part)
}

fn respell(dice: &mut Dice, template: &str) -> String {
    let (text, mut spelled) = (choose(dice, template), String::new());
    let (mut rest, mut before) = (text.as_str(), "");
    while let Some(first) = rest.chars().next() {
        let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
        let length = match first {
            '\'' => rest[1..].find('\'').expect("a closed string") + 2,
            _ => rest.find(|c| !is_word(c)).unwrap_or(rest.len()).max(1),
        };
        let token;
        (token, rest) = rest.split_at(length);
        if first == ' ' && dice.below(12) == 0 {
            let gap = dice.pick(&["/* ; BEGIN ( ' */", " -- SET a = NULL, \"\n", "\n\t"]);
            // `SQLite` itself fails for an added column that ends with such a comment.
            let is_last = rest.trim_start().starts_with(';') || rest.trim().is_empty();
            let adds_column = text[..text.len() - rest.len()]
                .rsplit(';')
                .next()
                .is_some_and(|it| it.contains(" ADD "));
            spelled += if is_last && adds_column && gap.contains("--") { " " } else { gap };
        } else if first.is_ascii_lowercase() {
            let name =
                if dice.below(3) == 0 { token.to_ascii_uppercase() } else { token.to_owned() };
            let may_be_string =
                BEFORE_NAME.contains(&before) || before == "." || rest.starts_with('.');
            let styles = ["#", "#", "\"#\"", "[#]", "`#`", if may_be_string { "'#'" } else { "#" }];
            spelled += &dice.pick(&styles).replace('#', &name);
        } else if first.is_ascii_uppercase() && dice.below(2) == 0 {
            spelled += &token.to_ascii_lowercase();
        } else {
            spelled += token;
        }
        before = if first.is_whitespace() { before } else { token };
    }
    spelled
}

/// Some of its columns have the names of keywords.
const SCHEMA: &str = "
    CREATE TABLE %teams (id INTEGER PRIMARY KEY, name TEXT, latest INTEGER);
    CREATE TABLE %users (id INTEGER {PRIMARY KEY|CONSTRAINT pk PRIMARY KEY ASC}, team INTEGER, role TEXT, email TEXT COLLATE nocase,
        begin INTEGER CHECK ([{users.|}begin > 0]), end INTEGER, left INTEGER, version INTEGER DEFAULT [0], dirty INTEGER DEFAULT 0);
    CREATE TABLE %totals (name TEXT, n INTEGER, m INTEGER, {PRIMARY KEY|CONSTRAINT k UNIQUE} (name));
    CREATE TABLE %log (id INTEGER PRIMARY KEY, what TEXT);
    CREATE INDEX %by_role ON users ([role] {ASC|}, [end] DESC) WHERE [{users.|}role NOT NULL];
    INSERT INTO teams VALUES (1, 'sales', NULL), (2, 'legal', NULL), (3, 'idle', NULL);
    WITH c (x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 24)
    INSERT INTO users SELECT x, 1 + (x & 1), 'r' || (x * 5 & 3), 'U' || (x * 7 & 31), x, x * 11 & 31, x & 7, 0, 0 FROM c;
    INSERT INTO totals VALUES ('r1', 5, 5);";

#[derive(Clone, Copy)]
struct Case {
    triggers: &'static str,
    file: &'static str,
    /// What the application writes before the rollback.
    writes: &'static str,
    /// What turns the database before the file into the one after the rollback.
    stays: &'static str,
}

const fn file(file: &'static str) -> Case {
    Case { triggers: "", file, writes: "", stays: "" }
}

/// The application puts a user into a team that the file has inserted.
const NEW_TEAM: Case = Case {
    writes: "INSERT INTO users (id, team, role) VALUES (99, 4, 'lead')",
    stays: "INSERT INTO teams VALUES (4, 'support', NULL); INSERT INTO users (id, team, role) VALUES (99, 4, 'lead')",
    ..file("INSERT INTO %teams {AS t|} (id, name) VALUES ([4], ['support']), (5, 'empty')")
};

const CASES: [Case; 30] = [
    Case {
        triggers: "CREATE TRIGGER %begin {AFTER|BEFORE|} DELETE ON %teams {FOR EACH ROW|} BEGIN UPDATE {OR ABORT|} users SET
            {team {=|==} [NULL], role = [NULL]|(team, role) = [([NULL], NULL)]|(team, role) = (SELECT NULL, NULL)|(team) = (nullif(team, old.id))}
            WHERE [[team] = old.id]; END",
        ..NEW_TEAM
    },
    Case {
        triggers: "CREATE VIEW members AS SELECT id, team FROM %users;
            CREATE TRIGGER leave INSTEAD OF DELETE ON members BEGIN DELETE FROM users WHERE id = old.id; END;
            CREATE TRIGGER gone AFTER DELETE ON teams BEGIN DELETE FROM {users|members} WHERE [team = old.id]; END",
        ..NEW_TEAM
    },
    Case {
        triggers: "CREATE TRIGGER came AFTER INSERT ON users BEGIN UPDATE teams SET latest = new.id WHERE id = new.team; END;
            CREATE TRIGGER went AFTER DELETE ON users BEGIN
            UPDATE teams SET {latest|(latest)} = [(SELECT max(id) FROM users WHERE team = old.team)] WHERE id = old.team; END",
        ..file("INSERT INTO %users (id, team) VALUES (50, 3)")
    },
    Case {
        triggers: "CREATE TRIGGER touch AFTER UPDATE OF role ON users {WHEN [new.begin > 0]|} BEGIN UPDATE users SET
            {version {=|==} [role < 'a'], dirty = role < 'a'|(version, dirty) = [(role < 'a', role < 'a')]} WHERE [[id] = [new.id]]; END",
        ..file("UPDATE %users SET {email = [NULL]|(email) = (NULL)}; UPDATE %users {AS u|} SET role = [upper([role])]")
    },
    file("UPDATE %users SET {begin = [end + 1], end = [{%users.|}begin]|(begin, end) = [(end + 1, begin)]|(begin, end) = (SELECT end + 1, begin)}
        WHERE [[CASE WHEN end > 3 AND left > 1 THEN 1 END] AND [left BETWEEN 2 AND 6]]"),
    file("UPDATE %users AS u SET role = [t.name] FROM %teams {AS|} t WHERE [[t.id = u.team] AND [u.left > 2]]"),
    file("INSERT INTO %log {(id, what)|} SELECT {ALL|} [NULL] {AS id|id|}, [{%users.|}email] {AS what|what|} FROM {%users|(users)}
        WHERE [role > 'r0']"),
    file("INSERT INTO log (what) SELECT {ALL|} [u.id + length(t.name)] FROM %users {AS|} u {JOIN|INNER JOIN|CROSS JOIN} %teams t
        ON [t.id = u.team AND u.left > 0] ORDER BY [u.end]"),
    file("INSERT INTO %totals SELECT [role] {AS|} r, [count(*)], [sum(end)] FROM %users WHERE [1] GROUP BY {r|[role]|1}
        ON CONFLICT ([name]) DO UPDATE SET {n = [n + excluded.n], m = m + excluded.m|(n, m) = (n + excluded.n, m + excluded.m)}"),
    file("DELETE FROM %users WHERE [[id] IN (SELECT {ALL|} [id] FROM %users {AS u|u|} ORDER BY [end] DESC LIMIT 15)]"),
    file("INSERT INTO log SELECT id, [email] {AS|} end FROM users WHERE [left > 1] ORDER BY end LIMIT 9;
        DELETE FROM users WHERE [left > 1] {AND id IN (SELECT id FROM log)|AND [id] IN (SELECT [log.id] FROM %log)}"),
    file("DELETE FROM %users WHERE [{id|rowid|%users.id} NOT IN (SELECT [min([id])] FROM %users GROUP BY [left])];
        CREATE UNIQUE INDEX %one ON users ([left] {DESC|})"),
    file("ALTER TABLE %users ADD {COLUMN|} conflict TEXT {DEFAULT [NULL]|}; CREATE INDEX %low ON users ([lower([conflict])]);
        UPDATE %users SET conflict = [coalesce([role], 'none')] WHERE [[conflict] IS NULL]"),
    file("CREATE TABLE %next (id INTEGER PRIMARY KEY, name TEXT NOT NULL CHECK ([{next.|}name <> '']), latest INTEGER);
        INSERT INTO %next {(id, name, latest)|} SELECT {ALL|} {*|t.*|[id], [coalesce([t.name], 'x')] {AS n|n|}, [latest]} FROM %teams {AS|} t;
        DROP TABLE %teams; ALTER TABLE %next RENAME TO teams"),
    file("CREATE TABLE %mails (conflict TEXT {PRIMARY KEY|NOT NULL UNIQUE}, n INTEGER, twice INTEGER {GENERATED ALWAYS|} AS ([n * 2]) {STORED|});
        INSERT INTO %mails (conflict, n) SELECT {ALL|} [email], [users.left] FROM %users; CREATE INDEX by_n ON mails ([n])"),
    file("INSERT INTO log SELECT id, {[email] {AS|} begin|email COLLATE nocase begin} FROM users WHERE [end > 1] ORDER BY {begin|[2]|2 COLLATE nocase} LIMIT 9;
        DELETE FROM users WHERE [end > 1] AND id IN (SELECT id FROM log)"),
    file("INSERT INTO %log SELECT {ALL|} [id], [email] FROM %users {AS u|u|} WHERE [left > 1] AND [end < 25];
        DELETE FROM %users WHERE [[{%users.|}left > 1] AND [end < 25]]"),
    file("DELETE FROM %users WHERE [id] IN (SELECT [id] FROM (SELECT [id], [row_number() OVER (PARTITION BY [team] ORDER BY [end] DESC)] {AS|} begin
        FROM %users) {AS|} r WHERE [[{r.|}begin] > 3])"),
    file("DELETE FROM %users {AS a|AS a NOT INDEXED} WHERE [EXISTS (SELECT 1 FROM %users {AS|} b WHERE [[b.left] = [a.left]] AND [b.id < a.id])]"),
    Case {
        triggers: "CREATE TRIGGER pass AFTER UPDATE OF begin ON users BEGIN
            UPDATE users SET {dirty = new.begin > 100|(dirty) = (new.begin > 100)} {FROM (SELECT new.id AS id) AS o WHERE o.id = new.id AND|WHERE}
            {users.id = new.id + 1|(users.id, 1) = (new.id + 1, 1)}; END",
        ..file("UPDATE %users SET begin = [begin + 100 + [dirty]]")
    },
    file("WITH {RECURSIVE|} top {(id)|} AS {MATERIALIZED|} (SELECT [id] FROM %users ORDER BY [end] LIMIT 10)
        UPDATE %users SET {end = [end + 40]|(end) = (SELECT end + 40)} WHERE [[id] IN {top|(SELECT * FROM top)}]"),
    Case {
        triggers: "CREATE VIRTUAL TABLE search USING fts5(email);
            INSERT INTO search (rowid, email) SELECT id, email FROM users;
            CREATE TRIGGER indexed_mail AFTER UPDATE OF email ON users BEGIN
            UPDATE search SET {email = new.email|(email) = (new.email)} WHERE [rowid = [old.id]]; END",
        ..file("UPDATE %users SET email = [lower(email)] WHERE [left < 5]")
    },
    Case {
        triggers: "CREATE TABLE tags (conflict TEXT, desc INTEGER); INSERT INTO tags SELECT role, id FROM users;
            CREATE UNIQUE INDEX %tagged ON tags ([conflict || desc] {ASC|}) {WHERE [desc > 0]|}",
        ..file("UPDATE %tags SET conflict = [upper(conflict)]; CREATE INDEX %by_tag ON tags ([1 + desc] {DESC|})")
    },
    Case {
        triggers: "CREATE TABLE tags (conflict TEXT); INSERT INTO tags SELECT role FROM users;
            CREATE TRIGGER tagged AFTER UPDATE ON tags BEGIN INSERT OR IGNORE INTO teams (id) VALUES ([1]); END",
        ..file("UPDATE %tags SET conflict = [upper(conflict)]")
    },
    file("WITH users (id, left) AS (VALUES (1, 3), (2, 4)) DELETE FROM %users WHERE [[left] IN (SELECT left FROM users)]"),
    file("WITH users (id, left) AS (VALUES (1, 3), (2, 4)) UPDATE %users {AS u|} SET end = [left + 50] WHERE [left IN (SELECT left FROM users)]"),
    file("INSERT INTO %log (what) SELECT [{json_group_array|group_concat}([id] ORDER BY [left], end {DESC|}, id)] FROM %users"),
    file("INSERT INTO %log (what) SELECT {(SELECT [sum([u.end])] * id FROM teams WHERE id = 2)|EXISTS (SELECT 1 FROM (SELECT count(u.id)))} FROM %users {AS|} u"),
    file("UPDATE %users SET end = {[row_number() OVER (ORDER BY users.id)]|[count(*) OVER ()]} FROM %teams t WHERE [t.id = users.team]"),
    file("DELETE FROM %users WHERE [id] IN (SELECT (SELECT [max(u.id)] FROM teams WHERE id = 1) FROM %users u)"),
];

/// Without the definitions, whose text `SQLite` changes in a rename.
fn rows(db: &Path) -> Contents {
    let mut found = Contents::new();
    for (name, mut lines) in contents(db) {
        lines.retain(|line| !line.starts_with("'CREATE"));
        found.entry(name.to_ascii_lowercase()).or_default().extend(lines);
    }
    found
}

fn check(case: Case, seed: u64) {
    let mut dice = Dice(seed);
    let schema = respell(&mut dice, &format!("{SCHEMA}\n{}", case.triggers));
    let sql = respell(&mut dice, case.file);
    let story = format!("seed {seed}:\n{schema}\n{sql}");
    let mut scene = SqlFile::new(&schema, &sql);
    let plain = |name: &str, sql: &str| {
        let copy = scene.folder.path(name);
        std::fs::copy(&scene.db, &copy).expect("a copy");
        connect(&copy).execute_batch(sql).expect(&story);
        rows(&copy)
    };
    let (after, back) = (plain("after.db", &sql), plain("back.db", case.stays));

    // The undo log shows how the statements were understood, and only a run in place keeps it.
    let mut rolls_back =
        !case.file.contains("DROP TABLE") && (!case.writes.is_empty() || dice.below(2) == 0);
    scene.options.sql.in_place = rolls_back;
    // Some files are refused in place.
    if !rolls_back || scene.try_run().is_err_and(|error| matches!(error, RunError::Migration(_))) {
        assert!(case.writes.is_empty(), "{story}");
        (rolls_back, scene.options.sql.in_place, scene.options.sql.atomic) = (false, false, true);
    }
    scene.try_run().unwrap_or_else(|error| panic!("{error}\n{story}"));
    assert_same(&rows(&scene.db), &after, &story);
    if !rolls_back {
        return;
    }
    scene.write(case.writes);
    scene.options.sql.anyway = !case.stays.is_empty();
    scene.try_rollback().unwrap_or_else(|error| panic!("{error}\n{story}"));
    assert_same(&rows(&scene.db), &back, &format!("after the rollback, with {story}"));
}

#[test]
#[ignore = "slow"]
fn every_spelling_gives_the_rows_of_sqlite() {
    for round in 0..seed_count(12) {
        for (number, case) in (0..).zip(CASES) {
            check(case, round * 100 + number);
        }
    }
}

#[test]
fn an_alias_without_as_decides_the_order_of_an_archive() {
    let sql = "INSERT INTO log SELECT id, email end FROM users WHERE left > 1 ORDER BY end LIMIT 9;
               DELETE FROM users WHERE left > 1 AND id IN (SELECT id FROM log)";
    let scene = SqlFile::new(&choose(&mut Dice(0), SCHEMA), sql);
    let wanted = scene.in_one_go().expect("a valid file");
    scene.run();
    assert_same(&contents(&scene.db), &wanted, &sql);
}
