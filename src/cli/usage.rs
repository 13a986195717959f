//! How a job has used the machine.

use super::Context;
use crate::job::pace::usage::{Limit, Usage};
use crate::job::throttle::Signal;

/// With `-v`, the line that names the threads and what has limited them.
pub(super) fn line(usage: Option<Usage>, context: &Context) -> Option<(&'static str, String)> {
    let Usage { threads, cores_busy, limited_by, flag, .. } =
        usage.filter(|_| context.args.output.verbose > 0)?;
    let limit = match limited_by {
        Limit::Lock => "the write lock".to_owned(),
        Limit::Workers => "the workers".to_owned(),
        Limit::Headroom => "its headroom, because the system withholds processor time".to_owned(),
        Limit::Disk => "the disk".to_owned(),
        Limit::Flag => format!("a flag ({})", flag.map_or_default(Signal::as_str)),
    };
    let noun = if threads == 1 { "thread" } else { "threads" };
    Some(("cores", format!("{threads} {noun}, {cores_busy:.1} cores busy; limited by {limit}")))
}
