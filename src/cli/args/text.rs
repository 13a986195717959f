//! The help of flags that several commands declare, and the texts that follow the flags.

pub const UNDONE: &str = "A file, an id or a folder; by default the newest migration that dotfill ran. In a folder, only the newest migration or group is undone";
pub const MIGRATIONS: &str = "A .sql or .toml file, several files, a folder of them, or the \
    id of a migration that the database knows";
pub const DB: &str = "The database: a path, a sqlite: or file: URL, or env:NAME. Many \
    commands also take a pattern, a folder, @LIST or -";
pub const TOOL: &str = "The tool that the folder belongs to, if it is not recognised";
pub const THREADS: &str = "Threads that read and compute; 0 is one per core";
pub const THREADS_OF_JOB: &str = "Threads that read and compute; 0 is one per core. With many databases: how many run at once; 0 is four per core";
pub const TEMP_DIR: &str = "Put temporary files here instead of beside the database";
pub const DISK_RESERVE: &str =
    "Stop before free disk space falls below this (64MiB, or 1/32 of a small disk)";
pub const PAUSE_READERS: &str = "Wait longer for open reads, so that no short BEGIN fails to write";
pub const NO_PAUSE_READERS: &str = "Never make reads wait for a batch. A transaction that starts with a plain BEGIN can then fail to write";
pub const LINKED: &str =
    "Allow a database that has hard links, if no program opens it through them";
pub const AGENT: &str = "The Corrosion agent's configuration file, if it is not detected";
pub const USER_TRIGGERS: &str =
    "skip: do not fire your triggers; allow: fire them even if they write replicated tables";
pub const HOLD_MS: &str = "How long one transaction should block other writers (auto)";
pub const BYTES_PER_SECOND: &str = "Maximum bytes written per second, such as 8MiB";
pub const WAL_BYTES_MAX: &str = "Maximum size of the write-ahead log (auto)";
pub const PAUSE_WHEN: &str = "Pause while this query returns true";
pub const WINDOW: &str = "Write only at these times, such as 01:00-05:00[Europe/Berlin]";
pub const BYTES_WRITTEN_MAX: &str =
    "Exit with 7 after writing this much to the database, its WAL and temporary files";
pub const ONLINE_INDEXES: &str =
    "Build every index in batches, even one that could be built within --max-lock";
pub const DERIVE: &str = "Fill a SQL file's columns on each replica, without change records";
pub const CRSQLITE: &str = "The cr-sqlite extension, for replicated tables ($DOTFILL_CRSQLITE)";
pub const REPLICATE: &str = "Run on this replica only, and send the changed rows to the others";
pub const LEFT: &str = "Write the rows that were left unchanged, or that fail the proof, \
    to this file as JSON lines";
pub const SHRINK: &str = "Afterwards, return the database's free space to the file system";
pub const OPTIMIZE_FTS: &str = "With --shrink, first remove deleted entries from FTS5 indexes";
pub const PACK: &str = "With --shrink, first merge partly empty pages, as VACUUM would";
pub const FLEET: &str =
    "The folder with fleet.toml, which lists the replicas; `ack` writes its files there";
pub const ROWS: &str = "The numbers of the rows, as `quarantine list` shows them";
pub const KEEP_GUARDS: &str =
    "End a set's partial rollout. Objects whose old and new forms differ still refuse old writes";

pub const FIRST_STEPS: &str = "\
Examples:
  dotfill run changes.sql --db app.db    run a SQL file
  dotfill run migrations --db app.db     run your migration tool's folder

`dotfill help COMMAND` shows a command's flags, and `dotfill guide` the manual.
`dotfill guide exit-codes` explains exit codes and --json.
`dotfill --version` names the release.
";

pub const EXIT_CODES: &str = "\
Exit codes: 0 done; 1 failed; 2 invalid usage, or refused; 3 rows differ; 4 interrupted \
or stopped; 5 another process is running it; 6 a precondition is not met; 7 a budget was exceeded. \
After 4 and 7, repeat the command to continue.";

/// The migration file of the examples.
macro_rules! example {
    ($rest:literal) => {
        concat!(
            "\
Example: give every customer a full name. This is full-name.sql:

  ALTER TABLE customers ADD COLUMN full_name TEXT;
  UPDATE customers SET full_name = first_name || ' ' || last_name;

",
            $rest
        )
    };
}

pub const PLAN_HELP: &str = example!(
    "  $ dotfill plan full-name.sql --db shop.db
    sample  row (1): full_name NULL -> 'Ada Lovelace'
  .."
);

pub const RUN_HELP: &str = example!(
    "  $ dotfill run full-name.sql --db shop.db
  full-name: done and verified, closed
  ..
  $ sqlite3 shop.db \"SELECT full_name FROM customers WHERE id = 1\"
  Ada Lovelace

To correct a migration that has run, write another. If `dotfill rollback` can undo it, you may instead \
edit it and run it again."
);

/// What the modes mean: after the flags, or each of them would take three lines.
pub const MODES_HELP: &str = "\
The modes of a set, in their order:
  read-old-write-old   applications use only the old form
  read-new-write-old   applications read the new form
  read-new-write-both  applications write both forms
  read-new-write-new   writes of the old form are refused
  compact-old          the old form is removed";

pub const ADMIT_HELP: &str = "\
An operation: {\"op_id\": \"c7-42\", \"object\": {\"table\": \"projects\", \"key\": [\"P7\"]},
  \"kind\": \"tags.add\", \"schema_version\": 1, \"effect\": {\"element\": \"urgent\"}}

A set named `tags` takes these kinds of operation:
  version 1, before its migration  tags.add {element}, tags.set {elements}
  version 2, after it              tags.add {element, dot}, tags.remove {dots}

An operation may also have the members epoch, needs, optional and semantic. It is judged by the \
migrations that the database knows.

Decisions are remembered: feeding the same operations again gives the same decisions. An invalid \
line is answered with its number and an error, and later lines are still decided. If the first line \
is invalid, nothing is written.

Exit codes: 0 all decided; 1 some lines are invalid, or a failure; 2 nothing was written; \
4 interrupted, or the buffer was full: feed the same operations again.";

pub const SHRINK_HELP: &str = "\
Moves pages from the end of the file into free ones, in short transactions, and truncates it. \
No row changes, and no second copy is needed. After a kill, repeat the command to continue.";

pub const ENSURE_HELP: &str = "\
Connects as psql does: what the URL leaves out comes from the service file, the PG* variables and \
~/.pgpass, and sslmode has libpq's meaning. --url postgres:// takes everything from there. A pooler \
in transaction mode is bypassed, or refused. `dotfill guide postgres` has the details.

Exit codes: 0 every index and constraint is valid and matches the file; 1 a build failed \
permanently, or the server is unreachable; 2 refused: the name has another definition, or the server \
rejects this one; 4 interrupted (Ctrl-C rolls the build back, SIGTERM leaves it running), or gave \
up with no build running; 5 a build is still running after --timeout, or with --no-wait.";

pub const COMPLETIONS_HELP: &str = "\
To install them:
  bash        dotfill completions bash > ~/.local/share/bash-completion/completions/dotfill
  zsh         dotfill completions zsh > \"${fpath[1]}/_dotfill\"
  fish        dotfill completions fish > ~/.config/fish/completions/dotfill.fish
  elvish      dotfill completions elvish >> ~/.config/elvish/rc.elv
  powershell  dotfill completions powershell >> $PROFILE";
