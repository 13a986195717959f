//! The writes whose loss a comparison of the written cells by their keys would not show.

use super::super::{image, recent};
use super::{RoundTrip, Trial, any, is_equal};
use crate::db::DbError;
use crate::db::quote::{all, ident};
use crate::reversible::down::Pairing;
use crate::reversible::flow::{Rows, Value};
use crate::reversible::follow::{Stop, key_text};
use crate::reversible::log::{DELETE, Side, UPDATE};
use crate::reversible::meaning::Meaning;

impl<'r> RoundTrip<'r> {
    /// The columns that the file computes in a way that dotfill does not know.
    fn computed(&self) -> impl Iterator<Item = &(usize, Meaning<'r>)> {
        self.columns.iter().filter(|(_, meaning)| matches!(meaning.value, Value::Computed(_)))
    }

    /// Notes the writes to such a column in rows whose key has a NULL, while there are such rows.
    pub(super) fn note_null_keys(&self, trial: &Trial<'_>) -> Result<(), DbError> {
        let log = self.written.log;
        if !log.table.key.iter().any(|key| log.table.may_be_null(&key.name)) {
            return Ok(());
        }
        let rows = format!(
            "SELECT DISTINCT {} AS key FROM {} AS l WHERE op <> {DELETE} AND {} AND NOT ({}) \
             AND EXISTS (SELECT 1 FROM live.{} AS d WHERE {})",
            key_text(log.key.iter().map(|at| format!("n{at}"))),
            trial.entries(log),
            log.has_null_key("", Side::New),
            all(self.computed().map(|(at, _)| format!("o{at} IS n{at}")).chain(["1".to_owned()])),
            log.table.sql(),
            log.has_key("d.", &|at| format!("l.n{at}"))
        );
        self.note(
            trial,
            Stop::Row,
            "its conversion cannot be checked, because its key has a NULL",
            &rows,
        )
    }

    /// Counts a converted number as written if a cell was written from which the file has taken
    /// its unit, such as a currency. A number beside its former column is merely out of date then.
    pub(super) fn mark_dependent_numbers(&self, trial: &Trial<'_>) -> Result<(), DbError> {
        let Some((_, pairing)) = self.down.predecessor(self.new) else { return Ok(()) };
        for (at, meaning) in self.computed().filter(|(_, meaning)| !meaning.is_copied_down()) {
            let sources = meaning.value.sources();
            let read =
                (0..pairing.declared()).filter(|old| sources.contains(&pairing.origin(*old)));
            let heirs: Vec<Option<usize>> = read.map(|old| pairing.heir_columns[old]).collect();
            if heirs.len() > 1 && heirs.iter().any(|heir| heir.is_none_or(|heir| heir == *at)) {
                trial.scratch.execute(&format!(
                    "UPDATE {} SET w{at} = {UPDATE} WHERE NOT w{at} AND typeof(v{at}) IN ('integer', 'real') AND {}",
                    self.written.name,
                    any(heirs.iter().flatten().map(|other| format!("w{other}")))
                ))?;
            }
        }
        Ok(())
    }

    /// In a former table without a key, notes the written rows that the down file merges with an
    /// equal one. `columns` are as for [`Self::rows_missing_in`].
    pub(super) fn note_merged(
        &self,
        trial: &Trial<'_>,
        pairing: &Pairing<'_>,
        columns: &[(usize, &String)],
    ) -> Result<(), DbError> {
        let rows = pairing.source.as_ref().map(|source| self.down.back_flow.rows(&source.name));
        if rows != Some(Rows::Distinct) || !pairing.table.is_keyless() {
            return Ok(());
        }
        let log = self.written.log;
        let condition = format!(
            "{} AND {} IN (SELECT cells FROM (SELECT {} AS cells, 1 AS n FROM live.{} \
             UNION ALL SELECT {}, -1 FROM main.{}) GROUP BY cells HAVING sum(n) > 0)",
            any(columns.iter().map(|(at, _)| format!("w.w{at}"))),
            image(columns.iter().map(|(at, _)| format!("w.v{at}"))),
            image(columns.iter().map(|(at, _)| ident(&log.columns[*at]))),
            log.table.sql(),
            image(columns.iter().map(|(_, name)| ident(name))),
            pairing.table.sql()
        );
        self.note_removed(trial, &self.rows(&[], &condition))
    }

    /// Notes the converted rows that the file deletes when it runs again. They are only listed,
    /// unless the down file has left a computed value as it was written.
    pub(super) fn note_deleted_again(&self, trial: &Trial<'_>) -> Result<(), DbError> {
        let is_gone = format!("r.id AND t.id IS NULL AND {}", self.has_converted_write());
        let is_unconverted = any(self.computed().filter_map(|(at, meaning)| {
            let is_same = is_equal(&format!("w.v{at}"), &format!("r.c{}", meaning.former?.1));
            Some(format!("w.w{at} AND w.v{at} NOT NULL AND {is_same}"))
        }));
        let stops = if recent::may_lack_rows(trial)? { "1" } else { &is_unconverted };

        let why = "its conversion is not checked, because the file would delete it";
        [(Stop::Row, ""), (Stop::Dropped, "NOT")].into_iter().try_for_each(|(stop, not)| {
            self.note(
                trial,
                stop,
                why,
                &self.rows(&["r", "t"], &format!("{is_gone} AND {not} {stops}")),
            )
        })
    }
}
