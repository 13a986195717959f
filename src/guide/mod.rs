//! The user guide. `dotfill guide` shows them offline.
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
    ([$($name:ident)*]) => {
        concat!($("[", stringify!($name), "]: crate::guide::", stringify!($name), "\n"),*, "\n")
    };
}

/// The text of a page, or of the page into which it was merged.
macro_rules! text {
    ($name:ident) => {
        include_str!(concat!(stringify!($name), ".md"))
    };
    ($name:ident $merged:ident) => {
        text!($merged)
    };
}

macro_rules! pages {
    ($($name:ident $(= $merged:ident)?: $about:literal,)*) => {
        pages! { @all [$($name)*] $($name $(= $merged)?: $about,)* }
    };
    (@all $all:tt $($name:ident $(= $merged:ident)?: $about:literal,)*) => {
        /// Every page, in reading order.
        pub const PAGES: &[Page] = &[$(Page {
            name: stringify!($name),
            about: $about,
            text: text!($name $($merged)?),
        }),*];
        $(
            #[doc = links!($all)]
            #[doc = text!($name $($merged)?)]
            pub mod $name {}
        )*
    };
}

/// The headings of the list of pages, each with the name of its first page.
#[cfg(feature = "cli")]
pub(crate) const GROUPS: [(&str, &str); 7] = [
    ("Start", "install"),
    ("SQL files", "sql"),
    ("Tasks", "review"),
    ("Operating", "tuning"),
    ("Reference", "constructs"),
    ("Derived values, replicas and PostgreSQL", "replicas"),
    ("Contributors", "design"),
];

pages! {
    install: "build the command, the packages for Python, Ruby and Node.js, or the library",
    application: "what the application needs to tolerate a second writer",
    tools: "keep dbmate, Drizzle, goose, Prisma or another migration tool, and run its folder online",
    django: "one app makes `manage.py migrate` run online",
    alembic: "one call makes `alembic upgrade` run online",
    loops: "`each` runs a framework's loop over objects in batches",
    rails: "one gem makes `db:migrate` run online",
    node: "run migrations from Node.js at startup, and make Knex run online",
    recipes: "call dotfill from a deploy script",

    sql: "run a SQL file online: the three ways, long locks, and how a file is read",
    guarantees: "what you can rely on, in each of the three ways",
    inplace: "a file runs in batches: what happens to rows that the application writes meanwhile",
    cutover: "a file takes effect at one moment: stages, disk, shortcuts, and catching up",
    proof: "how SQLite confirms a cut-over before it switches",
    rollback: "undo a file or a deploy, and keep what was written since",
    reversible = rollback: "another name of that page",

    review: "preview a file with `plan`, and check it in CI",
    deploy: "prepare one or several migrations, and switch during the deploy",
    rolling: "rename a column while two versions of the application run",
    rebuilds: "change a type, key or constraint without locking writers out",
    search: "add full-text search to a live table",
    purging: "delete old rows, and get the space back",
    functions: "call your own Python, JavaScript or other code from a SQL file, on all cores",

    disk: "how much disk a migration needs, and how to shrink a live file",
    tuning: "throttle, pause and monitor a migration; several processes at once",
    files: "migrate thousands of databases, such as one per customer, with one command",
    backups: "backups and Litestream during a migration",
    state: "the tables that dotfill keeps, and schema tools; when to `close` or `forget`",
    troubleshooting: "messages and symptoms, with cause and remedy",
    upgrading: "move to a new release; scripts and programs written for an earlier one",

    constructs: "which SQL runs online: twenty common constructs, and pragmas",
    limits: "what dotfill cannot do, beginning with the limits that can cost data",
    differences: "the rare cases of a cut-over: assigned ids, failures, and few changes",
    versions: "an application with another SQLite than dotfill: indexes, syntax, and numbers as text",
    commands: "every command with all its flags",
    results: "exit codes and JSON output",
    python: "the Python package: commands as functions, results and exceptions",
    adapters: "what every framework's adapter guarantees, and the protocol for writing one",
    measurements: "benchmark results for SQL files, with commands and hardware",
    glossary: "the terms used in the output and in this guide",

    replicas: "add and fill a column on replicas; SQL files on replicated tables",
    columns: "keep a column derived from its row: the TOML file, which cells are written, how it ends",
    indexes: "build and verify an index, online if it is large",
    fleets: "replicated tables on cr-sqlite and Corrosion",
    clusters: "start, control and finish a migration on every node of a cluster",
    publishing: "finish a derived column: send its values once, so that subscribers and new replicas get them",
    deltas: "copy derived values to replicas that join late or cannot derive",
    sets: "convert a list column into a replicated set: a complete example",
    modes: "the five rollout stages of a set, and late writes from old clients",
    operations: "admit: for systems that replicate operations instead of rows",
    trust: "what is guaranteed for derived values, and why they work as they do",
    costs: "benchmark results for derived columns, deltas and a Corrosion cluster",
    servers: "migrate at service startup; indexes and constraints on PostgreSQL and CockroachDB",

    design: "how dotfill is built, and where new code goes",
    decisions: "why dotfill works the way it does",
    lineage: "a worked example of how a cut-over finds the rows of a slice",
    development: "tests, tools, releases and the layout of the source",
}
