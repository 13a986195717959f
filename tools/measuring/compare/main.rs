//! `tools/compare`: dotfill and the other ways to do the same jobs, side by side, in one run,
//! on the same data. Started by the bash script of that name, which sets up what is needed.
#![allow(clippy::cast_precision_loss, reason = "what is shown has four digits")]

mod delta_bytes;
mod delta_data;
mod delta_races;
mod delta_repair;
mod deltas;
mod failed;
mod files;
mod fixture;
mod functions;
mod indexed;
mod interference;
mod load;
mod machine;
mod options;
mod processor;
mod record;
mod report;
mod results;
mod rounds;
mod sets;
mod sqlite;
mod table;
mod targets;
mod tool;
mod watch;
mod writer;

use std::process::ExitCode;

use clap::Parser;

use failed::{Failed, Outcome};
use options::{Child, Cli, Options, Part};
use results::Results;

fn main() -> ExitCode {
    let cli = Cli::parse();
    let ended = match &cli.child {
        Some(Child::Foreground(writer)) => {
            writer::write_until_told(writer).map(|()| ExitCode::SUCCESS)
        }
        Some(Child::Plain(plain)) => indexed::run_plainly(plain).map(|()| ExitCode::SUCCESS),
        Some(Child::Loop(arguments)) => {
            indexed::beside::run_loop(arguments).map(|()| ExitCode::SUCCESS)
        }
        None => compare(&cli.options),
    };
    ended.unwrap_or_else(|Failed(why)| {
        eprintln!("compare: {why}");
        ExitCode::FAILURE
    })
}

fn compare(options: &Options) -> Outcome<ExitCode> {
    std::fs::create_dir_all(&options.work)?;
    let json = options.json.as_ref().map(std::fs::File::create).transpose()?;
    let results = measure(options)?;
    let targets = targets::targets(&results);
    report::print(&results, &targets);
    if let Some(file) = json {
        serde_json::to_writer_pretty(file, &record::record(&results, &targets))?;
    }
    Ok(if results.anyone_wrong() { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

fn measure(options: &Options) -> Outcome<Results> {
    Ok(Results {
        machine: machine::machine()?,
        rows: options.rows,
        repeat: options.repeat,
        applications: options
            .wants(Part::Applications)
            .then(|| indexed::beside::measure_all(options))
            .transpose()?,
        way_back: options
            .wants(Part::Back)
            .then(|| indexed::back::way_back(options))
            .transpose()?,
        shrinking: options
            .wants(Part::Shrink)
            .then(|| indexed::shrink::shrinking(indexed::shrink::Waste::FreePages, options))
            .transpose()?,
        packing: options
            .wants(Part::Pack)
            .then(|| indexed::shrink::shrinking(indexed::shrink::Waste::HalfEmptyPages, options))
            .transpose()?,
        files: options.wants(Part::Files).then(|| files::files(options)).transpose()?,
        functions: (options.wants(Part::Functions).then(|| functions::functions(options)))
            .transpose()?,
        sets: (options.wants(Part::Sets)
            && (options.crsqlite.is_some() || !options.only.is_empty()))
        .then(|| sets::measure(options))
        .transpose()?,
        deltas: options.wants(Part::Deltas).then(|| deltas::deltas(options)).transpose()?,
    })
}
