//! `probe THREADS free|locked` shares a fixed amount of work among threads, and prints the seconds.
//! It checks the emulator with the threads, locks and clock that dotfill uses.

use std::hint::black_box;
use std::sync::Mutex;
use std::time::Instant;

const STEPS: u64 = 100_000_000;

fn main() {
    let words: Vec<String> = std::env::args().collect();
    let threads: u64 = words[1].parse().expect("the number of threads");
    let lock = (words[2] == "locked").then(|| Mutex::new(()));
    let work = || {
        let _turn = lock.as_ref().map(Mutex::lock);
        let steps = 0..STEPS / threads;
        black_box(steps.fold(1_u64, |state, step| (state ^ step).wrapping_mul(state | 1)));
    };
    let start = Instant::now();
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
    println!("{}", start.elapsed().as_secs_f64());
}
