//! Detects connection poolers. One that lends a connection to another client after each transaction
//! (`PgBouncer` in transaction mode) would hand our locks and settings to that client. We connect to the
//! server behind it instead, or refuse.

use std::net::IpAddr;

use serde::Deserialize;

use super::{Fault, Link, Session};

/// A startup parameter that only the server itself keeps: a pooler rejects or drops it.
const OWN: &str = "-c dotfill.session=own";

/// How often two sessions are compared: they may get different connections by chance.
const COMPARISONS: u32 = 10;

/// The server that a session has ended up at; no address if it came by a socket of the file system.
#[derive(Deserialize)]
struct Place {
    address: Option<IpAddr>,
    port: Option<u16>,
    database: String,
    started: String,
    /// Whether it has kept [`OWN`].
    own: bool,
}

/// A link to the `PostgreSQL` server that `link` leads to; `session` is one of its sessions, and is not
/// changed. Refused if the only route is a pooler that shares sessions.
pub(super) fn direct(link: &Link, session: &Session) -> Result<Link, Fault> {
    let mut own = link.clone();
    let given = link.target.config.get_options().unwrap_or_default();
    own.target.config.options(format!("{given} {OWN}"));
    if own_place(&own)?.is_some() {
        return Ok(own);
    }
    let here = place(session)?;
    if let Some(Place { address: Some(address), port: Some(port), database, started, .. }) = here {
        own = own.behind(session, (address, port), &database);
        // From this machine, that address may be unreachable or belong to another server.
        let there = own_place(&own).ok().flatten();
        if there.is_some_and(|there| there.started == started) {
            return Ok(own);
        }
    }
    // Whether a connection of the server serves two of our sessions by turns.
    let pid = |session: &Session| session.value::<i32>("SELECT pg_backend_pid()", &[]);
    let (other, first) = (link.open()?, pid(session)?);
    for _ in 0..COMPARISONS {
        if pid(&other)? == first || pid(session)? != first {
            return Err(Fault::refused(
                "it leads to a pooler that lends a session to other clients after each transaction \
                 (PgBouncer's pool_mode = transaction), and the server behind it cannot be reached from \
                 here; give the address of the server itself, or of a pool with pool_mode = session; \
                 nothing was set or built",
            ));
        }
    }
    Ok(link.clone())
}

fn place(session: &Session) -> Result<Option<Place>, Fault> {
    let sql = "/* ask where the server is */ SELECT host(inet_server_addr()) AS address,
        inet_server_port() AS port, current_database() AS database,
        pg_postmaster_start_time()::text AS started,
        current_setting('dotfill.session', true) IS NOT DISTINCT FROM 'own' AS own";
    Ok(session.ask(sql, &[])?.pop())
}

/// Where a session ends up that keeps what was said when it began; `None` if there is none.
fn own_place(link: &Link) -> Result<Option<Place>, Fault> {
    match link.open() {
        // `unsupported startup parameter: options`
        Err(fault) if fault.is("08P01") => Ok(None),
        session => Ok(place(&session?)?.filter(|place| place.own)),
    }
}
