//! Random files over schemas as frameworks make them: text and UUID keys, a parent that is only read, and a search index
//! with its triggers. Some files draw random values, and some of the application's writes make the file fail.

use std::path::Path;

use rusqlite::Connection;

use crate::random_files_end_as_in_one_go::Dice;
use crate::random_files_take_effect_at_one_moment::{check_file_by, seeds};
use crate::sql_file::{Contents, connect, contents};

const KEYS: [&str; 4] = [
    "(id TEXT PRIMARY KEY, @)",
    "(id TEXT NOT NULL PRIMARY KEY, @)",
    "(id TEXT PRIMARY KEY, @) WITHOUT ROWID",
    "(id TEXT NOT NULL UNIQUE, @) STRICT",
];
const USERS: &str = "team TEXT REFERENCES teams (id), email TEXT, score INT, token TEXT";
const SEARCHES: [&str; 3] = [
    "",
    "CREATE VIRTUAL TABLE f USING fts5(body, content = posts, content_rowid = id); INSERT INTO f (f) VALUES ('rebuild');
     CREATE TRIGGER f_in AFTER INSERT ON posts BEGIN INSERT INTO f (rowid, body) VALUES (new.id, new.body); END;
     CREATE TRIGGER f_set AFTER UPDATE ON posts BEGIN INSERT INTO f (f, rowid, body) VALUES ('delete', old.id, old.body);
         INSERT INTO f (rowid, body) VALUES (new.id, new.body); END;",
    "CREATE VIRTUAL TABLE f USING fts5(body); INSERT INTO f (rowid, body) SELECT id, body FROM posts;
     CREATE TRIGGER f_in AFTER INSERT ON posts BEGIN INSERT INTO f (rowid, body) VALUES (new.id, new.body); END;
     CREATE TRIGGER f_set AFTER UPDATE ON posts BEGIN UPDATE f SET body = new.body WHERE rowid = old.id; END;",
];

/// `#` is a number that no other statement of the file has.
const STATEMENTS: [&str; 16] = [
    "UPDATE users SET email = lower(email)",
    "UPDATE users SET score = (SELECT size FROM teams WHERE teams.id = team)",
    "UPDATE users SET team = 'team-1' WHERE score % 4 = 0",
    "UPDATE posts SET n = (SELECT score FROM users WHERE users.id = author)",
    "ALTER TABLE posts ADD day# TEXT; UPDATE posts SET day# = date(n * 86400, 'unixepoch')",
    "UPDATE users SET token = hex(randomblob(9))",
    "UPDATE users SET token = g.r FROM (SELECT team, hex(randomblob(9)) AS r FROM users GROUP BY team) AS g WHERE g.team = users.team",
    "ALTER TABLE users ADD r#; UPDATE users SET r# = random(); UPDATE users SET token = (SELECT min(r#) FROM users AS p WHERE p.score = users.score);
     ALTER TABLE users DROP r#",
    "CREATE TABLE n# (email TEXT PRIMARY KEY, id TEXT) WITHOUT ROWID; INSERT INTO n# SELECT email, id FROM users",
    "CREATE TABLE n# (team TEXT NOT NULL UNIQUE, n INT); INSERT INTO n# SELECT team, count(*) FROM users GROUP BY team",
    "CREATE UNIQUE INDEX u# ON users (email); DELETE FROM users WHERE score % 3 = 0",
    "UPDATE users SET score = score + 1; CREATE UNIQUE INDEX u# ON users (lower(email)); DROP INDEX u#",
    "CREATE TEMP TABLE h# (id TEXT PRIMARY KEY, score INT NOT NULL); INSERT INTO h# SELECT id, score FROM users;
     UPDATE posts SET n = (SELECT score FROM h# WHERE h#.id = author)",
    "CREATE TABLE n# (id TEXT, email TEXT NOT NULL); INSERT INTO n# SELECT id, 'x' FROM users;
     UPDATE n# SET email = (SELECT email FROM users WHERE users.id = n#.id); DROP TABLE n#",
    "ALTER TABLE users ADD x# INT CHECK (email NOT NULL); DELETE FROM users WHERE email IS NULL OR score = 2",
    "CREATE TABLE n# (id TEXT PRIMARY KEY, team TEXT REFERENCES teams (id), email TEXT NOT NULL, score INT, token TEXT);
     INSERT INTO n# SELECT id, team, email, score, token FROM users; DROP TABLE users; ALTER TABLE n# RENAME TO users",
];

/// The UUID of the user with the number `x`, as SQL.
fn uuid(x: &str) -> String {
    format!("printf('%08x-0000-4000-8000-%012x', {x} * 2654435761 % 4294967296, {x})")
}

fn schema(dice: &mut Dice) -> String {
    let (teams, users) = (
        dice.pick(&KEYS).replace('@', "name TEXT NOT NULL, size INT"),
        dice.pick(&KEYS).replace('@', USERS),
    );
    format!(
        "CREATE TABLE teams {teams}; CREATE TABLE users {users}; CREATE TABLE c (x);
         CREATE TABLE posts (id INTEGER PRIMARY KEY, author TEXT, body TEXT, n INT);
         CREATE TEMP TABLE n AS WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 2100) SELECT x FROM c;
         INSERT INTO teams SELECT 'team-' || x, 'Team', x % 11 FROM n WHERE x <= {};
         INSERT INTO users SELECT {}, 'team-' || (1 + x % 30), 'M' || x, x % 13, NULL FROM n WHERE x <= 110;
         INSERT INTO posts SELECT x, {}, 'word' || x, x FROM n WHERE x <= 110; {}",
        dice.pick(&["30", "2100"]),
        uuid("x"),
        uuid("(x % 60)"),
        dice.pick(&SEARCHES)
    )
}

fn file(dice: &mut Dice, schema: &str) -> String {
    let conn = Connection::open_in_memory().expect("memory");
    conn.execute_batch(schema).expect(schema);
    let mut statements: Vec<String> = (0..=dice.below(3))
        .map(|number| dice.pick(&STATEMENTS).replace('#', &number.to_string()))
        .collect();
    statements.retain(|sql| {
        let runs = conn.execute_batch(&format!("BEGIN; {sql}; COMMIT")).is_ok();
        let _ = conn.execute_batch("ROLLBACK");
        runs
    });
    format!(
        "{};\nCREATE TABLE switched (x); CREATE TABLE other (x); DROP TABLE other",
        statements.join(";\n")
    )
}

fn random_write(dice: &mut Dice) -> String {
    let (x, n) = (1 + dice.below(110), 1 + dice.below(30));
    let (user, other) = (uuid(&x.to_string()), uuid(&(x + 200).to_string()));
    match dice.below(100) {
        0 => format!(
            "UPDATE users SET {} = NULL WHERE id = {user}",
            dice.pick(&["email", "score", "team"])
        ),
        1 => format!("UPDATE users SET email = 'M{n}' WHERE id = {user}"),
        2..20 => format!("INSERT INTO users VALUES ({other}, 'team-{n}', 'N{x}', {n}, NULL)"),
        20..40 => format!("UPDATE users SET score = {n}, team = 'team-{n}' WHERE id = {user}"),
        40..50 => format!("DELETE FROM users WHERE id = {user}"),
        50..65 => format!("UPDATE teams SET size = {x} WHERE id = 'team-{n}'"),
        65..80 => format!("INSERT INTO posts VALUES (NULL, {user}, 'new{n}', {n})"),
        _ => format!("UPDATE posts SET body = 'edited{n}', author = {user} WHERE id = {x}"),
    }
}

/// The rows, with the first id that has a random token in place of that token.
fn with_classes(db: &Path) -> Contents {
    let classes = "UPDATE users SET token = first FROM (SELECT token AS old, min(id) AS first FROM users GROUP BY token) WHERE token = old";
    connect(db).execute_batch(classes).expect(classes);
    contents(db)
}

#[test]
#[ignore = "slow"]
fn beside_an_application_that_may_break_the_file() {
    let passes = |seed| {
        let mut dice = Dice(seed);
        let schema = schema(&mut dice);
        let sql = file(&mut dice, &schema);
        check_file_by(seed, (&schema, &sql), dice, (random_write, 100), (40, with_classes))
    };
    let outcomes: Vec<bool> = seeds(30).map(passes).collect();
    assert!(outcomes.len() < 30 || outcomes.contains(&true) && outcomes.contains(&false));
}
