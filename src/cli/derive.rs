//! Gives a command the form of its SQL file, by the flags of the command line.

use rusqlite::Connection;

use super::args::Verb;
use super::{Context, Failure};
use crate::api::engine::SqlOptions;
use crate::api::engine::form::{self, Use};
use crate::db::DbError;
use crate::db::crdt::reader;
use crate::migration::Migration;
use crate::migration::script::directive::DERIVE;

/// The translation of `file`, if `--derive` or [`form::translation`] asks for it.
pub(super) fn translate_if_asked(context: &Context, file: Migration) -> Result<Migration, Failure> {
    let verb = context.args.verb;
    // The databases of a pattern each get their own translation.
    if file.script().is_none() || verb == Verb::Schema || !context.db.is_file() {
        return Ok(file);
    }
    let options = options(context);
    let translation = if context.flags().derive {
        crate::script::derive(&reader(&context.db)?, &file, options.skip_errors).map(Some)
    } else {
        form::translation(&context.db, &file, &options, usage(context))
    };
    if translation.is_err() {
        super::muted::check_drops_no_column(context, &file)?;
    }
    Ok(translation?.unwrap_or(file))
}

/// Whether `file` is derived although nothing says so.
pub(super) fn derives_by_default(
    context: &Context,
    conn: &Connection,
    file: &Migration,
) -> Result<bool, DbError> {
    form::derives_by_default(conn, file, &options(context), usage(context))
}

/// The options that decide the form.
fn options(context: &Context) -> SqlOptions {
    let flags = context.flags();
    literal!(SqlOptions {
        replicate: flags.replicate,
        repeat: flags.waivers.repeat,
        skip_errors: flags.waivers.skip_errors,
        ..SqlOptions::default()
    })
}

fn usage(context: &Context) -> Use {
    let is_alone = context.part.sequence.is_none() && context.part.in_folder.is_none();
    match context.args.verb {
        Verb::Run | Verb::Plan if is_alone => Use::Start,
        Verb::Run | Verb::Plan => Use::StartAmongOthers,
        _ => Use::Continue,
    }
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
