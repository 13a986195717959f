//! Decides whether a command works on a SQL file as it is written, or on its translation.

use super::args::Verb;
use super::{Context, Failure};
use crate::db::crdt::reader;
use crate::job::state::{MigrationRow, Phase};
use crate::migration::script::directive::DERIVE;
use crate::migration::{Migration, translated};

/// The translation of `file`, if `--derive` or the file asks for it, or the database has run the
/// file that way.
pub(super) fn translate_if_asked(context: &Context, file: Migration) -> Result<Migration, Failure> {
    let verb = context.args.verb;
    // The databases of a pattern each get their own translation.
    if file.script().is_none() || verb == Verb::Schema || !context.db.is_file() {
        return Ok(file);
    }

    let starts = matches!(verb, Verb::Run | Verb::Plan);
    if !context.flags().derive {
        let row = reader(&context.db).and_then(|conn| MigrationRow::read(&conn, file.id.as_str()));
        let row = match row {
            Ok(Some(row)) if translated::source_digest(&row.text).is_some() => row,
            Err(error) if error.is_busy() => return Err(error.into()),
            // A file that has run as it is written stays that until it is rolled back.
            Ok(Some(row)) if row.phase != Phase::RolledBack || !starts => return Ok(file),
            Ok(_) if file.is_marked_derived() => return translate(context, &file),
            // The command itself reports a database that it cannot read.
            _ => return Ok(file),
        };
        if row.phase == Phase::RolledBack && !starts {
            return Ok(translated::parse(&row.text, &file.path)?);
        }
        if row.phase == Phase::RolledBack && !file.is_marked_derived() {
            // A forgotten flag must not flood the fleet, but the file may have been rewritten.
            return Ok(translate(context, &file).unwrap_or(file));
        }
    }
    translate(context, &file)
}

fn translate(context: &Context, file: &Migration) -> Result<Migration, Failure> {
    super::muted::check_drops_no_column(context, file)?;
    Ok(crate::script::derive(&reader(&context.db)?, file, context.flags().waivers.skip_errors)?)
}

/// Refuses `--derive` for several files.
pub(super) fn check_is_one_file(context: &Context) -> Result<(), Failure> {
    if context.flags().derive && context.part.sequence.is_some() {
        return Err(Failure::refused(format!(
            "--derive takes one SQL file; leave out the flag, and begin each file that is to be \
             derived with the line `{DERIVE}`"
        )));
    }
    Ok(())
}
