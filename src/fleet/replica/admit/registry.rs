//! What this replica knows of the operations that may reach it: the sets that migrations change,
//! how far each migration is, and plain kinds that no migration changes.

use std::path::Path;

use rusqlite::Connection;

use super::Operation;
use crate::db::{Affinity, DbError, Table};
use crate::job::panics::caught_or;
use crate::job::state::{MigrationRow, ModeRow, Phase};
use crate::migration::{Migration, OldWrites, OrSetChange, SetFormat, SetSource};

/// The version of a set's operations before its migration.
pub(super) const OLD_VERSION: u32 = 1;
/// The version of a set's operations after its migration.
pub(super) const NEW_VERSION: u32 = 2;

/// Which elements a set may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Elements {
    /// Those that a text of this format can hold: texts and numbers of JSON, trimmed texts
    /// otherwise.
    Format(SetFormat),
    /// Those that a column of this affinity stores.
    Column(Affinity),
}

/// One set that a migration changes from add-only to observed-remove.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetEntry {
    /// The migration's id; part of every dot.
    pub migration: String,
    /// The table whose rows are the objects, as the migration names it; part of every dot.
    pub table: String,
    /// The name of the set: the column or table of its old form, as the migration names it; part of
    /// every dot, and the first part of its kinds (`tags.add`).
    pub source: String,
    /// The affinities of the key columns: a key is compared as the table stores it.
    pub key: Vec<Affinity>,
    /// Which elements it may have.
    pub elements: Elements,
    /// The epoch that the migration opens.
    pub epoch: Option<String>,
    /// The oldest client that writes the new form; quoted in rejections.
    pub minimum_client: Option<String>,
    /// What becomes of operations of the old form where the new one is authoritative.
    pub old_writes: OldWrites,
    /// How far the migration is here.
    pub mode: ModeRow,
}

impl SetEntry {
    fn read(
        conn: &Connection,
        migration: &Migration,
        set: &OrSetChange,
        mode: ModeRow,
    ) -> Result<Self, DbError> {
        let elements = match &set.source {
            SetSource::Column { format, .. } => Elements::Format(*format),
            SetSource::Table { table, element, .. } => match Table::read(conn, table) {
                // Gone since compaction; its elements are then taken as they are.
                Err(DbError::Unusable { .. }) => Elements::Column(Affinity::Blob),
                table => {
                    let table = table?;
                    let type_name = table.column(element).map_or("", |column| &column.type_name);
                    Elements::Column(Affinity::of(type_name, table.strict))
                }
            },
        };
        Ok(Self {
            migration: migration.id.to_string(),
            table: set.table.clone(),
            source: set.source.name().to_owned(),
            key: Table::read(conn, &set.table)?.key.iter().map(|column| column.affinity).collect(),
            elements,
            epoch: migration.epoch.clone(),
            minimum_client: migration.minimum_client.clone(),
            old_writes: set.old_writes,
            mode,
        })
    }
}

/// A kind of operation, at one version, that no migration changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlainEntry {
    /// The table whose rows are the objects.
    pub table: String,
    /// The kind, such as `name.set`.
    pub kind: String,
    /// The version, from 1.
    pub schema_version: u32,
    /// The epoch in which it may be written; an operation may also name none.
    pub epoch: Option<String>,
    /// The fields that its effect must have.
    pub required: Vec<String>,
    /// The fields that its effect may have besides.
    pub known: Vec<String>,
}

/// What this replica knows. Names of tables are compared as `SQLite` compares them, whatever their
/// ASCII case; sets, kinds and epochs exactly.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Registry {
    #[doc(hidden, alias = "internal")]
    pub sets: Vec<SetEntry>,
    plain: Vec<PlainEntry>,
}

impl Registry {
    /// Knows nothing: every operation is buffered.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a set.
    /// It is refused if another migration changes the same set.
    pub fn with_set(mut self, set: SetEntry) -> Result<Self, DbError> {
        if let Some(other) = self.find(&set.table, &set.source) {
            return Err(DbError::unusable(
                "the registry",
                format!(
                    "set {} of table {} is described twice, by migrations {} and {}",
                    set.source, set.table, other.migration, set.migration
                ),
                "`dotfill close MIGRATION --db FILE` and `dotfill forget MIGRATION --db FILE` one of them first",
            ));
        }
        self.sets.push(set);
        Ok(self)
    }

    /// Adds a plain kind.
    /// It is refused if that version of it is there.
    pub fn with_plain(mut self, entry: PlainEntry) -> Result<Self, DbError> {
        let PlainEntry { table, kind, schema_version, .. } = &entry;
        if self.versions(table, kind).any(|known| known.schema_version == *schema_version) {
            return Err(DbError::unusable(
                "the registry",
                format!("{kind} at version {schema_version} of table {table} is described twice"),
                "describe each version of a kind once",
            ));
        }
        self.plain.push(entry);
        Ok(self)
    }

    /// The versions of a plain kind; none of a set's.
    pub(super) fn versions(&self, table: &str, kind: &str) -> impl Iterator<Item = &PlainEntry> {
        self.plain.iter().filter(move |e| e.table.eq_ignore_ascii_case(table) && e.kind == kind)
    }

    fn find(&self, table: &str, source: &str) -> Option<&SetEntry> {
        let is_it = |set: &&SetEntry| set.table.eq_ignore_ascii_case(table) && set.source == source;
        self.sets.iter().find(is_it)
    }

    /// The set of an operation, and its verb. A plain kind goes before a set's.
    pub(super) fn set<'a>(&'a self, operation: &'a Operation) -> Option<(&'a SetEntry, &'a str)> {
        let Operation { object, kind, .. } = operation;
        let (source, verb) = kind.rsplit_once('.')?;
        let set = self.find(&object.table, source)?;
        self.versions(&object.table, kind).next().is_none().then_some((set, verb))
    }

    /// The migration by whose rules an operation is decided.
    pub(super) fn migration<'a>(&'a self, operation: &'a Operation) -> Option<&'a str> {
        self.set(operation).map(|(set, _)| set.migration.as_str())
    }

    /// Whether some entry has that epoch.
    pub(super) fn knows_epoch(&self, epoch: &str) -> bool {
        let of_sets = self.sets.iter().map(|set| &set.epoch);
        let mut all = of_sets.chain(self.plain.iter().map(|entry| &entry.epoch));
        all.any(|known| known.as_deref() == Some(epoch))
    }

    /// What the migrations of a database say; nothing when it has none of sets. One that has failed
    /// or was rolled back says nothing of a set that another one describes.
    pub fn of_database(conn: &Connection) -> Result<Self, DbError> {
        caught_or(|| Self::read(conn), || DbError::Panicked { doing: "reading the migrations" })
    }

    fn read(conn: &Connection) -> Result<Self, DbError> {
        let mut registry = Self::new();
        let mut rows = MigrationRow::all(conn)?;
        let is_taken_back =
            |row: &MigrationRow| matches!(row.phase, Phase::Failed | Phase::RolledBack);
        rows.sort_by_key(|row| usize::from(is_taken_back(row)));
        for row in rows {
            let refused = |problem: String, remedy: &str| {
                let problem = format!("migration {}: {problem}", row.id);
                DbError::unusable(conn.path().unwrap_or_default(), problem, remedy)
            };
            let migration = Migration::parse(&row.text, Path::new(&row.id)).map_err(|error| {
                refused(error.to_string(), "use the dotfill release that ran it")
            })?;
            let is_over = is_taken_back(&row);
            let mode = if is_over { ModeRow::default() } else { ModeRow::read(conn, &row.id)? };
            for (_, set) in migration.sets() {
                if is_over && registry.find(&set.table, set.source.name()).is_some() {
                    continue;
                }
                registry = match SetEntry::read(conn, &migration, set, mode) {
                    Err(DbError::Unusable { problem, .. }) => {
                        let remedy = "put the table back, or `dotfill rollback MIGRATION --db FILE` and `dotfill forget MIGRATION --db FILE` the migration";
                        return Err(refused(problem, remedy));
                    }
                    entry => registry.with_set(entry?)?,
                };
            }
        }
        Ok(registry)
    }

    #[doc(hidden)]
    pub fn sets(&self) -> impl Iterator<Item = &SetEntry> {
        self.sets.iter()
    }
}
