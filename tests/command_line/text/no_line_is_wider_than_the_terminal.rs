//! On a terminal of 80 columns, dotfill breaks its lines between words. A pipe gets them whole.

use crate::scene::Scene;

/// Runs its arguments on a terminal of 80 columns, and prints what they have written there.
const TERMINAL: &str = "
import os, pty, subprocess, sys, termios
screen, device = pty.openpty()
termios.tcsetwinsize(device, (24, 80))
variables = {**os.environ, 'TERM': 'xterm', 'NO_COLOR': '1'}
variables.pop('COLUMNS', None)
child = subprocess.Popen(sys.argv[1:], stdin=device, stdout=device, stderr=device, env=variables)
os.close(device)
try:
    while data := os.read(screen, 4096):
        sys.stdout.buffer.write(data)
except OSError:
    pass
child.wait()
";

const CONVERSION: &str = "ALTER TABLE t ADD b; UPDATE t SET b = a; ALTER TABLE t DROP COLUMN a;";

/// The rows that a terminal shows for the text that was `drawn`. Each control sequence begins a new one.
/// Fails if the terminal has to break a word.
#[track_caller]
fn rows(drawn: &str) -> Vec<String> {
    let parts = drawn.split('\x1b').enumerate().map(|(at, part)| match at {
        0 => part,
        _ => part.split_once(char::is_alphabetic).unwrap().1,
    });
    let mut rows = Vec::new();
    for mut line in parts.flat_map(|part| part.split(['\r', '\n'])) {
        // A progress bar pads its rows with spaces instead of ending them.
        while let Some((row, rest)) = line.split_at_checked(80).filter(|_| line.len() > 80) {
            assert!(rest.starts_with("  "), "too wide: {line}");
            rows.push(row.trim().to_owned());
            line = rest;
        }
        rows.push(line.trim().to_owned());
    }
    rows
}

fn on_terminal(folder: &Scene, arguments: &str) -> String {
    folder.write("terminal.py", TERMINAL);
    folder.shell(&format!("python3 terminal.py dotfill {arguments}")).expect(0).stdout
}

#[test]
fn plans_errors_and_help_keep_their_words() {
    let folder = Scene::with_rows(10);
    folder.write("m.sql", CONVERSION);
    for arguments in [
        "plan m.sql --db t.db",
        "plan m.toml --db t.db",
        "rollback m.sql --db t.db",
        "run m.sql --db t.db --url postgres://",
        "doctor --db t.db",
        "guide",
        "help",
        "help ensure",
        "",
    ] {
        let lines = rows(&on_terminal(&folder, arguments));
        let piped = folder.shell(&format!("dotfill {arguments} 2>&1 || true")).expect(0).stdout;
        let shown = lines.join(" ");
        let shown: Vec<&str> = shown.split_whitespace().collect();
        // Estimates differ between two calls.
        let words = piped.split_whitespace().filter(|word| word.len() > 4);
        for word in words.filter(|word| !word.contains(char::is_numeric)) {
            assert!(shown.contains(&word), "no {word} in {lines:#?}");
        }
    }
    let piped = folder.shell("dotfill plan m.sql --db t.db").expect(0).stdout;
    assert!(piped.lines().any(|line| line.len() > 100), "{piped}");
    let json = on_terminal(&folder, "plan m.sql --db t.db --json");
    assert!(json.len() > 80 && json.lines().count() == 1, "{json}");
}

#[test]
fn the_progress_line_shows_a_long_reason_whole() {
    let folder = Scene::with_rows(10);
    folder.write("m.sql", CONVERSION);
    folder.write("terminal.py", TERMINAL);
    let reason = "SELECT 1 FROM t AS a_table_with_a_long_name WHERE id = 1";
    let script = format!(
        "python3 -u terminal.py dotfill run m.sql --db t.db --pause-when '{reason}' > drawn &
         until grep -qs paused drawn || ! kill -0 $!; do sleep 0.05; done
         dotfill stop m --db t.db; wait"
    );
    folder.shell(&script).expect(0);
    let shown = rows(&folder.read("drawn")).join(" ");
    assert!(shown.contains(&format!("paused: pause-when 1 from {reason}")), "{shown}");
}

#[test]
fn status_shows_no_percentage_for_work_that_it_cannot_count() {
    let folder = Scene::with_rows(10);
    folder.write("m.sql", "ALTER TABLE t ADD b; UPDATE t SET b = 1; CREATE INDEX i ON t (b);");
    folder.shell("dotfill run m.sql --db t.db --stage 100").expect(4);
    let status = folder.shell("dotfill status --db t.db").expect(4);
    assert!(!status.stdout.contains('%'), "{}", status.stdout);
    status.prints("10 of 10").prints("still to come: any indexes");
}
