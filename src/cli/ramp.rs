//! `--nodes-percent`: which replicas a ramp has reached. A replica's place is a hash of what names
//! it, so that every host can tell by itself, and one that is in stays in as the ramp grows.

use std::path::Path;

use rusqlite::{Connection, OptionalExtension};
use serde_json::json;

use super::outcome::{Ending, Outcome};
use super::{Context, Failure};
use crate::crdt::environment;
use crate::db::{self, Access, Doing};
use crate::state::lease::this_host;

/// Why the replica is outside the ramp; `None` if it is inside, or if there is none.
pub fn outside(context: &Context) -> Result<Option<String>, Failure> {
    let Some(percent) = context.get::<f64>("nodes-percent") else {
        return Ok(None);
    };
    let conn = db::open(&context.db, Access::Read)?;
    let place = place(&name(&conn, &context.db)?);
    if place < percent {
        return Ok(None);
    }
    Ok(Some(format!(
        "this replica comes at {place:.2} % of the ramp, and --nodes-percent is {percent}"
    )))
}

/// Says that a replica is not in the ramp yet, and that nothing was done.
pub fn skip(id: Option<&str>, reason: &str, context: &Context) -> Result<Outcome, Failure> {
    let ending = Ending { id, outcome: Outcome::Stopped, reason: Some(reason) };
    let name = id.map(|id| format!("{id}: ")).unwrap_or_default();
    context.tell(&ending, &json!({}), || format!("{name}nothing done: {reason}\n"))
}

/// What names a replica: its site id, or host and path where it has none.
fn name(conn: &Connection, path: &Path) -> Result<Vec<u8>, Failure> {
    if environment(conn)?.crsqlite {
        let site: Option<Vec<u8>> = conn
            .query_row("SELECT site_id FROM crsql_site_id WHERE ordinal = 0", [], |row| row.get(0))
            .optional()
            .doing("read the site id")?;
        if let Some(site) = site {
            return Ok(site);
        }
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
