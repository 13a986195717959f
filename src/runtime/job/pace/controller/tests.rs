//! Plays random applications beside the controller, on a simulated clock.

use super::*;
use crate::db::busy_handler;
use crate::job::gap::turn_of_waiters;

const PLAYED: Duration = Duration::from_secs(40);
/// The part of a hold that does no work.
const COMMIT: Duration = Duration::from_micros(150);
const POLL: Duration = Duration::from_micros(150);

fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

struct Random(u64);

impl Random {
    /// Above 0, and at most 1.
    fn unit(&mut self) -> f64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        f64::from(u32::try_from(self.0 >> 40).expect("24 bits") + 1) / f64::from(1 << 24)
    }

    /// Each order of magnitude is equally likely.
    fn between(&mut self, low: f64, high: f64) -> f64 {
        low * (high / low).powf(self.unit())
    }
}

#[derive(Clone, Copy, Debug)]
struct Application {
    writers: u32,
    hold: Duration,
    /// The mean time between the requests to one writer, or the rest of an unpaced one.
    interval: Duration,
    is_paced: bool,
}

impl Application {
    fn random(random: &mut Random) -> Self {
        let hold = Duration::from_secs_f64(random.between(0.000_1, 0.1));
        if random.unit() < 0.3 {
            let interval = hold.mul_f64(random.between(0.02, 10.0));
            return Self { writers: 1, hold, interval, is_paced: false };
        }
        let writers = 1 << (0..3).filter(|_| random.unit() < 0.4).count();
        let interval = (hold * writers).div_f64(random.between(0.005, 0.4));
        Self { writers, hold, interval, is_paced: true }
    }
}

#[derive(Clone, Copy, Default)]
struct Writer {
    due: Duration,
    tries_at: Duration,
    slept: Duration,
}

impl Writer {
    fn sleep(&mut self, random: &mut Random) {
        let sleep = busy_handler::sleep_after(self.slept + Duration::from_nanos(1));
        self.slept += sleep;
        self.tries_at += sleep + Duration::from_micros(60).mul_f64(random.between(1.0, 3.0));
    }

    fn plan(&mut self, due: Duration, not_before: Duration) {
        *self = Self { due, tries_at: due.max(not_before), slept: Duration::ZERO };
    }
}

enum Job {
    None,
    /// What an engineer writes instead: 3 ms of work, and a sleep of 10 ms.
    Loop,
    /// Each commit of the application adds so much work to its backlog.
    Controlled(Duration),
}

#[derive(Debug, Default)]
struct Outcome {
    work: Duration,
    backlog: Duration,
    transactions: usize,
    p99: Duration,
    longest: Duration,
}

fn entries(work: Duration) -> u64 {
    u64::try_from(work.as_micros() / 20).expect("a small number")
}

fn play(app: Application, job: &Job, seed: u64) -> Outcome {
    let mut requests = Random(seed);
    let mut random = Random(!seed);
    let mut controller = Controller::default();
    let mut writers: Vec<_> = (0..app.writers).map(|_| Writer::default()).collect();
    for writer in &mut writers {
        writer.plan(app.interval.mul_f64(requests.unit()), Duration::ZERO);
    }
    let mut ours = Writer::default();
    let mut outcome = Outcome::default();
    let mut waits = Vec::new();
    let mut free_at = Duration::ZERO;
    let mut commits = 0;
    let mut turns = 0;
    while free_at < PLAYED {
        let writer = writers.iter_mut().min_by_key(|one| one.tries_at).expect("a writer");
        let now = writer.tries_at.min(ours.tries_at);
        match job {
            _ if writer.tries_at == now && now < free_at => writer.sleep(&mut random),
            _ if writer.tries_at == now => {
                free_at = now + app.hold.mul_f64(requests.between(0.7, 1.4));
                commits += 1;
                waits.push(free_at.saturating_sub(writer.due));
                let next = writer.due + app.interval.mul_f64(-requests.unit().ln());
                writer.plan(if app.is_paced { next } else { free_at + app.interval }, free_at);
            }
            Job::None => ours.tries_at = Duration::MAX,
            Job::Loop if now < free_at => ours.sleep(&mut random),
            Job::Loop => {
                free_at = now + millis(3) + COMMIT;
                outcome.work += millis(3);
                ours.plan(free_at + millis(10), free_at);
            }
            Job::Controlled(_) if now < free_at => {
                ours.tries_at += POLL;
                ours.slept += POLL;
            }
            Job::Controlled(_)
                if controller.stands_back()
                    && let Some(turn) = turn_of_waiters(ours.slept, turns) =>
            {
                ours.plan(ours.due, now + turn);
                turns += 1;
            }
            Job::Controlled(per_commit) => {
                turns = 0;
                let held = controller.hold(Margin::Wide).mul_f64(random.between(0.87, 1.15));
                let work = held.saturating_sub(COMMIT);
                let before = entries(outcome.backlog);
                free_at = now + held;
                outcome.work += work;
                outcome.backlog = (outcome.backlog + *per_commit * commits).saturating_sub(work);

                controller.observe(free_at, true);
                controller.observe_lock(now.saturating_sub(ours.due), std::mem::take(&mut commits));
                let left = entries(outcome.backlog);
                controller.observe_backlog(Backlog { before, taken: entries(work), left });
                ours.plan(free_at + controller.gap(held, Margin::Wide), free_at);
            }
        }
    }
    waits.sort_unstable();
    Outcome {
        transactions: waits.len(),
        p99: waits[waits.len() * 99 / 100],
        longest: waits[waits.len() - 1],
        ..outcome
    }
}

fn applications() -> impl Iterator<Item = (u64, Application)> {
    let count = if std::env::var_os("DOTFILL_TEST_LONG").is_some() { 600 } else { 60 };
    let mut random = Random(1);
    (0..count).map(move |seed| (seed, Application::random(&mut random)))
}

#[test]
fn a_job_advances_beside_any_application_and_adds_little_to_its_waits() {
    for (seed, app) in applications() {
        let [alone, rival, ours] = [Job::None, Job::Loop, Job::Controlled(Duration::ZERO)]
            .map(|job| play(app, &job, seed));
        let case = format!("{app:?}\n{alone:?}\n{rival:?}\n{ours:?}");

        assert!(ours.work > PLAYED / 12, "{case}");
        assert!(ours.transactions * 3 >= alone.transactions * 2, "{case}");
        // The p99 of one application varies by over a fifth with the seed.
        assert!(ours.work * 10 >= rival.work * 9 || ours.p99 * 5 <= rival.p99 * 6, "{case}");
        if app.writers == 1 {
            assert!(ours.p99 <= alone.p99 * 2 + millis(10), "{case}");
            assert!(ours.longest <= alone.longest + millis(250), "{case}");
        } else {
            // Writers that meet each other reach sleeps which no gap outlasts, beside any job.
            assert!(ours.p99 <= rival.p99 * 3 + millis(10) || ours.transactions < 500, "{case}");
            assert!(ours.longest <= alone.longest + millis(1000), "{case}");
        }
    }
}

#[test]
fn a_job_keeps_up_with_writes_that_cost_less_to_follow_than_to_make() {
    for (seed, app) in applications() {
        let ours = play(app, &Job::Controlled(app.hold / 2), seed);
        assert!(ours.backlog < millis(200).max(app.hold * 10), "{app:?}\n{ours:?}");
    }
}

#[test]
fn a_writer_of_single_rows_waits_for_one_sleep() {
    let hold = Duration::from_micros(100);
    let app = Application { writers: 1, hold, interval: millis(10), is_paced: true };
    let ours = play(app, &Job::Controlled(Duration::ZERO), 1);
    assert!(ours.p99 < millis(2) && ours.work > PLAYED / 4, "{ours:?}");
}

#[test]
fn only_a_hold_that_the_user_has_not_set_follows_the_load() {
    for (fixed_hold, limit) in [(None, 18), (Some(millis(1)), 1), (Some(millis(40)), 40)] {
        let mut controller = Controller { fixed_hold, ..Controller::default() };
        for round in 0..40 {
            controller.observe(millis(100 * round), true);
            controller.observe_lock(millis(90), 50);
            controller.observe_backlog(Backlog { before: 1000, taken: 100, left: 990 });
        }
        let hold = controller.hold(Margin::Wide);
        assert!((millis(limit) * 8 / 10..millis(limit)).contains(&hold), "{hold:?}");
        assert!(controller.is_behind() && controller.gap(hold, Margin::Wide) >= hold);
    }
}

#[test]
fn a_growing_backlog_gets_holds_like_those_of_the_application_within_max_lock() {
    for (waited, max_lock, expected) in
        [(0, None, 33..34), (60, None, 190..200), (60, Some(90), 30..31), (900, None, 333..334)]
    {
        let mut controller = Controller::new(max_lock.map(millis));
        for round in 0..400 {
            controller.observe(millis(100 * round), true);
            controller.observe_lock(millis(waited), 1);
            controller.observe_backlog(Backlog { before: 10, taken: 10, left: 11 }.until_empty());
        }
        let hold = controller.hold_beside_writers();
        assert!(expected.contains(&hold.as_millis()), "{hold:?}");
        assert!(controller.gap(hold, Margin::Wide) >= hold);
    }
}

#[test]
fn a_hold_that_the_user_has_set_is_exceeded_only_while_the_backlog_grows() {
    let mut controller =
        Controller { fixed_hold: Some(millis(2)), ..Controller::new(Some(millis(90))) };
    for round in 0..400 {
        controller.observe(millis(100 * round), true);
        controller.observe_lock(millis(60), 1);
        controller.observe_backlog(Backlog { before: 1000, taken: 100, left: 1100 });
    }
    assert_eq!(controller.hold_beside_writers(), millis(30));
    controller.observe_backlog(Backlog { before: 1100, taken: 1100, left: 0 });
    assert_eq!(controller.hold_beside_writers(), millis(2));
}

#[test]
fn holds_and_gaps_follow_the_company() {
    let mut controller = Controller::default();
    assert_eq!(controller.company(), Company::Writing);
    for (now, has_neighbour, waited, commits, expected) in [
        (0, false, 0, 0, (Company::Alone, 25_000, 0)),
        (1, true, 0, 0, (Company::Writing, 800, 1250)),
        (1000, true, 0, 0, (Company::Writing, 800, 1250)),
        (1001, true, 0, 0, (Company::Reading, 8000, 2666)),
        (2000, true, 0, 1, (Company::Writing, 800, 1250)),
        (3000, true, 0, 0, (Company::Resting, 2600, 2250)),
        (62_000, true, 0, 0, (Company::Reading, 8000, 2666)),
        // Connections of the job's own process are no neighbours.
        (63_000, false, 1, 0, (Company::Writing, 800, 1250)),
        (64_000, false, 0, 0, (Company::Alone, 25_000, 0)),
        // Nor are the commits of a long pause a high rate.
        (99_000, false, 0, 3500, (Company::Writing, 800, 1250)),
    ] {
        controller.observe(millis(now), has_neighbour);
        controller.observe_lock(millis(waited), commits);
        let hold = controller.hold(Margin::Wide);
        let gap = controller.gap(hold, Margin::Wide);
        assert_eq!((controller.company(), hold.as_micros(), gap.as_micros()), expected, "{now}");
    }
}

#[test]
fn a_hold_that_overran_is_followed_by_a_longer_gap() {
    let gap = |micros| Controller::default().gap(Duration::from_micros(micros), Margin::Wide);
    let gaps = [10, 1200, 3000, 4000, 25_000].map(|micros| gap(micros).as_micros());
    assert_eq!(gaps, [1250, 2250, 3000, 5250, 25_000]);
}

#[test]
fn spare_cores_shorten_a_gap_only_to_what_a_waiter_needs() {
    let spare = Controller { has_spare_cores: true, ..Controller::default() };
    let even = Duration::from_micros(2600);
    assert_eq!(spare.gap(even, Margin::Tight), until_next_try(even, Margin::Tight));
    assert!((millis(2)..even).contains(&spare.gap(even, Margin::Tight)));
    assert_eq!(spare.gap(even, Margin::Wide), even);
    assert_eq!(spare.gap(millis(7), Margin::Tight), millis(7));
    assert_eq!(Controller::default().gap(even, Margin::Tight), even);
}

#[test]
fn spare_cores_lengthen_only_the_hold_of_even_batches_that_the_user_has_left_open() {
    let hold = |controller: Controller, margin| {
        let with_spare_cores = Controller { has_spare_cores: true, ..controller };
        with_spare_cores.hold(margin)
    };
    let usual = |margin| Controller::default().hold(margin);
    assert_eq!(hold(Controller::default(), Margin::Tight), Margin::Tight.aim(HOLD_ON_SPARE_CORES));
    assert!(usual(Margin::Tight) < millis(1));
    assert_eq!(hold(Controller::default(), Margin::Wide), usual(Margin::Wide));
    let fixed = Controller { fixed_hold: Some(millis(1)), ..Controller::default() };
    assert_eq!(hold(fixed, Margin::Tight), usual(Margin::Tight));
    assert_eq!(hold(Controller::new(Some(millis(3))), Margin::Tight), usual(Margin::Tight));
}
