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

/// Declares the parts of the manual, each with its heading, its folder and its pages. The names
/// that earlier releases gave to pages follow, each with the page that has its subject now.
macro_rules! manual {
    (
        $($heading:literal in $folder:literal { $($module:ident $name:literal: $about:literal,)* })*
        former { $($former:ident = $now:ident,)* }
    ) => {
        /// Every page in reading order, and then each former name with the text of its successor.
        pub const PAGES: &[Page] = &[
            $($($module::PAGE,)*)*
            $(Page { name: stringify!($former), ..$now::PAGE },)*
        ];

        /// The headings of the list of pages, each with its pages.
        #[cfg(feature = "cli")]
        pub(crate) const PARTS: &[(&str, &[Page])] = &[$(($heading, &[$($module::PAGE),*])),*];

        manual! { @modules [$($($module $name)*)*] $($($module $folder $name $about)*)* }
        $(
            #[doc = concat!("A former name of [`crate::guide::", stringify!($now), "`].")]
            pub mod $former {}
        )*
    };
    (@modules $all:tt $($module:ident $folder:literal $name:literal $about:literal)*) => {
        $(
            #[doc = links!($all)]
            #[doc = include_str!(concat!($folder, $name, ".md"))]
            pub mod $module {
                pub(super) const PAGE: super::Page = super::Page {
                    name: $name,
                    about: $about,
                    text: include_str!(concat!($folder, $name, ".md")),
                };
            }
        )*
    };
}

manual! {
    "Reference" in "reference/" {
        packages "packages": "build the command, the packages for Python, Ruby and Node.js, or the library",
        application "application": "what the application needs to tolerate a second writer",
        folders "folders": "keep dbmate, Drizzle, goose, Prisma or another migration tool, and run its folder online",
        django "django": "one app makes `manage.py migrate` run online",
        alembic "alembic": "one call makes `alembic upgrade` run online",
        loops "loops": "`each` runs a framework's loop over objects in batches",
        rails "rails": "one gem makes `db:migrate` run online",
        node "node": "run migrations from Node.js at startup, and make Knex run online",
        recipes "recipes": "call dotfill from a deploy script",
        sql "sql": "run a SQL file online: the three ways, long locks, and how a file is read",
        guarantees "guarantees": "what you can rely on, in each of the three ways",
        in_place "in-place": "a file runs in batches: what happens to rows that the application writes meanwhile",
        cutover "cutover": "a file takes effect at one moment: stages, disk, shortcuts, and catching up",
        proof "proof": "how SQLite confirms a cut-over before it switches",
        rollback "rollback": "undo a file or a deploy, and keep what was written since",
        plan "plan": "preview a file with `plan`, and check it in CI",
        groups "groups": "prepare one or several migrations, and switch during the deploy",
        rolling_rename "rolling-rename": "rename a column while two versions of the application run",
        rebuilds "rebuilds": "change a type, key or constraint without locking writers out",
        full_text_search "full-text-search": "add full-text search to a live table",
        purging "purging": "delete old rows, and get the space back",
        functions "functions": "call your own Python, JavaScript or other code from a SQL file, on all cores",
        disk_space "disk-space": "how much disk a migration needs, and how to shrink a live file",
        tuning "tuning": "throttle, pause and monitor a migration; several processes at once",
        many_databases "many-databases": "migrate thousands of databases, such as one per customer, with one command",
        backups "backups": "backups and Litestream during a migration",
        internal_tables "internal-tables": "the tables that dotfill keeps, and schema tools; when to `close` or `forget`",
        troubleshooting "troubleshooting": "messages and symptoms, with cause and remedy",
        upgrading "upgrading": "move to a new release; scripts and programs written for an earlier one",
        online_sql "online-sql": "which SQL runs online: twenty common constructs, and pragmas",
        limits "limits": "what dotfill cannot do, beginning with the limits that can cost data",
        cutover_details "cutover-details": "the rare cases of a cut-over: assigned ids, failures, and few changes",
        sqlite_versions "sqlite-versions": "an application with another SQLite than dotfill: indexes, syntax, and numbers as text",
        commands "commands": "every command with all its flags",
        exit_codes "exit-codes": "exit codes and JSON output",
        python "python": "the Python package: commands as functions, results and exceptions",
        frameworks "frameworks": "what every framework's adapter guarantees",
        measurements "measurements": "benchmark results for SQL files, with commands and hardware",
        glossary "glossary": "the terms used in the output and in this guide",
        replicated_sql "replicated-sql": "add and fill a column on replicas; SQL files on replicated tables",
        derived_columns "derived-columns": "keep a column derived from its row: the TOML file, which cells are written, how it ends",
        indexes "indexes": "build and verify an index, online if it is large",
        replicated_tables "replicated-tables": "replicated tables on cr-sqlite and Corrosion",
        clusters "clusters": "start, control and finish a migration on every node of a cluster",
        publishing "publishing": "finish a derived column: send its values once, so that subscribers and new replicas get them",
        deltas "deltas": "copy derived values to replicas that join late or cannot derive",
        sets "sets": "convert a list column into a replicated set: a complete example",
        set_rollout "set-rollout": "the five rollout stages of a set, and late writes from old clients",
        derived_guarantees "derived-guarantees": "what is guaranteed for derived values, and why they work as they do",
        costs "costs": "benchmark results for derived columns, deltas and a Corrosion cluster",
        postgres "postgres": "migrate at service startup; indexes and constraints on PostgreSQL and CockroachDB",
    }
    "For contributors" in "contributors/" {
        protocol "protocol": "the protocol for writing an adapter for a framework",
        admit "admit": "admit: for systems that replicate operations instead of rows",
        design "design": "how dotfill is built, and where new code goes",
        decisions "decisions": "why dotfill works the way it does",
        lineage "lineage": "a worked example of how a cut-over finds the rows of a slice",
        development "development": "tests, tools, releases and the layout of the source",
    }
    former {
        adapters = frameworks,
        columns = derived_columns,
        constructs = online_sql,
        deploy = groups,
        differences = cutover_details,
        disk = disk_space,
        files = many_databases,
        fleets = replicated_tables,
        inplace = in_place,
        install = packages,
        modes = set_rollout,
        operations = admit,
        replicas = replicated_sql,
        results = exit_codes,
        reversible = rollback,
        review = plan,
        rolling = rolling_rename,
        search = full_text_search,
        servers = postgres,
        state = internal_tables,
        tools = folders,
        trust = derived_guarantees,
        versions = sqlite_versions,
    }
}
