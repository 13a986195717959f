//! Whether this node has what the orders need of every node: muted columns and owned indexes.

use super::{Doctor, Finding, shell};
use crate::api::fleet::{End, Order, mute, outside};
use crate::db::DbError;
use crate::db::cluster::{Cluster, Report};
use crate::db::quote::ident;
use crate::job::state::Phase;
use crate::job::track;
use crate::replica::epoch::site;

impl Doctor<'_> {
    pub(super) fn muted_columns(&mut self) -> Result<(), DbError> {
        let mut strays = track::names(&self.conn, mute::PREFIX)?;
        for (id, Order { wanted, .. }) in Order::list_readable(&self.conn)? {
            let is_muting = mute::is_muting(&self.conn, &id)?;
            let is_ahead = wanted.end != Some(End::Remove) && Phase::of(&self.conn, &id)?.is_none();
            if wanted.retire.is_some() || !wanted.rolling.is_empty() {
                strays.retain(|name| !name.starts_with(&mute::prefix(&id)));
            }
            let add = shell::dotfill("fleet start", &id, self.db) + " --nodes NAME";
            if let Some(retirement) =
                wanted.retire.as_ref().filter(|_| is_muting || wanted.end != Some(End::Remove))
            {
                let what = format!("retirement {id}");
                let derivations = wanted.derivations.as_deref().unwrap_or_default();
                let kept = retirement.why_rows_were_kept(&self.conn, derivations)?;
                self.findings.push(if let Some(why) = kept {
                    Finding::wrong(what, why, shell::dotfill("fleet status", &id, self.db))
                } else if retirement.is_swept(&self.conn, &id)? {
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
                } else if is_ahead && outside::is_rolling(&Cluster::reports(&self.conn, &id)?) {
                    let detail = "not muted, so this node sends it to nodes that may lack it; \
                                  start this node's service, and add its name to the order";
                    self.findings.push(Finding::wrong(what, detail, &add));
                }
            }
            if is_ahead
                && !is_muting
                && !self.has_closed(&id)?
                && let Some(index) = outside::find_missing_index(&self.conn, &id, &wanted)?
            {
                let detail = format!(
                    "it is missing here, and belongs to the order of {id}, so no schema file has \
                     it; start this node's service, and add its name to the order"
                );
                self.findings.push(Finding::wrong(format!("index {}", ident(&index)), detail, add));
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

    /// Whether this node has reported the migration as closed. It may have forgotten it since.
    fn has_closed(&self, id: &str) -> Result<bool, DbError> {
        let own = site(&self.conn, id)?.0.unwrap_or_default();
        let is_closed =
            |report: &Report| report.site == own && report.phase == Phase::Closed.as_str();
        Ok(Cluster::reports(&self.conn, id)?.iter().any(is_closed))
    }
}
