//! SIGINT and SIGTERM: the first ends the job after its batch, the second at once.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

use super::Failure;
use super::outcome::Outcome;

/// Two flags: the first signal sets `cancel`, and SIGTERM `terminate` as well. Every transaction is
/// atomic, so that the second signal, which ends the process, leaves a resumable state too.
///
/// With `is_relayed`, only a repeated signal counts as the second, because the parent process gets
/// the same Ctrl-C and passes it on as SIGTERM.
pub fn flags(is_relayed: bool) -> Result<(Arc<AtomicBool>, Arc<AtomicBool>), Failure> {
    let (cancel, terminate) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
    // Before the other one: whoever sees that one set sees this one, too.
    let mut registered = flag::register(SIGTERM, terminate.clone());
    for signal in [SIGINT, SIGTERM] {
        let has_come = if is_relayed { Arc::default() } else { cancel.clone() };
        // In this order, the first signal finds the flag unset.
        registered = registered
            .and_then(|_| {
                let code = i32::from(Outcome::Stopped.code());
                flag::register_conditional_shutdown(signal, code, has_come.clone())
            })
            .and_then(|_| flag::register(signal, has_come))
            .and_then(|_| flag::register(signal, cancel.clone()));
    }
    registered
        .map(|_| (cancel, terminate))
        .map_err(|error| Failure::failed(format!("cannot handle signals: {error}")))
}
