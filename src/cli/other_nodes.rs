//! The advice for `close` and `publish` where their plain forms would be refused, because this node
//! cannot tell that the others are ready. `next` never names a waiver that the user has not given.

use super::{Context, output};
use crate::api::fleet::Hints;
use crate::db::DbError;
use crate::db::cluster::{Milestone, is_ordered, members_outside, nodes_before};
use crate::job::publication::derived_columns;

type Lines = Vec<(&'static str, String)>;

/// Why the plain command would be refused.
enum Obstacle {
    /// A node of the migration's order is behind, or a live one is outside it.
    Order,
    /// There are other live nodes, and no services that report on them.
    NoServices,
}

/// This only chooses advice, so a database that cannot be read has none.
fn obstacle(context: &Context, id: &str, milestone: Milestone) -> Option<Obstacle> {
    let read = |conn: &_| -> Result<_, DbError> {
        if derived_columns(conn, id)?.is_empty()
            || nodes_before(conn, id, milestone)?.is_empty()
                && members_outside(conn, id)?.is_empty()
        {
            return Ok(None);
        }
        Ok(Some(if is_ordered(conn, id)? { Obstacle::Order } else { Obstacle::NoServices }))
    };
    context.read(read).ok()?
}

fn status_of_order(context: &Context, id: &str, verb: &str) -> Lines {
    let job = &context.flags().job;
    let flags = Hints::flags(job.agent.as_deref(), job.crsqlite.as_deref());
    let hints = Hints::new(id, &context.db, &flags);
    let what = "shows the other nodes, which are not all ready";
    let mut lines = output::next(hints.command("status", &[]), what).to_vec();
    lines.push(("then", hints.command(verb, &[])));
    lines
}

/// The lines that replace the advice to close migration `id`.
pub(super) fn before_close(context: &Context, id: &str) -> Option<Lines> {
    if let Obstacle::Order = obstacle(context, id, Milestone::Verified)? {
        return Some(status_of_order(context, id, "close"));
    }
    let what = "on every node, and again for the rows that old clients write";
    let mut lines = output::next(context.advice().command("run").to_string(), what).to_vec();
    lines.push(("then", context.advice().command("close").with("anyway", None).to_string()));
    let what = "once all writers set the column, and all nodes have run it, which only `dotfill \
                fleet` can check; you cannot roll back afterwards";
    lines.push(("", what.to_owned()));
    Some(lines)
}

/// The lines that replace the advice to publish migration `id`.
pub(super) fn before_publish(context: &Context, id: &str) -> Option<Lines> {
    if let Obstacle::Order = obstacle(context, id, Milestone::Closed)? {
        return Some(status_of_order(context, id, "publish"));
    }
    let label = if context.sql_options().anyway { "next" } else { "later" };
    let what = "on one node, once all have closed, which only `dotfill fleet` can check: sends \
                one change record for each value";
    let publish = context.advice().command("publish").with("anyway", None);
    Some(vec![(label, publish.to_string()), ("", what.to_owned())])
}
