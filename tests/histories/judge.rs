//! Lets the fleet settle, and compares every replica's view with the model.

use crate::form::{Elements, Key};
use crate::history::Steering;
use crate::late_writes::Epoch;
use crate::model::Verdict;
use crate::node::Stage;
use crate::program::UNFINISHED;
use crate::world::{Checked, World, fail};

/// After this many exchanges and runs, replicas must have nothing more to send.
const ROUNDS_MAX: usize = 8;

impl World {
    /// Exchanges all records and lets dotfill catch up, until nothing changes. Then judges the sets.
    pub fn settle(&mut self) -> Checked {
        self.tell(0, "all settle".to_owned());
        for _ in 0..ROUNDS_MAX {
            self.exchange()?;
            let mut due = self.servers();
            due.retain(|at| self.nodes[*at].needs_run);
            if due.is_empty() {
                return self.judge_fleet();
            }
            due.into_iter().try_for_each(|at| self.catch_up(at))?;
        }
        fail("replicas never settle", 0, String::new())
    }

    fn catch_up(&mut self, at: usize) -> Checked {
        self.run(at)?;
        let is_closing = matches!(self.epoch, Epoch::Closing { .. });
        let must_close = self.stage() >= Stage::WriteNew;
        if self.setup.steering == Steering::Commands || self.stage() >= Stage::Closed {
            self.nodes[at].needs_run =
                is_closing && must_close && self.read_status(at)["is_closing"] == true;
            return Ok(());
        }
        self.wait_until(|world| {
            world.exchange()?;
            let status = world.read_status(at);
            let is_decided = status["is_closing"] == false && status["old_writes_undecided"] == 0;
            if status["rows_dirty"] != 0 || must_close && !is_decided {
                return fail(UNFINISHED, 0, status.to_string());
            }
            world.nodes[at].needs_run = false;
            Ok(())
        })
    }

    fn judge_fleet(&mut self) -> Checked {
        // Servers that refuse old writes hold back those of the others, until all refuse them.
        if matches!(self.epoch, Epoch::Closing { .. }) && self.stage() < Stage::WriteNew {
            return Ok(());
        }
        self.record_agreement();
        let keys: Vec<Key> = self.nodes[0].lives.keys().copied().collect();
        let mut held = Vec::new();
        for key in &keys {
            held.extend(self.judge_object(*key)?.into_iter().map(|element| (*key, element)));
        }
        self.model.end_round();
        if self.stage() >= Stage::Closed {
            return Ok(());
        }
        for at in self.servers() {
            let listed = if held.is_empty() { Vec::new() } else { self.read_quarantine(at)? };
            held.retain(|(key, element)| {
                !listed.iter().any(|it| it.key == *key && it.new.contains(element))
            });
        }
        held.pop().map_or(Ok(()), |(key, element)| fail("a late add is not listed", key, element))
    }

    /// Returns the elements that a quarantine must list.
    fn judge_object(&mut self, key: Key) -> Checked<Elements> {
        let object = self.nodes[0].object(key);
        let sets: Vec<_> = self.members().iter().map(|at| self.nodes[*at].read_set(key)).collect();
        let (mut elements, mut held) = (self.model.find_elements(key), Elements::new());
        elements.extend(sets.iter().flatten().cloned());
        for element in elements {
            let verdict = if self.nodes[0].has_object(key) {
                self.model.judge(self.setup.storage, object, &element)
            } else {
                Verdict::Hidden("a deleted object has a set")
            };
            let (must_show, kind, counted) = match verdict {
                Verdict::Shown(kind) => (true, kind, "shown"),
                Verdict::Hidden(kind) => (false, kind, "hidden"),
                Verdict::Listed => (false, "a late add bypasses the policy", "listed"),
                Verdict::Either => (sets[0].contains(&element), "replicas differ", "only compared"),
            };
            self.count(counted);
            if sets.iter().any(|set| set.contains(&element) != must_show) {
                return fail(kind, key, format!("{element} of {object:?}; replicas show {sets:?}"));
            }
            if must_show {
                self.compare_dots(key, &element)?;
            }
            held.extend((verdict == Verdict::Listed).then_some(element));
        }
        Ok(held)
    }

    /// A remove only works everywhere if all replicas have the same dots for its element.
    fn compare_dots(&self, key: Key, element: &str) -> Checked {
        // The table may keep adds of former lives, which no view shows.
        if self.model.find_lives(key, element).len() > 1 {
            return Ok(());
        }
        let sql = format!(
            "SELECT hex(dot) FROM adds WHERE id = {key} AND element = '{element}' AND dot NOT IN removes ORDER BY 1"
        );
        let dots: Vec<Vec<(String,)>> =
            self.members().iter().map(|at| self.nodes[*at].query(&sql)).collect();
        if dots.iter().any(|one| one.is_empty() || *one != dots[0]) {
            return fail("dots differ", key, format!("{element} has {dots:?}"));
        }
        Ok(())
    }
}
