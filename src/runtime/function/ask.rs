//! Getting many calls of one function answered: cutting them into batches by the time that calls
//! take, keeping a rate limit, and finding the call that breaks a worker.
//!
//! A batch that fails is repeated in halves until the row at fault is alone.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crossbeam::channel::unbounded;
use parking_lot::Mutex;

use super::FunctionError;
use super::journal::Journal;
use super::pool::{Batch, Pool, Reply};
use super::process::Broken;
use super::protocol::{Answer, Layout};

/// What a batch should take: long beside a round trip, short beside a range of rows.
const BATCH_TIME: Duration = Duration::from_millis(10);
/// The most arguments, and the most expected answers, in one batch of several calls.
const BATCH_BYTES_MAX: usize = 256 << 10;
pub(super) const BATCH_CALLS_MAX: usize = 4096;
/// The most arguments in a batch whose size the user has set.
const FIXED_BATCH_BYTES_MAX: usize = 16 << 20;
/// How many times as long as its fastest request a program may take for a batch.
const OVERHEAD_FACTOR: u32 = 3;
/// How often a call is made before a broken worker counts as its failure.
const ATTEMPTS_AFTER_TIMEOUT: u32 = 2;
const ATTEMPTS_AFTER_CRASH: u32 = 3;
/// When this many calls in a row break their workers, the rows are not the cause.
const BROKEN_CALLS_MAX: u32 = 10;

/// How many calls go into a batch.
#[derive(Clone, Copy, Debug)]
pub(super) enum Sizing {
    /// As many as take [`BATCH_TIME`]: the worker makes them one by one.
    ByTime,
    /// More, for as long as most of the time goes to the request itself, but no longer than this.
    ByOverhead(Duration),
    Fixed(usize),
}

/// What has been measured of one function, and its rate limit.
#[derive(Debug)]
pub(super) struct Meter {
    pub name: String,
    pub sizing: Sizing,
    state: Mutex<Measured>,
}

#[derive(Debug, Default)]
struct Measured {
    batch_calls: usize,
    fastest_batch: Option<Duration>,
    /// A moving average of the time of one call.
    call_seconds: f64,
    calls_per_second: Option<u64>,
    next_call: Option<Instant>,
    was_limited: bool,
    broken_calls: u32,
}

impl Meter {
    pub fn new(name: String, sizing: Sizing) -> Self {
        Self { name, sizing, state: Mutex::default() }
    }

    pub fn limit(&self, calls_per_second: Option<u64>) {
        self.state.lock().calls_per_second = calls_per_second.filter(|rate| *rate > 0);
    }

    /// Reserves `calls` within the rate limit, and returns how long they must wait.
    #[expect(clippy::cast_precision_loss, reason = "small counts")]
    pub fn reserve(&self, calls: usize) -> Duration {
        let mut state = self.state.lock();
        let Some(rate) = state.calls_per_second else { return Duration::ZERO };
        let now = Instant::now();
        let start = state.next_call.map_or(now, |next| next.max(now));
        state.next_call = Some(start + Duration::from_secs_f64(calls as f64 / rate as f64));
        state.was_limited |= start > now;
        start - now
    }

    pub fn take_was_limited(&self) -> bool {
        std::mem::take(&mut self.state.lock().was_limited)
    }

    /// Sizes the next batches by one that was answered.
    #[expect(clippy::cast_precision_loss, reason = "small counts")]
    pub fn record(&self, answers: &[Answer], time: Duration) {
        let calls = answers.len();
        let bytes: usize = answers.iter().map(Answer::bytes).sum();
        let by_bytes = BATCH_BYTES_MAX * calls / bytes.max(1);
        let mut state = self.state.lock();
        let fastest = state.fastest_batch.map_or(time, |fastest| fastest.min(time));
        state.fastest_batch = Some(fastest);
        let (goal, least) = match self.sizing {
            Sizing::ByOverhead(most) => {
                let goal = (fastest * OVERHEAD_FACTOR).min(most).max(BATCH_TIME);
                // The short last batch of a range says nothing against larger ones.
                (goal, if time <= goal { state.batch_calls } else { 0 })
            }
            Sizing::ByTime | Sizing::Fixed(_) => (BATCH_TIME, 0),
        };
        let by_time = (goal.as_nanos() * calls as u128 / time.as_nanos().max(1)).max(least as u128);
        let grown = state.batch_calls.max(calls * 4).min(BATCH_CALLS_MAX);
        state.batch_calls = grown.min(by_bytes).min(by_time.try_into().unwrap_or(usize::MAX));
        state.call_seconds = f64::midpoint(state.call_seconds, time.as_secs_f64() / calls as f64);
        state.broken_calls = 0;
    }

    /// What `calls` calls amount to, as far as it has been measured.
    #[expect(clippy::cast_precision_loss, reason = "an estimate")]
    pub fn work(&self, calls: u64) -> Work {
        let batches = calls as f64 / self.batch_calls() as f64;
        Work { batches, seconds: calls as f64 * self.state.lock().call_seconds }
    }

    fn batch_calls(&self) -> usize {
        let state = self.state.lock();
        let (calls, batches_per_second) = match self.sizing {
            Sizing::Fixed(calls) => (calls, 1),
            Sizing::ByTime | Sizing::ByOverhead(_) => (state.batch_calls, 50),
        };
        let by_rate =
            state.calls_per_second.and_then(|rate| usize::try_from(rate / batches_per_second).ok());
        calls.min(by_rate.unwrap_or(usize::MAX)).max(1)
    }

    /// Counts a call that broke its workers; true if there have been too many in a row.
    fn count_broken_call(&self) -> bool {
        let mut state = self.state.lock();
        state.broken_calls += 1;
        state.broken_calls >= BROKEN_CALLS_MAX
    }
}

/// What some calls amount to.
#[derive(Clone, Copy, Debug, Default)]
pub struct Work {
    /// In batches, each of which keeps one worker busy for a moment, or for one slow call.
    pub batches: f64,
    /// In the time of one worker.
    pub seconds: f64,
}

/// Consecutive calls that have no answer yet.
#[derive(Clone, Debug)]
pub(super) struct Span {
    pub calls: Range<usize>,
    /// Workers that broke with these calls. After one, each call goes in a batch of its own.
    attempts: u32,
}

/// How to ask.
#[derive(Clone, Debug, Default)]
pub struct AskOptions {
    /// Whether to make the calls that follow a failed one.
    pub skip_errors: bool,
    /// Once one of them is set, asking ends within 50 ms with [`FunctionError::Interrupted`].
    pub stop: Vec<Arc<AtomicBool>>,
    /// The most calls at each site. One more interrupts the query.
    pub calls_max: Option<u64>,
    /// Takes a copy of each answer.
    pub journal: Option<Arc<Journal>>,
}

impl AskOptions {
    pub(super) fn check_stop(&self) -> Result<(), FunctionError> {
        let is_set = self.stop.iter().any(|flag| flag.load(Ordering::Relaxed));
        if is_set { Err(FunctionError::Interrupted) } else { Ok(()) }
    }
}

/// Sets a flag when it is dropped.
struct Abandon(Arc<AtomicBool>);

impl Drop for Abandon {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Has `calls`, each a JSON array of arguments, answered, and passes each answer with its index to
/// `store`. Returns false if it stopped at a failure; the calls before that one are answered.
pub(super) fn ask(
    (pool, meter): (&Pool, &Arc<Meter>),
    calls: &[&[u8]],
    options: &AskOptions,
    store: &mut dyn FnMut(usize, Answer) -> Result<(), FunctionError>,
) -> Result<bool, FunctionError> {
    let abandon = Abandon(Arc::default());
    let (reply, replies) = unbounded();
    let mut waiting = VecDeque::from([Span { calls: 0..calls.len(), attempts: 0 }]);
    let (mut running, mut first_failure) = (0, usize::MAX);
    loop {
        options.check_stop()?;
        waiting.retain(|span| span.calls.start < span.calls.end.min(first_failure));
        if running <= pool.workers
            && let Some(rest) = waiting.front_mut()
        {
            let (span, calls) = cut(rest, calls, meter, pool.source().layout());
            let (meter, abandoned) = (meter.clone(), abandon.0.clone());
            pool.submit(Batch { meter, span, calls, abandoned, reply: reply.clone() })?;
            running += 1;
            continue;
        } else if running == 0 {
            return Ok(first_failure == usize::MAX);
        }
        let Ok((mut span, reply)) = replies.recv_timeout(Duration::from_millis(50)) else {
            continue;
        };
        running -= 1;
        for answer in answers_of(reply, &mut span, meter, options)? {
            if answer.0.is_err() && !options.skip_errors {
                first_failure = first_failure.min(span.calls.start);
            }
            store(span.calls.start, answer)?;
            span.calls.start += 1;
        }
        let place = waiting.partition_point(|other| other.calls.start < span.calls.start);
        waiting.insert(place, span);
    }
}

/// Takes a batch from the start of `rest`, and joins their arguments.
fn cut(rest: &mut Span, calls: &[&[u8]], meter: &Meter, layout: Layout) -> (Span, Vec<u8>) {
    let most = if rest.attempts > 0 { 1 } else { meter.batch_calls() };
    let is_fixed = matches!(meter.sizing, Sizing::Fixed(_));
    let bytes_max = if is_fixed { FIXED_BATCH_BYTES_MAX } else { BATCH_BYTES_MAX };
    let start = rest.calls.start;
    let mut joined = vec![b'['];
    for call in calls[rest.calls.clone()].iter().take(most) {
        if joined.len() >= bytes_max {
            break;
        }
        layout.append(call, &mut joined);
        rest.calls.start += 1;
    }
    joined.push(b']');
    (Span { calls: start..rest.calls.start, attempts: rest.attempts }, joined)
}

/// The answers in a reply. A broken worker gives none, until a single call has used its attempts.
fn answers_of(
    reply: Reply,
    span: &mut Span,
    meter: &Meter,
    options: &AskOptions,
) -> Result<Vec<Answer>, FunctionError> {
    let broken = match reply {
        Reply::Answers(answers) => return Ok(answers),
        Reply::Failed(error) => return Err(error),
        Reply::Broken(broken) => broken,
    };
    span.attempts += 1;
    let attempts = match broken {
        Broken::TimedOut(_) => ATTEMPTS_AFTER_TIMEOUT,
        Broken::TooLarge => 1,
        _ => ATTEMPTS_AFTER_CRASH,
    };
    if span.calls.len() > 1 || span.attempts < attempts {
        return Ok(Vec::new());
    }
    if options.skip_errors && meter.count_broken_call() {
        let (function, problem) = (meter.name.clone(), broken.to_string());
        return Err(FunctionError::Unreliable { function, calls: BROKEN_CALLS_MAX, problem });
    }
    Ok(vec![Answer(Err(broken.to_string()))])
}
