//! Starts the user's own code once for the whole command.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use super::Failure;
use super::args::sql::UserCode;
use crate::function::Functions;
use crate::job::error::RunError;

/// Loads the code that the command line names.
pub(super) fn start(code: &UserCode, cancel: &Arc<AtomicBool>) -> Result<Functions, Failure> {
    let mut builder = Functions::builder().cancel(Arc::clone(cancel));
    for file in &code.functions {
        builder = builder.file(file);
    }
    for (name, command) in &code.function {
        builder = builder.command(name, command);
    }
    for library in &code.load_extension {
        builder = builder.extension(library);
    }
    if let Some(timeout) = code.function_timeout {
        builder = builder.timeout(timeout);
    }
    if let Some(rows) = code.function_batch {
        builder = builder.batch_rows(rows);
    }
    let started = builder.workers(code.workers.unwrap_or(0)).start();
    started.map_err(|error| match RunError::from(error) {
        RunError::Function(error) => Failure::refused(error.to_string()),
        other => other.into(),
    })
}
