//! Messages about a SQL file name its real state, count each row once, and report only rows that need attention.

use crate::scene::{Output, Scene};

fn with_file(sql: &str) -> Scene {
    let folder = Scene::with_rows(300);
    folder.write("f.sql", sql);
    folder
}

/// Both outputs of a command on the file.
#[track_caller]
fn said(folder: &Scene, command: &str, code: i32) -> String {
    let Output { stdout, stderr, .. } =
        folder.shell(&format!("dotfill {command} --db t.db")).expect(code);
    let text = stdout + &stderr;
    for word in ["deriv", "is filling", "filled", "dirty", "user-owned", "following"] {
        assert!(!text.contains(word), "{word:?} in {text}");
    }
    // Twice the table's rows. A rate, a time or a size may have the same digits.
    for (at, digits) in text.match_indices("600") {
        let rest = text[at + digits.len()..].trim_start_matches([',', '0']);
        let is_measured =
            [" rows/s", " ms", " B", " KiB"].iter().any(|unit| rest.starts_with(unit));
        assert!(is_measured, "rows are counted twice in {text}");
    }
    text
}

#[track_caller]
fn has(text: &str, words: &str) {
    assert!(text.contains(words), "no {words:?} in {text}");
}

#[test]
fn a_prepared_file_is_called_prepared() {
    let folder = with_file("UPDATE t SET a = a || 'x'; UPDATE t SET a = upper(a);");
    has(&said(&folder, "run f.sql --prepare -q", 4), "300 rows updated in the copy");
    has(&said(&folder, "status", 4), "prepared  100 %  300 of 300");
    for command in ["close", "verify", "forget"] {
        has(&said(&folder, &format!("{command} f"), 2), "it is prepared, and has not taken effect");
    }
    has(&said(&folder, "stop f", 4), "(prepared)");
    has(&said(&folder, "wait f --timeout 1ms", 4), "prepared for its switch");
    folder.shell("dotfill run f.sql --db t.db --reversible").expect(0);
    has(&said(&folder, "wait f", 0), "done and verified");
    has(&said(&folder, "forget f", 2), "it is done, but not closed");
    let closed = said(&folder, "close f", 0);
    assert!(closed.contains("f: closed") && !closed.contains("forget"), "{closed}");
}

#[test]
fn only_rows_that_still_match_are_reported_as_left() {
    for (value, is_reported) in [("'needs it'", true), ("'done!'", false)] {
        let folder = with_file("UPDATE t SET a = a || '!' WHERE a NOT LIKE '%!';");
        folder
            .shell("dotfill run f.sql --db t.db --in-place --stage 30 --batch-rows-max 10")
            .expect(4);
        has(&said(&folder, "close f", 2), "it is unfinished");
        folder.conn().execute_batch(&format!("INSERT INTO t (a) VALUES ({value})")).unwrap();
        let ran = folder.shell("dotfill run f.sql --db t.db").expect(0).stdout;
        assert_eq!(ran.contains("1 left as the application wrote"), is_reported, "{ran}");
        assert_eq!(ran.contains("--left"), is_reported, "{ran}");
        assert!(!said(&folder, "status", 0).contains("301 of 300"));
    }
}

#[test]
fn a_folder_says_that_nothing_is_pending_and_what_it_wrote() {
    let folder = Scene::with_rows(10);
    folder.shell("mkdir m; printf -- '-- migrate:up\\nUPDATE t SET a = 1;\\n' > m/001_a.sql");
    let ran = folder.shell("dotfill run m --db t.db").expect(0).stdout;
    has(&ran, "1 migration; none is pending");
    assert!(ran.contains("written") && !ran.contains(" 0 B"), "{ran}");
}

#[test]
fn the_summary_of_many_databases_counts_skipped_rows() {
    let folder = with_file("UPDATE t SET a = json(iif(rowid = 7, '{', 1));");
    let ran = folder.shell("cp t.db u.db; dotfill run f.sql --db '*.db' --skip-errors").expect(0);
    has(&ran.stdout, "2 skipped after an error");
}

#[test]
fn the_summary_of_many_databases_calls_only_compared_rows_verified() {
    for (flag, is_compared) in [("", false), ("--in-place", true)] {
        let folder = with_file("UPDATE t SET a = a || 'x';");
        let run = format!("cp t.db u.db; mkdir m; mv f.sql m; dotfill run m --db '*.db' {flag}");
        folder.shell(&run).expect(0);
        for name in ["m", "m/f.sql"] {
            let said = folder.shell(&format!("dotfill verify {name} --db '*.db'")).expect(0).stdout;
            assert_eq!(said.contains("2 databases verified"), is_compared, "{said}");
            assert_eq!(said.contains("not compared again in t.db, u.db"), !is_compared, "{said}");
        }
    }
}

#[test]
fn the_summary_of_many_databases_cuts_no_cause_short() {
    let folder = Scene::with_rows(3);
    let trigger = "CREATE TRIGGER g BEFORE UPDATE ON t BEGIN SELECT raise(ABORT, 'no'); END";
    folder.conn().execute_batch(trigger).unwrap();
    let ran = folder.shell("cp t.db u.db; dotfill run m.toml --db '*.db'").expect(1).stdout;
    has(&ran, "from trigger");
    assert_eq!(ran.matches('(').count(), ran.matches(')').count(), "{ran}");
}
