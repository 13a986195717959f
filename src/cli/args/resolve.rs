//! Collects the arguments that a command shares with `run`. Those that it lacks are empty, false
//! or 0. Only `Args::refuses_links` knows `--linked` for every command; `ensure`, `demo` and the
//! orders of `fleet` keep their flags in their own structs.

use super::commands::Command;
use super::control::{Plan, Rollback, Run};
use super::other::Shrink;
use super::pace::{Job, Limits};
use super::sets::{QuarantineDrop, QuarantineReplay};
use super::shared::{Databases, Folder, One, Several};
use super::sql::Ways;

/// The flags of a job, if the command has all of them.
pub(super) fn job(command: &Command) -> Option<&Job> {
    match command {
        Command::Run(args) | Command::Adapter(args) => Some(&args.job),
        Command::Close(args) => Some(&args.job),
        Command::Rollback(args) => Some(&args.job),
        Command::Publish(args) => Some(&args.job),
        Command::Apply(args) => Some(&args.job),
        Command::Advance(args) => Some(&args.job),
        _ => None,
    }
}

pub(super) fn shared(command: &Command) -> Run {
    let job = job(command).cloned().unwrap_or_else(|| partial_job(command));
    Run { job, ..without_job(command) }
}

/// The flags of a job, for a command that has only some of them.
fn partial_job(command: &Command) -> Job {
    let none = Job::default();
    match command {
        Command::Tune(args) => Job { limits: args.limits.clone(), ..none },
        Command::FleetTune(args) => Job { limits: args.limits.clone(), ..none },
        Command::FleetPublish(args) => Job { limits: args.limits.clone(), ..none },
        Command::Digest(args) => Job { threads: args.threads, ..none },
        Command::Verify(args) => {
            Job { threads: args.threads, temp_dir: args.temp_dir.clone(), ..none }
        }
        Command::Export(args) => Job {
            threads: args.threads,
            temp_dir: args.temp_dir.clone(),
            disk_reserve: args.disk_reserve,
            ..none
        },
        Command::Forget(args) => Job {
            crsqlite: args.crsqlite.clone(),
            agent: args.agent.clone(),
            pause_readers: args.pause_readers,
            no_pause_readers: args.no_pause_readers,
            ..none
        },
        Command::Plan(args) => args.run.job.clone(),
        Command::Shrink(Shrink { job, .. }) => Job {
            threads: job.threads,
            limits: Limits {
                hold_ms: job.hold_ms,
                writes: job.writes.clone(),
                ..Limits::default()
            },
            bytes_written_max: job.bytes_written_max,
            disk_reserve: job.disk_reserve,
            pause_readers: job.pause_readers,
            no_pause_readers: job.no_pause_readers,
            ..none
        },
        _ => none,
    }
}

fn without_job(command: &Command) -> Run {
    match command {
        Command::Run(args) | Command::Adapter(args) | Command::Plan(Plan { run: args, .. }) => {
            Run { close: args.close || args.forget, ..args.clone() }
        }
        Command::Rollback(args) => of_rollback(args),
        Command::Shrink(args) => Run {
            pack: args.pack,
            optimize_fts: args.optimize_fts,
            dry_run: args.dry_run,
            ..of_names(&[], &args.db)
        },
        Command::Close(args) => Run {
            shrink: args.shrink,
            pack: args.pack,
            optimize_fts: args.optimize_fts,
            code: args.code.clone(),
            ..of_folder(&args.target)
        },
        Command::Verify(args) => Run { left: args.left.clone(), ..of_folder(&args.target) },
        Command::Apply(args) => Run {
            follow: args.follow,
            ways: Ways { no_pages: args.no_pages, ..Ways::default() },
            application: args.application.clone(),
            ..of_names(&[], &args.db)
        },
        Command::Status(args) => Run {
            tool: args.tool.clone(),
            ..of_names(&args.migration, &Databases { paths: args.db.clone() })
        },
        Command::Wait(args) => of_folder(&args.target),
        Command::Forget(args) => of_folder(&args.target),
        Command::Stop(args) | Command::Pause(args) | Command::Resume(args) => of_several(args),
        Command::Tune(args) => of_several(&args.target),
        Command::Report(args) | Command::Schema(args) => of_one(args),
        Command::FleetStatus(args) => of_names(args.migration.as_slice(), &args.db),
        Command::Digest(args) => of_one(&args.target),
        Command::Publish(args) => of_one(&args.target),
        Command::Export(args) => of_one(&args.target),
        Command::Advance(args) => of_one(&args.target),
        Command::Ack(args) => of_one(&args.target),
        Command::Object(args) => of_one(&args.target),
        Command::FleetStart(args) => Run { derive: true, ..of_one(&args.order.target) },
        Command::FleetMode(args) => of_one(&args.order.target),
        Command::FleetTune(args) => of_one(&args.order.target),
        Command::FleetClose(args) => of_one(&args.order.target),
        Command::FleetPublish(args) => of_one(&args.order.target),
        Command::FleetDrop(args) => of_one(&args.order.target),
        Command::FleetPause(args) | Command::FleetResume(args) | Command::FleetRemove(args) => {
            of_one(&args.target)
        }
        Command::QuarantineList(args) | Command::QuarantineExport(args) => {
            of_names(args.migration.as_slice(), &args.db)
        }
        Command::QuarantineReplay(QuarantineReplay { target, .. })
        | Command::QuarantineDrop(QuarantineDrop { target, .. }) => {
            of_names(target.migration.as_slice(), &target.db)
        }
        Command::Init(args) => of_names(&[], &args.db),
        Command::Admit(args) => of_names(&[], &args.db),
        Command::Doctor(db) => of_names(&[], db),
        Command::Ensure(args) => Run { migration: vec![args.migration.clone()], ..Run::default() },
        Command::Inspect(_)
        | Command::Demo(_)
        | Command::Guide(_)
        | Command::Completions(_)
        | Command::Man(_) => Run::default(),
    }
}

fn of_names(migrations: &[String], db: &Databases) -> Run {
    Run { migration: migrations.to_vec(), db: db.clone(), ..Run::default() }
}

fn of_one(args: &One) -> Run {
    of_names(std::slice::from_ref(&args.migration), &args.db)
}

fn of_several(args: &Several) -> Run {
    of_names(&args.migration, &args.db)
}

fn of_folder(args: &Folder) -> Run {
    Run { tool: args.tool.clone(), ..of_several(&args.files) }
}

fn of_rollback(args: &Rollback) -> Run {
    let mut shared =
        Run { left: args.left.clone(), code: args.code.clone(), ..of_folder(&args.target) };
    shared.replicate = args.replicate;
    shared.ways.prepare = args.way_back.prepare;
    shared.ways.max_lock = args.way_back.max_lock;
    shared.ways.foreign_keys.clone_from(&args.way_back.foreign_keys);
    shared.waivers.drop_anyway = args.way_back.drop_anyway;
    shared.application.ignore_sqlite_version = args.ignore_sqlite_version;
    shared
}
