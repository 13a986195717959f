/* A library for LD_PRELOAD that emulates $CORES cores on one real core, by making time pass $SLOWDOWN times as slowly.
 *
 * Each thread has a `finish`: the real time at which a slow core would have done the thread's work so far. A thread that
 * is ahead of it sleeps, which leaves the real core to the others. It does so before it waits for another thread, wakes
 * one or touches a lock of SQLite, and at each tick of the kernel. The monotonic clock, timeouts and syncs are slowed
 * alike, so the program sees cores of the usual speed.
 *
 * What a thread hands over without any of those calls, as through a mutex on which nobody waits, arrives up to a tick early.
 * The library covers the calls of Rust's standard library, SQLite and `time.sleep` on Linux with glibc, and no `fork`.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <pthread.h>
#include <sched.h>
#include <signal.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

/* All times are nanoseconds. These three are amounts of work, before the slowdown. */
enum {
    /* Each sleep cools the caches, so a thread that need not wait may be this far ahead. */
    AHEAD_MAX = 250000,
    /* A thread that has waited for the real core may catch up by this much. */
    BEHIND_MAX = 1000000,
    /* Asking for the processor time is a system call, which frequent readers of the clock should not pay each time. */
    COUNT_INTERVAL = 20000,
};

static long cores, slowdown;
static atomic_long computing_threads;

static _Thread_local struct {
    /* False while the thread waits or is inside `keep_pace`, so that a signal leaves it alone. */
    volatile bool is_computing;
    long finish, counted_work, counted_at;
    timer_t ticks;
} self __attribute__((tls_model("initial-exec")));

#define REPLACED(X) X(clock_gettime) X(clock_nanosleep) X(syscall) X(fcntl64) X(fsync) X(fdatasync) \
    X(pthread_create) X(pthread_join)
#define DECLARE(name) static typeof(name) *libc_##name;
#define LOOK_UP(name) libc_##name = dlsym(RTLD_NEXT, #name);
REPLACED(DECLARE)

/* Pacing */

static long from_timespec(struct timespec time) { return time.tv_sec * 1000000000 + time.tv_nsec; }
static struct timespec to_timespec(long time) { return (struct timespec){time / 1000000000, time % 1000000000}; }

static long read_clock(clockid_t clock) {
    struct timespec time;
    libc_clock_gettime(clock, &time);
    return from_timespec(time);
}

static void sleep_to(long moment) {
    struct timespec time = to_timespec(moment);
    while (libc_clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &time, NULL) == EINTR) continue;
}

/* Adds the thread's latest work to `finish`, and sleeps if that is more than `tolerance` ahead. */
static void keep_pace(long tolerance) {
    if (!self.is_computing) return;
    long now = read_clock(CLOCK_MONOTONIC);
    if (tolerance && now - self.counted_at < COUNT_INTERVAL) return;
    self.is_computing = false;
    long work = read_clock(CLOCK_THREAD_CPUTIME_ID), sharing = computing_threads;
    /* More threads than cores share those equally. */
    self.finish += (work - self.counted_work) * slowdown * (sharing > cores ? sharing : cores) / cores;
    if (self.finish < now - BEHIND_MAX * slowdown) self.finish = now - BEHIND_MAX * slowdown;
    if (self.finish > now + tolerance * slowdown) {
        sleep_to(self.finish);
        work = read_clock(CLOCK_THREAD_CPUTIME_ID);
    }
    self.counted_work = work;
    self.counted_at = now;
    self.is_computing = true;
}

static void take_core(void) {
    computing_threads++;
    self.finish = read_clock(CLOCK_MONOTONIC);
    self.counted_work = read_clock(CLOCK_THREAD_CPUTIME_ID);
    self.is_computing = true;
}

/* Returns whether the thread had a core. */
static bool leave_core(void) {
    if (!self.is_computing) return false;
    keep_pace(0);
    self.is_computing = false;
    computing_threads--;
    return true;
}

static void return_to_core(bool *had_core) {
    if (*had_core) take_core();
}

/* The thread needs no core for the rest of the block. */
#define WAITS bool had_core __attribute__((cleanup(return_to_core))) = leave_core()

/* Threads */

static void on_tick(int number) { keep_pace(AHEAD_MAX); }

/* The kernel checks a timer of processor time only at its ticks, so the shortest interval means each tick. */
static void start_pacing(void) {
    struct sigevent signal = {.sigev_notify = SIGEV_THREAD_ID, .sigev_signo = SIGVTALRM};
    signal._sigev_un._tid = gettid();
    if (timer_create(CLOCK_THREAD_CPUTIME_ID, &signal, &self.ticks)) abort();
    timer_settime(self.ticks, 0, &(struct itimerspec){to_timespec(AHEAD_MAX), to_timespec(AHEAD_MAX)}, NULL);
    take_core();
}

__attribute__((destructor)) static void stop_pacing(void) {
    if (leave_core()) timer_delete(self.ticks);
}

__attribute__((constructor)) static void set_up(void) {
    REPLACED(LOOK_UP)
    cores = atol(getenv("CORES"));
    slowdown = atol(getenv("SLOWDOWN"));
    signal(SIGVTALRM, on_tick);
    start_pacing();
}

typedef struct {
    void *(*function)(void *);
    void *input;
} Task;

static void *run_paced(void *task) {
    start_pacing();
    void *output = ((Task *)task)->function(((Task *)task)->input);
    free(task);
    stop_pacing();
    return output;
}

int pthread_create(pthread_t *id, const pthread_attr_t *attributes, void *(*function)(void *), void *input) {
    Task *task = malloc(sizeof(Task));
    if (!task) return EAGAIN;
    *task = (Task){function, input};
    keep_pace(0);
    return libc_pthread_create(id, attributes, run_paced, task);
}

int pthread_join(pthread_t id, void **output) {
    WAITS;
    return libc_pthread_join(id, output);
}

int sched_getaffinity(pid_t id, size_t bytes, cpu_set_t *mask) {
    CPU_ZERO_S(bytes, mask);
    for (long number = 0; number < cores; number++) CPU_SET_S(number, bytes, mask);
    return 0;
}

/* Clocks and sleeps */

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (clock != CLOCK_MONOTONIC) return libc_clock_gettime(clock, time);
    keep_pace(AHEAD_MAX);
    long now = read_clock(clock);
    *time = to_timespec((self.finish > now ? self.finish : now) / slowdown);
    return 0;
}

/* Converts a duration, or a moment of the monotonic clock, to real time. */
static struct timespec stretch(const struct timespec *time) { return to_timespec(from_timespec(*time) * slowdown); }

int clock_nanosleep(clockid_t clock, int flags, const struct timespec *time, struct timespec *rest) {
    WAITS;
    sleep_to(from_timespec(stretch(time)) + (flags & TIMER_ABSTIME ? 0 : read_clock(CLOCK_MONOTONIC)));
    return 0;
}

int nanosleep(const struct timespec *time, struct timespec *rest) { return clock_nanosleep(CLOCK_MONOTONIC, 0, time, rest); }

int usleep(useconds_t microseconds) {
    struct timespec time = to_timespec(1000L * microseconds);
    return nanosleep(&time, NULL);
}

/* Locks and syncs */

/* Rust's locks and channels are futexes. */
long syscall(long call, ...) {
    va_list rest;
    va_start(rest, call);
    long word = va_arg(rest, long), operation = va_arg(rest, long), value = va_arg(rest, long);
    struct timespec *timeout = va_arg(rest, struct timespec *), real_timeout;
    long fifth = va_arg(rest, long), sixth = va_arg(rest, long);
    va_end(rest);
    int command = call == SYS_futex ? operation & FUTEX_CMD_MASK : -1;
    if (command != FUTEX_WAIT && command != FUTEX_WAIT_BITSET) {
        keep_pace(AHEAD_MAX);
        return libc_syscall(call, word, operation, value, timeout, fifth, sixth);
    }
    WAITS;
    if (timeout) real_timeout = stretch(timeout);
    return libc_syscall(call, word, operation, value, timeout ? &real_timeout : NULL, fifth, sixth);
}

/* SQLite's locks are those of `fcntl`. */
int fcntl64(int descriptor, int command, ...) {
    va_list rest;
    va_start(rest, command);
    void *lock = va_arg(rest, void *);
    va_end(rest);
    keep_pace(AHEAD_MAX);
    return libc_fcntl64(descriptor, command, lock);
}

int fcntl(int descriptor, int command, ...) __attribute__((alias("fcntl64")));

static int stretch_sync(int (*flush)(int), int descriptor) {
    WAITS;
    long start = read_clock(CLOCK_MONOTONIC);
    int status = flush(descriptor);
    sleep_to(start + slowdown * (read_clock(CLOCK_MONOTONIC) - start));
    return status;
}

int fsync(int descriptor) { return stretch_sync(libc_fsync, descriptor); }
int fdatasync(int descriptor) { return stretch_sync(libc_fdatasync, descriptor); }
