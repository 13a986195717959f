//! How many notes of the application's writes a transaction must take.

use dotfill_script::units::Drain;

/// The notes that each transaction takes if it has no time, and so many arrive before it.
fn take_without_time(arrivals: &[u64]) -> Vec<u64> {
    let mut drain = Drain::default();
    let take = |new: &u64| {
        let waiting = drain.backlog.left + new;
        let taken = drain.required_notes(waiting).min(waiting);
        drain.backlog.left = waiting - taken;
        taken
    };
    arrivals.iter().map(take).collect()
}

#[test]
fn a_steady_writer_is_outrun_and_a_burst_is_spread() {
    assert_eq!(take_without_time(&[1000; 4]), [128, 1872, 128, 1872]);
    assert_eq!(take_without_time(&[5, 90_000, 5, 90_000]), [5, 128, 128, 128]);
}
