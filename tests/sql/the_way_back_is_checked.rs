//! The way back takes the meaning of a column from the statements, and `SQLite` checks its result.
//! Each rule has a write that stops the rollback, and a similar one that does not.

use std::time::Duration;

use crate::a_reversible_file_goes_back::{POINTS, POINTS_DOWN, Trip};

pub const SEARCH: &str =
    "CREATE VIRTUAL TABLE f USING fts5 (title, content = posts, content_rowid = id);
    INSERT INTO f (f) VALUES ('rebuild');";
const COPY_OF_TITLES: &str = "CREATE VIRTUAL TABLE f USING fts5 (title);
    INSERT INTO f (rowid, title) SELECT id, title FROM posts;
    CREATE TRIGGER f_delete AFTER DELETE ON posts BEGIN DELETE FROM f WHERE rowid = OLD.id; END";
pub const LIKES: &str =
    "CREATE TABLE likes (id INTEGER PRIMARY KEY, user REFERENCES users ON DELETE CASCADE);
    INSERT INTO likes SELECT id, id FROM users";
pub const UNLINK: &str =
    "CREATE TABLE n (id INTEGER PRIMARY KEY, user); INSERT INTO n SELECT * FROM likes;
    DROP TABLE likes; ALTER TABLE n RENAME TO likes";
const LINK: &str = "CREATE TABLE n (post INT REFERENCES posts ON DELETE CASCADE, tag TEXT);
    INSERT INTO n SELECT * FROM tags WHERE post; DROP TABLE tags; ALTER TABLE n RENAME TO tags";
const KEY_TAGS: &str = "CREATE TABLE n (post INT, tag TEXT, PRIMARY KEY (post, tag));
    INSERT OR IGNORE INTO n SELECT * FROM tags; DROP TABLE tags; ALTER TABLE n RENAME TO tags";
const ONE_DUPLICATE: &str = "DELETE FROM tags; INSERT INTO tags SELECT id, 't' FROM posts; INSERT INTO tags VALUES (1, 't')";
pub const BOTH_FORMS: &str =
    "ALTER TABLE users ADD points INT; UPDATE users SET points = round(score * 10)";
pub const BOTH_FORMS_DOWN: &str =
    "UPDATE users SET score = points / 10.0; ALTER TABLE users DROP points";
pub const MARK: &str = "ALTER TABLE posts ADD gone";
pub const MARK_DOWN: &str = "DELETE FROM posts WHERE gone; ALTER TABLE posts DROP gone";
const LOOKUP: &str = "CREATE TABLE notes (id INTEGER PRIMARY KEY, text UNIQUE);
    INSERT INTO notes (text) SELECT DISTINCT note FROM users; ALTER TABLE users ADD note_id;
    UPDATE users SET note_id = (SELECT id FROM notes WHERE text = note); ALTER TABLE users DROP note";
pub const SPLIT: &str = "CREATE TABLE notes (user INT, place INT, text, PRIMARY KEY (user, place));
    INSERT INTO notes SELECT id, 1, note FROM users; ALTER TABLE users DROP note";
pub const SPLIT_DOWN: &str = "ALTER TABLE users ADD note;
    UPDATE users SET note = (SELECT text FROM notes WHERE user = id AND place = 1); DROP TABLE notes";

#[test]
fn a_column_is_converted_although_no_row_has_changed() {
    Trip::new("", "UPDATE users SET score = score * 10 WHERE score < 0")
        .write("UPDATE users SET score = 5 WHERE id = 7", "")
        .stops("has converted");
}

#[test]
fn a_down_file_excuses_only_the_columns_that_it_sets() {
    Trip::new("", "UPDATE users SET note = 'new' WHERE abs(id) < 50")
        .down("UPDATE users SET name = name")
        .write("UPDATE users SET note = 'new' WHERE id = 70", "")
        .stops("has converted");
}

#[test]
fn setting_a_column_to_itself_excuses_it() {
    let trip = Trip::new("", "UPDATE users SET name = lower(name)")
        .down("UPDATE users SET name = name")
        .both("UPDATE users SET name = 'x' WHERE id = 7");
    assert_eq!(trip.goes_back().len(), 0);
}

#[test]
fn select_1_does_not_excuse_another_unit() {
    Trip::new("", "UPDATE users SET score = score * 10")
        .down("SELECT 1")
        .write("UPDATE users SET score = 5 WHERE id = 7", "")
        .stops("gives another value");
}

#[test]
fn a_value_that_the_file_cannot_give_is_in_the_old_form() {
    let trip = Trip::new("", "UPDATE users SET name = upper(name)")
        .down("")
        .both("UPDATE users SET name = 'Al' WHERE id = 7");
    assert_eq!(trip.goes_back().len(), 0);
}

#[test]
fn a_value_that_the_file_can_give_is_in_the_new_form() {
    Trip::new("", "UPDATE users SET name = upper(name)")
        .down("")
        .write("UPDATE users SET name = 'AL' WHERE id = 7", "")
        .stops("has converted");
}

#[test]
fn filling_nulls_converts_no_other_value() {
    let trip = Trip::new("", "UPDATE users SET name = '?' WHERE name IS NULL")
        .both("UPDATE users SET name = 'x' WHERE id = 7");
    assert_eq!(trip.goes_back().len(), 0);
}

#[test]
fn the_value_that_fills_nulls_is_converted() {
    Trip::new("", "UPDATE users SET name = coalesce(name, '?')")
        .write("UPDATE users SET name = '?' WHERE id = 7", "")
        .stops("has converted");
}

#[test]
fn an_inserted_default_is_a_write() {
    Trip::new("", POINTS).write("INSERT INTO users (id) VALUES (500)", "").stops("row (500)");
}

#[test]
fn the_default_of_a_column_that_nothing_sets_is_no_loss() {
    let trip = Trip::new("", MARK).both("INSERT INTO posts (id) VALUES (500)");
    assert_eq!(trip.goes_back().len(), 0);
}

#[test]
fn a_down_file_with_the_wrong_factor_stops() {
    Trip::new("", POINTS)
        .down("ALTER TABLE users ADD score; UPDATE users SET score = points / 2.0")
        .write("UPDATE users SET points = 5 WHERE id = 7", "")
        .stops("gives another value");
}

#[test]
fn a_down_file_that_rounds_a_write_stops() {
    Trip::new("", POINTS)
        .down("ALTER TABLE users ADD score; UPDATE users SET score = points / 10")
        .write("UPDATE users SET points = 75 WHERE id = 7", "")
        .stops("gives another value");
}

#[test]
fn a_file_that_cuts_values_short_goes_back() {
    let trip = Trip::new("", "ALTER TABLE users ADD nick; UPDATE users SET nick = substr(name, 1, 2); ALTER TABLE users DROP name").down("ALTER TABLE users RENAME nick TO name").write("UPDATE users SET nick = 'long' WHERE id = 7", "UPDATE users SET name = 'long' WHERE id = 7");
    assert_eq!(trip.goes_back().len(), 0);
}

#[test]
fn a_file_that_fails_on_the_restored_rows_stops() {
    Trip::new("", "UPDATE users SET score = json(score)")
        .down("UPDATE users SET score = score")
        .write("UPDATE users SET score = '{' WHERE id = 7", "")
        .stops("row (7): it cannot be checked");
}

#[test]
fn a_wrong_value_that_meets_an_else_stops() {
    Trip::new("", "UPDATE users SET note = CASE note WHEN 'open' THEN 'o' ELSE 'x' END")
        .down("UPDATE users SET note = CASE note WHEN 'o' THEN 'opened' ELSE 'other' END")
        .write("UPDATE users SET note = 'o' WHERE id = 7", "")
        .stops("gives another value");
}

#[test]
fn a_file_that_truncates_goes_back() {
    let trip = Trip::new("", "UPDATE users SET score = CAST(score * 100 AS INT)")
        .down("UPDATE users SET score = score / 100")
        .write(
            "UPDATE users SET score = 29 WHERE id = 7",
            "UPDATE users SET score = 0.29 WHERE id = 7",
        );
    assert_eq!(trip.goes_back().len(), 0);
}

#[test]
fn a_deletion_that_the_down_file_ignores_stops() {
    Trip::new("", "CREATE TABLE notes AS SELECT id AS user, note AS text FROM users")
        .down("UPDATE users SET note = text FROM notes WHERE user = id")
        .write("DELETE FROM notes WHERE user = 7", "")
        .stops("it was deleted");
}

#[test]
fn a_down_file_overwrites_no_write_of_the_old_version() {
    Trip::new("", BOTH_FORMS)
        .down(BOTH_FORMS_DOWN)
        .write("UPDATE users SET score = 9 WHERE id = 7", "")
        .stops("overwrites");
}

#[test]
fn a_write_in_both_forms_goes_back() {
    let trip = Trip::new("", BOTH_FORMS).down(BOTH_FORMS_DOWN).write(
        "UPDATE users SET score = 9, points = 90 WHERE id = 7",
        "UPDATE users SET score = 9 WHERE id = 7",
    );
    assert_eq!(trip.goes_back().len(), 0);
}

#[test]
fn an_insert_of_only_the_new_form_is_listed() {
    let trip = Trip::new("", BOTH_FORMS)
        .down(BOTH_FORMS_DOWN)
        .write("INSERT INTO users (points) VALUES (90)", "INSERT INTO users (score) VALUES (9)");
    assert_eq!(trip.goes_back().len(), 1);
}

#[test]
fn a_value_that_the_down_file_maps_is_listed() {
    let trip = Trip::new("", "ALTER TABLE users ADD more")
        .down("UPDATE users SET name = coalesce(name, '')")
        .write(
            "UPDATE users SET name = NULL WHERE id = 7",
            "UPDATE users SET name = '' WHERE id = 7",
        );
    assert_eq!(trip.goes_back().len(), 1);
}

#[test]
fn a_row_that_the_down_file_deletes_by_a_new_column_is_listed() {
    let trip = Trip::new("", MARK)
        .down(MARK_DOWN)
        .write("UPDATE posts SET gone = 1 WHERE id = 7", "DELETE FROM posts WHERE id = 7");
    assert_eq!(trip.goes_back().len(), 1);
}

#[test]
fn a_down_file_deletes_no_other_written_row() {
    Trip::new("", "INSERT INTO kinds VALUES ('c', 'C')")
        .down("DELETE FROM kinds WHERE code > 'b'")
        .write("INSERT INTO kinds VALUES ('d', 'D')", "")
        .stops("removes it");
}

#[test]
fn a_down_file_restores_no_deleted_row() {
    Trip::new("", "CREATE TABLE saved AS SELECT * FROM kinds; DELETE FROM kinds WHERE code = 'a'")
        .down("INSERT OR IGNORE INTO kinds SELECT * FROM saved; DROP TABLE saved")
        .write("DELETE FROM kinds", "")
        .stops("row ('b'): it was deleted");
}

#[test]
fn a_lookup_table_may_get_other_ids() {
    let trip = Trip::new("", LOOKUP).down("ALTER TABLE users ADD note; UPDATE users SET note = (SELECT text FROM notes WHERE id = note_id)").write("INSERT INTO notes VALUES (500, 'x'), (501, 'unused'); UPDATE users SET note_id = 500 WHERE id = 7", "UPDATE users SET note = 'x' WHERE id = 7");
    assert_eq!(trip.goes_back().len(), 1);
}

#[test]
fn a_row_of_a_new_table_goes_back() {
    let trip = Trip::new("", SPLIT).down(SPLIT_DOWN).write(
        "UPDATE notes SET text = 'x' WHERE user = 7",
        "UPDATE users SET note = 'x' WHERE id = 7",
    );
    assert_eq!(trip.goes_back().len(), 0);
}

#[test]
fn a_row_that_the_down_file_leaves_out_stops() {
    Trip::new("", SPLIT)
        .down(SPLIT_DOWN)
        .write("INSERT INTO notes VALUES (7, 2, 'x')", "")
        .stops("row (7, 2)");
}

#[test]
fn a_new_orphan_stops() {
    Trip::new("", "INSERT INTO users (id) VALUES (500)")
        .down("DELETE FROM users WHERE id = 500")
        .write("INSERT INTO posts VALUES (500, 500, '')", "")
        .stops("row (500): its parent");
}

#[test]
fn an_orphan_from_before_the_file_returns() {
    let trip = Trip::new(
        "PRAGMA foreign_keys = OFF; DELETE FROM users WHERE id = 3",
        "DELETE FROM posts WHERE user NOT IN (SELECT id FROM users)",
    )
    .both("PRAGMA foreign_keys = OFF; INSERT INTO posts VALUES (500, 500, '')");
    assert_eq!(trip.goes_back().len(), 0);
}

#[test]
fn an_orphan_under_a_removed_foreign_key_stops() {
    Trip::new(LIKES, UNLINK)
        .write("INSERT INTO likes VALUES (500, 500)", "")
        .stops("row (500): its parent");
}

#[test]
fn a_removed_cascade_is_not_imitated() {
    Trip::new(LIKES, UNLINK)
        .write("DELETE FROM users WHERE id = 7", "")
        .stops("has removed the foreign key");
}

#[test]
fn a_child_that_the_application_has_deleted_needs_no_cascade() {
    let trip = Trip::new(LIKES, UNLINK)
        .both("DELETE FROM likes WHERE id = 7; DELETE FROM users WHERE id = 7");
    assert_eq!(trip.goes_back().len(), 0);
}

#[test]
fn a_new_cascade_that_has_fired_stops() {
    Trip::new("", LINK).write("DELETE FROM posts WHERE id = 7", "").stops("has changed the action");
}

#[test]
fn a_new_cascade_that_has_not_fired_goes_back() {
    let trip = Trip::new("DELETE FROM tags WHERE NOT post", LINK)
        .both("DELETE FROM posts WHERE id = 99; DELETE FROM tags WHERE post = 7");
    assert_eq!(trip.goes_back().len(), 0);
}

#[test]
fn a_replaced_parent_of_restored_rows_stops() {
    Trip::new(LIKES, "DROP TABLE likes")
        .write("REPLACE INTO users (id, email) VALUES (7, 'u8@x')", "")
        .stops("--assume-foreign-keys");
}

#[test]
fn a_search_index_with_removed_rows_stops() {
    Trip::new(SEARCH, MARK)
        .down(MARK_DOWN)
        .write("UPDATE posts SET gone = 1 WHERE id = 7", "")
        .stops("search index");
}

#[test]
fn a_search_index_that_triggers_fill_stops_too() {
    Trip::new(COPY_OF_TITLES, MARK)
        .down(MARK_DOWN)
        .write("UPDATE posts SET gone = 1 WHERE id = 7", "")
        .stops("search index");
}

#[test]
fn a_search_index_of_the_former_rows_fits() {
    let trip = Trip::new(SEARCH, "DELETE FROM posts WHERE id < 9")
        .both("UPDATE users SET name = 'x' WHERE id = 7");
    assert_eq!(trip.goes_back().len(), 0);
}

#[test]
fn a_search_index_that_was_rebuilt_since_stops() {
    Trip::new(SEARCH, "DELETE FROM posts WHERE id < 9")
        .write("INSERT INTO f (f) VALUES ('rebuild')", "")
        .stops("search index");
}

#[test]
fn a_write_that_a_dropped_trigger_has_missed_stops() {
    Trip::new("", "DROP TRIGGER audit")
        .write("UPDATE posts SET title = 'x' WHERE id = 7", "")
        .stops("dropped or changed");
}

#[test]
fn a_write_that_a_dropped_trigger_ignores_goes_back() {
    let trip = Trip::new("", "DROP TRIGGER audit").both("UPDATE posts SET user = 8 WHERE id = 7");
    assert_eq!(trip.goes_back().len(), 1);
}

#[test]
fn a_new_trigger_that_writes_former_rows_stops() {
    Trip::new("", "CREATE TRIGGER g AFTER DELETE ON kinds BEGIN DELETE FROM tags; END")
        .write("DELETE FROM kinds", "")
        .stops("added or changed");
}

#[test]
fn a_new_trigger_that_fills_a_new_table_goes_back() {
    let trip = Trip::new("", COPY_OF_TITLES).both("DELETE FROM posts WHERE id = 7");
    assert_eq!(trip.goes_back().len(), 1);
}

#[test]
fn a_deleted_row_of_a_table_with_a_new_key_stays_deleted() {
    let trip = Trip::new(ONE_DUPLICATE, KEY_TAGS).both("DELETE FROM tags WHERE post = 7");
    assert_eq!(trip.goes_back().len(), 0);
}

#[test]
fn the_duplicate_of_a_deleted_row_does_not_return() {
    Trip::new(ONE_DUPLICATE, KEY_TAGS)
        .write("DELETE FROM tags WHERE post = 1", "")
        .stops("duplicate");
}

#[test]
fn the_user_says_whether_a_cascade_has_reached_restored_rows() {
    for is_on in [true, false] {
        let write = format!("PRAGMA foreign_keys = {is_on}; REPLACE INTO users (id) VALUES (7)");
        let mut trip = Trip::new(LIKES, "DROP TABLE likes").prepared().both(&write);
        trip.scene.options.sql.assume_foreign_keys = Some(is_on);
        trip.goes_back();
    }
}

#[test]
#[ignore = "slow"]
fn a_write_after_the_preparation_is_checked_and_can_be_given_up() {
    let trip = Trip::new("", BOTH_FORMS).down(BOTH_FORMS_DOWN).prepared();
    let mut trip = trip.write("UPDATE users SET score = 9 WHERE id = 6", "").stops("row (6)");

    trip.scene.options.sql.drop_anyway = true;
    let lost = "users (6): column \"score\" was written since, and the down file overwrites it";
    assert_eq!(trip.goes_back(), [lost]);
}

#[test]
fn a_down_file_without_an_online_way_runs_under_the_lock() {
    let down = format!("{POINTS_DOWN} UPDATE users SET name = name WHERE changes() < 0");
    let mut trip = Trip::new("", POINTS).down(&down).both("DELETE FROM users WHERE id = 7");
    trip.scene.options.sql.max_lock = Some(Duration::from_mins(1));

    trip.scene.options.sql.prepare = true;
    let mut trip = trip.stops("cannot be prepared");
    trip.scene.options.sql.prepare = false;
    trip.goes_back();
}

#[test]
fn a_rebuild_that_stores_the_default_sets_nothing() {
    let inserted = |value: &str| {
        let up = format!(
            "CREATE TABLE n (code TEXT PRIMARY KEY, label, more DEFAULT 0);
             INSERT INTO n SELECT *, {value} FROM kinds; DROP TABLE kinds; ALTER TABLE n RENAME TO kinds"
        );
        Trip::new("", &up).both("INSERT INTO kinds (code, label) VALUES ('z', 'Z')")
    };
    inserted("0").goes_back();
    inserted("1").stops("is new");
}

#[test]
fn a_reference_that_a_cascade_has_converted_needs_the_down_file() {
    Trip::new("", "UPDATE users SET id = id + 1000")
        .write("INSERT INTO posts VALUES (500, 1007, '')", "INSERT INTO posts VALUES (500, 7, '')")
        .down("UPDATE users SET id = id - 1000")
        .stops("has converted")
        .down("UPDATE users SET id = id - 1000; UPDATE posts SET user = user - 1000")
        .goes_back();
}

#[test]
fn a_write_through_a_changed_trigger_of_a_view_stops() {
    let trigger = |post: u32| {
        format!(
            "CREATE TRIGGER g INSTEAD OF INSERT ON titles BEGIN INSERT INTO tags VALUES ({post}, NEW.title); END"
        )
    };
    let written = |post: u32| {
        Trip::new(&trigger(1), &format!("DROP TRIGGER g; {}", trigger(post)))
            .both("INSERT INTO titles VALUES ('x')")
    };
    written(1).goes_back();
    written(2).stops("may have written it");
}

#[test]
fn a_row_keeps_its_former_key_when_its_wider_key_changes() {
    let up = "CREATE TABLE n (code TEXT, label TEXT, PRIMARY KEY (code, label));
              INSERT INTO n SELECT * FROM kinds; DROP TABLE kinds; ALTER TABLE n RENAME TO kinds";
    Trip::new("", up).both("UPDATE kinds SET label = 'x' WHERE code = 'a'").goes_back();
}

/// Prepares the rollback, and runs `damage` on its table whose name matches `pattern`, as `$table`.
fn damaged(trip: Trip, pattern: &str, damage: &str) -> Trip {
    let trip = trip.prepared();
    let name =
        format!("SELECT name FROM sqlite_schema WHERE type = 'table' AND name GLOB '{pattern}'");
    trip.scene.write(&damage.replace("$table", &trip.scene.read(&name)));
    trip
}

/// A rollback that has stopped is prepared again, so the second attempt is right.
#[test]
fn deliberate_damage_is_found() {
    let converted = Trip::new("", POINTS).down(POINTS_DOWN).write(
        "UPDATE users SET points = 5 WHERE id = 7",
        "UPDATE users SET score = 0.5 WHERE id = 7",
    );
    damaged(converted, "__dotfill_back_*_cells?", "UPDATE $table SET t3 = 0.5 WHERE k0 = 7")
        .stops("row (7): column \"points\"")
        .goes_back();

    let patched = Trip::new("", "UPDATE users SET name = upper(name)").down("SELECT 1");
    let patched = patched.both("UPDATE users SET name = 'X' WHERE id = 7");
    damaged(patched, "_dotfill_cut*_old?", "UPDATE $table SET name = 'x' WHERE id = 7")
        .stops("the restored row has another value")
        .goes_back();

    for (damage, words) in [("a1 = 999", "row (3): its parent"), ("a2 = 'other'", "search index")] {
        let purged = Trip::new(SEARCH, "DELETE FROM posts WHERE id = 3");
        let purged = purged.both("UPDATE users SET name = 'x' WHERE id = 7");
        damaged(purged, "__dotfill_back_*_rows?", &format!("UPDATE $table SET {damage}"))
            .stops(words)
            .goes_back();
    }
}

#[test]
fn a_prepared_rollback_leaves_no_securely_deleted_value() {
    let up =
        "PRAGMA secure_delete = ON; DELETE FROM users WHERE id > 99; ALTER TABLE users DROP note";
    let Trip { mut scene, .. } =
        Trip::new("UPDATE users SET note = 'private'; VACUUM", up).prepared();
    scene.options.sql.reversible = false;
    dotfill::internal::engine::close(
        &scene.db,
        &scene.migration(),
        &scene.options,
        &dotfill::internal::monitor::Quiet,
    )
    .unwrap();

    scene.read("PRAGMA wal_checkpoint(TRUNCATE)");
    assert!(!std::fs::read(&scene.db).unwrap().windows(7).any(|bytes| bytes == b"private"));
}

#[test]
fn a_row_that_was_replaced_through_its_hidden_rowid_stays_deleted() {
    let codes = "CREATE TABLE codes (code TEXT PRIMARY KEY, name UNIQUE, note);
                 INSERT INTO codes SELECT email, name, note FROM users";
    for more in ["", ", name = 'Name 9'"] {
        Trip::new(codes, "ALTER TABLE codes DROP note")
            .both(&format!("UPDATE OR REPLACE codes SET rowid = 5{more} WHERE rowid = 7"))
            .goes_back();
    }
}

#[test]
fn a_conversion_needs_no_plain_update() {
    let view = "CREATE VIEW v AS SELECT * FROM kinds; CREATE TRIGGER g INSTEAD OF UPDATE ON v
                BEGIN UPDATE kinds SET label = NEW.label WHERE code = OLD.code; END";
    for up in [
        "UPDATE v SET label = '<' || label",
        "INSERT INTO kinds VALUES ('a', '') ON CONFLICT DO UPDATE SET label = '<' || label",
        "INSERT INTO kinds SELECT * FROM kinds WHERE 1 ON CONFLICT DO UPDATE SET (label) = ('<' || label)",
        "INSERT INTO kinds SELECT upper(code), '<' || label FROM kinds; DELETE FROM kinds WHERE code >= 'a'",
    ] {
        Trip::new(view, up)
            .down("")
            .write("INSERT INTO kinds VALUES ('z', '<Z')", "")
            .stops("has converted");
    }
}

#[test]
fn further_rows_convert_nothing() {
    for up in [
        "INSERT INTO kinds VALUES ('a', '') ON CONFLICT DO UPDATE SET label = excluded.label",
        "INSERT INTO kinds SELECT upper(code), '<' || label FROM kinds",
    ] {
        Trip::new("", up).down("").both("INSERT INTO kinds VALUES ('z', 'Z')").goes_back();
    }
}

#[test]
fn a_new_code_is_not_excused_if_the_file_maps_it_to_another() {
    let written = |note: &str| {
        Trip::new("", "UPDATE users SET note = CASE note WHEN 'private' THEN 'P' ELSE 'O' END")
            .down("SELECT 1")
            .both(&format!("UPDATE users SET note = '{note}' WHERE id = 7"))
    };
    written("P").stops("gives another value");
    written("public").goes_back();
}

#[test]
fn an_unconverted_value_stops_although_the_file_would_delete_its_row() {
    let trip =
        Trip::new("", "DELETE FROM users WHERE score > 99; UPDATE users SET score = score * 2")
            .write(
                "UPDATE users SET score = 500 WHERE id = 7",
                "UPDATE users SET score = 250 WHERE id = 7",
            );
    let trip = trip.down("SELECT 1").stops("would delete it");
    assert_eq!(trip.down("UPDATE users SET score = score / 2").goes_back().len(), 1);
}

#[test]
fn a_conversion_under_a_null_key_stops_until_the_row_has_one() {
    Trip::new("CREATE TABLE k (code TEXT PRIMARY KEY, n)", "UPDATE k SET n = n * 2")
        .write("INSERT INTO k VALUES (NULL, 8)", "INSERT INTO k VALUES (NULL, 4)")
        .down("UPDATE k SET n = n / 2")
        .stops("its key has a NULL")
        .both("UPDATE k SET code = 'a'")
        .goes_back();
}

#[test]
fn a_down_file_merges_no_written_duplicate() {
    let written = |value: u32| {
        Trip::new("CREATE TABLE k AS SELECT id AS n FROM users", "ALTER TABLE k ADD more")
            .down("CREATE TABLE o AS SELECT DISTINCT n FROM k; DROP TABLE k; ALTER TABLE o RENAME TO k")
            .both(&format!("INSERT INTO k (n) VALUES ({value})"))
    };
    written(5).stops("removes it");
    written(500).goes_back();
}

#[test]
fn a_number_is_checked_when_its_unit_is_written() {
    Trip::new("", "UPDATE users SET score = score * iif(note = 'yen', 1, 4)")
        .write(
            "UPDATE users SET note = 'yen' WHERE id = 6",
            "UPDATE users SET note = 'yen', score = 8 WHERE id = 6",
        )
        .down("UPDATE users SET score = score / 4")
        .stops("gives another value")
        .down("UPDATE users SET score = score / iif(note = 'yen', 1, 4)")
        .goes_back();
}

#[test]
fn a_reference_to_a_parent_that_has_absorbed_its_duplicates_is_not_converted() {
    let merge = "UPDATE posts SET user = (SELECT min(b.id) FROM users a JOIN users b USING (name) WHERE a.id = user);";
    let written = |up: &str| {
        Trip::new("UPDATE users SET name = 'twin' WHERE id < 4", up)
            .down("")
            .both("INSERT INTO posts VALUES (500, 1, '')")
    };
    written(&format!("{merge} DELETE FROM users WHERE id IN (2, 3)")).goes_back();
    written(merge).stops("has converted");
}
