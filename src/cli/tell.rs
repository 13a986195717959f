//! Where the result of a command goes: to the user, or to the larger command that it is a part of.

use std::io::{self, IsTerminal};
use std::sync::Arc;

use serde::Serialize;
use serde_json::Value;

use super::group::name_members;
use super::json::with_warnings;
use super::outcome::{Ending, Outcome};
use super::output::{explain, explain_text, json, print, print_text, write};
use super::part::Answer;
use super::{Context, Failure};
use crate::job::error::Stop;
use crate::migration::Migration;

impl Context {
    /// Tells a result: `text` to people, or one JSON object to machines, with the keys of `about` after
    /// those that all have. To standard error where standard output carries something else.
    pub fn tell(
        &self,
        ending: &Ending<'_>,
        about: &impl Serialize,
        text: impl FnOnce() -> String,
    ) -> Result<Outcome, Failure> {
        if let Some(group) = &self.part.group {
            let about = serde_json::to_value(about).unwrap_or_default();
            return tell_of_group(group, self, (ending, about), &text());
        }
        if let Some(answer) = &self.part.answer {
            *answer.lock() = Some(Answer::new(ending, about));
            // Only the text of a sequence is shown step by step.
            if self.part.is_one_of_many || self.args.output.json {
                return Ok(ending.outcome);
            }
        }
        if self.args.output.json {
            let line = with_warnings(json(ending, about)?, super::log::warnings());
            if self.args.streams() { explain(&line) } else { print(&line) }?;
        } else {
            if self.args.streams() { explain_text(&text()) } else { print_text(&text()) }?;
        }
        Ok(ending.outcome)
    }

    /// Tells a result that is the text of a file: as it is to a file, for another program to read.
    pub fn tell_file(
        &self,
        ending: &Ending<'_>,
        about: &impl Serialize,
        text: &str,
    ) -> Result<Outcome, Failure> {
        if self.args.output.json {
            return self.tell(ending, about, String::new);
        }
        if io::stdout().is_terminal() { print(text) } else { write(text) }?;
        Ok(ending.outcome)
    }

    /// Adds to the result that was just captured why its job has stopped.
    pub(super) fn note_stop(&self, stop: Option<&Stop>) {
        if let Some(captured) = &self.part.answer
            && let Some(answer) = captured.lock().as_mut()
        {
            answer.stop = stop.cloned();
        }
    }

    /// Has the failure of a group name the files and lines of its members.
    pub(super) fn with_member_lines(&self, failure: Failure) -> Failure {
        let Some(group) = &self.part.group else { return failure };
        failure.map_message(|text| group.with_member_lines(text))
    }

    /// Runs `command` and returns its result; `None` if it reported none.
    pub(super) fn capture<T>(
        &self,
        command: impl FnOnce(&Self) -> Result<T, Failure>,
    ) -> Option<Answer> {
        let (mut context, answer) = (self.clone(), Arc::default());
        context.part.answer = Some(Arc::clone(&answer));
        match super::failure::caught(|| command(&context)) {
            Ok(_) => answer.lock().take(),
            Err(failure) => {
                let failure = failure.map_message(|text| self.advice().filled_in(text));
                Some(Answer::failed(self.with_member_lines(failure)))
            }
        }
    }
}

/// Tells the result of a command on `group`, with the files and lines of its members.
fn tell_of_group(
    group: &Migration,
    context: &Context,
    (ending, mut about): (&Ending<'_>, Value),
    text: &str,
) -> Result<Outcome, Failure> {
    name_members(group, &mut about);
    if let Some(keys) = about.as_object_mut() {
        keys.insert("group".to_owned(), group.id.as_str().into());
    }
    let named = context.named_id()?;
    let reason = ending.reason.map(|reason| group.with_member_lines(reason));

    let names = group.roster().map(|roster| format!("{} ({})", group.id, roster.names()));
    let heading = |line: &str| match line.strip_prefix(group.id.as_str()) {
        Some(rest) => names.clone().unwrap_or_default() + rest,
        None => line.to_owned(),
    };
    let text = || group.with_member_lines(text).split_inclusive('\n').map(heading).collect();

    let mut plain = context.clone();
    plain.part.group = None;
    plain.tell(&Ending::new(&named, ending.outcome, reason.as_deref()), &about, text)
}
