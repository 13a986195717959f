//! The manual: a guide to read in order, a reference, and pages for contributors. `dotfill guide`
//! shows them offline.
//!
//! In the repository, the pages link to each other's files. For rustdoc, link definitions that point to
//! the modules are prepended to each page.
#![expect(clippy::doc_markdown, reason = "the pages name products as people do")]

/// One page, as Markdown.
#[derive(Clone, Copy, Debug)]
pub struct Page {
    /// What `dotfill guide` calls it.
    pub name: &'static str,
    /// What it is for, in one line.
    pub about: &'static str,
    /// The text.
    pub text: &'static str,
}

macro_rules! links {
    ([$($module:ident $name:literal)*]) => {
        concat!($("[", $name, "]: crate::guide::", stringify!($module), "\n"),*, "\n")
    };
}

/// Declares the parts of the manual, each with its heading, its folder and its pages.
macro_rules! manual {
    (
        $($heading:literal in $folder:literal { $($module:ident $name:literal: $about:literal,)* })*
    ) => {
        /// Every page in reading order.
        pub const PAGES: &[Page] = &[$($($module::PAGE,)*)*];

        /// The headings of the list of pages, each with its pages.
        #[cfg(feature = "cli")]
        pub(crate) const PARTS: &[(&str, &[Page])] = &[$(($heading, &[$($module::PAGE),*])),*];

        manual! { @modules [$($($module $name)*)*] $($($module $folder $name $about)*)* }
    };
    (@modules $all:tt $($module:ident $folder:literal $name:literal $about:literal)*) => {
        $(
            #[doc = links!($all)]
            #[doc = include_str!(concat!($folder, $name, ".md"))]
            pub mod $module {
                pub(super) const PAGE: crate::guide::Page = crate::guide::Page {
                    name: $name,
                    about: $about,
                    text: include_str!(concat!($folder, $name, ".md")),
                };
            }
        )*
    };
}

manual! {
    "The guide, to be read in order" in "" {
        install "install": "install dotfill, and prepare the application",
        first_migration "first-migration": "run a first migration, in place or as a cut-over, and undo it",
        safety "safety": "what can cost data, and what to do after an error",
        deploy "deploy": "prepare, switch and roll back a deploy",
        tools "tools": "keep your migration tool, framework or embedded migrations",
        watch "watch": "watch, slow down and stop a job",
        disk "disk": "purge rows, and manage disk and backups",
        replicas "replicas": "fill a column on replicas, and drop its source",
        sets "sets": "convert a list into a replicated set",
    }
    "Reference: SQL files" in "reference/" {
        sql "sql": "the three ways, long locks, and how a file is read",
        online_sql "online-sql": "which SQL runs online; pragmas",
        plan "plan": "what `plan` estimates, its warnings, and a check for CI",
        in_place "in-place": "batches, and the rows that the application writes meanwhile",
        cutover "cutover": "the stages of a cut-over, shortcuts, and catching up",
        cutover_details "cutover-details": "assigned ids, and other rare cases of a cut-over",
        proof "proof": "how SQLite confirms a cut-over before it switches",
        rollback "rollback": "what a rollback restores, and when it stops",
        rebuilds "rebuilds": "changing a type, key or constraint",
        indexes "indexes": "building and verifying an index",
        full_text_search "full-text-search": "adding and maintaining an FTS5 index",
        rolling_rename "rolling-rename": "renaming a column while two versions of the application run",
        functions "functions": "calling Python, JavaScript or other code from a SQL file",
    }
    "Reference: tools and frameworks" in "reference/" {
        folders "folders": "the folders and history tables of migration tools",
        groups "groups": "prepared deploys, and migrations that take effect together",
        frameworks "frameworks": "what runs online in Django, Alembic, Rails and Knex",
        loops "loops": "`each` runs a framework's loop over objects in batches",
        packages "packages": "building packages; the APIs for Rust, Python and Node.js",
        postgres "postgres": "indexes and constraints on PostgreSQL and CockroachDB",
    }
    "Reference: replicas" in "reference/" {
        replicated_sql "replicated-sql": "SQL files on replicated tables",
        derived_columns "derived-columns": "the TOML file of a derived column, and which cells it fills",
        replicated_tables "replicated-tables": "who owns a cell; cr-sqlite and Corrosion",
        clusters "clusters": "controlling a migration on every node of a cluster",
        publishing "publishing": "sending derived values once, as change records",
        deltas "deltas": "copying derived values to replicas that join late",
        set_rollout "set-rollout": "the five modes of a set, and late writes of old clients",
        set_storage "set-storage": "how lists become sets, and how a set ends with its object",
    }
    "Reference: operation" in "reference/" {
        commands "commands": "the help of every command",
        flags "flags": "every flag, in alphabetical order",
        exit_codes "exit-codes": "exit codes and JSON output",
        application "application": "driver settings, a plain `BEGIN`, and rarer requirements",
        sqlite_versions "sqlite-versions": "an application with another SQLite than dotfill's",
        tuning "tuning": "going faster, limits, monitoring, and several processes at once",
        disk_space "disk-space": "the disk that a migration needs; purges and `shrink`",
        backups "backups": "backup methods and Litestream during a migration",
        many_databases "many-databases": "one command for thousands of databases",
        internal_tables "internal-tables": "the tables that dotfill keeps, and schema tools",
        guarantees "guarantees": "what you can rely on",
        limits "limits": "rare ways to lose data, and the supported platforms",
        measurements "measurements": "benchmark results, with commands and hardware",
        upgrading "upgrading": "moving to a new release",
        glossary "glossary": "the terms of the output and the manual",
    }
    "For contributors" in "contributors/" {
        design "design": "how dotfill is built, and where new code goes",
        decisions "decisions": "why dotfill works the way it does",
        edits "edits": "how a fill edits the pages of a table",
        lineage "lineage": "how a cut-over finds the rows of a slice",
        development "development": "tests, tools, releases and the layout of the source",
        protocol "protocol": "the protocol for a framework's adapter",
        admit "admit": "the protocol for systems that replicate operations",
    }
}
