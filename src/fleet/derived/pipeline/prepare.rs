//! The first transaction of a change: its column or its tables, the side tables, the triggers and the change's
//! own row come into being together, or not at all.

use rusqlite::Connection;

use crate::db::quote::ident;
use crate::derived::kind::Subject;
use crate::derived::kind::resolve::At;
use crate::derived::kind::set::view::ViewStage;
use crate::derived::pipeline::{DerivedJob, set_view};
use crate::job::Job;
use crate::job::error::Result;
use crate::job::standing;
use crate::job::state::{self, ChangeRow};

/// A change that is ready to be worked on.
#[derive(Clone, Debug)]
pub(crate) struct Prepared {
    pub subject: Subject,
    pub change: ChangeRow,
}

/// Makes change number `position` ready, or finds it as an earlier job left it.
pub(crate) fn prepare(
    job: &mut DerivedJob<'_>,
    position: usize,
    derives: bool,
) -> Result<Prepared> {
    let (id, resolved) = (job.id(), At(job.migration, position).values(&job.resolved[position])?);
    let migration = job.migration;
    let change = known_or(job, position, &|conn| {
        let mut subject = resolved.clone();
        let (change, done) = create(conn, &mut subject, At(migration, position), derives)?;
        let detail = format!("{}.{} {done}", ident(&change.table), ident(&change.column));
        state::event(conn, id, "change-prepared", &detail)?;
        Ok(change)
    })?;
    let mut subject = resolved;
    subject.load_state(&change);
    let schema = subject.refresh(job.conn(), id)?;
    if !standing::lost(job.conn(), &schema)?.is_empty() {
        job.session.transact_again(|conn| Ok(standing::put_back(conn, &schema)?))?;
    }
    if let Some(set) = subject.as_set() {
        if !derives && !state::is_noted(job.conn(), change.n)? {
            let fed = set.as_guarded(job.conn(), id)?;
            set_view::update(job, &fed, ViewStage::Alone)?;
        } else if state::is_followed(job.conn(), &change)? {
            set_view::update(job, set, ViewStage::of(set, &change))?;
        }
        subject.refresh(job.conn(), id)?;
    }
    Ok(Prepared { subject, change })
}

/// The row of change number `position`, made by `create` unless there is one.
pub(crate) fn known_or(
    job: &mut Job<'_>,
    position: usize,
    create: &dyn Fn(&Connection) -> Result<ChangeRow>,
) -> Result<ChangeRow> {
    match ChangeRow::of(job.conn(), job.id())?.into_iter().find(|row| row.position == position) {
        Some(change) => Ok(change),
        None => Ok(job.session.transact_again(create)?.value),
    }
}

/// Begins a change inside the caller's transaction; also says what was done.
pub(crate) fn create(
    conn: &Connection,
    subject: &mut Subject,
    At(migration, position): At<'_>,
    derives: bool,
) -> Result<(ChangeRow, String)> {
    let (id, n) = (migration.id.as_str(), state::next_change_number(conn)?);
    let mut change = ChangeRow::new(n, id, position, &subject.table().name, subject.name());
    (change.kind, change.was_plain) = (subject.kind(), !subject.is_replicated());
    if derives {
        change.reads = subject.reads();
    }
    let done = subject.create(conn, migration, &mut change, derives)?;
    change.insert(conn)?;
    Ok((change, done))
}
