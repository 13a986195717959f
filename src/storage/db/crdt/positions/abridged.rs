//! Positions whose size depends neither on the number of nodes nor on the number of idle sites.
//!
//! # Definitions
//! A *member* is a site whose node reports a position of its own. Every other site is an
//! *outsider*: a client, a node that takes no part, or a database that no longer exists.
//! An abridged position omits the members, and has one marker instead. The marker's version is
//! that of the reporting node's own site.
//!
//! | marker | its hash covers | listed outsiders |
//! |---|---|---|
//! | `=HASH` | the ids of the members | all |
//! | `+HASH` | also the versions of unlisted outsiders | those that have written since |
//!
//! A hash is the sum modulo 2^64 of the first eight bytes, little-endian, of
//! `BLAKE3("SITE VERSION")`. A member counts with version 0.
//!
//! # Invariants
//! - A reader has to reach the position of every member, because each states only its own writes.
//! - Hashes match only if both nodes agree on the members.
//! - An earlier release takes a marker for a site of which it has nothing, and waits.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::Connection;

use super::Position;
use crate::db::DbError;

const COMPLETE: char = '=';
const HASHED: char = '+';
/// Up to this many sites are listed instead of hashed.
const LISTED_MAX: usize = 8;
/// A hash proves only equality. If more outsiders than this keep writing, two nodes may never
/// compute the same hash, so all outsiders are listed.
const WRITING_MAX: usize = 64;

fn hash<'s>(versions: impl Iterator<Item = (&'s String, i64)>) -> u64 {
    versions.fold(0, |sum: u64, (site, version)| {
        let mut start = [0; 8];
        let digest = blake3::hash(format!("{site} {version}").as_bytes());
        start.copy_from_slice(&digest.as_bytes()[..8]);
        sum.wrapping_add(u64::from_le_bytes(start))
    })
}

fn is_marker(site: &str) -> bool {
    site.starts_with([COMPLETE, HASHED])
}

impl Position {
    /// Whether this position omits sites.
    pub fn is_abridged(&self) -> bool {
        self.0.keys().any(|site| is_marker(site))
    }

    /// Whether a report can list every site.
    pub fn is_short(&self) -> bool {
        self.0.len() <= LISTED_MAX
    }

    /// Whether this abridged position lists no more sites than one with a hash may.
    pub fn is_bounded(&self) -> bool {
        self.0.len() <= WRITING_MAX + 1
    }

    /// A position of one entry, which only the fingerprint of an equal position covers.
    pub fn fingerprint(&self) -> Self {
        Self(BTreeMap::from([(format!("{HASHED}{:016x}", self.hash_versions()), 1)]))
    }

    fn hash_versions(&self) -> u64 {
        hash(self.0.iter().map(|(site, version)| (site, *version)))
    }

    fn without(mut self, sites: &BTreeSet<String>) -> Self {
        self.0.retain(|site, _| !sites.contains(site));
        self
    }
}

/// This replica's present position, prepared for writing and reading abridged ones.
pub struct Present {
    received: Position,
    members: BTreeSet<String>,
    /// The versions of outsiders that other replicas are certain to reach.
    outsiders: Position,
    members_hash: u64,
    outsiders_hash: u64,
}

impl Present {
    /// Reads the position. `members` are site ids.
    pub fn read(conn: &Connection, members: BTreeSet<String>) -> Result<Self, DbError> {
        let received = Position::received(conn)?;
        let reachable = received.reachable(conn)?;
        Ok(Self::new(received, reachable, members))
    }

    fn new(received: Position, reachable: Position, members: BTreeSet<String>) -> Self {
        let outsiders = reachable.without(&members);
        let members_hash = hash(members.iter().map(|site| (site, 0)));
        let outsiders_hash = outsiders.hash_versions();
        Self { received, members, outsiders, members_hash, outsiders_hash }
    }

    /// The present versions of the outsiders.
    pub fn outsiders(&self) -> &Position {
        &self.outsiders
    }

    /// Abridges an `earlier` position of this replica, whose site id is `own`.
    pub fn abridge(&self, earlier: Position, own: &str) -> Position {
        assert!(!earlier.is_abridged(), "only a whole position can be abridged");
        if earlier.0.is_empty() {
            return earlier;
        }

        // The report itself is a write, so version 1 can always be reached.
        let version = earlier.of(own).max(1);
        let earlier = earlier.without(&self.members);
        let sites = earlier.0.keys().chain(self.outsiders.0.keys());
        let writing = sites.filter(|site| earlier.of(site) != self.outsiders.of(site));
        let writing = Position(writing.map(|site| (site.clone(), earlier.of(site))).collect());

        let lists_all = earlier.is_short() || writing.0.len() > WRITING_MAX;
        let mut listed = if lists_all { earlier } else { writing };
        let marker = self.marker(&listed, lists_all);
        listed.0.insert(marker, version);
        listed
    }

    fn marker(&self, listed: &Position, lists_all: bool) -> String {
        if lists_all {
            return format!("{COMPLETE}{:016x}", self.members_hash);
        }
        let known = listed.0.keys().filter_map(|site| Some((site, *self.outsiders.0.get(site)?)));
        let unlisted = self.outsiders_hash.wrapping_sub(hash(known));
        format!("{HASHED}{:016x}", self.members_hash.wrapping_add(unlisted))
    }

    /// Whether this replica has the writes of `reporter` itself that are within its position.
    pub fn has_own_writes(&self, theirs: &Position, reporter: &str) -> bool {
        let mut own = theirs.0.iter().filter(|(key, _)| is_marker(key) || *key == reporter);
        own.all(|(_, version)| self.received.of(reporter) >= *version)
    }

    /// Describes what this replica lacks of a position, whole or abridged, that `reporter` took.
    pub fn lacks(&self, theirs: &Position, reporter: &str) -> Option<String> {
        theirs.0.iter().find_map(|(key, version)| {
            let site = if is_marker(key) { reporter } else { key };
            if self.received.of(site) < *version {
                return Some(format!("site {site} up to version {version}"));
            }
            let differs = is_marker(key) && *key != self.marker(theirs, key.starts_with(COMPLETE));
            differs.then(|| "of sites that are not nodes of this migration".to_owned())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sites `0..sites` at version 5, except for `changed`.
    fn position(sites: u32, changed: &[(u32, i64)]) -> Position {
        let all = (0..sites).map(|site| (site, 5)).chain(changed.iter().copied());
        Position(all.map(|(site, version)| (site.to_string(), version)).collect())
    }

    fn present(position: &Position, members: u32) -> Present {
        let members = (0..members).map(|site| site.to_string()).collect();
        Present::new(position.clone(), position.clone(), members)
    }

    #[test]
    fn a_replica_that_lacks_a_write_never_reaches_an_abridged_position() {
        for (sites, entries) in [(103, 4), (1000, 1)] {
            let whole = position(sites, &[]);
            let abridged = present(&whole, 100).abridge(whole.clone(), "0");
            let reaches = |changed: &[(u32, i64)], members| {
                present(&position(sites, changed), members).lacks(&abridged, "0").is_none()
            };

            assert_eq!(abridged.0.len(), entries);
            assert!(reaches(&[(0, 6), (1, 9)], 100));
            assert!(!reaches(&[(0, 4)], 100), "a write of the reporter");
            assert!(!reaches(&[(101, 4), (102, 6)], 100), "a write of an outsider");
            assert!(!reaches(&[(99, 4)], 99), "a write of a member that was dropped");
            assert!(!whole.covers(&abridged), "an earlier release waits");
        }
    }

    #[test]
    fn outsiders_that_keep_writing_do_not_starve_a_reader() {
        for (writers, entries) in [(64, 65), (65, 499)] {
            let at = |version| {
                let changed: Vec<_> = (0..writers).map(|site| (490 + site, version)).collect();
                present(&position(500, &changed), 2)
            };
            let abridged = at(6).abridge(position(500, &[]), "0");

            assert_eq!(abridged.0.len(), entries);
            assert_eq!(at(9).lacks(&abridged, "0"), None);
            assert!(at(4).lacks(&abridged, "0").is_some());
        }
    }
}
