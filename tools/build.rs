//! Warns if `SQLite` is built without the option that `shrink` and fast cut-overs need.
//!
//! `libsqlite3-sys` takes its options only from the environment, and Cargo does not read this repository's settings when
//! it installs from a URL. Compiling `SQLite` here instead would give two copies to a program that also bundles it.

const VARIABLE: &str = "LIBSQLITE3_FLAGS";
const OPTION: &str = "SQLITE_ENABLE_DBPAGE_VTAB";

fn main() {
    println!("cargo::rerun-if-env-changed={VARIABLE}");
    if !std::env::var(VARIABLE).is_ok_and(|flags| flags.contains(OPTION)) {
        println!(
            "cargo::warning=SQLite is built without sqlite_dbpage, so dotfill will refuse `shrink`, and \
             cut-overs will be slower. Build again with {VARIABLE}=-D{OPTION} in the environment."
        );
    }
}
