//! What a node does about an order that does not name it ([`crate::api::fleet::outside`]).

use rusqlite::Connection;

use super::Node;
use crate::api::fleet::mute;
use crate::api::fleet::orders::{End, REMOVED, Wanted};
use crate::api::fleet::outside::{find_missing_index, is_rolling};
use crate::db::cluster::{Answer, FORMAT, OUTSIDE, Report};
use crate::db::quote::text;
use crate::job::error::Result;
use crate::replica::epoch::site;

impl Node<'_> {
    /// Mutes the columns of a rolling add while the named nodes do, and reports what the order lacks
    /// without this node.
    pub(super) fn stay_outside(&self, conn: &Connection, id: &str, wanted: &Wanted) -> Result<()> {
        let is_muted = !wanted.rolling.is_empty() && is_rolling(&self.peers(conn, id)?);
        if is_muted {
            mute::check_layout(conn, id)?;
            let file = wanted.migration(id).ok();
            let triggers = mute::for_new_columns(conn, id, &wanted.rolling, file.as_ref())?;
            self.set_triggers(conn, id, &triggers)?;
        } else {
            self.unmute(conn, id)?;
        }

        let says = if wanted.end == Some(End::Remove) {
            None
        } else if wanted.retire.is_some() {
            Some("it must agree before any node empties the column".to_owned())
        } else if is_muted {
            Some("it has muted the column, and must derive it too".to_owned())
        } else {
            find_missing_index(conn, id, wanted)?.map(|name| format!("it lacks index {name}"))
        };
        let last = self.own_report(conn, id)?;
        let was_outside = last.phase == OUTSIDE;
        // The report of an earlier run tells what this node has yet to remove.
        let is_free = was_outside || last.phase.is_empty() || last.phase == REMOVED;
        match says {
            Some(says) if is_free && last.says != says => {
                self.monitor.warn(&format!("{id}: the order does not name this node, but {says}"));
                let phase = OUTSIDE.to_owned();
                let answer = Answer {
                    format: FORMAT,
                    phase: phase.clone(),
                    flags: self.flags.clone(),
                    reads_brief: true,
                    ..Answer::default()
                };
                let report = Report {
                    site: site(conn, id)?.0.unwrap_or_default(),
                    phase,
                    says,
                    updated_at: jiff::Timestamp::now().as_second(),
                    answer: Some(answer),
                    ..Report::default()
                };
                self.cluster.report(id, self.name, &report.cells(wanted.cadence()))?;
            }
            None if was_outside => {
                let (id, node) = (text(id), text(self.name));
                self.cluster.write(&[format!(
                    "DELETE FROM dotfill_replicas WHERE migration = {id} AND node = {node}"
                )])?;
            }
            _ => {}
        }
        Ok(())
    }
}
