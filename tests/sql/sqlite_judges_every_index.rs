//! `SQLite` itself must find rows through each index that dotfill builds or takes over.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::older::Older;
use crate::program::Program;
use crate::sql_file::is_emulated;

const PEOPLE: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT, n, old);
    INSERT INTO t SELECT value, 'the name of person ' || value, value, 1 FROM generate_series(1, 5000);";
const DROP: &str = "ALTER TABLE t DROP COLUMN old;";

/// Compiles `collation.c` with [`compile_extension`].
pub fn compile_collation(library: &Path, name: &str, hides: bool) -> PathBuf {
    let flags = [format!("-DNAME=\"{name}\""), format!("-DHIDES={}", u8::from(hides))];
    compile_extension("collation.c", library, &flags)
}

/// Compiles an extension for dotfill to `library`, and returns the file that the application loads. Under emulation
/// that is another file, because the application runs on the machine's own processor.
pub fn compile_extension(source: &str, library: &Path, flags: &[String]) -> PathBuf {
    let compile = |mut compiler: Command, output: &Path| {
        compiler.args(flags).args(["-shared", "-fPIC", "-o"]).arg(output);
        compiler.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/sql").join(source));
        assert!(compiler.status().expect("a C compiler").success(), "it needs libsqlite3-dev");
    };
    let mut native = library.to_owned();
    if is_emulated() {
        compile(Command::new("aarch64-linux-gnu-gcc"), library);
        native.set_extension("native.so");
    }
    compile(Command::new(std::env::var_os("CC").unwrap_or_else(|| "cc".into())), &native);
    native
}

/// A database, and its application with another collation `name`.
fn with_collation(name: &str, hides: bool) -> (Program, Older) {
    let program = Program::new(&format!("PRAGMA journal_mode = WAL; {PEOPLE}"));
    let native = compile_collation(&program.path("other.so"), name, hides);
    let mut application = Older::open(&program.path("a.db"));
    application.ask(&format!(".load {}\nSELECT 1", native.display()));
    (program, application)
}

#[test]
fn a_sort_that_compares_wrongly_is_found_even_if_it_misplaces_one_row() {
    let index = "CREATE INDEX i ON t (name COLLATE NOCASE);";
    for (sql, flags) in
        [(index.to_owned(), "--online-indexes"), (format!("{DROP} {index}"), "--atomic")]
    {
        let (program, mut application) = with_collation("NOCASE", true);
        application
            .ask("UPDATE t SET name = 'the name of person 4321' || iif(id = 1234, '_', 'x') WHERE id IN (1234, 4321); SELECT 1");
        program.write("m.sql", &sql);
        program
            .ends(0, &format!("run m.sql --load-extension other.so {flags}"))
            .says(&["SQLite does not find every row"]);
        application.assert_sound();
    }
}

#[test]
fn an_index_with_a_replaced_collation_gets_its_statement() {
    let toml = "id = 'm'\n[[change]]\nkind = 'index'\ntable = 't'\nname = 'i'\ncolumns = ['name COLLATE RTRIM']";
    for (file, text) in [("m.sql", "CREATE INDEX i ON t (name COLLATE RTRIM)"), ("m.toml", toml)] {
        let (program, mut application) = with_collation("RTRIM", false);
        program.write(file, text);
        program
            .ends(0, &format!("run {file} --load-extension other.so --online-indexes"))
            .says(&["a collation that SQLite does not have"]);
        application.assert_sound();
    }
    let (program, _) = with_collation("BINARY", false);
    program.write("m.sql", DROP);
    program.ends(2, "run m.sql --load-extension other.so").says(&["replaces the collation BINARY"]);
}

#[test]
fn an_index_in_an_order_that_only_the_application_knows_stays_as_it_is() {
    let (program, mut application) = with_collation("NOCASE", false);
    application.ask("CREATE INDEX i ON t (name COLLATE NOCASE); SELECT 1");
    program.write("m.sql", DROP);
    program.ends(0, "run m.sql --atomic").says(&["through index \"i\"", "--load-extension"]);
    application.assert_sound();
}

/// Creates the index `i` as `built`, and then gives it the text of an ordinary one.
fn with_damaged_index(built: &str) -> Program {
    let program = Program::new(&format!(
        "{PEOPLE} CREATE INDEX i ON t {built}; PRAGMA writable_schema = ON;
         UPDATE sqlite_schema SET sql = 'CREATE INDEX i ON t (n)' WHERE name = 'i'"
    ));
    program.write("m.sql", DROP);
    program
}

#[test]
fn an_index_that_is_out_of_order_is_not_taken_over() {
    for flag in ["", "--no-pages"] {
        let program = with_damaged_index("(n DESC)");
        program.ends(0, &format!("run m.sql --atomic {flag}"));
        assert_eq!(program.ask("PRAGMA integrity_check"), "ok");
    }
}

#[test]
fn one_wrong_entry_of_its_own_class_is_found_among_many_leaves() {
    let program = Program::new(
        "PRAGMA page_size = 512; CREATE TABLE t (id INTEGER PRIMARY KEY, n, wrong, old);
         INSERT INTO t SELECT value, iif(value > 5000, 'text ' || value, value), NULL, 1 FROM generate_series(1, 9000);
         UPDATE t SET wrong = iif(id = 77, 1 << 40, n); CREATE INDEX i ON t (wrong);
         PRAGMA writable_schema = ON; UPDATE sqlite_schema SET sql = 'CREATE INDEX i ON t (n)' WHERE name = 'i'",
    );
    program.write("m.sql", DROP);
    program.ends(0, "run m.sql --atomic");
    assert_eq!(program.ask("PRAGMA integrity_check"), "ok");
}

#[test]
fn prove_finds_one_missing_entry() {
    let program = with_damaged_index("(n) WHERE n <> 3333");
    program.ends(6, "run m.sql --atomic --prove").says(&["integrity check", "index i"]);
    assert_eq!(program.ask("REINDEX; SELECT count(old) FROM t"), "5000");
    program.ends(0, "run m.sql --atomic --prove");
    assert_eq!(program.ask("PRAGMA integrity_check"), "ok");
}

/// The edit of the schema gives the row that `SQLite` 3.28 would have stored.
#[test]
fn one_integer_that_no_real_equals_keeps_its_entry() {
    let index = "CREATE INDEX i ON t (n % 3, r);";
    for (before, sql, flags) in [
        ("", index.to_owned(), "--online-indexes"),
        ("", format!("{DROP} {index}"), "--atomic"),
        (index, DROP.to_owned(), "--atomic --no-pages"),
        (index, "UPDATE t SET old = 2".to_owned(), "--atomic"),
    ] {
        let program = Program::new(&format!(
            "{PEOPLE} ALTER TABLE t ADD r BLOB; UPDATE t SET r = iif(id = 3333, 9007199254740993, 1e16 * (id - 2000));
             PRAGMA writable_schema = ON; UPDATE sqlite_schema SET sql = replace(sql, 'BLOB', 'REAL');
             PRAGMA writable_schema = RESET; {before}"
        ));
        program.write("m.sql", &sql);
        program.ends(0, &format!("run m.sql {flags}"));
        assert_eq!(program.ask("PRAGMA integrity_check; DELETE FROM t WHERE id"), "ok", "{sql}");
    }
}

#[test]
fn former_rows_take_over_no_index_that_does_not_fit_them() {
    let rounded = format!(
        "{PEOPLE} ALTER TABLE t ADD r BLOB; UPDATE t SET r = iif(id = 3333, 9007199254740993, id);
         PRAGMA writable_schema = ON; UPDATE sqlite_schema SET sql = replace(sql, 'BLOB', 'REAL');
         PRAGMA writable_schema = RESET; CREATE INDEX i ON t (r)"
    );
    let program = Program::new(&rounded);
    program.write("m.sql", DROP);
    program.ends(0, "run m.sql --reversible --no-pages");
    program.ends(0, "rollback m.sql");
    assert_eq!(program.ask("PRAGMA integrity_check; DELETE FROM t WHERE old"), "ok");
}

#[test]
fn a_legacy_file_gets_ascending_indexes() {
    let program = Program::new("SELECT 1");
    let create = format!(".dbconfig legacy_file_format on\n{PEOPLE} CREATE INDEX i ON t (n DESC)");
    crate::common::sqlite_shell(program.path("a.db").to_str().unwrap(), &create);
    program.write("m.sql", &format!("{DROP} CREATE INDEX j ON t (name DESC, n)"));
    let result = program.ends(0, "run m.sql --atomic --prove --json").json();
    assert!(result["index_method_reason"].as_str().unwrap().contains("schema format"));
    assert_eq!(program.ask("PRAGMA integrity_check; DELETE FROM t WHERE id"), "ok");
}
