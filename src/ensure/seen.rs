//! What a look at a server has found of one index, and what that means. The whole decision, and
//! nothing else: no server is asked, no time is read.

use std::fmt;

use serde::Serialize;

use super::State;
use super::verdict::Verdict;
use crate::monitor::IndexProgress;

/// What a look has found.
#[derive(Clone, Debug, Default)]
pub(super) struct Seen {
    /// Whether not even the table is there.
    pub no_table: bool,
    /// Why there is no table, or why the index cannot be made here.
    pub problem: Option<String>,
    /// What has the name of the index, or what a build has made of it.
    pub index: Option<Found>,
    /// Who else has the build lock, builds on the table or is in the way of a build, in words. Two that
    /// build on one table would wait for each other.
    pub in_way: Option<String>,
    /// How an earlier build failed for good, if that counts for us.
    pub verdict: Option<Verdict>,
    /// How far whoever builds is; for people.
    pub progress: Option<IndexProgress>,
}

/// An index, as it is now.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Found {
    /// Whether queries may use it, writes maintain it, and nobody is dropping it: all three.
    pub whole: bool,
    /// How it differs from what is wanted; empty if it does not.
    pub differences: Vec<String>,
    /// The statement that would make it.
    #[serde(rename = "found")]
    pub statement: String,
    /// The statement that would make what is wanted.
    pub wanted: String,
    /// The statement that removes it.
    pub drop: String,
    /// How many partitions have theirs, in words; `None` if its table has none.
    pub partitions: Option<String>,
}

impl Seen {
    /// What the index is. The order matters: what is there comes before what was said of it, and only
    /// what is missing or invalid may be built.
    pub fn state(&self) -> State {
        match &self.index {
            _ if self.no_table => State::Missing,
            _ if self.problem.is_some() => State::Refused,
            Some(index) if !index.differences.is_empty() => State::Different,
            Some(index) if index.whole => State::Verified,
            _ if self.verdict.is_some() => State::Failed,
            _ if self.in_way.is_some() => State::Building,
            Some(_) => State::Invalid,
            None => State::Missing,
        }
    }

    /// Why it is in this state, and what helps; `None` if the state says it all.
    pub fn reason(&self) -> Option<String> {
        let (state, index) = (self.state(), self.index.as_ref());
        match (state, index, &self.verdict) {
            (State::Building, ..) => Some(self.to_string()),
            (State::Failed, _, Some(verdict)) => Some(verdict.message.clone()),
            (
                State::Different,
                Some(Found { whole, statement, wanted, drop, differences, .. }),
                _,
            ) => {
                let differences = differences.join("; ");
                Some(if *whole || self.in_way.is_some() {
                    format!(
                        "it is there with another definition: {differences}; found: {statement}; \
                         wanted: {wanted}; give the index another name in the file, or remove the one \
                         that is there: {drop}"
                    )
                } else {
                    format!(
                        "it is only what a failed build has left: it is INVALID, no query uses it, and \
                         it has another definition: {differences}; remove it, then repeat the command: \
                         {drop}"
                    )
                })
            }
            (State::Invalid, Some(index), _) => index.partitions.clone(),
            _ => self.problem.clone(),
        }
    }
}

/// `it is there and not valid, pid 7 (shop) has the build lock: building index: scanning table`.
impl fmt::Display for Seen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match (&self.problem, &self.index) {
            (Some(problem), _) => problem,
            (None, None) => "it is not there",
            (None, Some(index)) if index.whole => "it is there",
            (None, Some(_)) => "it is there and not valid",
        })?;
        write!(f, ", {}", self.in_way.as_deref().unwrap_or("nobody builds it"))?;
        let Some(progress) = &self.progress else { return Ok(()) };
        // Who it is has just been said.
        write!(f, ": {}", IndexProgress { by: String::new(), ..progress.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ensure::verdict::Cause;

    /// Every combination of what can be seen: a table, an index, that it is whole, that it differs,
    /// somebody in the way, and a verdict.
    fn all() -> impl Iterator<Item = (Seen, [bool; 6])> {
        (0..64).map(|n| {
            let has = [0, 1, 2, 3, 4, 5].map(|bit| n >> bit & 1 == 1);
            let [table, index, whole, differs, in_way, verdict] = has;
            let differences = if differs { vec!["method".to_owned()] } else { vec![] };
            let verdict = verdict.then(|| Verdict {
                round: "1".to_owned(),
                definition: "d".to_owned(),
                cause: Cause::Data,
                sqlstate: "23505".to_owned(),
                message: "duplicates".to_owned(),
                examples: Vec::new(),
            });
            let seen = Seen {
                no_table: !table,
                index: index.then(|| Found { whole, differences, ..Found::default() }),
                in_way: in_way.then(|| "pid 7 builds it".to_owned()),
                verdict,
                ..Seen::default()
            };
            (seen, has)
        })
    }

    #[test]
    fn proven_means_that_it_is_there_whole_and_as_wanted() {
        for (seen, [table, index, whole, differs, ..]) in all() {
            let is_verified = table && index && whole && !differs;
            assert_eq!(seen.state() == State::Verified, is_verified, "{seen:?}");
        }
    }

    #[test]
    fn nothing_is_built_while_somebody_is_at_the_table() {
        for (seen, [table, _, _, _, in_way, _]) in all() {
            let may_build = table && matches!(seen.state(), State::Missing | State::Invalid);
            assert!(!may_build || !in_way, "{seen:?}");
        }
    }

    #[test]
    fn another_definition_is_refused_whole_or_not() {
        for (seen, [table, index, _, differs, ..]) in all() {
            assert_eq!(seen.state() == State::Different, table && index && differs, "{seen:?}");
        }
    }

    #[test]
    fn a_verdict_that_counts_ends_it_unless_the_index_is_whole() {
        for (seen, [table, index, whole, differs, _, verdict]) in all() {
            let open = table && (!index || !whole && !differs);
            assert_eq!(seen.state() == State::Failed, open && verdict, "{seen:?}");
        }
    }
}
