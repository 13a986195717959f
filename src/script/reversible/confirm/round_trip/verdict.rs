//! Decides about a written cell for which the file gives another value on the restored row.
//!
//! A file that loses information, for example by cutting names short, does that whatever the down
//! file says. A second trip shows which file is at fault. With `w` for the written row, `r` for the
//! restored one, `t` for the file's result on it, and `r2` and `t2` for the second trip:
//!
//! | `t` differs from `w`, and | what that shows | verdict |
//! |---|---|---|
//! | `t2` differs from `t` | the down file does not undo the conversion | stop |
//! | `r2` equals `r` | the down file gives `w` and `t` the same old form | stop |
//! | neither, and `t` is `w` cut, rounded or normalised | the loss is the file's own | pass |
//! | anything else | `t` may be the file's answer to a wrong `r`, as from an `ELSE` | stop |
//!
//! A loss that the down file evidently intends, such as `SET name = coalesce(name, '')`, is only
//! listed. So is a converted row that the file would delete, unless the down file has left its
//! value as it was written.

use super::{Keyed, RoundTrip, Trial, any, is_equal};
use crate::db::DbError;
use crate::reversible::down::Pairing;
use crate::reversible::flow::Value;
use crate::reversible::follow::Stop;
use crate::reversible::log::INSERT;
use crate::reversible::meaning::Meaning;

fn is_stable(at: usize) -> String {
    is_equal(&format!("t.c{at}"), &format!("t2.c{at}"))
}

/// The condition that the difference in column number `at` is the file's doing.
fn is_caused_by_file(pairing: &Pairing<'_>, at: usize, meaning: &Meaning<'_>) -> String {
    let mut sources = meaning.value.sources();
    sources.extend(meaning.former.map(|(_, former)| pairing.origin(former)));
    let read = || (0..pairing.declared()).filter(|at| sources.contains(&pairing.origin(*at)));
    let has_other_old_form = any(
        read().map(|at| format!("NOT {}", is_equal(&format!("r.c{at}"), &format!("r2.c{at}"))))
    );
    if matches!(meaning.value, Value::Arbitrary(_)) && !meaning.is_copied_down() {
        // Another id for the same old form is no difference.
        return format!("NOT {has_other_old_form}");
    }

    let (written, result) = (format!("w.v{at}"), format!("t.c{at}"));
    let is_unchanged =
        any(meaning.former.iter().map(|(_, former)| is_equal(&written, &format!("r.c{former}"))));
    let is_constant = u8::from(meaning.value.sources().is_empty());
    let is_reduced = format!(
        "{is_unchanged} AND {is_constant} OR CASE typeof({written}) \
         WHEN 'null' THEN {is_unchanged} \
         WHEN 'real' THEN {result} <> 0 AND {result} IN ({}) \
         WHEN 'text' THEN {result} <> '' AND ({is_unchanged} OR instr(lower({written}), lower({result}))) END",
        crate::db::quote::list((0..10).map(|digits| format!("round({written}, {digits})")))
    );
    // `CAST(0.29 * 100 AS INTEGER)` is 28. Smaller numbers may be flags or codes.
    let is_truncated = format!(
        "{written} NOT BETWEEN -10 AND 10 AND {written} - sign({written}) = {result} AND {}",
        any(read().map(|at| format!("r.c{at} <> round(r.c{at}) AND typeof(r.c{at}) = 'real'")))
    );
    let is_stable = is_stable(at);
    format!(
        "{has_other_old_form} AND coalesce({is_stable} AND ({is_reduced}) OR {is_truncated}, 0)"
    )
}

impl RoundTrip<'_> {
    /// After the second trip, notes each differing cell that is not the file's own loss.
    pub(super) fn judge(&self, trial: &Trial<'_>) -> Result<(), DbError> {
        let Some(Keyed { pairing, .. }) = &self.keyed else { return Ok(()) };
        self.capture(trial, "t2")?;

        for (at, meaning) in self.converted() {
            // A value to which the file maps others is in the new form, so it must come out again.
            let mapped = self.down.mapped_literals(&meaning.name.1).join(", ");
            let passes = format!(
                "{} AND NOT (typeof(w.v{at}) = 'text' AND w.v{at} IN ({mapped}))",
                is_caused_by_file(pairing, *at, meaning)
            );
            let fails = format!("{} AND NOT ({passes})", Self::differs(*at));
            let is_listed =
                format!("{} AND {}", is_stable(*at), self.is_replaced_on_purpose(*at, meaning));
            let problem = if meaning.is_copied_up() {
                "the down file overwrites it"
            } else {
                "the file gives another value for the restored row"
            };

            for (stop, not) in [(Stop::Dropped, ""), (Stop::Row, "NOT")] {
                let rows =
                    self.rows(&["r", "t", "r2", "t2"], &format!("{fails} AND {not} ({is_listed})"));
                self.note(trial, stop, &self.reason(*at, problem), &rows)?;
            }
        }
        Ok(())
    }

    /// The condition that the loss of a cell is only listed. Either the down file maps the values
    /// of a column that the file has not converted, as in `coalesce(name, '')`. Or the table has a
    /// value in both forms, and an insert has given only the other one.
    fn is_replaced_on_purpose(&self, at: usize, meaning: &Meaning<'_>) -> String {
        let (read_down, read_up) = (meaning.returned.sources(), meaning.value.sources());
        if meaning.is_copied_up() && read_down.iter().eq([&meaning.name]) {
            return "1".to_owned();
        }

        let other_forms = self.columns.iter().filter(|(_, other)| match other.former {
            None => meaning.is_copied_up() && read_down.contains(&other.name),
            Some((pairing, former)) => {
                meaning.former.is_none()
                    && read_up.iter().eq([&pairing.origin(former)])
                    && other.is_copied_up()
            }
        });
        let log = self.written.log;
        let is_given =
            any(other_forms.map(|(at, _)| format!("w.v{at} IS NOT {}", log.default(*at))));
        format!("w.w{at} = {INSERT} AND w.v{at} IS {} AND {is_given}", log.default(at))
    }
}
