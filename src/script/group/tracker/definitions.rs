//! The usage of a statement that changes the schema.

use super::{Noting, all_columns, names, reach};
use crate::analyse::references::children_with_actions;
use crate::db::Table;
use crate::db::schema::Object;
use crate::group::usage::{ColumnName, Columns, Tables};
use crate::migration::script::{Ddl, ParsedSql};
use crate::text::trigger::CreateTrigger;

impl Noting<'_> {
    pub(super) fn define(&mut self, ddl: &Ddl) {
        let lower = |name: &str| name.to_ascii_lowercase();
        match ddl {
            Ddl::Create { kind, name } => self.create(kind, &lower(name)),
            Ddl::Drop { kind, name } => self.drop_object(kind, &lower(name)),
            Ddl::RenameTable { from, to } => self.rename_table(&lower(from), &lower(to)),
            Ddl::AddColumn { table, column } => self.add_column(&ColumnName::new(table, column)),
            Ddl::DropColumn { table, column } => {
                let name = ColumnName::new(table, column);
                if self.free_column(&name) {
                    self.drop_values(Columns::from([name]));
                }
            }
            Ddl::RenameColumn { table, from, to } => {
                let from = ColumnName::new(table, from);
                if self.free_column(&from) {
                    self.usage.leaves_gap = true;
                    self.usage.constrained.extend([from.clone(), ColumnName::new(table, to)]);
                    self.tracker.origins.insert(ColumnName::new(table, to), from);
                }
            }
            Ddl::Alter { table } => {
                if self.constrain(&lower(table)) && self.sql.has_any("drop") {
                    self.remove_rule(&Tables::from([lower(table)]));
                }
            }
        }
    }

    /// As [`Self::admit`], for a definition. No rows pass through the migration's code here.
    fn changes(&mut self, tables: &Tables) -> bool {
        let is_used = tables.iter().any(|table| self.tracker.is_live(table)) && self.admit(tables);
        self.usage.changes_schema |= is_used;
        is_used
    }

    fn changes_table(&mut self, table: &str) -> bool {
        self.changes(&Tables::from([table.to_owned()]))
    }

    fn create(&mut self, kind: &str, name: &str) {
        let is_void = |objects: Vec<Object>| objects.iter().any(|object| object.name == name);
        if self.sql.has_phrase("if not exists") && is_void(self.objects()) {
            return;
        }

        let is_virtual = self.sql.creates_virtual_table();
        match kind {
            "index" if self.sql.creates_unique_index() => {
                self.constrain(&self.sql.owning_table().unwrap_or_default().to_ascii_lowercase());
            }
            "index" => {}
            "trigger" => self.create_trigger(),
            "table" if !is_virtual => self.create_table(name),
            "view" if !self.tracker.live.contains(name) => {}
            _ => {
                let mut tables = reach(&self.objects(), names(self.sql));
                tables.insert(name.to_owned());
                self.tracker.live.insert(name.to_owned());
                self.changes(&tables);
                self.usage.constrained.insert(ColumnName::rows_of(name));
                self.usage.leaves_gap |= is_virtual;
            }
        }
    }

    pub(super) fn create_table(&mut self, name: &str) {
        self.usage.rebuilds.created.insert(name.to_owned());
        self.usage.rebuilds.missing.remove(name);
        if self.tracker.live.contains(name) && self.changes_table(name) {
            self.usage.constrained.insert(ColumnName::rows_of(name));
        }
    }

    fn create_trigger(&mut self) {
        let objects = self.objects();
        let tables = reach(&objects, names(self.sql));
        if !self.changes(&tables) {
            return;
        }
        self.usage.leaves_gap = true;
        let rows = || tables.iter().map(|table| ColumnName::rows_of(table));
        self.usage.overwritten.extend(rows());
        self.usage.constrained.extend(rows());

        let body = CreateTrigger::parse(self.sql).map(|trigger| trigger.statements);
        let body = body.unwrap_or_else(|| vec![self.sql.clone()]);
        let words: Tables = body.iter().flat_map(names).collect();
        let changes_rows = body.iter().any(|sql| sql.has_any("insert delete replace"));
        let is_written = |name: &ColumnName| changes_rows || words.contains(&name.column);
        let columns = all_columns(self.scratch, words.intersection(&tables));
        self.usage.maintained.extend(columns.into_iter().filter(is_written));
    }

    /// Notes a constraint on the columns of `table` that the statement names.
    fn constrain(&mut self, table: &str) -> bool {
        let mut named = names(self.sql);
        // A constraint on a generated column also constrains the columns that it reads.
        if let Ok(stored) = Table::read_to_index(self.scratch, table) {
            let columns = named.iter().filter_map(|name| stored.column(name));
            let columns: Vec<_> = columns.map(|column| column.name.to_string()).collect();
            named.extend(stored.with_bases(&columns));
        }
        let is_used = self.changes_table(table);
        if is_used {
            self.usage.constrained.extend(named.iter().map(|name| ColumnName::new(table, name)));
        }
        is_used
    }

    fn add_column(&mut self, name: &ColumnName) {
        // The old version writes a column that takes the name of one of its own.
        let is_reused = self.tracker.freed.contains(name);
        if is_reused || self.sql.checks_rows() {
            self.constrain(&name.table);
        }
        if !is_reused {
            self.tracker.added.insert(name.clone());
        }
    }

    fn free_column(&mut self, name: &ColumnName) -> bool {
        let is_used = self.changes_table(&name.table);
        if is_used {
            self.tracker.freed.insert(name.clone());
            self.usage.written.insert(name.clone());
        }
        is_used
    }

    fn drop_values(&mut self, mut columns: Columns) {
        while let Some(name) = columns.pop_first() {
            let origin = self.tracker.origins.get(&name).cloned();
            if self.usage.dropped.insert(name) {
                columns.extend(origin);
            }
        }
    }

    fn drop_object(&mut self, kind: &str, name: &str) {
        let objects = self.objects();
        let Some(object) = objects.iter().find(|one| one.kind == kind && one.name == name) else {
            return;
        };
        let definition = ParsedSql::new(object.definition());
        match kind {
            "table" => self.drop_table(name, &objects),
            "index" if definition.creates_unique_index() => {
                self.remove_rule(&Tables::from([object.table.to_string()]));
            }
            "index" => {}
            _ => self.remove_rule(&reach(&objects, names(&definition))),
        }
    }

    /// Notes the drop of a constraint, a trigger or a view, which a later migration may replace.
    fn remove_rule(&mut self, tables: &Tables) {
        if self.changes(tables) {
            self.usage.leaves_gap = true;
            self.usage.relaxed.extend(tables.iter().cloned());
        }
    }

    fn drop_table(&mut self, name: &str, objects: &[Object]) {
        if !self.changes_table(name) {
            return;
        }
        let columns = all_columns(self.scratch, [&name.to_owned()]);
        let copied = &mut self.usage.rebuilds.copied;
        let lost = &columns - copied;
        copied.retain(|column| column.table != name);

        let has_trigger = objects.iter().any(|one| one.kind == "trigger" && one.table == name);
        if has_trigger || lost.contains(&ColumnName::rows_of(name)) {
            self.remove_rule(&Tables::from([name.to_owned()]));
            let children = children_with_actions(self.scratch, name).unwrap_or_default();
            self.admit(&children.iter().map(|child| child.to_ascii_lowercase()).collect());
        }
        self.drop_values(lost);
        self.free_table(name);
    }

    fn rename_table(&mut self, from: &str, to: &str) {
        let was_used = self.tracker.live.contains(to);
        if !self.changes(&Tables::from([from.to_owned(), to.to_owned()])) {
            return;
        }
        for name in all_columns(self.scratch, [&from.to_owned()]) {
            self.tracker.origins.insert(ColumnName::new(to, &name.column), name);
        }

        self.usage.constrained.insert(ColumnName::rows_of(to));
        let rebuilds = &mut self.usage.rebuilds;
        let completes_rebuild = rebuilds.missing.remove(to) && rebuilds.created.contains(from);
        if !was_used {
            rebuilds.created.insert(to.to_owned());
            rebuilds.holders.insert(to.to_owned());
        }
        if was_used && !completes_rebuild {
            self.remove_rule(&Tables::from([to.to_owned()]));
        }
        self.free_table(from);
    }

    /// Notes that no table has this name any longer.
    fn free_table(&mut self, name: &str) {
        self.usage.constrained.insert(ColumnName::rows_of(name));
        if self.usage.rebuilds.created.remove(name) && !self.usage.rebuilds.freed.contains(name) {
            self.usage.forget_table(name);
            self.tracker.live.remove(name);
        } else {
            self.usage.rebuilds.freed.insert(name.to_owned());
            self.usage.rebuilds.missing.insert(name.to_owned());
        }
    }
}
