//! Triggers and tables of ours that have lost each other, or the migration that they belong to; and
//! the triggers that stay when a closed epoch has ended.

use std::collections::BTreeMap;

use super::{Doctor, Finding, shell};
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{DbError, has_table};
use crate::derived::kind::column::rule::stored_triggers;
use crate::derived::kind::set::epoch::MERGING_TABLE;
use crate::derived::kind::set::view::strip_lives;
use crate::job::lasting::{LASTING, SetNames, set_views};
use crate::job::state::{ChangeRow, Phase};

impl Doctor<'_> {
    pub(super) fn leftovers<'c>(
        &mut self,
        changes: impl Iterator<Item = &'c ChangeRow>,
    ) -> Result<(), DbError> {
        let drop = |kind: &str, name: &str| format!("DROP {kind} {}; ", ident(name));
        if !self.broken.is_empty() {
            let detail = format!(
                "{} lost a table that they need: every write that fires them FAILS; `dotfill \
                 run` with the migration file repairs that. To abandon the migration instead, \
                 drop them",
                self.broken.join(", ")
            );
            let sql: String = self.broken.iter().map(|name| drop("TRIGGER", name)).collect();
            let next = shell::sqlite(self.db, &sql);
            self.findings.push(Finding::wrong("triggers of dotfill", detail, next));
        }
        let mut followed = Vec::new();
        let mut staying = Vec::new();
        for change in changes {
            match change.phase {
                Phase::RolledBack => {}
                Phase::Closed => staying.extend(stored_triggers(&self.conn, change.n)?),
                _ => followed.push(change.n),
            }
        }
        let mut ours = Vec::new();
        for kind in ["trigger", "table"] {
            let mut names = Objects::of(&self.conn).kinds(&[kind]).prefixed("_dotfill_").names()?;
            names.retain(|name| !staying.contains(name));
            names.sort();
            ours.extend(names.into_iter().map(|name| (kind.to_ascii_uppercase(), name)));
        }
        // For each change that nobody follows: triggers, then the tables that they write.
        let mut left: BTreeMap<i64, Vec<(String, String)>> = BTreeMap::new();
        for (kind, name) in ours.into_iter().filter(|(_, name)| !self.broken.contains(name)) {
            let prefixes: &[&str] = match kind.as_str() {
                "TRIGGER" => &["_dotfill_"],
                _ => &["_dotfill_dirty_", "_dotfill_user_", "_dotfill_frontier_"],
            };
            let rest = prefixes.iter().find_map(|prefix| name.strip_prefix(prefix));
            let number = rest.and_then(|rest| rest.split('_').next()?.parse().ok());
            if let Some(n) = number.filter(|n| !followed.contains(n)) {
                left.entry(n).or_default().push((kind, name));
            }
        }
        for (n, ours) in left {
            let harm = match ours[0].0.as_str() {
                "TRIGGER" => "they collect keys that are never read",
                _ => "they hold nothing that is needed",
            };
            let names: Vec<&str> = ours.iter().map(|(_, name)| name.as_str()).collect();
            let names = names.join(", ");
            let sql: String = ours.iter().map(|(kind, name)| drop(kind, name)).collect();
            self.findings.push(Finding::owed(
                format!("leftovers of change {n}"),
                format!("{names} belong to no migration that is followed here: {harm}"),
                shell::sqlite(self.db, &sql),
            ));
        }
        Ok(())
    }

    /// Finds the finished sets that have lost the lives of their objects. Their migrations may be forgotten.
    pub(super) fn check_finished_sets(&mut self) -> Result<(), DbError> {
        if let Some(upgrade) = crate::job::earlier::sets::upgrade_sql(&self.conn)? {
            let detail = "an earlier release created them, so a REPLACE is unsafe with the \
                          cr-sqlite of Corrosion 1.0; the next job upgrades them, and so does \
                          this command";
            let next = Some(shell::sqlite(self.db, &format!("BEGIN IMMEDIATE; {upgrade}COMMIT;")));
            self.findings.push(Finding { next, ..Finding::ok("triggers of sets", detail) });
        }
        let tables = Objects::tables(&self.conn).prefixed("crsql_set_").names()?;
        for (name, sql) in set_views(&self.conn).named_definitions()? {
            let names = SetNames::of(&name);
            let lost = names.tables().into_iter().find(|table| !tables.contains(table));
            let reads_lives = sql.contains(&names.lives()) && !sql.contains("_dotfill_");
            let Some(lost) = lost.filter(|_| reads_lives) else { continue };
            let triggers = Objects::triggers(&self.conn).prefixed(&names.trigger("")).names()?;
            let drops: Vec<String> =
                triggers.iter().map(|name| format!("DROP TRIGGER {}; ", ident(name))).collect();
            let view = ident(&name);
            let repair = format!(
                "BEGIN; {}DROP VIEW {view}; {}; COMMIT;",
                drops.concat(),
                strip_lives(&sql)
            );
            let detail = format!(
                "lost table {lost}: reads and writes of the set FAIL. After this repair, a \
                 recreated object shows its former adds too"
            );
            let next = shell::sqlite(self.db, &repair);
            self.findings.push(Finding::wrong(format!("view {view}"), detail, next));
        }
        Ok(())
    }

    /// The triggers that refuse writes of an old form that has gone, whosever they are.
    pub(super) fn kept_triggers(&mut self) -> Result<(), DbError> {
        let kept = Objects::triggers(&self.conn).prefixed("_dotfill_kept_").not_prefixed(LASTING);
        let names = kept.names()?.join(", ");
        if names.is_empty() {
            return Ok(());
        }
        let need_table = kept.mentioning(MERGING_TABLE).exists()?;
        let what = "triggers that have stayed";
        self.findings.push(if need_table && !has_table(&self.conn, MERGING_TABLE)? {
            let detail =
                format!("{names} lost table {MERGING_TABLE}: every write that fires them FAILS");
            let sql = format!("CREATE TABLE {MERGING_TABLE} (token INTEGER);");
            Finding::wrong(what, detail, shell::sqlite(self.db, &sql))
        } else {
            Finding::ok(what, format!("{names} refuse writes of an old form that no longer exists"))
        });
        Ok(())
    }
}
