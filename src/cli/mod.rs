//! The command line. The only place that prints, draws or exits; it holds no logic of migrations.

mod adapter;
mod admit;
mod advice;
pub mod args;
mod compare;
mod context;
mod deltas;
mod demo;
mod derive;
mod earlier;
mod end;
pub mod ensure;
mod failure;
mod files;
mod flag_groups;
mod fleet;
mod front;
mod functions;
mod group;
mod help;
mod history;
mod init;
mod log;
mod many;
mod modes;
mod objects;
pub mod outcome;
pub(crate) mod output;
mod part;
mod plan;
pub(crate) mod progress;
mod publish;
mod quarantine;
mod ramp;
mod refusal;
mod run;
mod script;
mod sequence;
mod settings;
mod shrink;
mod signals;
mod status;
mod time;
pub mod units;
mod wait;
mod watch;
mod way;

use std::io::Write;
use std::path::PathBuf;

use args::Cli;
use indicatif::MultiProgress;
use outcome::Outcome;

use crate::db;
use crate::db::written::WriteMeter;

pub use context::Context;
pub use failure::Failure;

/// What somebody gets who only types the name.
const WITHOUT_ARGUMENTS: &str = "\
dotfill runs SQLite migrations beside a live application, without downtime.

  dotfill run changes.sql --db FILE    run a SQL file; `plan` previews it
  dotfill run migrations --db FILE     run your migration tool's folder
  dotfill demo                         compare a plain migration with dotfill
  dotfill --help                       list the commands
";

/// Reads the arguments; an error is the exit code, with everything said.
pub fn parse() -> Result<Cli, u8> {
    Cli::read(std::env::args_os()).map_err(|error| {
        if std::env::args_os().len() == 1 {
            let _ = write!(std::io::stderr(), "{WITHOUT_ARGUMENTS}");
            return Outcome::Refused.code();
        }
        let refused = error.use_stderr();
        if refused && std::env::args_os().any(|argument| argument == "--json") {
            let text = error.to_string();
            let failure = Failure::refused(text.trim_start_matches("error: ").trim_end());
            // Nothing is left to say where this fails.
            let _ = earlier::json::failure(&failure).and_then(|line| output::print(&line));
        }
        let _ = error.print();
        if refused { Outcome::Refused.code() } else { Outcome::Done.code() }
    })
}

/// Runs a command and returns its exit code.
pub fn run(cli: &Cli) -> u8 {
    let bars = MultiProgress::new();
    log::start(cli, &bars);
    let meter = WriteMeter::start();
    let result = failure::caught(|| {
        let (cancel, terminate) = signals::flags(cli.verb == "adapter")?;
        earlier::begin(&cli.verb)?;
        db::end_waits_with(&cancel);
        db::free_space::set_disk_reserve(cli.get("disk-reserve").copied());
        if let Some(folder) = cli.get::<PathBuf>("temp-dir") {
            db::scratch::use_folder(folder)?;
        }
        let db = cli.get("db").cloned().unwrap_or_default();
        let part = part::Part::whole();
        let functions = functions::start(cli, &cancel)?;
        let mut context =
            Context { cli: cli.clone(), db, bars, cancel, terminate, functions, part };
        let files = many::files(&context)?;
        if let Some(outcome) = shrink::steer::command(&context, files.as_ref())? {
            return Ok(outcome);
        }
        context.part.sequence = sequence::Sequence::named_by(&context, files.as_ref())?;
        context.check_flags_apply()?;
        derive::check_is_one_file(&context)?;
        if let Some(files) = files {
            return many::run(&files, &context);
        }
        history::create_database(&context)?;
        for database in cli.databases() {
            output::about(&database);
            context.check_names(&database)?;
        }
        shrink::after(&context, dispatch)
    });
    match result {
        Ok(outcome) => outcome.code(),
        Err(failure) => report(&failure, cli, &meter),
    }
}

fn dispatch(context: &Context) -> Result<Outcome, Failure> {
    if let Some(skipped) = ramp::skip(context)? {
        return Ok(skipped);
    }
    if let Some(outcome) = earlier::before(context)? {
        return Ok(outcome);
    }
    if let Some(sequence) = &context.part.sequence {
        return sequence::run(sequence, context);
    }
    if let Some(resolved) = group::resolve(context)? {
        return dispatch(&resolved).map_err(|failure| resolved.with_member_lines(failure));
    }
    match context.cli.verb.as_str() {
        "init" => init::run(context),
        "plan" => plan::run(context),
        "run" => run::run(context),
        "status" => status::run(context),
        "ensure" => ensure::run(context),
        "stop" => settings::stop(context),
        "pause" => settings::pause(context),
        "resume" => settings::resume(context),
        "tune" => settings::tune(context),
        "wait" => wait::run(context),
        "close" => end::close(context),
        "publish" => publish::run(context),
        "rollback" => end::rollback(context),
        "forget" => end::forget(context),
        "shrink" => shrink::run(context),
        "doctor" => status::doctor(context),
        "report" => watch::report(context),
        "verify" => compare::verify(context),
        "digest" => compare::digest(context),
        "schema" => plan::schema(context),
        "export" => deltas::export(context),
        "apply" => deltas::apply(context),
        "inspect" => deltas::inspect(context),
        "advance" => modes::advance(context),
        "object" => objects::show(context),
        "ack" => modes::ack(context),
        "quarantine list" => quarantine::list(context),
        "quarantine export" => quarantine::export(context),
        "quarantine replay" | "quarantine drop" => quarantine::settle(context),
        "adapter" => adapter::run(context),
        "admit" => admit::run(context),
        "demo" => demo::run(context),
        "guide" => help::guide(context),
        "completions" => help::completions(context),
        "man" => help::man(context),
        _ => fleet::run(context),
    }
}

/// Says why a command failed: the message to people, the object to machines.
fn report(failure: &Failure, cli: &Cli, meter: &WriteMeter) -> u8 {
    let (migration, dbs) = (cli.migration(), cli.databases());
    let mut failure = output::check().err().unwrap_or_else(|| failure.clone());
    if failure.id.is_none() {
        failure.id = migration.map(|one| context::id(one).unwrap_or_else(|_| one.to_owned()));
    }
    if failure.of_file {
        let dbs: Vec<String> = dbs.iter().map(|db| db.display().to_string()).collect();
        failure.message = [dbs.join(" or "), failure.message].join(": ");
    }
    if let [db] = &dbs[..] {
        failure.message = advice::Advice::of_whole(cli, db).filled_in(&failure.message);
    }
    if cli.flag("json") {
        // The message follows on standard error in any case.
        let _ = earlier::json::failure(&failure).and_then(|line| {
            if cli.streams() { output::explain(&line) } else { output::print(&line) }
        });
    }
    // A line break may come from a name or a value: what follows it must not pass for a line of ours.
    let mut message = output::visible(&failure.message).replace('\n', "\n    ");
    if matches!(failure.outcome, Outcome::Refused | Outcome::Blocked) {
        // Other commands only read, or write where the meter does not see it.
        let is_metered =
            matches!(cli.verb.as_str(), "plan" | "run" | "rollback" | "close" | "forget");
        let is_unchanged = is_metered && meter.bytes() == 0 && !cli.flag("create");
        message = refusal::lay_out(&message, is_unchanged);
    }
    let _ = writeln!(std::io::stderr(), "error: {message}");
    failure.outcome.code()
}
