//! Compares one table before and after a file: what breaks the running version, and what a rebuild loses.

use super::shape::{Index, Shape};
use super::versions::freed_name;
use crate::analyse::rehearse::Step;
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::{ident, list};
use crate::migration::script::{Action, Ddl};
use crate::text::clauses::{Body, RowByRow, selects};
use crate::text::name::SqlName;
use crate::text::tokens::Tokens;
use crate::warning::Concern;

/// A warning, with the statement that it is about.
pub(super) type Finding<'s> = (&'s Step, Concern, String, String);

/// Remedies for a name that the running version may use, each with its alternative by `--prepare`.
const BEFORE_DROP: [&str; 2] = [
    "first deploy a version that does not use it",
    "; or run with --prepare, and switch once the running version is stopped",
];
const BEFORE_TABLE_RENAME: [&str; 2] = ["create a view with the old name", OR_PREPARE];
const BEFORE_COLUMN_RENAME: [&str; 2] =
    ["add and fill the new column now and drop the old one later", OR_PREPARE];
const OR_PREPARE: &str = ", or use --prepare and switch while no version runs";

/// One table or view that exists before the file, and the statements that change it under any of its names.
pub(super) struct Change<'s> {
    before: &'s Shape,
    /// Its name, the names that it gets, and those of the tables that get its name.
    names: Vec<SqlName>,
    steps: Vec<&'s Step>,
    all: &'s [Step],
    /// Whether the file accepts `--prepare`.
    can_prepare: bool,
}

/// The table or view whose definition `step` creates, changes or drops.
pub(super) fn subject(step: &Step) -> Option<SqlName> {
    match step.schema_change().filter(|_| step.is_effective)? {
        Ddl::Create { kind, name } | Ddl::Drop { kind, name }
            if kind == "table" || kind == "view" =>
        {
            Some(name)
        }
        ddl => ddl.changed_table().cloned().or_else(|| step.indexed_table()),
    }
}

impl<'s> Change<'s> {
    pub fn new(before: &'s Shape, all: &'s [Step], can_prepare: bool) -> Self {
        let mut names = vec![before.name.clone()];
        for ddl in all.iter().filter_map(Step::ddl) {
            match ddl {
                Ddl::RenameTable { from, to } if from == before.name => names.push(to.clone()),
                Ddl::RenameTable { from, to } if to == before.name => names.push(from.clone()),
                _ => {}
            }
        }
        let is_about = |step: &&Step| subject(step).is_some_and(|name| names.contains(&name));
        Self { before, steps: all.iter().filter(is_about).collect(), names, all, can_prepare }
    }

    fn remedy(&self, [first, prepared]: [&str; 2]) -> String {
        if self.can_prepare { format!("{first}{prepared}") } else { first.to_owned() }
    }

    /// The first of its statements whose change of the schema `matches`.
    fn find(&self, matches: impl Fn(&Ddl) -> bool) -> Option<&'s Step> {
        self.steps.iter().copied().find(|step| step.ddl().is_some_and(&matches))
    }

    /// The statement that takes the name away from the original.
    fn replacement(&self) -> Option<&'s Step> {
        self.find(|ddl| match ddl {
            Ddl::Drop { name, .. } | Ddl::RenameTable { from: name, .. } => {
                name == self.before.name
            }
            _ => false,
        })
    }

    /// The statement to blame for what happens to `column`.
    fn author(&self, column: &str) -> &'s Step {
        let own = self.find(|ddl| match ddl {
            Ddl::AddColumn { column: name, .. }
            | Ddl::DropColumn { column: name, .. }
            | Ddl::RenameColumn { from: name, .. } => name == column,
            _ => false,
        });
        let definition = || {
            self.find(|ddl| {
                matches!(ddl, Ddl::Create { kind, .. } if kind != "index")
                    || matches!(ddl, Ddl::Alter { .. })
            })
        };
        own.or_else(definition).or_else(|| self.steps.first().copied()).unwrap_or(&self.all[0])
    }

    /// The name, in lower case, that an original column has after the file's `RENAME COLUMN`s.
    fn renamed(&self, column: &str) -> String {
        let ddls = self.steps.iter().filter_map(|step| step.ddl());
        let name = ddls.fold(column, |name, ddl| match ddl {
            Ddl::RenameColumn { from, to, .. } if from == name => to,
            _ => name,
        });
        name.to_ascii_lowercase()
    }

    fn drops(&self, kind: &str, name: &str) -> bool {
        let mut ddls = self.all.iter().filter_map(Step::ddl);
        ddls.any(|ddl| matches!(ddl, Ddl::Drop { kind: own, name: dropped } if own == kind && dropped == name))
    }

    /// The warning for a name that no longer exists. `exists` tells which names do.
    pub fn gone(&self, exists: impl Fn(&str) -> bool) -> Option<Finding<'s>> {
        let frees = |step: &&Step| freed_name(step).is_some_and(|name| name == self.before.name);
        let step = self.all.iter().rfind(frees)?;
        let name = ident(&self.before.name);
        let kind = if self.before.is_view { "view" } else { "table" };
        Some(match step.ddl() {
            Some(Ddl::RenameTable { to, .. }) if exists(to) => (
                step,
                Concern::RenamedTable,
                format!(
                    "table {name} becomes {}, so statements of the running version that name it fail",
                    ident(to)
                ),
                self.remedy(BEFORE_TABLE_RENAME),
            ),
            _ => (
                step,
                Concern::DroppedTable,
                format!(
                    "{kind} {name} is dropped, so statements of the running version that name it fail"
                ),
                self.remedy(BEFORE_DROP),
            ),
        })
    }

    /// What the table has lost or gained if it ends as `after`.
    pub fn differences(&self, after: &Shape) -> Vec<Finding<'s>> {
        let mut found = self.columns(after);
        found.extend(self.constraints(after));
        // A view may stand in for a renamed table, which keeps all that it had.
        if after.is_view == self.before.is_view {
            found.extend(self.losses(after));
        }
        found
    }

    /// Columns that are gone, or that now need a value.
    fn columns(&self, after: &Shape) -> Vec<Finding<'s>> {
        let (table, mut found) = (ident(&self.before.name), Vec::new());
        for old in self.before.columns.iter().filter(|old| after.column(&old.name).is_none()) {
            let (step, name) =
                (self.author(&old.name), format!("column {table}.{}", ident(&old.name)));
            let harm = "so statements of the running version that name it fail";
            found.push(match after.column(&self.renamed(&old.name)) {
                Some(new) => (
                    step,
                    Concern::RenamedColumn,
                    format!("{name} becomes {}, {harm}", ident(&new.name)),
                    self.remedy(BEFORE_COLUMN_RENAME),
                ),
                None => (
                    step,
                    Concern::DroppedColumn,
                    format!("{name} is dropped, {harm}"),
                    self.remedy(BEFORE_DROP),
                ),
            });
        }
        for new in after.columns.iter().filter(|new| new.is_not_null) {
            let (step, name) =
                (self.author(&new.name), format!("column {table}.{}", ident(&new.name)));
            let old = self.before.column(&new.name);
            let old = old.or_else(|| {
                self.before.columns.iter().find(|old| self.renamed(&old.name) == new.name)
            });
            if new.is_required && !old.is_some_and(|old| old.is_required) {
                found.push((
                    step,
                    Concern::NotNullWithoutDefault,
                    format!("{name} is NOT NULL without a default, so an INSERT of the running version that omits it fails"),
                    "give it a default, or add NOT NULL once every version writes it".to_owned(),
                ));
            } else if old.is_some_and(|old| !old.is_not_null) {
                found.push(new_constraint(step, &format!("NOT NULL on {name}")));
            }
        }
        found
    }

    /// Unique keys, foreign keys and checks that existing columns get.
    fn constraints(&self, after: &Shape) -> Vec<Finding<'s>> {
        let (table, mut found) = (ident(&self.before.name), Vec::new());
        let old: Vec<String> =
            self.before.columns.iter().map(|column| self.renamed(&column.name)).collect();
        let is_old = |name: &String| name.is_empty() || old.contains(name);
        for new in
            after.indexes.iter().filter(|new| new.is_unique && new.columns.iter().all(is_old))
        {
            let implies = |index: &Index| {
                index.is_unique
                    && (new.is_partial || !index.is_partial)
                    && index.columns.iter().all(|name| new.columns.contains(&self.renamed(name)))
            };
            if !self.before.indexes.iter().any(implies) {
                let creates = |ddl: &Ddl| matches!(ddl, Ddl::Create { name, .. } if new.name.as_ref() == Some(name));
                let step = self.find(creates).unwrap_or_else(|| self.author(""));
                found.push(new_constraint(
                    step,
                    &format!("the unique key ({}) of {table}", names(&new.columns)),
                ));
            }
        }
        for new in after.foreign_keys.iter().filter(|new| new.child_columns().iter().all(is_old)) {
            if !self
                .before
                .foreign_keys
                .iter()
                .any(|key| self.key_columns(key) == self.key_columns(new))
            {
                let columns = names(&self.key_columns(new));
                found.push(new_constraint(
                    self.author(""),
                    &format!("the foreign key ({columns}) of {table}"),
                ));
            }
        }
        let renamed =
            |check: &Vec<String>| check.iter().map(|word| self.renamed(word)).collect::<Vec<_>>();
        for new in after.checks.iter().filter(|new| new.iter().any(|word| old.contains(word))) {
            if !self.before.checks.iter().any(|check| renamed(check) == renamed(new)) {
                let column =
                    new.iter().find(|word| old.contains(word)).map_or_default(|name| ident(name));
                found
                    .push(new_constraint(self.author(""), &format!("a CHECK on {table}.{column}")));
            }
        }
        found
    }

    fn key_columns(&self, key: &ForeignKey) -> Vec<String> {
        key.columns.iter().map(|(name, _)| self.renamed(name)).collect()
    }

    /// The indexes, triggers and foreign keys that go with the original, although the file does not drop them.
    fn losses(&self, after: &Shape) -> Vec<Finding<'s>> {
        let Some(step) = self.replacement() else { return Vec::new() };
        let (table, mut found) = (ident(&self.before.name), Vec::new());
        let remain = |columns: &[String]| {
            columns.iter().all(|name| name.is_empty() || after.column(name).is_some())
        };
        let mut lose = |concern, what: String, remedy: &str| {
            found.push((step, concern, format!("the new {table} lacks {what}"), remedy.to_owned()));
        };
        let again = "create it again, or drop it by name if it should go";
        for old in &self.before.indexes {
            let columns: Vec<String> = old.columns.iter().map(|name| self.renamed(name)).collect();
            let is_kept = after.indexes.iter().any(|new| {
                old.name.is_some() && old.name == new.name
                    || new.columns == columns
                        && new.is_unique >= old.is_unique
                        && new.is_partial <= old.is_partial
            });
            match &old.name {
                _ if is_kept || !remain(&columns) => {}
                Some(name) if self.drops("index", name) => {}
                Some(name) => lose(Concern::LostIndex, format!("index {}", ident(name)), again),
                None => lose(
                    Concern::LostIndex,
                    format!("the unique key ({})", names(&columns)),
                    "declare it in the new table",
                ),
            }
        }
        for name in &self.before.triggers {
            if !after.triggers.contains(name) && !self.drops("trigger", name) {
                lose(Concern::LostTrigger, format!("trigger {}", ident(name)), again);
            }
        }
        for old in &self.before.foreign_keys {
            let columns = self.key_columns(old);
            if remain(&columns)
                && !after.foreign_keys.iter().any(|new| self.key_columns(new) == columns)
            {
                let what =
                    format!("the foreign key ({}) to {}", names(&columns), ident(&old.parent));
                lose(Concern::LostForeignKey, what, "declare it in the new table");
            }
        }
        found
    }

    /// The tables that referred to the original, `before`, and may not find their parents in the table that replaces it.
    /// `children` lists the keys that refer to a table after the file. Each child that follows a rename is
    /// added to `followers`, with the new name of its parent.
    pub fn children(
        &self,
        before: &[ForeignKey],
        children: impl Fn(&str) -> Vec<ForeignKey>,
        followers: &mut Vec<(String, String)>,
    ) -> Vec<Finding<'s>> {
        let Some(step) = self.replacement() else { return Vec::new() };
        let (table, mut found) = (ident(&self.before.name), Vec::new());
        let was_child = |key: &ForeignKey| before.iter().any(|old| old.child == key.child);
        for name in &self.names[1..] {
            for key in children(name).iter().filter(|key| was_child(key) && key.child != name) {
                followers.push((key.child.to_string(), name.to_string()));
                let renames = |ddl: &Ddl| matches!(ddl, Ddl::RenameTable { to, .. } if to.as_str() == name.as_str());
                found.push((
                    self.find(renames).unwrap_or(step),
                    Concern::LostChildren,
                    format!("table {} follows the rename, and refers to {} instead of the new {table}", ident(&key.child), ident(name)),
                    "create the new table under another name, drop the old one, and then rename the new one".to_owned(),
                ));
            }
        }
        for key in children(&self.before.name).iter().filter(|key| was_child(key)) {
            let old = before.iter().find(|old| old.child == key.child).unwrap_or(key);
            if !self.copies_every_key(old) {
                found.push((
                    step,
                    Concern::LostChildren,
                    format!("no statement copies the key of every row of {table}, so rows of {} may lose their parent", ident(&key.child)),
                    "copy all keys, or delete or correct those rows in this file".to_owned(),
                ));
            }
        }
        found
    }

    /// Whether the columns to which `key` refers reach the new table for each row of the original, directly or through other tables.
    fn copies_every_key(&self, key: &ForeignKey) -> bool {
        let mut complete = self.names.clone();
        for (source, target) in self.all.iter().filter_map(|step| find_whole_copy(step, key)) {
            if complete.iter().any(|name| name == source) {
                if self.names.iter().any(|name| name == target) {
                    return true;
                }
                complete.push(target.into());
            }
        }
        false
    }
}

/// The source and the target of `step`, if it inserts a row for each row of one table, and reads the columns to which `key` refers.
fn find_whole_copy<'s>(step: &'s Step, key: &ForeignKey) -> Option<(String, &'s str)> {
    let clauses = (step.statement.action == Action::Rows).then(|| step.statement.text.clauses())?;
    let Body::Insert { select, .. } = &clauses.body else { return None };
    // Only the rehearsal of a batched statement has found that none of its functions is an aggregate.
    let may_aggregate = step.batched().is_none_or(|batched| batched.driver().is_none());
    let cut =
        RowByRow::cut(&Tokens::new(select).ok()?, &clauses.with_names, &|_, _| may_aggregate)?;
    let is_whole = cut.filter.takes_every_row(&cut.joins)
        && !matches!(clauses.conflict.as_deref(), Some("IGNORE" | "REPLACE"))
        && key.columns.iter().all(|(_, parent)| selects(&cut.columns, parent));
    is_whole.then_some((cut.table, &clauses.table))
}

fn names(columns: &[String]) -> String {
    list(
        columns
            .iter()
            .map(|name| if name.is_empty() { "an expression".to_owned() } else { ident(name) }),
    )
}

fn new_constraint<'s>(step: &'s Step, what: &str) -> Finding<'s> {
    (
        step,
        Concern::NewConstraint,
        format!("{what} is new, so writes of the running version that violate it fail"),
        "deploy a version that satisfies it first".to_owned(),
    )
}
