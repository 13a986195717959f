//! Stops the writes that a trigger or a foreign key has treated differently because of the file.
//!
//! The logs have only the effects of the new definitions. What the former ones would have done
//! depends on the rows of that moment and on the settings of the application's connection.

use rusqlite::Connection;

use super::down::Down;
use super::follow::{Stop, Stops};

use super::log::{DELETE, INSERT, Log, UPDATE, is_unchanged};
use crate::analyse::rehearse::statements;
use crate::db::application::Definition;
use crate::db::foreign_keys::{Action, ForeignKey};
use crate::db::quote::{all, chain, ident, text};
use crate::db::{DbError, Sql};
use crate::migration::script::{self, Ddl, ParsedSql};
use crate::text::clauses::Body;
use crate::text::name::SqlName;
use crate::text::trigger::{CreateTrigger, Event};

/// What the trigger on the log of new table number `new` does about changed triggers.
pub(super) fn stop_for_triggers(down: &Down<'_>, new: usize, stops: &Stops<'_>) -> String {
    let Some((_, pairing)) = down.predecessor(new) else { return String::new() };
    let log = &down.new[new].log;
    let before = triggers_of(&down.kept.before, &pairing.table.name);
    let after = triggers_of(&down.kept.after, &log.table.name);
    let mut body = String::new();

    for old in &before {
        if !after.iter().any(|now| is_same_trigger(down, old, now)) {
            let why = format!(
                "the file has dropped or changed {}, which this write would have fired",
                old.title()
            );
            let fires = firing_condition(log, old, &|name| pairing.in_heir(name));
            body += &stops.add(Stop::Row, &why, &fires);
        }
    }
    for now in after.iter().filter(|now| writes_former_cells(down, new, now)) {
        if !before.iter().any(|old| is_same_trigger(down, old, now)) {
            let why = format!(
                "the file has added or changed {}, which this write has fired",
                now.title()
            );
            let fires = firing_condition(log, now, &|name| log.position(name));
            body += &stops.add(Stop::Row, &why, &fires);
        }
    }
    body + &stop_for_views(down, log, stops)
}

/// Any write to a table may come from a trigger on a former view that names the table.
fn stop_for_views(down: &Down<'_>, log: &Log, stops: &Stops<'_>) -> String {
    let is_changed = |now: &&Definition| {
        let sql = ParsedSql::new(now.sql.as_str());
        let before = triggers_of(&down.kept.before, &now.table);
        sql.has_phrase("instead of")
            && sql.mentions(&[&log.table.name])
            && down.target.iter().any(|view| view.is("view", &now.table))
            && !before.iter().any(|old| is_same_trigger(down, old, now))
    };

    down.kept.after.iter().find(is_changed).map_or_else(String::new, |trigger| {
        let why =
            format!("the file has added or changed {}, which may have written it", trigger.title());
        stops.add(Stop::Row, &why, "1")
    })
}

fn triggers_of<'d>(schema: &'d [Definition], table: &str) -> Vec<&'d Definition> {
    let is_own = |object: &&Definition| object.kind == "trigger" && object.table == table;
    schema.iter().filter(is_own).collect()
}

/// Whether two triggers differ at most in their own names, in spelling, and by the file's renames.
fn is_same_trigger(down: &Down<'_>, old: &Definition, new: &Definition) -> bool {
    let is_created = statements(&down.up).iter().any(|statement| {
        matches!(&statement.action, script::Action::Schema(Ddl::Create { kind, name }) if new.is(kind, name))
    });
    if !is_created {
        return old.name == new.name;
    }

    let is_renamed = |from: &SqlName, to: &SqlName| {
        down.kept.tables.iter().any(|table| {
            let mut renames = table.successor.iter().flat_map(|successor| {
                let columns =
                    successor.columns.iter().map(|(old, new)| (old.as_str(), new.as_str()));
                columns.chain([(table.name.as_str(), successor.table.as_str())])
            });
            renames.any(|(old, new)| old == from && new == to)
        })
    };
    let texts = [old, new].map(|trigger| ParsedSql::new(trigger.sql.as_str()));
    let (old, new) = (texts[0].tokens(), texts[1].tokens());
    old.all() == new.all()
        && old.all().skip(3).all(|at| {
            if old.is_literal(at) || new.is_literal(at) {
                return old.word(at) == new.word(at);
            }
            old.name(at) == new.name(at) || is_renamed(&old.name(at), &new.name(at))
        })
}

/// The condition that an entry of `log` may fire `trigger`. `position` finds a column in the log.
fn firing_condition(
    log: &Log,
    trigger: &Definition,
    position: &dyn Fn(&str) -> Option<usize>,
) -> String {
    let names = match CreateTrigger::parse(&trigger.sql).map(|form| form.event) {
        None => return "1".to_owned(),
        Some(Event::Insert) => return format!("NEW.op = {INSERT}"),
        Some(Event::Delete) => return format!("NEW.op = {DELETE}"),
        Some(Event::Update(names)) => names,
    };
    let columns: Option<Vec<usize>> = names.iter().map(|name| position(name)).collect();
    let Some(columns) = columns.filter(|_| !names.is_empty()) else {
        return format!("NEW.op = {UPDATE}");
    };
    // An update that has changed nothing may have set any column.
    format!(
        "NEW.op = {UPDATE} AND (NOT ({}) OR {})",
        all(columns.into_iter().map(is_unchanged)),
        all((0..log.columns.len()).map(is_unchanged))
    )
}

/// Whether a trigger on new table number `own` writes anything that exists after the rollback.
/// One that sets a former column of its table from a new one only gives a write its old form.
fn writes_former_cells(down: &Down<'_>, own: usize, trigger: &Definition) -> bool {
    let Some(form) = CreateTrigger::parse(&trigger.sql) else { return true };
    let writes = form.writes().any(|statement| {
        let clauses = statement.clauses();
        let Some(new) = down.logged(&clauses.table) else {
            return down.target.iter().any(|object| object.name == clauses.table);
        };
        let Body::Update { sets, .. } = &clauses.body else {
            return down.predecessor(new).is_some();
        };

        let log = &down.new[new].log;
        let is_added = |name: &String| {
            log.position(name).is_some_and(|at| down.meaning(new, at).former.is_none())
        };
        let added: Vec<&str> =
            log.columns.iter().filter(|name| is_added(name)).map(String::as_str).collect();
        !sets.iter().all(|set| {
            set.columns.iter().all(is_added)
                || new == own && ParsedSql::new(set.value.as_str()).mentions(&added)
        })
    });
    writes || form.statements.iter().chain(&form.when).any(|sql| sql.has_phrase("raise ( ignore"))
}

/// An action of a foreign key that the former schema lacks, on rows or columns that it has.
pub(super) struct NewAction {
    key: ForeignKey,
    /// The operation on the parent that causes it, and the one that it makes on the child.
    cause: u8,
    effect: u8,
}

impl NewAction {
    /// `live` has the schema after the file.
    pub fn all(live: &Connection, down: &Down<'_>) -> Result<Vec<Self>, DbError> {
        let (former_keys, mut found) = (ForeignKey::all(&down.former_schema)?, Vec::new());
        for key in ForeignKey::all(live)? {
            let Some(child) = down.logged(&key.child) else { continue };
            if down.predecessor(child).is_none() {
                continue;
            }
            let former = former_keys.iter().find(|former| down.continues_key(former, &key));
            let log = &down.new[child].log;
            let mut columns = key.columns.iter().filter_map(|(name, _)| log.position(name));
            let has_former_column = columns.any(|at| down.meaning(child, at).former.is_some());

            for (cause, action) in [(DELETE, key.on_delete), (UPDATE, key.on_update)] {
                let deletes = cause == DELETE && action == Action::Cascade;
                let before = former.map(|former| action_name(&down.former_schema, former, cause));
                if action != Action::Check
                    && (deletes || has_former_column)
                    && before.transpose()? != Some(action_name(live, &key, cause)?)
                {
                    let effect = if deletes { DELETE } else { UPDATE };
                    found.push(Self { key: key.clone(), cause, effect });
                }
            }
        }
        Ok(found)
    }

    /// What the trigger on the log of new table number `new` does for it.
    ///
    /// The logs are applied one after another. So each side marks the values that it has given up,
    /// and the side that finds the other's mark notes the stop.
    pub fn on_entry(&self, down: &Down<'_>, new: usize, stops: &Stops<'_>) -> String {
        let (ForeignKey { child, parent, columns, .. }, log) = (&self.key, &down.new[new].log);
        let why = format!(
            "the file has changed the action of the foreign key from {} to {}, which may have fired",
            ident(child),
            ident(parent)
        );
        let mut body = String::new();

        for (side, table, op) in [(0, child, self.effect), (1, parent, self.cause)] {
            let mut matches = Vec::new();
            for (from, to) in columns.iter().filter(|_| table == log.table.name) {
                let Some(at) = log.position([from, to][side]) else { continue };
                let is_given_up =
                    format!("NEW.op = {op} AND NEW.o{at} NOT NULL AND NEW.o{at} IS NOT NEW.n{at}");
                let mark = |side: usize| {
                    let name = text(&format!("{side} {} {child}.{from} ", self.cause));
                    format!("{name} || lower(NEW.o{at})")
                };
                body += &stops.mark(&mark(side), &is_given_up);

                let is_caused = if down.logged(parent).is_some() {
                    stops.has_mark(&mark(1 - side))
                } else {
                    "1".to_owned()
                };
                matches.push(format!("{is_given_up} AND {is_caused}"));
            }
            if !matches.is_empty() {
                body += &stops.add(Stop::Row, &why, &format!("({})", chain(matches, " OR ")));
            }
        }
        body
    }
}

/// The action of `key` for this operation on its parent, as `SQLite` names it.
fn action_name(conn: &Connection, key: &ForeignKey, cause: u8) -> Result<String, DbError> {
    let sql = "SELECT iif(?4, on_delete, on_update) FROM pragma_foreign_key_list(?1) \
               WHERE \"table\" = ?2 AND \"from\" = ?3";
    let values = (&key.child, &key.parent, &key.columns[0].0, cause == DELETE);
    conn.value("list foreign keys", sql, values)
}

impl Down<'_> {
    /// Whether the foreign key `present` joins the tables and columns that continue those of `former`.
    pub fn continues_key(&self, former: &ForeignKey, present: &ForeignKey) -> bool {
        let continues = |table: &SqlName, was: &SqlName, (heir, now): (&SqlName, &SqlName)| {
            let Some(pairing) = self.old.iter().find(|old| old.table.name == table) else {
                return table == heir && was == now;
            };
            let Some(log) = pairing.heir.map(|at| &self.new[at].log) else { return false };
            let sources = self.up_flow.value(heir, now).sources();
            log.table.name == heir
                && pairing.in_heir(was).map_or_else(
                    || sources.contains(&super::flow::origin(table, was)),
                    |at| log.columns[at] == now,
                )
        };

        former.columns.len() == present.columns.len()
            && former.columns.iter().zip(&present.columns).all(|(was, now)| {
                continues(&former.child, &was.0, (&present.child, &now.0))
                    && continues(&former.parent, &was.1, (&present.parent, &now.1))
            })
    }
}
