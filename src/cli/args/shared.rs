//! Arguments that many commands have.

use clap::{Arg, arg, value_parser};

/// A migration, and a database that it is for.
pub(super) fn one() -> [Arg; 2] {
    [
        arg!(migration: <MIGRATION>
            "A .sql or .toml file, or the id of a migration that the database knows"),
        db(),
    ]
}

/// One or more migrations, and the databases that they are for.
pub(super) fn several() -> [Arg; 2] {
    [
        arg!(migration: <MIGRATION> ...
            "A .sql or .toml file, several files, a folder of them, or the id of a migration that the database knows"),
        db(),
    ]
}

pub(super) fn db() -> Arg {
    let db = arg!(--db <FILE>
        "The database: a path, a sqlite: or file: URL, or env:NAME. Many commands also take a pattern, a folder, @LIST or -");
    db.required(true)
}

pub(super) fn threads() -> Arg {
    arg!(--threads <N> "Threads that read and compute; 0 is one per core")
        .value_parser(value_parser!(usize))
        .default_value("0")
}

pub(super) fn temp_dir() -> Arg {
    arg!(--"temp-dir" <DIR> "Put temporary files here instead of beside the database")
}

pub(super) fn disk_reserve() -> Arg {
    arg!(--"disk-reserve" <SIZE> "Stop before less than this is free (64MiB, or 1/32 of a small disk)")
}

pub(super) fn linked() -> Arg {
    arg!(--linked "Allow a database that has hard links, if no program opens it through them")
}

pub(super) fn agent() -> Arg {
    arg!(--agent <FILE>
        "The Corrosion agent's configuration file, if it is not detected")
}

pub(super) fn user_triggers() -> Arg {
    arg!(--"user-triggers" <POLICY>
        "skip: do not fire your triggers; allow: fire them even if they write replicated tables")
    .value_parser(["allow", "skip"])
    .hide_possible_values(true)
}

pub(super) fn application_sqlite() -> [Arg; 2] {
    let args = [
        arg!(--"sqlite-version" <VERSION>
            "The application's SQLite, such as 3.40.1; by default read from the database's header")
        .value_parser(str::parse::<crate::db::SqliteVersion>),
        arg!(--"ignore-sqlite-version"
            "Only warn of syntax that it cannot read, or an index that it computes differently"),
    ];
    args.map(|arg| arg.help_heading("The application's SQLite"))
}
