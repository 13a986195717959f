//! One command over many databases, with one summary and one exit code for all.
//!
//! `work` runs the command on each database of the `queue`, and first tries `at_once` on a small one.
//! `tally` sums up the results, `sample` chooses the databases of `plan`, `rollback` finds the step that
//! all undo, and `follow` is the loop of `run --follow`. `steer` sends `stop`, `pause` and `tune` to a run,
//! and `gate` obeys them there.

mod at_once;
mod follow;
mod gate;
mod queue;
mod rollback;
mod sample;
mod steer;
mod tally;
mod work;

use std::time::Instant;

use self::gate::Gate;
use self::sample::Sample;
use self::work::Work;
use super::args::Verb;
use super::outcome::{Ending, Outcome};
use super::{Context, Failure, output};
use crate::cli::files::control::Control;
use crate::cli::files::{Files, Listed};
use crate::db::threads;

/// The summary's word for a database on which the command succeeded; `None` if the command takes
/// only one database.
fn success_word(context: &Context) -> Option<&'static str> {
    Some(match context.args.verb {
        Verb::Verify if context.args.against().is_some() => return None,
        Verb::Run | Verb::Wait | Verb::Verify => "verified",
        Verb::Close => "closed",
        Verb::Rollback => "rolled back",
        Verb::Forget => "forgotten",
        Verb::Shrink if context.flags().dry_run => "estimated",
        Verb::Shrink => "shrunk",
        Verb::Plan => "estimated",
        Verb::Stop => "stopped",
        Verb::Pause => "paused",
        Verb::Resume => "resumed",
        Verb::Tune => "tuned",
        Verb::Status if !context.name().is_empty() => "done",
        Verb::Status | Verb::Doctor => "in order",
        _ => return None,
    })
}

/// The databases that `--db` names, if there can be several and the command supports that.
pub fn files(context: &Context) -> Result<Option<Files>, Failure> {
    let arguments = &context.flags().db.paths;
    if success_word(context).is_none() {
        if arguments.len() > 1 {
            let (verb, count) = (context.args.verb.as_str(), arguments.len());
            return Err(Failure::refused(format!(
                "`dotfill {verb}` works on one database, and --db names {count}; give one path"
            )));
        }
        return Ok(None);
    }
    let several = Files::named_by(arguments)?;

    if several.is_none()
        && context.args.verb == Verb::Run
        && context.flags().first.or(context.flags().max_failures).is_some()
    {
        return Err(Failure::refused(
            "--first and --max-failures are for several databases: name them with --db \
             as a pattern, a folder or @LIST",
        ));
    }
    Ok(several)
}

/// Runs the command on each of the databases.
pub fn run(files: &Files, context: &Context) -> Result<Outcome, Failure> {
    let verb = context.args.verb;
    let ids = context.ids()?;
    let mut listed = files.list(&|_| false)?;
    check_found(files, &listed)?;
    work::check_has_no_backups(&listed, context)?;
    let sample =
        if verb == Verb::Plan { Sample::take(&mut listed.files) } else { Sample::default() };
    let context = &prepare(&listed, context)?;
    let control = Control::find(ids.clone(), &listed.files, &listed.deserted);
    let gate = Gate::new(&control, &ids, context);
    let mut work = Work::new(context, &ids, &gate)?;
    work.idle = steer::send(&control, &ids, &listed.files, context)?;
    work.tally.get_mut().sample = sample;
    if let Some(sequence) = context.part.sequence.as_ref().filter(|_| verb == Verb::Rollback) {
        work.agreed = rollback::agree(sequence, &listed.files, work.workers, context)?;
    }
    let (sent, at_once) = (Instant::now(), work.workers.min(threads::cores()));
    gate.obey_during(|| {
        let is_complete = work.process_all(listed, (verb != Verb::Plan).then_some(files))?;
        if is_complete && context.follows() {
            follow::run(&work, files);
        }
        Ok(())
    })?;
    if verb == Verb::Pause {
        steer::await_pause(&control, sent, context);
    }
    let (tally, journal) = work.finish();
    super::left::finish(context)?;
    let seconds = context.part.began.elapsed().as_secs_f64();
    let mut outcome = tally.outcome();
    let mut headline = tally.headline(success_word(context).unwrap_or_default());
    if outcome == Outcome::Done && context.follows() {
        outcome = Outcome::Stopped;
    }
    if let Some(why) = gate.stop_reason().filter(|_| outcome != Outcome::Done) {
        headline = format!("{headline}; {why}");
    }
    if verb == Verb::Stop && outcome == Outcome::Done && control.has_run() {
        outcome = Outcome::InProgress;
        "the run was asked to stop, and is still finishing its batch".clone_into(&mut headline);
    }
    let id = ids.first().filter(|_| context.part.sequence.is_none());
    let reason = (outcome != Outcome::Done).then_some(headline.as_str());
    let ending = Ending { id: id.map(String::as_str), outcome, reason };
    let (about, mut lines) = match verb {
        Verb::Plan => tally.estimate(at_once),
        _ => (tally.json(seconds), tally.lines(verb, journal, seconds)),
    };
    if verb == Verb::Run && outcome == Outcome::Done && tally.has_run_earlier() {
        lines.extend(super::script::how_to_repeat(false, context));
    }
    context.tell(&ending, &about, || {
        let name = Some(context.name()).filter(|name| !name.is_empty());
        let name = ending.id.or(name).map_or_default(|name| format!("{name}: "));
        format!("{name}{headline}\n{}{}", tally.cause_table(), output::aligned(&lines))
    })
}

/// Does what a command needs before its first database, and returns the context for all of them.
fn prepare(listed: &Listed, context: &Context) -> Result<Context, Failure> {
    let mut context = context.clone();
    match context.args.verb {
        Verb::Run => check_flags(&context, listed.files.len())?,
        Verb::Shrink if !context.flags().dry_run => {
            let dbs = listed.files.iter().map(|file| file.path.as_path());
            context.part.shrinks_all = super::shrink::steer::announce_all(dbs);
        }
        _ => {}
    }
    Ok(context)
}

/// Refuses arguments that name no existing database.
fn check_found(files: &Files, listed: &Listed) -> Result<(), Failure> {
    let exists = listed.files.iter().any(|file| file.path.symlink_metadata().is_ok());
    if exists || listed.empty > 0 || !listed.unlisted.is_empty() {
        return Ok(());
    }
    let problem = match (listed.files.first(), listed.skipped.first()) {
        (Some(file), _) => format!(
            "none of its files exists, for example {}; paths are relative to the working directory",
            file.path.display()
        ),
        _ if files.name.is_dir() => {
            "not a file, but a folder without databases; give the path of one with --db".to_owned()
        }
        (None, Some(folder)) => format!(
            "no database matches, only folders such as {}; add /*.db to the pattern",
            folder.display()
        ),
        (None, None) => "no database is there; check the path and the working directory".to_owned(),
    };
    Err(Failure::refused(format!("{}: {problem}", files.name.display())))
}

/// Refuses the flags of `run` that need a single database.
fn check_flags(context: &Context, files: usize) -> Result<(), Failure> {
    let given = context.flags();
    let flags = if given.listen.is_some() || given.on_event.is_some() {
        "--listen and --on-event are"
    } else if given.create {
        "--create is"
    } else if given.deltas.is_some() && files > 1 {
        "--deltas is"
    } else {
        return Ok(());
    };
    Err(Failure::refused(format!("{flags} for one database; give its path with --db")))
}
