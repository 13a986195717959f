//! The warnings about a SQL file, and their names. Scripts depend on the names, so none is ever renamed.
//!
//! Most warnings come from `plan`. `run` also gives `lost-*`, `drop-would-cascade`,
//! `intermediate-state`, `letter-case`, `unclosed-comment` and the warning about writes that no
//! trigger sees, and `mixed-values` once it sees another process or a write.

use crate::job::monitor::Monitor;
use crate::job::report::planned::Warning;
use crate::migration::Migration;

words! {
    /// What a warning is about. The guide describes each.
    pub enum Concern {
        /// A table or a view is gone.
        DroppedTable = "dropped-table",
        /// A table has another name.
        RenamedTable = "renamed-table",
        /// A column is gone.
        DroppedColumn = "dropped-column",
        /// A column has another name.
        RenamedColumn = "renamed-column",
        /// An `INSERT` must now give a column a value.
        NotNullWithoutDefault = "not-null-without-default",
        /// Existing columns get a constraint.
        NewConstraint = "new-constraint",
        /// `SQLite` accepts the statement only on an empty table.
        FailsWithRows = "fails-with-rows",
        /// A rebuild does not create an index or a unique key again.
        LostIndex = "lost-index",
        /// A rebuild does not create a trigger again.
        LostTrigger = "lost-trigger",
        /// A rebuild does not declare a foreign key again.
        LostForeignKey = "lost-foreign-key",
        /// Rows of other tables may lose their parent.
        LostChildren = "lost-children",
        /// A plain `DROP TABLE` would cascade.
        DropWouldCascade = "drop-would-cascade",
        /// A view or a trigger no longer compiles.
        BrokenDependent = "broken-dependent",
        /// In place, the application sees a state between the file's statements.
        IntermediateState = "intermediate-state",
        /// A statement has no online way.
        BlocksWriters = "blocks-writers",
        /// In place, a statement writes many times the size of its table.
        WriteAmplification = "write-amplification",
        /// In place, a statement rewrites values from themselves, so old and new ones get mixed.
        MixedValues = "mixed-values",
        /// A pragma has no effect.
        IgnoredPragma = "ignored-pragma",
        /// `rollback` does not undo a write.
        NotUndone = "not-undone",
        /// A write of the application can stop the run, or escape it.
        ConcurrentWrite = "concurrent-write",
        /// The application's `SQLite` may not be able to use the result.
        ApplicationSqlite = "application-sqlite",
        /// The result differs if the application's `SQLite` has ICU.
        LetterCase = "letter-case",
        /// A block comment lasts to the end of the file.
        UnclosedComment = "unclosed-comment",
        /// A write to a replicated table can overwrite or miss those of other replicas.
        ReplicatedWrite = "replicated-write",
        /// A unique index can stop the merges of a replicated table.
        ReplicatedUnique = "replicated-unique",
        /// The result depends on foreign keys, which the file's tool is only assumed to have off.
        AssumedForeignKeys = "assumed-foreign-keys",
        /// A write through a BLOB handle can prevent a switch, or fail.
        BlobHandle = "blob-handle",
        /// One write of the application can have many rows computed again, so steady writes prevent the switch.
        CostlyWrite = "costly-write",
    }
}

impl Concern {
    /// A warning about the statement in `line`.
    pub fn warning(self, line: usize, message: String, remedy: impl Into<String>) -> Warning {
        literal!(Warning {
            name: self.as_str().to_owned(),
            line,
            message,
            remedy: remedy.into(),
            is_rough: false
        })
    }

    /// Whether the author may intend it, so that a run prints the name by which a file allows it.
    pub(crate) fn may_be_intended(self) -> bool {
        matches!(
            self,
            Self::ReplicatedWrite
                | Self::ReplicatedUnique
                | Self::LostIndex
                | Self::LostTrigger
                | Self::LostForeignKey
                | Self::LostChildren
                | Self::LetterCase
        )
    }
}

/// For [`Monitor::warn_about`]: the kind of warning that the result repeats if the log is quiet.
pub const OF_RESULT: &str = "of-result";

/// A warning as a run prints it.
pub struct RunWarning {
    /// `None` if it is about the database, and not about the migration.
    pub concern: Option<Concern>,
    /// See [`OF_RESULT`].
    pub is_of_result: bool,
    pub text: String,
}

impl RunWarning {
    pub fn at(place: &str, warning: &Warning) -> Self {
        let concern = Concern::named(&warning.name);
        let text = match concern.filter(|concern| concern.may_be_intended()) {
            Some(name) => format!("{place}: warning {name}: {warning}"),
            None => format!("{place}: {warning}"),
        };
        Self { concern, is_of_result: false, text }
    }

    pub fn send_to(&self, monitor: &dyn Monitor) {
        match self.concern {
            Some(concern) => monitor.warn_about(concern.as_str(), &self.text),
            None if self.is_of_result => monitor.warn_about(OF_RESULT, &self.text),
            None => monitor.warn(&self.text),
        }
    }
}

/// The warning about a block comment that only the end of the file closes.
pub fn unclosed_comment(migration: &Migration) -> Option<Warning> {
    let line = migration.script()?.unclosed_comment?;
    let message = "this comment is never closed, so nothing after it runs".to_owned();
    Some(Concern::UnclosedComment.warning(
        line,
        message,
        "close it with */, and check that the file is complete",
    ))
}

/// The names in the file's comments of the form `-- dotfill: allow NAME, NAME`.
pub fn allowed(migration: &Migration) -> Vec<&str> {
    let comments = crate::migration::script::directive::all(&migration.text);
    let lists = comments.filter_map(|(_, words)| words.strip_prefix("allow "));
    lists.flat_map(|names| names.split([',', ' ', '\t'])).collect()
}

/// A test for the warnings that no comment allows. In a group, a comment applies to its own file.
pub fn is_not_allowed(migration: &Migration) -> impl FnMut(&Warning) -> bool {
    let mut by_file = std::collections::HashMap::new();
    move |warning| {
        let (file, _) = migration.locate(warning.line);
        !by_file.entry(&file.id).or_insert_with(|| allowed(file)).contains(&warning.name.as_str())
    }
}
