//! Whether new and retired columns are muted as their orders need it.

use super::{Doctor, Finding, shell};
use crate::api::fleet::{End, Order, mute};
use crate::db::DbError;
use crate::db::quote::ident;
use crate::job::state::Phase;
use crate::job::track;

impl Doctor<'_> {
    pub(super) fn muted_columns(&mut self) -> Result<(), DbError> {
        let mut strays = track::names(&self.conn, mute::PREFIX)?;
        for (id, Order { wanted, .. }) in Order::list_readable(&self.conn)? {
            let is_muting = mute::is_muting(&self.conn, &id)?;
            let is_ahead = wanted.end != Some(End::Remove) && Phase::of(&self.conn, &id)?.is_none();
            if wanted.retire.is_some() || !wanted.rolling.is_empty() {
                strays.retain(|name| !name.starts_with(&mute::prefix(&id)));
            }
            if let Some(retirement) = &wanted.retire {
                let what = format!("retirement {id}");
                self.findings.push(if retirement.is_complete(&self.conn, &id)? {
                    Finding::ok(what, "its columns are empty, and writes of them are refused")
                } else {
                    let detail = "this node's service has yet to mute or empty its columns";
                    Finding::owed(what, detail, shell::dotfill("fleet status", &id, self.db))
                });
            }
            for column in &wanted.rolling {
                let what = format!("column {column}");
                if is_muting {
                    let detail = "muted: writes of it are refused until every node has derived it";
                    let status = shell::dotfill("fleet status", &id, self.db);
                    self.findings.push(Finding::owed(what, detail, status));
                } else if is_ahead && !column.exists(&self.conn)? {
                    let detail = "not muted; after a reload this node would send it to nodes that \
                                  may lack it";
                    let next = "start this node's service, and reload only after it has reported";
                    self.findings.push(Finding::wrong(what, detail, next));
                }
            }
        }

        if !strays.is_empty() {
            let detail = "they refuse writes of a column for an order that this release cannot \
                          find; drop them once every node has that column";
            let sql: String =
                strays.iter().map(|name| format!("DROP TRIGGER {};", ident(name))).collect();
            let next = shell::sqlite(self.db, &sql);
            self.findings.push(Finding::wrong("triggers that mute a column", detail, next));
        }
        Ok(())
    }
}
