//! The notes of a rollback count wherever a release has stored them, and the next job moves them into their own table.

use crate::fixture::Fixture;

/// The last release with notes among the rows that were left alone, and the first without.
const BOTH: [&str; 2] = ["2027-01.4", "2027-01.5"];
const SCORES: &str = "SELECT points FROM scores ORDER BY 1";
const OURS: &str = "SELECT name FROM sqlite_schema WHERE name GLOB '*_dotfill*'";

/// How many notes are in the lists of rows that were left alone.
fn count_listed_notes(stored: &Fixture) -> u64 {
    let lists = stored.rows("SELECT name FROM sqlite_schema WHERE name GLOB '_dotfill_*left*'");
    let count = |list| stored.rows(&format!("SELECT count(*) FROM {list} WHERE position < 0"));
    lists.split_whitespace().map(|list| count(list).parse::<u64>().unwrap()).sum()
}

#[test]
fn an_earlier_file_finds_the_row_that_a_rollback_has_moved() {
    let fixtures = BOTH.map(|release| (release, "notes-moved"));
    for (release, name) in fixtures.into_iter().chain([(BOTH[0], "notes-packed")]) {
        let stored = Fixture::stored(release, name);
        assert_eq!(count_listed_notes(&stored) > 0, release == BOTH[0], "{release}/{name}");
        stored.done("rollback negate.sql");
        // The application's row has the former rowid of the 4.
        assert_eq!(stored.rows(SCORES), "-3 1 3 4 5 6", "{release}/{name}");
        assert_eq!(count_listed_notes(&stored), 0, "{release}/{name}");
        if name == "notes-packed" {
            stored.done("close zone.sql");
            stored.done("forget zone");
        }
        stored.done("forget trim");
        stored.done("forget negate");
        assert_eq!(stored.rows(OURS), "", "{release}/{name}");
    }
}

#[test]
fn rows_that_are_not_restored_stay_protected_and_return() {
    for release in BOTH {
        let stored = Fixture::stored(release, "notes-unrestored");
        stored.ends(2, "forget archive").says(&["rows are not restored"]);
        // Only a job moves them.
        assert_eq!(count_listed_notes(&stored) > 0, release == BOTH[0], "{release}");
        stored.done("rollback archive.sql --left left");
        assert!(stored.folder.read("left").contains("pets"), "{release}");
        assert_eq!(count_listed_notes(&stored), 0, "{release}");
        stored.ends(2, "forget archive").says(&["rows are not restored"]);

        stored.sql("DELETE FROM people WHERE name = 'New'");
        stored.done("rollback archive.sql");
        let owners = "SELECT name FROM pets JOIN people ON people.id = owner ORDER BY pets.id";
        assert_eq!(stored.rows(owners), "Ada Bob Cy Di Ed Flo", "{release}");
        stored.done("forget archive");
        assert_eq!(stored.rows(OURS), "", "{release}");
    }
}

#[test]
fn the_job_of_another_file_moves_many_notes_of_every_kind() {
    for (name, list, first) in
        [("notes-moved", "_dotfill_left_1", ""), ("notes-packed", "_dotfill_packed_left", "1, ")]
    {
        let stored = Fixture::stored(BOTH[0], name);
        stored.sql(&format!(
            "WITH RECURSIVE c(x) AS (SELECT 0 UNION ALL SELECT x + 1 FROM c LIMIT 45000)
             INSERT INTO {list} SELECT {first}-(x % 9), 0, 'other', x, 'at ' || -(x % 9), 1 FROM c"
        ));
        stored.done("run mark.sql --in-place --batch-rows-max 2");

        let moved = "SELECT kind, value, count(matches) FROM _dotfill_rollback_notes_1 \
                     WHERE table_name = 'other' GROUP BY 1, 2 ORDER BY 2";
        assert_eq!(
            stored.rows(moved),
            "stays:at -1:5000 lost-parent:at -2:5000 doubtful-key:at -3:5000 new-rowid:at -4:5000 \
             inserted:at -5:5000 missing-parents:at -6:5000 former-rowid:at -7:5000 rebuilt:at -8:5000"
        );
        let listed = format!("SELECT position, count(*) FROM {list} GROUP BY 1");
        assert_eq!(stored.rows(&listed), "0:5000", "the rows of a statement stay");
        let version = "SELECT state ->> 'version' FROM _dotfill_scripts WHERE n = 1";
        assert_eq!(stored.rows(version), "13", "earlier releases must refuse the file");
    }
}
