//! `run --baseline`: records migrations as applied, and runs none.

use std::path::Path;

use serde_json::json;

use crate::api::engine;
use crate::cli::args::Verb;
use crate::cli::folder::Sequence;
use crate::cli::outcome::{Ending, Outcome};
use crate::cli::survey::Survey;
use crate::cli::{Context, Failure};
use crate::migration::tools::folder::{file_name, title};

/// Records the SQL files up to the one that the flag names. A TOML migration is safe to run again, so it stays pending.
pub(super) fn run(
    sequence: &Sequence,
    survey: &Survey,
    context: &Context,
) -> Result<Outcome, Failure> {
    survey.check_history()?;
    let count = match context.flags().baseline.clone().flatten() {
        Some(name) => position(sequence, &name)? + 1,
        None => sequence.items.len(),
    };
    let (mut rows, mut files, mut ids) = (Vec::new(), Vec::new(), Vec::new());
    for at in (0..count).filter(|at| !survey.is_foreign(*at)) {
        let id = sequence.ids[at].as_str();
        match (sequence.entry(at), survey.new_script(sequence, at)) {
            _ if !survey.is_unknown(at) && !survey.is_verified(at) => {
                return Err(Failure::refused(format!(
                    "migration {id} has begun and is not finished; run it or roll it back first"
                )));
            }
            (Some(entry), _) => rows.push(&entry.row),
            (None, Some(file)) => files.push(file),
            (None, None) => continue,
        }
        ids.extend(survey.is_new(at).then_some(id));
    }
    let is_preview = context.args.verb != Verb::Run;
    if !is_preview {
        engine::record_as_applied(&context.db, &rows, &files, &context.options()?)?;
    }
    let done =
        if is_preview { "would be recorded as applied" } else { "recorded as applied, not run" };
    context.tell(&Ending::none(Outcome::Done, None), &json!({ "baseline": ids }), || {
        let lines: String = ids.iter().map(|id| format!("{id}: {done}\n")).collect();
        if ids.is_empty() { "nothing to record\n".to_owned() } else { lines }
    })
}

/// The migration that a path, a file's name, an id or a version names.
fn position(sequence: &Sequence, name: &str) -> Result<usize, Failure> {
    let number = |text: &str| text.parse::<u128>().ok();
    let is_named = |at: &usize| {
        let (path, own) = (&sequence.items[*at].path, title(&sequence.items[*at].path));
        let digits: String = own.chars().take_while(char::is_ascii_digit).collect();
        [&own, &file_name(path), &sequence.ids[*at]].iter().any(|own| *own == name)
            || path.ancestors().take(2).any(|path| path == Path::new(name))
            || sequence.entry(*at).is_some_and(|entry| entry.version == name)
            || number(name).is_some() && number(name) == number(&digits)
    };
    match (0..sequence.items.len()).filter(is_named).collect::<Vec<_>>()[..] {
        [at] => Ok(at),
        _ => Err(Failure::refused(format!(
            "--baseline {name} does not name exactly one of the migrations; give the file of the \
             last one that is applied"
        ))),
    }
}
