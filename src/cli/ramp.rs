//! `--nodes-percent`: which replicas a ramp has reached. A replica's place is a hash of what names
//! it, so that every host can tell by itself, and one that is in stays in as the ramp grows.

use std::path::Path;

use rusqlite::Connection;

use super::outcome::{Ending, Outcome};
use super::{Context, Failure};
use crate::db::crdt::environment;
use crate::db::{self, Access, Sql};
use crate::job::state::lease::this_host;

/// Says that nothing is done, if there is a ramp and it has not reached this replica.
pub fn skip(context: &Context) -> Result<Option<Outcome>, Failure> {
    let Some(percent) = context.flags().job.nodes_percent else { return Ok(None) };
    let place = place(&name(&db::open(&context.db, Access::Read)?, &context.db)?);
    if place < percent {
        return Ok(None);
    }
    let id = context.id_if_any()?;
    let reason =
        format!("this replica is at {place:.2} % of the ramp, and --nodes-percent is {percent}");
    let ending = Ending { id: id.as_deref(), outcome: Outcome::Stopped, reason: Some(&reason) };
    let name = ending.id.map_or_default(|id| format!("{id}: "));
    context
        .tell(&ending, &serde_json::json!({}), || format!("{name}nothing done: {reason}\n"))
        .map(Some)
}

/// What names a replica: its site id, or host and path where it has none.
fn name(conn: &Connection, path: &Path) -> Result<Vec<u8>, Failure> {
    let sql = "SELECT site_id FROM crsql_site_id WHERE ordinal = 0";
    if environment(conn)?.crsqlite
        && let Some(site) = conn.first("read the site id", sql, [], |row| row.get(0))?
    {
        return Ok(site);
    }
    let path = std::fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    Ok(format!("{}:{}", this_host(), path.display()).into_bytes())
}

/// From 0, included, to 100, excluded, in steps of a hundredth.
fn place(name: &[u8]) -> f64 {
    let hash = blake3::hash(name);
    let mut head = [0; 4];
    head.copy_from_slice(&hash.as_bytes()[..4]);
    f64::from(u32::from_le_bytes(head) % 10_000) / 100.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_are_stable_and_spread() {
        assert_eq!(format!("{:.2}", place(b"replica")), "15.69");
        let early = (0..1000_u32).filter(|n| place(&n.to_le_bytes()) < 30.0).count();
        assert!((250..350).contains(&early), "{early}");
    }
}
