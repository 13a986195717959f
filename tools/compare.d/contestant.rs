//! Who takes part: a name, the data it starts from, the value it must write and how it does so.

use crate::fixture::Layout;
use crate::races::Race;

/// The value that every contestant writes: cheap, about 14 bytes.
pub const CHEAP: &str = "'u' || (12345678 + id % 1000) || '-' || (id % 97)";
/// The same in Python, from `value`, the row's id.
pub const CHEAP_IN_PYTHON: &str = "'u%d-%d' % (12345678 + value % 1000, value % 97)";
/// The value for strategies that write none.
pub const CONSTANT: &str = "'u12345678-1'";
/// A value of the same size that costs about 3 us to compute: the row through JSON, and its note
/// rewritten eight times.
pub const EXPENSIVE: &str = "substr(hex(replace(replace(replace(replace(replace(replace(replace(\
     replace(json_extract(json_object('app', app, 'region', region, 'note', note), '$.note'), \
     'A', 'xy'), 'B', 'yz'), 'C', 'zx'), 'D', 'xz'), 'E', 'zy'), 'F', 'yx'), '7', 'x'), '3', 'y')), \
     7, 14)";

/// The name of every contestant that is the `sqlite3` program.
pub const SHELL: &str = "sqlite3 shell, one statement";

/// One way to give the column its value.
#[derive(Clone, Copy, Debug)]
pub struct Contestant {
    /// For the JSON and for the targets.
    pub id: &'static str,
    /// For people.
    pub name: &'static str,
    /// What it starts from.
    pub layout: Layout,
    /// The SQL expression that every row must equal afterwards; a race has a check of its own.
    pub value: &'static str,
    /// What it does.
    pub job: Job,
}

/// What a contestant does.
#[derive(Clone, Copy, Debug)]
pub enum Job {
    /// `UPDATE machines SET owner = value`, in this process.
    Update(Transactions, Column),
    /// The same as one statement, in the `sqlite3` shell.
    Shell(Column),
    /// `sqlite-utils convert`, in a process of its own.
    Convert,
    /// `dotfill run` with this strategy, in a process of its own.
    Dotfill(&'static str),
    /// `dotfill run --derive`, with a SQL file that adds and fills the column.
    DerivedFile,
    /// `dotfill run --stage 1`, then the run that continues it.
    Resumed,
    /// The plain SQL of a race, in this process.
    Script(&'static Race),
    /// The same in the `sqlite3` shell.
    ShellScript(&'static Race),
    /// `dotfill run` with the file of a race.
    File(&'static Race),
}

/// How the rows of an `UPDATE` are divided.
#[derive(Clone, Copy, Debug)]
pub enum Transactions {
    /// One statement.
    One,
    /// Key ranges of ten thousand rows.
    TenThousandRows,
}

/// Where the column comes from.
#[derive(Clone, Copy, Debug)]
pub enum Column {
    /// It is there.
    There,
    /// `ALTER TABLE`, within the measured time.
    Added,
    /// cr-sqlite's `begin_alter` and `commit_alter`, within the measured time.
    Altered,
    /// The same, before the clock starts.
    AlteredBefore,
}

/// dotfill as it comes, with this strategy.
pub const fn dotfill(name: &'static str) -> Job {
    Job::Dotfill(name)
}

const fn plain(id: &'static str, name: &'static str, value: &'static str, job: Job) -> Contestant {
    Contestant { id, name, layout: Layout::Plain, value, job }
}

const fn replicated(id: &'static str, name: &'static str, job: Job) -> Contestant {
    Contestant { id, name, layout: Layout::Replicated, value: CHEAP, job }
}

const fn with_column(id: &'static str, name: &'static str, job: Job) -> Contestant {
    Contestant { id, name, layout: Layout::ReplicatedWithColumn, value: CHEAP, job }
}

/// On plain tables; the first is what the others are measured by.
pub const PLAIN: [Contestant; 7] = [
    plain(
        "plain_update",
        "UPDATE, one statement",
        CHEAP,
        Job::Update(Transactions::One, Column::Added),
    ),
    plain("plain_derive", "dotfill derive", CHEAP, dotfill("derive")),
    plain("plain_shell", SHELL, CHEAP, Job::Shell(Column::Added)),
    plain(
        "plain_update_10k",
        "UPDATE, 10k-row transactions",
        CHEAP,
        Job::Update(Transactions::TenThousandRows, Column::Added),
    ),
    plain("plain_convert", "sqlite-utils convert", CHEAP, Job::Convert),
    plain("plain_elide", "dotfill default (constant)", CONSTANT, dotfill("default")),
    plain("plain_generated", "dotfill generated", CHEAP, dotfill("generated")),
];

/// On cr-sqlite tables; the first is what the others are measured by.
pub const REPLICATED: [Contestant; 8] = [
    replicated(
        "crsqlite_update",
        "cr-sqlite UPDATE, 10k-row tx (alter not timed)",
        Job::Update(Transactions::TenThousandRows, Column::AlteredBefore),
    ),
    replicated("crsqlite_derive", "dotfill derive, adds the column", dotfill("derive")),
    replicated("crsqlite_derive_sql", "dotfill run FILE.sql --derive", Job::DerivedFile),
    replicated(
        "crsqlite_alter_update",
        "begin_alter + commit_alter + UPDATE, 10k-row tx",
        Job::Update(Transactions::TenThousandRows, Column::Altered),
    ),
    with_column(
        "crsqlite_update_there",
        "cr-sqlite UPDATE, 10k-row tx, column there",
        Job::Update(Transactions::TenThousandRows, Column::There),
    ),
    with_column("crsqlite_shell", SHELL, Job::Shell(Column::There)),
    with_column("crsqlite_derive_there", "dotfill derive, column there", dotfill("derive")),
    with_column("crsqlite_replicate", "dotfill replicate, column there", dotfill("replicate")),
];

/// A transform of about 3 us per row.
pub const COSTLY: [Contestant; 4] = [
    plain(
        "expensive_update",
        "UPDATE, one statement",
        EXPENSIVE,
        Job::Update(Transactions::One, Column::Added),
    ),
    plain("expensive_derive", "dotfill derive", EXPENSIVE, dotfill("derive")),
    plain("expensive_shell", SHELL, EXPENSIVE, Job::Shell(Column::Added)),
    plain("expensive_resumed", "dotfill derive, resumed after 1 %", EXPENSIVE, Job::Resumed),
];

impl Contestant {
    /// Whether this is one of ours.
    pub fn is_dotfill(&self) -> bool {
        matches!(self.job, Job::Dotfill(_) | Job::DerivedFile | Job::Resumed | Job::File(_))
    }
}
