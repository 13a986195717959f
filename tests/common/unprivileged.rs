//! What somebody meets who may not write everywhere, as root may.

use rustix::thread::{
    CapabilitySet, capabilities, remove_capability_from_bounding_set, set_capabilities,
};

/// Runs `look` in a thread that may not write what is read-only, nor may the programs that it starts.
///
/// The user stays who it is: another one may be unable to enter the folder of a program or a file.
pub fn unprivileged<T: Send>(look: impl FnOnce() -> T + Send) -> T {
    let thread = || {
        give_up(CapabilitySet::DAC_OVERRIDE);
        look()
    };
    std::thread::scope(|scope| scope.spawn(thread).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// As [`unprivileged`], and what is unreadable cannot be read either.
pub fn without_read_override<T: Send>(look: impl FnOnce() -> T + Send) -> T {
    unprivileged(|| {
        give_up(CapabilitySet::DAC_READ_SEARCH);
        look()
    })
}

fn give_up(right: CapabilitySet) {
    let mut sets = capabilities(None).unwrap();
    if !sets.permitted.contains(right) {
        return;
    }
    // A program that root starts has every right that is in this set.
    remove_capability_from_bounding_set(right).unwrap();
    sets.effective.remove(right);
    sets.permitted.remove(right);
    sets.inheritable.remove(right);
    set_capabilities(None, sets).unwrap();
}
