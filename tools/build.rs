//! Compiles `SQLite` for the program, if `libsqlite3-sys` was built without the option that `shrink` and fast cut-overs need.
//!
//! That crate takes its options only from the environment, and Cargo does not read this repository's settings when it
//! installs from a URL. Only `main.rs` links this copy. The linker then needs nothing of the other, so the program has one
//! `SQLite`. An application that uses the library keeps its own.

use std::env;
use std::path::Path;

const VARIABLE: &str = "LIBSQLITE3_FLAGS";
const OPTION: &str = "SQLITE_ENABLE_DBPAGE_VTAB";

/// The options of `libsqlite3-sys` and of `.cargo/config.toml`. `tools/install-test` compares the two builds.
const OPTIONS: &[&str] = &[
    "HAVE_ISNAN",
    "HAVE_LOCALTIME_R",
    "HAVE_USLEEP=1",
    "SQLITE_CORE",
    "SQLITE_DEFAULT_FOREIGN_KEYS=1",
    "SQLITE_DEFAULT_MEMSTATUS=0",
    "SQLITE_DEFAULT_PCACHE_INITSZ=0",
    "SQLITE_ENABLE_API_ARMOR",
    "SQLITE_ENABLE_COLUMN_METADATA",
    OPTION,
    "SQLITE_ENABLE_DBSTAT_VTAB",
    "SQLITE_ENABLE_FTS3",
    "SQLITE_ENABLE_FTS3_PARENTHESIS",
    "SQLITE_ENABLE_FTS5",
    "SQLITE_ENABLE_LOAD_EXTENSION=1",
    "SQLITE_ENABLE_RTREE",
    "SQLITE_ENABLE_STAT4",
    "SQLITE_OMIT_SHARED_CACHE",
    "SQLITE_SOUNDEX",
    "SQLITE_THREADSAFE=1",
    "SQLITE_USE_URI",
];

fn main() {
    println!("cargo::rerun-if-env-changed={VARIABLE}");
    println!("cargo::rustc-check-cfg=cfg(own_sqlite)");
    let flags = env::var(VARIABLE).unwrap_or_default();
    if flags.contains(OPTION) {
        return;
    }

    // Cargo builds no program of a dependency.
    let builds_program = option_env!("CARGO_PRIMARY_PACKAGE").is_some()
        && env::var_os("CARGO_FEATURE_CLI").is_some();
    let source =
        env::var_os("DEP_SQLITE3_INCLUDE").map(|folder| Path::new(&folder).join("sqlite3.c"));
    match source {
        Some(source) if builds_program && source.exists() => compile_sqlite(&source, &flags),
        _ => println!(
            "cargo::warning=SQLite is built without sqlite_dbpage, so dotfill will refuse `shrink`, and \
             cut-overs will be slower. Build again with {VARIABLE}=-D{OPTION} in the environment."
        ),
    }
}

fn compile_sqlite(source: &Path, users_flags: &str) {
    let mut build = cc::Build::new();
    // The level of this package is 0.
    build.file(source).opt_level(2).flag("-fvisibility=hidden").warnings(false);
    for option in OPTIONS.iter().copied().chain(users_flags.split_whitespace()) {
        let prefix = if option.starts_with('-') { "" } else { "-D" };
        build.flag(format!("{prefix}{option}"));
    }
    for limit in ["SQLITE_MAX_COLUMN", "SQLITE_MAX_EXPR_DEPTH", "SQLITE_MAX_VARIABLE_NUMBER"] {
        println!("cargo::rerun-if-env-changed={limit}");
        if let Ok(value) = env::var(limit) {
            build.define(limit, value.as_str());
        }
    }
    build.cargo_metadata(false).compile("dotfill_sqlite");

    let folder = env::var("OUT_DIR").expect("Cargo sets it");
    println!("cargo::rustc-link-search=native={folder}");
    println!("cargo::rustc-cfg=own_sqlite");
}
