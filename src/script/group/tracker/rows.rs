//! The usage of a statement that reads or writes rows.

use super::{Noting, all_columns, is_inner_table, names, reach};
use crate::analyse;
use crate::db::effects::{Effects, Writes};
use crate::db::explain::bytecode;
use crate::db::schema::Object;
use crate::group::usage::{ColumnName, Columns, Tables};
use crate::migration::script::ParsedSql;
use crate::text::clauses::{Body, Clauses, listed_columns};
use crate::text::name::SqlName;
use crate::text::select::{Select, parse_call};
use crate::text::tokens::Tokens;

/// What a statement reads and writes, with its triggers and the actions of foreign keys.
#[derive(Default)]
struct Access {
    read: Columns,
    inserted: Tables,
    deleted: Tables,
    updated: Columns,
    has_triggers: bool,
}

impl Access {
    fn tables(&self) -> Tables {
        let columns = self.read.iter().chain(&self.updated).map(|name| &name.table);
        let all = columns.chain(&self.inserted).chain(&self.deleted);
        all.filter(|table| !table.starts_with("sqlite_")).cloned().collect()
    }

    fn add_writes(&mut self, writes: &Writes) {
        for (table, writes) in writes {
            let table = table.to_ascii_lowercase();
            self.updated.extend(writes.updates.iter().map(|name| ColumnName::new(&table, name)));
            self.inserted.extend(writes.inserts.then(|| table.clone()));
            // A row with a new rowid is another row.
            let deletes = writes.deletes || writes.updates.contains("ROWID");
            self.deleted.extend(deletes.then_some(table));
        }
    }
}

impl Noting<'_> {
    pub(super) fn query(&mut self) {
        let objects = self.objects();
        let mut read = self.compile(&objects).unwrap_or_else(|| self.guess(&objects, "")).read;
        read.retain(|name| self.tracker.is_live(&name.table));
        let tables = read.iter().map(|name| name.table.clone()).collect();
        self.tracker.admit(self.usage, &tables, &Tables::new());
        if !self.is_for_one_row() {
            self.usage.scanned.extend(tables);
        }
        self.usage.queried.extend(read.iter().cloned());
        self.usage.read.extend(read);
    }

    pub(super) fn write(&mut self) {
        let target = self.sql.clauses().table.to_ascii_lowercase();
        if target.starts_with("sqlite_stat") {
            return;
        }
        if ["sqlite_schema", "sqlite_master"].contains(&target.as_str()) {
            self.tracker.note_unknown(self.usage, self.scratch);
            return self.usage.constrained.extend(self.usage.read.iter().cloned());
        }

        let objects = self.objects();
        let mut access = self.compile(&objects).unwrap_or_else(|| self.guess(&objects, &target));
        if self.sql.tokens().is(0, "create") {
            if objects.iter().any(|object| object.name.as_str() == target) {
                return;
            }
            self.create_table(&target);
            access.inserted.insert(target.clone());
        }
        let mut tables = access.tables();
        if target == "sqlite_sequence" {
            tables = reach(&objects, names(self.sql));
        }
        let is_constant = self.usage.read.is_empty() && inserts_constants(self.sql, &access);
        let only_updates =
            self.sql.tokens().is(0, "update") && !access.has_triggers && access.deleted.is_empty();
        let updated = access.updated.iter().map(|name| name.table.clone());
        let altered = match () {
            () if inserts_constants(self.sql, &access) => Tables::new(),
            () if !only_updates || target == "sqlite_sequence" => tables.clone(),
            () if self.is_for_one_row() => {
                self.usage.updated_by_key.extend(updated);
                Tables::new()
            }
            () => updated.collect(),
        };
        if !self.tracker.admit(self.usage, &tables, &altered) || target == "sqlite_sequence" {
            return;
        }

        if is_constant {
            self.usage.written.insert(ColumnName::rows_of(&target));
        } else if access.has_triggers || !self.copy(&target) {
            self.usage.leaves_gap = true;
            self.usage.combines_rows |=
                access.has_triggers || self.sql.has_any("select from") || tables.len() > 1;
            self.usage.read.extend(tables.iter().map(|table| ColumnName::rows_of(table)));
            self.add_access(access);
        }
    }

    /// Whether the statement's program is known to have no loop over rows, and to count none.
    fn is_for_one_row(&self) -> bool {
        let ranges = ["Next", "Prev", "VNext", "Rewind", "Last", "Count"];
        bytecode(self.scratch, self.sql.as_str())
            .is_ok_and(|program| program.iter().all(|one| !ranges.contains(&one.opcode.as_str())))
    }

    fn add_access(&mut self, access: Access) {
        let usage = &mut *self.usage;
        let deleted = all_columns(self.scratch, &access.deleted);
        let replaced = access.updated.difference(&self.tracker.added);
        usage.overwritten.extend(replaced.chain(&deleted).cloned());
        usage.maintained.extend(access.deleted.iter().map(|table| ColumnName::rows_of(table)));
        usage.written.extend(all_columns(self.scratch, &access.inserted));
        usage.written.extend(deleted.into_iter().filter(ColumnName::is_rows));
        usage.written.extend(access.updated);
        usage.read.extend(access.read);
    }

    /// `None` if only another connection can compile the statement.
    fn compile(&mut self, objects: &[Object]) -> Option<Access> {
        let effects = Effects::of(self.scratch, self.sql).ok()?;
        let mut access = Access { has_triggers: !effects.triggers.is_empty(), ..Access::default() };
        for (table, columns) in analyse::reads(self.scratch, self.sql).ok()? {
            access.read.extend(columns.iter().map(|column| ColumnName::new(&table, column)));
            access.read.insert(ColumnName::rows_of(&table));
        }
        access.read.retain(|name| objects.iter().any(|object| object.name.as_str() == name.table));
        access.add_writes(&effects.direct);
        effects.triggers.values().for_each(|writes| access.add_writes(writes));

        // The authorizer reports nothing when SQLite transfers whole records.
        let mut words = if self.sql.has_phrase("* from") { names(self.sql) } else { Tables::new() };
        words.retain(|word| !access.inserted.contains(word));
        let tables = access.tables();
        for object in objects {
            let is_fired = effects.triggers.keys().any(|name| name == object.name);
            let is_used =
                |table: &String| *table == object.name.as_str() || is_inner_table(table, object);
            let is_virtual = object.kind == "table" && object.root_page == 0;
            if is_fired || is_virtual && tables.iter().any(is_used) {
                words.extend(names(&ParsedSql::new(object.definition())));
            }
            if access.inserted.contains(object.name.as_str()) && self.may_replace(object) {
                access.deleted.insert(object.name.to_string());
            }
        }
        words.retain(|word| {
            objects.iter().any(|one| one.name.as_str() == *word && one.table.as_str() == *word)
        });
        access.read.extend(all_columns(self.scratch, &words));
        Some(access)
    }

    /// Whether an insert may remove other rows of `table`. That includes the commands of a search
    /// index, which go into the column with its own name.
    fn may_replace(&self, table: &Object) -> bool {
        let tokens = self.sql.tokens();
        let is_name = |at: usize| tokens.name(at) == table.name;
        let is_command =
            tokens.all().any(|at| is_name(at) && tokens.is(at + 1, "(") && is_name(at + 2));
        is_command && table.root_page == 0
            || self.sql.clauses().replaces()
            || ParsedSql::new(table.definition()).has_phrase("conflict replace")
    }

    /// The most that a statement can do which does not compile here.
    fn guess(&self, objects: &[Object], target: &str) -> Access {
        let read = all_columns(self.scratch, &reach(objects, names(self.sql)));
        let written = reach(objects, Tables::from([target.to_owned()]));
        let has_triggers = written.len() > 1;
        if has_triggers || !self.sql.tokens().is(0, "update") {
            return Access { read, deleted: written, has_triggers, ..Access::default() };
        }
        let assigned = self.sql.assignments().into_iter().flat_map(|set| set.columns);
        let assigned: Columns = assigned.map(|column| ColumnName::new(target, &column)).collect();
        Access { updated: &assigned & &read, read, ..Access::default() }
    }

    /// Notes `INSERT INTO new SELECT .. FROM old`, as a rebuild has it. Returns false for another
    /// statement, and for one that computes a value from a column.
    fn copy(&mut self, target: &str) -> bool {
        let Clauses { with, conflict: None, body, .. } = self.sql.clauses() else { return false };
        let Body::Insert { columns: listed, select, upsert, create: None } = body else {
            return false;
        };
        let Some(select) = Select::parse(select) else { return false };
        let Some(source) = select.filtered_source().map(|source| &source.name) else {
            return false;
        };
        let is_whole_table = with.is_empty()
            && upsert.is_empty()
            && select.conditions.is_empty()
            && !self.sql.has_subquery();
        if !is_whole_table || !self.usage.rebuilds.created.contains(target) {
            return false;
        }

        let (columns, targets) =
            (all_columns(self.scratch, [&source.to_string()]), listed_columns(listed));
        let mut copied = Columns::from([ColumnName::rows_of(source)]);
        let mut is_plain = true;
        for (at, output) in select.outputs().iter().enumerate() {
            let value = ParsedSql::new(&output.expression);
            let tokens = value.tokens();
            let words =
                tokens.all().filter(|at| !tokens.is_literal(*at) && !tokens.is(at + 1, "."));
            let words: Columns =
                words.map(|at| ColumnName::new(source, &tokens.name(at))).collect();
            let is_star = output.star().is_some();
            let used = if is_star { columns.clone() } else { &words & &columns };
            let is_target = |name: SqlName| targets.get(at).is_none_or(|it| it == name);
            if is_star && targets.is_empty()
                || used.len() == 1 && kept_column(&output.expression).is_some_and(is_target)
            {
                copied.extend(used);
            } else {
                is_plain &= used.is_empty();
            }
        }

        if !self.usage.rebuilds.freed.contains(target) {
            self.usage.rebuilds.holders.insert(target.to_owned());
            // Rails copies every column aside, and leaves one out on the way back.
            for name in &copied {
                self.tracker.origins.insert(ColumnName::new(target, &name.column), name.clone());
            }
        }
        self.usage.rebuilds.copied.extend(copied);
        is_plain
    }
}

/// The column that `expression` is, at most with a default or a cast.
fn kept_column(expression: &str) -> Option<SqlName> {
    let value = match parse_call(expression) {
        Some((name, arguments)) if ["coalesce", "ifnull", "cast"].contains(&name.as_str()) => {
            arguments
        }
        _ => expression,
    };
    let tokens = Tokens::new(value).ok()?;
    tokens.column_name(&(0..tokens.find(tokens.all(), ", as").unwrap_or(tokens.all().end)))
}

/// Whether a statement only adds rows that no write of the application can change.
fn inserts_constants(sql: &ParsedSql, access: &Access) -> bool {
    sql.inserts_values()
        && !sql.has_subquery()
        && !access.has_triggers
        && access.updated.is_empty()
        && access.deleted.is_empty()
}
