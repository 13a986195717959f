//! What one migration does to the application's tables, and what follows for two of them.
//!
//! Two migrations are independent only if they use no common table. The columns only matter for
//! dependent migrations that cannot take effect together: they tell what a write between them risks.
//!
//! A file that only rebuilds tables, drops columns, adds constraints or inserts constants also runs
//! apart from later files that only write rows, because a write between them is as good as one
//! before both. So does a file that the earlier ones cannot affect, such as a fill of another
//! column: it uses no column that they write, writes none that they read, and neither deletes rows,
//! drops anything, renames a table nor creates a trigger. Frameworks join such migrations too.
//!
//! A file that only fills new columns also runs apart once each common table has lost a column, as
//! in `fill cents, drop euros` and then `fill label from cents`. It can then be rolled back, which
//! a group with a drop cannot. It still joins if it reads a column that was converted under its own
//! name. Inserts that name the dropped column fail by then; any other row that is inserted between
//! the files gets only the later one.

use std::collections::BTreeSet;

/// In lower case. An empty `column` stands for the rows of the table, as `count(*)` reads them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ColumnName {
    pub table: String,
    pub column: String,
}

impl ColumnName {
    pub fn new(table: &str, column: &str) -> Self {
        Self { table: table.to_ascii_lowercase(), column: column.to_ascii_lowercase() }
    }

    pub fn rows_of(table: &str) -> Self {
        Self::new(table, "")
    }

    pub(crate) fn is_rows(&self) -> bool {
        self.column.is_empty()
    }
}

impl std::fmt::Display for ColumnName {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let dot = if self.is_rows() { "" } else { "." };
        write!(out, "{}{dot}{}", self.table, self.column)
    }
}

pub type Columns = BTreeSet<ColumnName>;

/// Names of tables and views, in lower case.
pub type Tables = BTreeSet<String>;

/// What can happen to a write of the application between two migrations, from least to most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Risk {
    None,
    /// Every value survives, but the later migration may compute from an unconverted row.
    Stale,
    /// The later migration overwrites, deletes or constrains it, or a trigger misses it.
    Overwritten,
    /// The later migration drops its table or column.
    Dropped,
}

/// Filled by [`super::Tracker`], which leaves out the harmless statements.
#[derive(Clone, Debug, Default)]
pub struct Usage {
    pub tables: Tables,
    /// Those among them that it uses in any other way than these: it looks rows up, inserts given
    /// values, or updates one row by a unique key.
    pub(super) altered: Tables,
    /// Those in which it updates a row by a unique key.
    pub(super) updated_by_key: Tables,
    /// Those that its code has queried for more than one row.
    pub(super) scanned: Tables,
    /// What its result may be computed from.
    pub read: Columns,
    pub written: Columns,
    /// What its code has queried.
    pub(super) queried: Columns,
    /// What its new triggers write, and the rows of the tables from which it deletes.
    pub(super) maintained: Columns,
    /// What it renames, or gives a constraint or another definition.
    pub(super) constrained: Columns,
    /// The values of the old version that it replaces or deletes, and the rows that get a trigger.
    pub(super) overwritten: Columns,
    pub(super) dropped: Columns,
    /// The tables that lose a constraint, a trigger or a view.
    pub(super) relaxed: Tables,
    pub(super) changes_schema: bool,
    /// Whether a statement of it computes a row from other rows.
    pub(super) combines_rows: bool,
    /// Whether a later write would need one of its statements to run again, or misses a name or a
    /// rule that it has removed.
    pub(super) leaves_gap: bool,
    pub(super) rebuilds: Rebuilds,
}

/// Tells the rebuild of a table from the same statements with another purpose.
#[derive(Clone, Debug, Default)]
pub(super) struct Rebuilds {
    /// The tables that this migration has created, or renamed to a new name.
    pub created: Tables,
    /// Those among them that have the application's rows.
    pub holders: Tables,
    /// What it has copied unchanged, from tables that it has not dropped yet.
    pub copied: Columns,
    /// The names of the application that it has removed.
    pub freed: Tables,
    /// Those among them that it has not given to another table yet.
    pub missing: Tables,
}

impl Usage {
    /// Whether a write after it is as good as a write before it. That holds if it only rebuilds
    /// tables, drops columns, adds constraints and inserts constants.
    pub fn is_settled(&self) -> bool {
        let Rebuilds { holders, copied, missing, .. } = &self.rebuilds;
        !self.leaves_gap && holders.is_empty() && copied.is_empty() && missing.is_empty()
    }

    /// The tables that the application should not write until the later migrations that use them
    /// have taken effect too.
    pub(crate) fn unsettled_tables(&self) -> impl Iterator<Item = &String> {
        self.tables.iter().filter(|table| !self.is_settled() && !self.only_rebuilds(table))
    }

    fn only_rebuilds(&self, table: &str) -> bool {
        let Rebuilds { freed, missing, copied, .. } = &self.rebuilds;
        let mut used = [&self.read, &self.written, &self.overwritten, copied].into_iter().flatten();
        freed.contains(table)
            && !missing.contains(table)
            && !self.relaxed.contains(table)
            && used.all(|name| name.table != table)
    }

    pub fn depends_on(&self, earlier: &Self) -> bool {
        !self.tables.is_disjoint(&earlier.tables) && (self.changes_schema || !earlier.is_settled())
    }

    /// Whether it is known to use nothing that `earlier` changes in their common tables, and to change
    /// nothing that that one uses. A write between them is then, for each cell, before or after both.
    pub(crate) fn is_unaffected_by(&self, earlier: &Self) -> bool {
        let has_rows = |columns: &Columns| columns.iter().any(ColumnName::is_rows);
        let restructures = |one: &Self| has_rows(&one.constrained) || !one.relaxed.is_empty();
        let removes = !self.dropped.is_empty() || !self.maintained.is_empty();
        if removes || restructures(self) || self.risk_after(earlier) > Risk::Stale {
            return false;
        }

        let computes = !earlier.read.is_empty() || !earlier.rebuilds.copied.is_empty();
        // Other names, triggers or rules may change what its statements mean.
        let needs_same_rows = self.combines_rows || self.changes_schema;
        let reuses_name = earlier.rebuilds.freed != earlier.rebuilds.missing;
        if restructures(earlier) && (computes || needs_same_rows || reuses_name) {
            return false;
        }
        let mut results = &earlier.written | &earlier.maintained;
        if computes {
            results.extend(earlier.constrained.iter().cloned());
        }
        let is_result =
            |name: &ColumnName| results.contains(name) && (!name.is_rows() || needs_same_rows);
        let is_source = |name: &ColumnName| !name.is_rows() && earlier.read.contains(name);
        let deletes = has_rows(&earlier.maintained);
        !(self.read.iter().chain(&self.written).any(is_result)
            || self.written.iter().any(is_source)
            || deletes && self.changes_schema)
    }

    /// Whether it only fills new columns, and each table that it shares with the first of the files
    /// `before` it has lost a column in them. Inserts of the old version fail from then on, so it
    /// meets no unconverted value unless it reads a column that was converted under its own name.
    pub(super) fn only_fills_after_drop(&self, before: &[Self]) -> bool {
        let earlier = &before[0];
        let dropped = || before.iter().flat_map(|one| &one.dropped);
        let is_mixed = |name: &ColumnName| {
            earlier.overwritten.contains(name) && earlier.read.contains(name)
                || earlier.maintained.contains(name)
                || dropped().any(|one| one == name)
        };
        self.overwritten.is_empty()
            && self.dropped.is_empty()
            && self.relaxed.is_empty()
            && !self.written.iter().chain(&self.constrained).any(ColumnName::is_rows)
            && self.written.is_disjoint(&earlier.written)
            && self.written.is_disjoint(&earlier.read)
            && self.risk_after(earlier) <= Risk::Stale
            && self
                .tables
                .intersection(&earlier.tables)
                .all(|table| dropped().any(|name| name.table == *table))
            && !self.read.iter().filter(|name| !name.is_rows() || self.combines_rows).any(is_mixed)
    }

    /// Whether it may remove the values of a column. Code that saves an object writes back what it has
    /// queried.
    pub(crate) fn removes(&self, name: &ColumnName) -> bool {
        let is_saved = self.queried.contains(name)
            && !self.overwritten.contains(&ColumnName::rows_of(&name.table));
        self.dropped.contains(name) || self.overwritten.contains(name) && !is_saved
    }

    pub fn values_read(&self, table: &str) -> Columns {
        let read = self.read.iter().chain(&self.rebuilds.copied);
        read.filter(|name| name.table == table && !name.is_rows()).cloned().collect()
    }

    /// What it leaves in another form than the old version writes in `table`. The rows stand for
    /// all columns. Updates by a key count only if they may be those of a loop over rows.
    pub(super) fn converted(&self, table: &str) -> Columns {
        let loops = self.updated_by_key.contains(table) && !self.scanned.is_empty();
        if !loops && !self.altered.contains(table) {
            return Columns::new();
        }
        let all = self.written.iter().chain(&self.maintained).chain(&self.constrained);
        let mut columns: Columns = all.filter(|name| name.table == table).cloned().collect();
        if columns.is_empty() || self.relaxed.contains(table) {
            columns.insert(ColumnName::rows_of(table));
        }
        columns
    }

    /// The other tables that it has written, if it has read many rows of `table`.
    pub(super) fn filled_from(&self, table: &str) -> Tables {
        let others = self.written.iter().map(|name| &name.table).filter(|other| *other != table);
        others.filter(|_| self.scanned.contains(table)).cloned().collect()
    }

    pub fn has_created(&self, table: &str) -> bool {
        self.rebuilds.created.contains(&table.to_ascii_lowercase())
    }

    /// Notes that the migration continues with writes that dotfill does not see.
    pub fn assume_writes(&mut self) {
        self.leaves_gap = true;
        self.altered.clone_from(&self.tables);
    }

    pub fn risk_after(&self, earlier: &Self) -> Risk {
        let is_used = |name: &ColumnName| {
            earlier.read.contains(name)
                || earlier.rebuilds.copied.contains(name)
                || !name.is_rows() && earlier.written.contains(name)
        };
        let is_put_back = |name: &ColumnName| {
            earlier.relaxed.contains(&name.table) || earlier.rebuilds.missing.contains(&name.table)
        };
        if !self.depends_on(earlier) {
            Risk::None
        } else if self.dropped.iter().any(is_used) {
            Risk::Dropped
        } else if self.overwritten.iter().chain(&self.constrained).any(is_used)
            || self.constrained.iter().any(is_put_back)
            || !self.written.is_disjoint(&earlier.maintained)
        {
            Risk::Overwritten
        } else {
            Risk::Stale
        }
    }

    /// Removes a table that has only served a rebuild. Other migrations may use the same name.
    pub(super) fn forget_table(&mut self, table: &str) {
        self.tables.remove(table);
        self.rebuilds.holders.remove(table);
    }
}

/// The worst risk between any two of `usages`, which are in their order.
pub fn worst_risk<'u>(usages: impl IntoIterator<Item = &'u Usage>) -> Risk {
    let usages = Vec::from_iter(usages);
    let risks = usages
        .iter()
        .enumerate()
        .flat_map(|(at, later)| usages[..at].iter().map(move |earlier| later.risk_after(earlier)));
    risks.max().unwrap_or(Risk::None)
}
