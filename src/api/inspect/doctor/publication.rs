//! The publication of a closed column: whether it is complete here, and whether it must be repeated.
//!
//! Where this replica or its fleet began an unfinished publication, `doctor` exits with 1, and
//! `forget` needs `--anyway`. On another replica both read every row, and only warn.

use super::{Doctor, Finding};
use crate::api::inspect::suggestion::Suggestion;
use crate::db::DbError;
use crate::job::publication::{self, Unfinished};
use crate::job::state::lease::Holder;
use crate::job::state::{ChangeRow, Phase};

/// Notes a closed column whose triggers are missing, or are those of an earlier release.
pub(super) fn examine_triggers(
    doctor: &Doctor<'_>,
    change: &ChangeRow,
) -> Result<Option<Finding>, DbError> {
    let (conn, id) = (&doctor.conn, &change.migration);
    if publication::has_present_rule(conn, change.n)? || publication::has_rule_ended(conn, id)? {
        return Ok(None);
    }
    let detail = format!(
        "missing, or from an earlier release; run `{}` again before any replica publishes, and \
         before cr-sqlite's clock table is dropped",
        doctor.command("close", id)
    );
    Ok(Some(Finding::ok(format!("protection of {}.{}", change.table, change.column), detail)))
}

/// Returns nothing if no row is late and no publication has begun.
pub(super) fn examine(doctor: &Doctor<'_>, change: &ChangeRow) -> Result<Option<Finding>, DbError> {
    let (conn, id) = (&doctor.conn, &change.migration);
    let column = publication::of_change(conn, change)?;
    let survey = column.survey(conn)?;
    let has_begun = publication::has_begun(conn, id)? || survey.published > 0;
    if !has_begun && survey.missing.count + survey.inserted.count == 0 {
        return Ok(None);
    }

    let what = format!("publication of {}.{}", change.table, change.column);
    let command = Suggestion::resuming(conn, doctor.db, id, Phase::Closed, false)?.to_string();
    let unfinished = Unfinished::of(&survey).filter(|_| has_begun);
    let weak = (survey.weak > 0).then(|| {
        format!(
            "{} values have version 1, as release 2026-12.6 published them, and lose to the \
             column's default on a replica that is restored from an old backup; repeat `close` \
             with this release on every replica, let them synchronise, and `publish --again`",
            survey.weak
        )
    });
    let is_owed = (unfinished.is_some() && publication::is_under_way(conn, id)?)
        || (weak.is_some() && column.repeats);
    let unfinished = unfinished.map(|it| it.to_string());
    let details = [unfinished, weak, survey.describe_missing(), survey.describe_inserted()];
    let details: Vec<String> = details.into_iter().flatten().collect();
    if !details.is_empty() {
        let is_running = Holder::read(conn, id)?.is_some_and(|holder| !holder.is_free());
        return Ok(Some(if is_owed && !is_running {
            Finding::owed(what, details.join("; "), command)
        } else {
            Finding::ok(what, details.join("; "))
        }));
    }

    let mut detail = "every value has a change record, so replication carries them all".to_owned();
    if !survey.needs_triggers() && !publication::has_rule_ended(conn, id)? {
        detail += "; `publish` or `forget` on this replica removes the last triggers";
    }
    Ok(Some(Finding::ok(what, detail)))
}
