//! Goes through the changes of a file: decides which need a job, in which order, and when all are verified.

use super::job::Job;
use super::report::Item;
use super::server::Server;
use super::shared::Shared;
use super::{Call, Changes, Fault, Nature, existing, postgres};

/// How often a call goes through its file, while others change what it has verified.
const PASSES_MAX: usize = 20;

/// One job for each change, in the order of the file.
pub(super) struct Jobs<'a> {
    changes: &'a Changes,
    shared: &'a Shared<'a>,
    call: &'a Call<'a>,
    all: Vec<Job<'a>>,
}

/// One pass through the file.
struct Pass {
    /// For each change, whether its turn is still to come.
    is_open: Vec<bool>,
    /// SQL conditions that hold while all stays as it was verified.
    witnesses: Vec<String>,
    has_verified: bool,
    /// False once a job has built or waited after another object was verified.
    is_current: bool,
}

impl<'a> Jobs<'a> {
    pub fn new(changes: &'a Changes, shared: &'a Shared<'a>, call: &'a Call<'a>) -> Self {
        let job = |wanted| Job::new(wanted, call, Server::new(shared, wanted));
        Self { changes, shared, call, all: changes.all().iter().map(job).collect() }
    }

    /// `has_run`: the caller did not only look.
    pub fn report(self, has_run: bool) -> Vec<Item> {
        self.all.into_iter().map(|job| job.report(has_run)).collect()
    }

    /// Looks at each object once.
    pub fn observe_all(&mut self) -> Result<(), Fault> {
        let Pass { is_open, .. } = self.begin_pass();
        let mut open = self.all.iter_mut().zip(is_open).filter(|(_, is_open)| *is_open);
        open.try_for_each(|(job, _)| job.observe())
    }

    /// Runs the jobs until all their objects are valid at one moment. A build may take hours, in which
    /// others may drop or replace what was verified before it.
    pub fn verify_all(&mut self) -> Result<(), Fault> {
        for number in 0..PASSES_MAX {
            let mut pass = self.begin_pass();
            if number == 0 && self.changes.is_sql() {
                self.try_definitions(&mut pass)?;
            }
            for n in 0..self.all.len() {
                self.run(n, &mut pass)?;
            }
            let confirm = || self.shared.with_session(|one| postgres::holds(one, &pass.witnesses));
            if pass.is_current && (pass.witnesses.is_empty() || confirm().unwrap_or(false)) {
                return Ok(());
            }
        }
        let problem = "the file is not verified: its indexes or constraints changed each time that they \
                       were read; the same command continues";
        Err(Fault::new(Nature::Stopped, problem))
    }

    /// Begins a pass, in which the objects that are recognised need no turn.
    fn begin_pass(&mut self) -> Pass {
        let is_open = vec![true; self.all.len()];
        let mut pass =
            Pass { is_open, witnesses: Vec::new(), has_verified: false, is_current: true };
        for one in existing::recognise(self.changes.all(), self.shared, self.call) {
            pass.close(one.position, one.witnesses);
            self.all[one.position].accept(one.found);
        }
        pass
    }

    /// Refuses a mistake in any statement before the first one is built.
    fn try_definitions(&mut self, pass: &mut Pass) -> Result<(), Fault> {
        // The first job does this anyway, before it changes anything.
        let open: Vec<_> = (0..self.all.len()).filter(|n| pass.is_open[*n]).skip(1).collect();
        for n in open {
            if self.all[n].try_definition()? {
                pass.close(n, self.all[n].witness());
            }
        }
        Ok(())
    }

    /// Gives a change its turn. A dump has a partitioned index `ON ONLY` its table, and an index for each
    /// partition, in any order. Those come first, so that the whole adopts them and builds no second set.
    fn run(&mut self, n: usize, pass: &mut Pass) -> Result<(), Fault> {
        if !std::mem::take(&mut pass.is_open[n]) {
            return Ok(());
        }
        let all = self.changes.all();
        let may_be_part = |other: &usize| pass.is_open[*other] && all[*other].is_index();
        if all[n].may_have_named_parts() && (0..all.len()).any(|other| may_be_part(&other)) {
            let others: Vec<_> = (0..all.len()).filter(may_be_part).collect();
            let tables: Vec<_> = others.iter().map(|other| &all[*other].table).collect();
            let are_below = self.all[n].partitions_among(&tables)?;
            for (part, _) in others.into_iter().zip(are_below).filter(|(_, is_below)| *is_below) {
                self.run(part, pass)?;
            }
        }
        let was_immediate = self.all[n].run()?;
        pass.is_current &= was_immediate || !pass.has_verified;
        pass.close(n, self.all[n].witness());
        Ok(())
    }
}

impl Pass {
    /// Notes that the object at `n` is verified.
    fn close(&mut self, n: usize, witnesses: Vec<String>) {
        (self.is_open[n], self.has_verified) = (false, true);
        self.witnesses.extend(witnesses);
    }
}
