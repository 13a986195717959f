//! A command that acts on a group of migrations, and its result in terms of the members.

use std::sync::Arc;

use serde_json::{Map, Value, json};

use super::args::Verb;
use super::outcome::Ending;
use super::part::Answer;
use super::{Context, Failure};
use crate::api::engine;
use crate::db::{self, Access};
use crate::migration::Migration;
use crate::script::statement::history::members::StoredGroup;

/// The keys of results whose value is a line, each with the key that names the member.
const LINES: [(&str, &str); 4] = [
    ("line", "migration"),
    ("way_line", "way_migration"),
    ("dropped_at_line", "dropped_in_migration"),
    ("point_of_no_return", "point_of_no_return_migration"),
];

/// The context of a command that names a group, or a member for which only the group can act.
pub(super) fn resolve(context: &Context) -> Result<Option<Context>, Failure> {
    let verb = context.args.verb;
    let acts_for_member = matches!(
        verb,
        Verb::Verify
            | Verb::Close
            | Verb::Rollback
            | Verb::Stop
            | Verb::Pause
            | Verb::Resume
            | Verb::Tune
    );
    let may_name_group = matches!(verb, Verb::Run | Verb::Plan) && context.is_named_by_id();
    if context.part.name.is_some() || !acts_for_member && !may_name_group {
        return Ok(None);
    }

    // The command itself reports a database or a file that cannot be read.
    let Ok(conn) = db::open(&context.db, Access::Read) else { return Ok(None) };
    let groups = StoredGroup::all(&conn).unwrap_or_default();
    let Some(Ok(id)) = (!groups.is_empty()).then(|| context.id()) else { return Ok(None) };
    let group = match groups.iter().find(|group| group.id == id) {
        Some(group) => Some(group.migration(&conn)?.with_statements()),
        None if verb == Verb::Rollback => engine::group::to_roll_back(&context.db, &id)?,
        None if verb == Verb::Close || acts_for_member => {
            engine::group::of_member(&context.db, &id)?
        }
        None => None,
    };

    Ok(group.map(|group| {
        let mut resolved = context.clone();
        resolved.part.name = Some(context.name().to_owned());
        resolved.part.group = Some(Arc::new(group));
        resolved
    }))
}

/// The way down that a file's tool has for it. For a group, those of its members, last first.
pub(super) fn way_down(
    migration: &Migration,
    context: &Context,
) -> Result<Option<Migration>, Failure> {
    let files = migration.files().into_iter().rev();
    let downs = files.filter_map(|file| context.part.sources.way_down(&file.path));
    Ok(Migration::join_ways_down(downs.collect::<Result<_, _>>()?)?)
}

/// Replaces each line of the group in `value` by a member and its line.
pub(super) fn name_members(group: &Migration, value: &mut Value) {
    match value {
        Value::String(text) => *text = group.with_member_lines(text),
        Value::Array(items) => items.iter_mut().for_each(|item| name_members(group, item)),
        Value::Object(keys) => {
            let is_ours = |key: &str| !matches!(key, "sql" | "sample" | "key");
            keys.iter_mut()
                .filter(|(key, _)| is_ours(key))
                .for_each(|(_, item)| name_members(group, item));

            for (key, member_key) in LINES {
                let line = keys.get(key).and_then(|line| usize::try_from(line.as_u64()?).ok());
                let found = line.map(|line| group.locate(line));
                if let Some((file, line)) = found.filter(|(file, _)| file.id != group.id) {
                    keys.insert(key.to_owned(), line.into());
                    keys.insert(member_key.to_owned(), file.id.as_str().into());
                }
            }
        }
        _ => {}
    }
}

/// One answer for each member of `group`.
pub(super) fn member_answers(group: &Migration, whole: &Answer) -> Vec<Answer> {
    let (about, members) = (whole.value(), group.members());
    let blamed = whole.failed_member(group);

    let answer = |(at, id): (usize, &str)| {
        let mut own = match about["members"].get(at) {
            Some(Value::Object(report)) => report.clone(),
            _ => share(&about, id, at + 1 == members.len()),
        };
        own.insert("group".to_owned(), group.id.as_str().into());
        let culprit = members[blamed.unwrap_or(at)].file.id.as_str();
        let ending = Ending::new(id, whole.outcome, whole.reason.as_deref());
        let failure = whole.failure.clone().map(|failure| failure.of(culprit));
        Answer { failure, stop: whole.stop.clone(), ..Answer::new(&ending, &own) }
    };
    members.iter().map(|member| member.file.id.as_str()).enumerate().map(answer).collect()
}

/// The part of a group's result that is about the member `id`. Sums count for the last member.
fn share(about: &Value, id: &str, is_last: bool) -> Map<String, Value> {
    let mut own = about.as_object().cloned().unwrap_or_default();
    own.retain(|key, _| !matches!(key.as_str(), "id" | "outcome" | "reason"));
    for (key, member_key) in LINES {
        if own.remove(member_key).is_some_and(|member| member != id) {
            own.insert(key.to_owned(), Value::Null);
        }
    }

    for (key, value) in &mut own {
        let is_sum = key == "seconds" || key.starts_with("rows_") || key.contains("bytes");
        match value {
            Value::Array(items) => {
                items.retain(|item| item.get("migration").is_none_or(|member| member == id));
            }
            Value::Number(_) if is_sum && !is_last => *value = json!(0),
            _ => {}
        }
    }
    own
}
