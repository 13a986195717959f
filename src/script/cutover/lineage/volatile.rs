//! Values that differ each time they are computed, such as those of `random()`.

use sqlite3_parser::ast::Upsert;

use super::Tracer;
use super::conflicts::ignores;
use super::part::Opaque;
use super::write::Target;
use crate::db;
use crate::migration::script::tokens::Tokens;

impl<'a> Tracer<'a> {
    /// Whether `sql` calls a function whose value may differ each time. `reads_clock` if its time is not fixed.
    pub(super) fn is_volatile(&self, sql: &str, reads_clock: bool) -> bool {
        let Ok(tokens) = Tokens::new(sql) else { return true };
        let is_unsteady = |name: &str| {
            let mut all = self.functions.iter().filter(|(other, ..)| other == name).peekable();
            all.peek().is_some()
                && all.all(|(.., is_aggregate, is_steady)| !is_aggregate && !is_steady)
        };
        tokens.all().any(|at| {
            tokens.call(at).is_some_and(|name| {
                match db::clock::CLOCKS.iter().find(|(clock, ..)| *clock == name) {
                    Some((_, time, _)) => {
                        reads_clock && tokens.items(tokens.inside(at + 1)).len() == *time
                    }
                    None => is_unsteady(&name),
                }
            }) || reads_clock && tokens.is_any(at, "'now' 'subsec' \"now\"")
        })
    }

    /// Notes that the statement stores defaults that differ each time in the columns `random`.
    pub(super) fn note_random_defaults(
        &mut self,
        target: &Target<'_>,
        random: &[usize],
        upsert: Option<&'a Upsert<'a>>,
    ) -> Result<(), Opaque> {
        if upsert.is_some_and(|one| !ignores(one)) {
            // `DO UPDATE` can read any column.
            self.unread.clear();
        }
        if random.is_empty() {
            return Ok(());
        }
        let name = self.objects[target.object].name.clone();
        let is_unread = !self.statement.is_volatile
            && target.fired.is_none()
            && upsert.is_none_or(ignores)
            && !target.shape.columns.iter().any(|column| column.is_generated)
            && !target.shape.unique_keys.iter().any(|key| {
                target.resolves_conflicts()
                    && key.as_ref().is_none_or(|key| key.iter().any(|(at, _)| random.contains(at)))
            })
            && self.stored_triggers(&name)?.is_empty();
        self.unread.extend(is_unread.then_some(self.operations.len()));
        self.statement.is_volatile = true;
        Ok(())
    }
}
