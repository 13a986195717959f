//! Groups by an expression or a cleaned value, and lookups of the newest child, catch up by their whole key and read
//! little else. Plain `SQLite` gives the rows.

use crate::nothing_grows_faster_than_its_table::{
    assert_plain_result, cost_with, prepare, series, twins, write_both,
};
use crate::random_files_end_as_in_one_go::Dice;
use crate::random_files_take_effect_at_one_moment::{check_file_by, seeds};
use crate::sql_file::contents;

/// `msgs` is large, and has ties, NULLs and texts that differ only in case. `c` is for the results.
fn schema(dice: &mut Dice) -> String {
    format!(
        "PRAGMA journal_mode = WAL;
        CREATE TABLE rooms (id INTEGER PRIMARY KEY, name TEXT COLLATE NOCASE, last);
        CREATE TABLE msgs (id INTEGER PRIMARY KEY, room INT, name TEXT, at INT, kind TEXT, mail TEXT, data TEXT){};
        {} INSERT INTO msgs SELECT x, x % 40, iif(x % 3, 'r', 'R') || (x % 40), nullif(x * 7 % 300, 5), substr('abB', 1 + x % 3, 1),
            iif(x % 50, 'm' || (x % 1900) || '@x', 'none'), json_object('k', iif(x % 2, x / 4, 'k' || (x / 4))) FROM c;
        INSERT INTO rooms SELECT id, 'r' || id, NULL FROM msgs WHERE id < 45; {};
        CREATE TABLE c (a TEXT, b TEXT, n, PRIMARY KEY (a, b))",
        dice.pick(&["", "", " WITHOUT ROWID"]),
        series(2100),
        dice.pick(&[
            "CREATE INDEX by_room ON msgs (room, at)",
            "CREATE INDEX by_room ON msgs (room)"
        ])
    )
}

fn random_write(dice: &mut Dice) -> String {
    let (id, other) = (1 + dice.below(2200), dice.below(45));
    let newest = format!("(SELECT id FROM msgs WHERE room = {other} ORDER BY at DESC, id LIMIT 1)");
    match dice.below(9) {
        0 => format!("DELETE FROM msgs WHERE id IN ({id}, {newest})"),
        1 => format!("UPDATE msgs SET kind = 'b', at = at - 1 WHERE id = {newest}"),
        2 => {
            format!("UPDATE msgs SET room = {other}, name = 'R{other}', at = NULL WHERE id = {id}")
        }
        3 => format!("UPDATE msgs SET mail = 'm{other}@x', at = {id} WHERE id = {id}"),
        4 => format!(
            "UPDATE msgs SET mail = 'none', data = json_object('k', '{other}') WHERE id = {id}"
        ),
        5 => format!("UPDATE rooms SET name = 'R{}' WHERE id = {other}", id % 45),
        6 => format!("DELETE FROM msgs WHERE id = {}", 1 + other),
        _ => format!(
            "REPLACE INTO msgs VALUES ({id}, {other}, 'r{other}', 299, 'a', 'M{id}@x', json_object('k', {other}))"
        ),
    }
}

/// Runs each of `files` beside random writes, which must neither prevent the switch nor change its result.
fn check_beside_writes(files: &[String]) {
    for (seed, sql) in seeds(files.len() as u64).zip(files.iter().cycle()) {
        let mut dice = Dice(seed);
        let (schema, sql) = (schema(&mut dice), format!("{sql}; CREATE TABLE switched (x)"));
        assert!(check_file_by(seed, (&schema, &sql), dice, (random_write, 120), (1000, contents)));
    }
}

const KEEP_OLDEST: &str =
    "DELETE FROM msgs WHERE id NOT IN (SELECT min(id) FROM msgs GROUP BY mail)";

#[test]
fn a_group_by_a_cleaned_value_catches_up() {
    let cleanings = [
        "mail = NULL WHERE mail NOT LIKE '%@%'",
        "mail = substr(mail, 1, instr(mail, '@')) WHERE mail GLOB 'm1*'",
        "mail = CASE kind WHEN 'a' THEN upper(mail) WHEN 'b' THEN mail ELSE printf('%d', id) END",
        "mail = data ->> 'k'",
    ];
    check_beside_writes(&cleanings.map(|set| format!("UPDATE msgs SET {set}; {KEEP_OLDEST}")));
}

#[test]
fn a_group_by_an_expression_catches_up() {
    check_beside_writes(&[
        "INSERT INTO c SELECT date(ifnull(at, 0) * 9000, 'unixepoch'), kind, sum(id) FROM msgs GROUP BY 1, 2",
        "INSERT INTO c SELECT data ->> 'k', kind, count(*) FROM msgs GROUP BY 1, 2 ON CONFLICT DO UPDATE SET n = n + excluded.n",
        "INSERT OR IGNORE INTO c SELECT substr(mail, 1, 4), 'x', id FROM msgs ORDER BY id",
        "UPDATE rooms SET last = (SELECT sum(id) FROM msgs WHERE substr(name, 2) = substr(rooms.name, 2))",
    ]
    .map(str::to_owned));
}

#[test]
fn like_is_not_traced_where_it_heeds_case() {
    let sql = format!("UPDATE msgs SET mail = 'x' WHERE name LIKE 'r7'; {KEEP_OLDEST}");
    for (pragma, is_whole) in [("OFF", false), ("ON", true)] {
        let program =
            twins(&schema(&mut Dice(0)), &format!("PRAGMA case_sensitive_like = {pragma}; {sql}"));
        let plan = program.ends(0, "plan m.sql --json").text;
        assert_eq!(plan.contains("cannot catch up row by row"), is_whole, "{plan}");
    }
}

/// The first ones need only the leading rows of a room. The others look alike, and need more.
const LOOKUPS: [&str; 14] = [
    "(SELECT id FROM msgs WHERE room = rooms.id AND kind <> 'b' ORDER BY at DESC, id LIMIT 1)",
    "(SELECT at FROM msgs WHERE room = rooms.id AND kind NOT LIKE 'b' ORDER BY at LIMIT 1 OFFSET 2)",
    "(SELECT max(at) + 1 FROM msgs WHERE room = rooms.id)",
    "(SELECT min(at) FROM msgs WHERE rooms.id = room AND kind = 'a')",
    "EXISTS (SELECT 1 FROM msgs WHERE room = rooms.id AND at > 298)",
    "(SELECT id FROM msgs WHERE rooms.name = name ORDER BY kind COLLATE NOCASE DESC, at NULLS LAST, id LIMIT 1)",
    "(SELECT id FROM msgs WHERE name = rooms.name ORDER BY at DESC NULLS FIRST, id % 7, -id LIMIT 1)",
    "(SELECT -id AS at FROM msgs WHERE room = rooms.id ORDER BY at LIMIT 1)",
    "(SELECT id FROM msgs WHERE room = rooms.id AND at < rooms.id * 5 ORDER BY at DESC, id LIMIT 1)",
    "(SELECT id FROM msgs WHERE room = rooms.id AND data ->> 'k' < 300 ORDER BY at DESC, id LIMIT 1)",
    "(SELECT DISTINCT kind FROM msgs WHERE room = rooms.id ORDER BY kind LIMIT 1 OFFSET 1)",
    "(SELECT max(at) - min(at) FROM msgs WHERE room = rooms.id)",
    "(SELECT count(*) OVER () FROM msgs WHERE room = rooms.id ORDER BY at LIMIT 1)",
    "(SELECT id FROM msgs WHERE room = rooms.id ORDER BY 1 DESC LIMIT 1)",
];

#[test]
#[ignore = "slow"]
fn a_lookup_of_the_first_rows_gives_the_plain_result() {
    let file = |lookups: &[&str]| {
        let set = |(at, lookup)| {
            format!("ALTER TABLE rooms ADD v{at}; UPDATE rooms SET v{at} = {lookup}")
        };
        lookups.iter().enumerate().map(set).collect::<Vec<_>>().join("; ")
    };
    // A lookup that needs all rows of a room would load them for the others too.
    for (seed, lookup) in seeds(LOOKUPS.len() as u64).zip(LOOKUPS.iter().cycle()) {
        let mut dice = Dice(seed);
        let program = twins(&schema(&mut dice), &format!("UPDATE rooms SET last = {lookup}"));
        prepare(&program);
        let writes: Vec<String> = (0..40).map(|_| random_write(&mut dice)).collect();
        write_both(&program, &writes.join("; "));
        // The proof would correct what catching up has missed.
        cost_with(&program, "usual", "run m.sql --max-lock 1m --no-proof");
        assert_plain_result(&program, &format!("seed {seed}"));
    }
    check_beside_writes(&[file(&LOOKUPS[..5])]);
}

/// By how many KiB the run after `--prepare` reads more if `write` has come between.
fn added_reads(schema: &str, sql: &str, write: &str) -> u64 {
    let [idle, written] = ["", write].map(|write| {
        let program = twins(schema, sql);
        prepare(&program);
        write_both(&program, write);
        let read = cost_with(&program, "usual", "run m.sql --max-lock 1m --no-proof").read;
        assert_plain_result(&program, write);
        read
    });
    written.saturating_sub(idle)
}

/// A table of about 6,000 KiB, in which each room has a row on every page.
fn wide_rows() -> String {
    format!(
        "CREATE TABLE rooms (id INTEGER PRIMARY KEY, last); INSERT INTO rooms (id) VALUES (0), (1), (2), (3);
         CREATE TABLE msgs (id INTEGER PRIMARY KEY, room INT, at INT, body); CREATE TABLE daily (day TEXT, room INT, n, PRIMARY KEY (day, room));
         {} INSERT INTO msgs SELECT x, x % 4, x * 1000, zeroblob(900) FROM c; CREATE INDEX by_room ON msgs (room, at)",
        series(6000)
    )
}

const NEW_ROW: &str = "INSERT INTO msgs VALUES (NULL, 1, 9000000, x'00')";

#[test]
fn a_new_child_does_not_load_its_siblings() {
    for lookup in [
        "length(body) FROM msgs WHERE room = rooms.id ORDER BY at DESC LIMIT 1",
        "max(at) + length(body) FROM msgs WHERE room = rooms.id",
    ] {
        let read = added_reads(
            &wide_rows(),
            &format!("UPDATE rooms SET last = (SELECT {lookup})"),
            NEW_ROW,
        );
        assert!(read < 2000, "{lookup}: {read} KiB");
    }
}

#[test]
fn a_group_with_new_ids_ignores_a_write_of_an_unread_column_unless_an_index_has_that() {
    for (index, is_unread) in [("", true), ("CREATE INDEX by_views ON msgs (views)", false)] {
        // Each group has a row in every block, and the rowids have wide gaps.
        let schema = format!(
            "CREATE TABLE msgs (id INTEGER PRIMARY KEY, mail TEXT, views INT);
             {} INSERT INTO msgs SELECT (x - 1500) * 5000000000000000, x || '@d' || (x % 200), 0 FROM c; {index}",
            series(3000)
        );
        let sql = "CREATE TABLE domains (id INTEGER PRIMARY KEY, name TEXT UNIQUE, first TEXT);
            INSERT OR IGNORE INTO domains (name, first) SELECT substr(mail, instr(mail, '@')), mail FROM msgs";
        let program = twins(&schema, sql);
        prepare(&program);
        write_both(&program, "UPDATE msgs SET views = 1 WHERE id = 0");
        assert_eq!(program.ask("SELECT _dotfill_same FROM _dotfill_cut_1_log0") == "2", is_unread);
        write_both(
            &program,
            "UPDATE msgs SET mail = 'x' || mail WHERE mail IN ('7@d7', '2907@d107')",
        );
        cost_with(&program, "usual", "run m.sql --max-lock 1m --no-proof");
        assert_plain_result(&program, index);
    }
}

#[test]
fn a_roll_up_into_an_existing_table_has_its_whole_key() {
    let sql =
        "INSERT INTO daily SELECT date(at, 'unixepoch'), room, count(*) FROM msgs GROUP BY 1, 2";
    let program = twins(&wide_rows(), sql);
    prepare(&program);
    // The key of `daily` finds the partitions of its copy. An index on the room alone would mean that those span all days.
    let helpers =
        "SELECT sql FROM sqlite_schema WHERE name GLOB '*_helper_*' AND tbl_name GLOB '*copy*'";
    assert_eq!(program.ask(helpers), "");
    write_both(&program, NEW_ROW);
    cost_with(&program, "usual", "run m.sql --max-lock 1m --no-proof");
    assert_plain_result(&program, "");
}
