//! Tips for the words of other migration tools, for which the most similar word of ours is wrong.

use clap::error::{ContextKind, ContextValue, Error};

const RUN: &str = "`dotfill run FILE --db FILE` applies a migration, or a folder of them";
const ROLLBACK: &str = "`dotfill rollback` undoes a migration";

const TIPS: [(&str, &str); 6] = [
    ("migrate", RUN),
    ("up", RUN),
    ("undo", ROLLBACK),
    ("down", ROLLBACK),
    ("--url", "--db names a SQLite file; on PostgreSQL, use `dotfill ensure FILE --url URL`"),
    ("--rate", "--rows-per-second and --bytes-per-second limit the speed of a job"),
];

/// Replaces the suggestions of an error that is about one of those words.
pub(super) fn add(mut error: Error) -> Error {
    let word = error.get(ContextKind::InvalidSubcommand).or(error.get(ContextKind::InvalidArg));
    let word = word.map_or_default(ToString::to_string);
    if word == "[PAGE]" {
        // The possible values include every former name.
        error.remove(ContextKind::ValidValue);
        let tip = "`dotfill guide` lists the pages".into();
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip]));
    }
    if let Some((_, tip)) = TIPS.iter().find(|(known, _)| *known == word) {
        error.remove(ContextKind::SuggestedSubcommand);
        error.remove(ContextKind::SuggestedArg);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![(*tip).into()]));
    }
    error
}
