//! What clients did to each element, and what the manual therefore promises about it.
//!
//! The model has no replicas, no migration dots and no runs of dotfill. It is told of acknowledged writes, of the
//! list that the application's own replication has agreed on, and of the lists that arrived after the epoch closed.

use std::collections::{BTreeMap, BTreeSet};

use crate::form::{Elements, Key};
use crate::history::Storage;

/// How often a key was inserted and deleted. The number is odd while the object exists.
pub type Life = u32;
/// An object that is deleted and created again is another object.
pub type Object = (Key, Life);
pub type Dot = Vec<u8>;

/// The promise about one element, with its reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Shown(&'static str),
    Hidden(&'static str),
    /// Hidden, and listed in the quarantine of a replica.
    Listed,
    /// The manual allows both outcomes, but all replicas must have the same one.
    Either,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Removal {
    #[default]
    Never,
    /// A new client removed the element, but may not have seen the add that a list stands for.
    Concurrent,
    Observed,
}

/// What became of an element that an old client sent too late.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Late {
    #[default]
    Never,
    /// It was translated, and the fleet has gone a step back. If a list drops it, it may stay until the epoch closes.
    Reopened,
    Held,
    /// Clients cannot tell whether it came in time, or for which life of the object.
    Ambiguous,
    Accepted,
}

#[derive(Debug, Default)]
struct Facts {
    /// The adds of new clients, each with its round.
    adds: Vec<(Dot, u32)>,
    removal: Removal,
    late: Late,
}

#[derive(Default)]
pub struct Model {
    /// How often the fleet has settled. Every member knows what members wrote in earlier rounds.
    round: u32,
    facts: BTreeMap<(Object, String), Facts>,
    lists: BTreeMap<Object, Elements>,
    client_dots: BTreeSet<Dot>,
    removed_dots: BTreeSet<Dot>,
    /// The adds to plain objects that were deleted while the migration was rolled back. No trigger has ended them.
    abandoned: BTreeSet<(Key, String)>,
    /// The late child rows that a server has received while their key had no object, each with that server's next object.
    orphans: BTreeSet<(Object, String)>,
}

impl Model {
    fn facts_mut(&mut self, object: Object, element: &str) -> &mut Facts {
        self.facts.entry((object, element.to_owned())).or_default()
    }

    pub fn record_list(&mut self, object: Object, list: &Elements) {
        for element in list {
            self.facts_mut(object, element);
        }
    }

    pub fn record_add(&mut self, object: Object, element: &str, dot: Dot) {
        let round = self.round;
        self.client_dots.insert(dot.clone());
        self.facts_mut(object, element).adds.push((dot, round));
    }

    /// `dots` are those that the client's `INSERT .. SELECT` has found.
    pub fn record_remove(&mut self, object: Object, element: &str, dots: Vec<Dot>) {
        let saw_list = dots.iter().any(|dot| !self.client_dots.contains(dot));
        // The statement names no life, and a dot does not tell the client its life.
        let mut lives = self.find_lives(object.0, element);
        lives.insert(object.1);
        let is_certain = saw_list && lives.len() == 1;
        let removal = if is_certain { Removal::Observed } else { Removal::Concurrent };
        for life in lives.into_iter().filter(|life| *life >= object.1) {
            let facts = self.facts_mut((object.0, life), element);
            facts.removal = facts.removal.max(removal);
        }
        self.removed_dots.extend(dots);
    }

    /// A late list changes nothing about an element that the whole fleet already knows.
    pub fn record_late(&mut self, object: Object, element: &str, late: Late) {
        let (round, is_agreed) = (self.round, self.is_agreed(object, element));
        let facts = self.facts_mut(object, element);
        if !is_agreed && facts.adds.iter().all(|(_, added)| *added == round) {
            facts.late = facts.late.max(late);
        }
    }

    pub fn record_unobserved_delete(&mut self, deleted: Object) {
        for ((object, element), facts) in &self.facts {
            if *object == deleted && !facts.adds.is_empty() {
                self.abandoned.insert((object.0, element.clone()));
            }
        }
    }

    pub fn record_orphan(&mut self, next: Object, element: String) {
        self.orphans.insert((next, element));
    }

    /// After a step back, the lists decide again whether a translated element stays.
    pub fn reopen_epoch(&mut self) {
        for facts in self.facts.values_mut().filter(|facts| facts.late == Late::Accepted) {
            let is_certain = facts.removal == Removal::Never;
            facts.late = if is_certain { Late::Reopened } else { Late::Ambiguous };
        }
    }

    pub fn close_epoch(&mut self) {
        for facts in self.facts.values_mut().filter(|facts| facts.late == Late::Reopened) {
            facts.late = Late::Never;
        }
    }

    pub fn agree_on_list(&mut self, object: Object, list: Elements) {
        self.record_list(object, &list);
        self.lists.insert(object, list);
    }

    pub fn end_round(&mut self) {
        self.round += 1;
    }

    fn is_agreed(&self, object: Object, element: &str) -> bool {
        self.lists.get(&object).is_some_and(|list| list.contains(element))
    }

    /// Returns the lives of a key in which a client wrote this element.
    pub fn find_lives(&self, key: Key, element: &str) -> BTreeSet<Life> {
        let written = self.facts.keys().filter(|(object, it)| object.0 == key && it == element);
        written.map(|(object, _)| object.1).collect()
    }

    /// Returns the elements that a key has had in any life.
    pub fn find_elements(&self, key: Key) -> Elements {
        let written = self.facts.keys().filter(|(object, _)| object.0 == key);
        written.map(|(_, element)| element.clone()).collect()
    }

    pub fn judge(&self, storage: Storage, object: Object, element: &str) -> Verdict {
        if self.abandoned.contains(&(object.0, element.to_owned())) {
            return Verdict::Either;
        }
        let Some(facts) = self.facts.get(&(object, element.to_owned())) else {
            if self.orphans.contains(&(object, element.to_owned())) {
                return Verdict::Either;
            }
            return Verdict::Hidden("a new object inherits an element");
        };
        if facts.adds.iter().any(|(dot, _)| !self.removed_dots.contains(dot)) {
            return Verdict::Shown("an acknowledged add is lost");
        }
        // Plain tables count no lives, so a list may be unable to bring back an element of a deleted object.
        if storage == Storage::Plain && self.find_lives(object.0, element).len() > 1 {
            return Verdict::Either;
        }
        let is_agreed = self.is_agreed(object, element);
        match (facts.removal, facts.late) {
            (Removal::Never, _) if is_agreed => Verdict::Shown("an element of the list is lost"),
            (Removal::Never, Late::Accepted) => Verdict::Shown("an accepted late add is lost"),
            (Removal::Never, Late::Held) => Verdict::Listed,
            (Removal::Never, Late::Never) => Verdict::Hidden("an overwritten list still counts"),
            (
                Removal::Never | Removal::Concurrent,
                Late::Reopened | Late::Ambiguous | Late::Accepted,
            ) => Verdict::Either,
            (Removal::Concurrent, _) if is_agreed && facts.adds.is_empty() => Verdict::Either,
            _ => Verdict::Hidden("a removed element returns"),
        }
    }
}
