//! The command line. The only place that prints, draws or exits; it holds no logic of migrations.

mod adapter;
mod admit;
mod advice;
mod agent;
pub mod args;
mod cleanup;
mod compare;
mod context;
mod deltas;
mod demo;
mod derive;
mod dispatch;
mod end;
pub mod ensure;
mod files;
mod fleet;
mod folder;
mod functions;
mod group;
mod help;
mod home;
mod init;
mod json;
mod left;
mod left_file;
mod load;
mod log;
mod many;
mod modes;
mod muted;
mod name;
mod newest;
mod objects;
mod options;
mod other_nodes;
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
mod sources;
mod status;
mod survey;
mod tell;
mod terminal;
mod undo_order;
pub mod units;
mod usage;
mod visit;
mod wait;
mod watch;
mod way;

use std::io::Write;
use std::sync::Arc;

use args::{Args, Cli, Command, Verb};
use indicatif::MultiProgress;
use outcome::Outcome;

use crate::db;
use crate::db::written::WriteMeter;
use crate::ending::failure;

pub use crate::ending::{Failure, outcome};
pub use context::Context;

/// What somebody gets who only types the name.
const WITHOUT_ARGUMENTS: &str = "\
dotfill runs SQLite migrations beside a live application, on one database or a
fleet of replicas.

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
            let _ =
                output::json(&failure.ending(), &failure.details).map(|line| output::print(&line));
        }
        print_usage(&error);
        if refused { Outcome::Refused.code() } else { Outcome::Done.code() }
    })
}

/// Prints help, or a mistake in the arguments. Clap fits only its help to the terminal.
fn print_usage(error: &clap::Error) {
    let text = error.to_string();
    let fitted = terminal::fit(std::io::stderr(), &text);
    // Nobody can be told that the output is gone.
    let _ = if error.use_stderr() && fitted != text {
        write!(std::io::stderr(), "{fitted}")
    } else {
        error.print()
    };
}

/// Runs a command and returns its exit code.
pub fn run(cli: &Cli) -> u8 {
    let args = match cli.parse() {
        Ok(args) => Arc::new(args),
        Err(error) => {
            print_usage(&error);
            return Outcome::Refused.code();
        }
    };
    let bars = MultiProgress::new();
    log::start(&args, &bars);
    let meter = WriteMeter::start();
    let result = failure::caught(|| {
        let (cancel, terminate) = signals::flags(args.verb == Verb::Adapter)?;
        if let Some((problem, remedy)) = crate::compat::refusal_of_variable() {
            return Err(Failure::refused(format!("{problem}; {remedy}")));
        }
        if args.ignores_reserved_bytes {
            db::ignore_reserved_bytes();
        }
        db::descriptors::check_room().map_err(Failure::refused)?;
        db::end_waits_with(&cancel);
        db::free_space::set_disk_reserve(args.shared.job.disk_reserve);
        if args.shared.job.pause_readers {
            db::pause_readers()?;
        } else if !args.shared.job.no_pause_readers && !matches!(args.command, Command::Demo(_)) {
            // The demo's application runs in this process.
            db::pause_readers_briefly();
        }
        if let Some(folder) = &args.shared.job.temp_dir {
            db::scratch::use_folder(folder)?;
        }
        let db = args.shared.db.paths.first().cloned().unwrap_or_default();
        let part = part::Part::whole();
        let functions = functions::start(&args.shared.code, &cancel)?;
        let args = Arc::clone(&args);
        let mut context = Context { args, db, bars, cancel, terminate, functions, part };
        if let Command::Demo(args) = &context.args.command {
            return demo::run(args, &context);
        }
        let files = many::files(&context)?;
        if context.args.verb == Verb::Rollback && context.args.migration().is_none() {
            newest::name_migration(cli, &mut context, files.as_ref())?;
        }
        if let Some(outcome) = shrink::steer::command(&context, files.as_ref())? {
            return Ok(outcome);
        }
        context.part.sequence =
            folder::Sequence::named_by(&context.args, &context.db, files.as_ref())?;
        if let Some(sequence) = &context.part.sequence {
            context.part.sources.add(sequence.migrations());
        }
        context.check_flags_apply()?;
        derive::check_is_one_file(&context)?;
        context.part.left = (files.is_some() || context.part.sequence.is_some()).then(Arc::default);
        if let Some(files) = files {
            return many::run(&files, &context);
        }
        if context.flags().recheck {
            crate::api::engine::distrust_recorded_verifications();
        }
        run::create_database(&context)?;
        let _stand_in = plan::stand_in_for_database(&mut context)?;
        for database in context.args.databases() {
            output::about(&database);
            context.check_names(&database)?;
        }
        let (result, listed) = (cleanup::run_with(&context, sequence::run), left::finish(&context));
        result.and_then(|outcome| listed.map(|()| outcome))
    });
    match result {
        Ok(outcome) => outcome.code(),
        Err(failure) => report(&failure, &args, &meter),
    }
}

/// Says why a command failed: the message to people, the object to machines.
fn report(failure: &Failure, args: &Args, meter: &WriteMeter) -> u8 {
    let (migration, dbs) = (args.migration(), args.databases());
    let mut failure = output::check().err().unwrap_or_else(|| failure.clone());
    if failure.id.is_none() {
        failure.id = migration.map(|one| name::id(one).unwrap_or_else(|_| one.to_owned()));
    }
    if failure.of_file {
        let dbs: Vec<String> = dbs.iter().map(|db| db.display().to_string()).collect();
        failure.message = [dbs.join(" or "), failure.message].join(": ");
    }
    if let [db] = &dbs[..] {
        failure = failure.map_message(|text| advice::Advice::of_whole(args, db).filled_in(text));
    }
    if args.output.json {
        // The message follows on standard error in any case.
        let _ = output::json(&failure.ending(), &failure.details)
            .map(|line| json::with_warnings(line, log::warnings()))
            .map(|line| if args.streams() { output::explain(&line) } else { output::print(&line) });
    }
    // A line break may come from a name or a value: what follows it must not pass for a line of ours.
    failure = failure.map_message(|text| output::visible(text).replace('\n', "\n    "));
    if matches!(failure.outcome, Outcome::Refused | Outcome::Blocked) {
        // Other commands only read, or write where the meter does not see it.
        let is_metered = matches!(
            args.verb,
            Verb::Plan | Verb::Run | Verb::Rollback | Verb::Close | Verb::Forget
        );
        let is_unchanged = is_metered && meter.bytes() == 0 && !args.shared.create;
        failure.message = refusal::lay_out(&failure, is_unchanged);
    }
    let text = terminal::fit(std::io::stderr(), &format!("error: {}", failure.message));
    let _ = writeln!(std::io::stderr(), "{text}");
    failure.outcome.code()
}
