//! The decision itself: a function of what is known and of the operation, and of nothing else.
//!
//! In this order: what cannot be judged here yet is buffered; what can never be right is rejected;
//! then the regime of the object decides between the forms. A field that is not known is dropped
//! only if its writer marked it optional.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use rusqlite::types::ValueRef;
use serde_json::{Map, Value, json};

use super::registry::{NEW_VERSION, OLD_VERSION};
use super::{
    Decision, Elements, FormOfData, Missing, Object, Operation, Reason, Registry, SetEntry,
};
use crate::db::{Affinity, Datum};
use crate::derived::kind::set::elements::{self, Element};
use crate::derived::kind::set::mode::{rejection, upgrade};
use crate::exchange::digest::dot::{Dot, DotDeriver};
use crate::job::state::Mode;
use crate::migration::{OldWrites, SetFormat};

/// What is to be done with `operation` by a replica that knows `registry`. The same arguments give
/// the same decision, and nothing is remembered. What the operation `needs` is not looked at: that
/// takes a replica's data.
pub fn admit(registry: &Registry, operation: &Operation) -> Decision {
    decide(registry, operation, Circumstances::default())
}

/// What only a database knows about an operation.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Circumstances {
    /// An operator has replayed it: an old write is translated, whatever `old_writes` says.
    pub is_replayed: bool,
    /// Its object has entered the new epoch before the others.
    pub is_ahead: bool,
}

/// As [`admit`], in these circumstances.
pub(super) fn decide(registry: &Registry, operation: &Operation, known: Circumstances) -> Decision {
    judge(registry, operation, known).unwrap_or_else(|early| early)
}

/// A decision that ends the judging is an error.
type Judged<T> = Result<T, Decision>;

fn judge(registry: &Registry, operation: &Operation, known: Circumstances) -> Judged<Decision> {
    let Operation { object, kind, schema_version: version, .. } = operation;
    let schema = || Missing::Schema {
        table: object.table.clone(),
        kind: kind.clone(),
        schema_version: *version,
    };
    let plain = || registry.versions(&object.table, kind);
    if let Some(newest) = plain().map(|entry| entry.schema_version).max() {
        let entry = plain().find(|entry| entry.schema_version == *version).ok_or_else(|| {
            let is_newer = *version > newest;
            if is_newer { Decision::wait_for(schema()) } else { no_such_kind(operation) }
        })?;
        check_epoch(registry, entry.epoch.as_deref(), operation, None)?;
        let dropped = check_fields(operation, &entry.required, &entry.known)?;
        return Ok(Decision::Apply { form: FormOfData::Only, dropped });
    }
    let Some((set, verb)) = registry.set(operation) else {
        return Err(Decision::wait_for(schema()));
    };
    let newer = (*version > NEW_VERSION).then(schema);
    check_epoch(registry, set.epoch.as_deref(), operation, newer)?;
    let fields: &[&str] = match (verb, *version) {
        ("add", OLD_VERSION) => &["element"],
        ("set", OLD_VERSION) => &["elements"],
        ("add", NEW_VERSION) => &["dot", "element"],
        ("remove", NEW_VERSION) => &["dots"],
        _ => return Err(no_such_kind(operation)),
    };
    let dropped = check_fields(operation, fields, &[])?;
    let key = stored_key(set, object).map_err(|why| malformed(&why))?;
    let adds = old_adds(set, fields, &operation.effect).map_err(|why| malformed(&why))?;
    let is_new = matches!(set.mode.mode, Mode::ReadNewWriteNew | Mode::CompactOld);
    let own = operation.epoch.as_ref().filter(|epoch| Some(*epoch) == set.epoch.as_ref());
    Ok(match (adds, own) {
        // The old form of such an object is still followed, which translates the write. An add
        // with a migration dot that the old form lacks would be deleted again.
        (Some(_), _) if known.is_ahead && set.old_writes == OldWrites::Translate => {
            Decision::Apply { form: FormOfData::Old, dropped }
        }
        (Some(elements), _) if known.is_ahead || (is_new && !set.mode.is_closing) => {
            let fresh = fresh_dots(set, known.is_replayed)?;
            let operations = translate(set, &operation.op_id, &key, &elements, fresh);
            Decision::Translate { operations, dropped }
        }
        (Some(_), None) => Decision::Apply { form: FormOfData::Old, dropped },
        (None, _) if is_new || set.mode.mode == Mode::ReadNewWriteBoth => {
            Decision::Apply { form: FormOfData::New, dropped }
        }
        // Its writer knew that epoch to be open: it is judged when it is open here.
        (_, Some(epoch)) => Decision::wait_for(Missing::Epoch(epoch.clone())),
        (None, None) => Decision::wait_for(Missing::Mode {
            migration: set.migration.clone(),
            mode: Mode::ReadNewWriteBoth,
        }),
    })
}

/// Whether a late write of the old form that is translated gets dots of its own, because its
/// migration dots were given up for good. An error if it is not to be translated.
fn fresh_dots(set: &SetEntry, replayed: bool) -> Judged<bool> {
    let SetEntry { migration, minimum_client, .. } = set;
    match set.old_writes {
        OldWrites::Translate => Ok(false),
        OldWrites::Quarantine | OldWrites::Reject if replayed => Ok(true),
        OldWrites::Quarantine => Err(Decision::wait_for(Missing::Approval {
            migration: migration.clone(),
            by: "dotfill quarantine replay",
        })),
        OldWrites::Reject => {
            let epoch = set.epoch.as_ref().unwrap_or(migration);
            let upgrade = upgrade(minimum_client.as_deref());
            Err(Decision::reject(
                Reason::OldWrite,
                rejection(&set.source, &set.table, epoch, minimum_client.as_deref()),
                format!("{upgrade}, from `dotfill export {migration} --snapshot FILE`"),
            ))
        }
    }
}

/// Waits for what is `newer` than this replica knows, and for an epoch that may still come; one
/// that something else has is an error. One that has passed is as good as none for a set.
fn check_epoch(
    registry: &Registry,
    own: Option<&str>,
    operation: &Operation,
    newer: Option<Missing>,
) -> Judged<()> {
    let mut missing: Vec<Missing> = newer.into_iter().collect();
    if let Some(epoch) = operation.epoch.as_deref().filter(|epoch| Some(*epoch) != own) {
        let Operation { object, kind, schema_version, .. } = operation;
        let wrong = |problem: &str, action: &str| {
            let problem = format!("epoch {epoch} {problem} {} {kind}", object.table);
            Err(Decision::reject(Reason::WrongEpoch, problem, action))
        };
        if registry.knows_epoch(epoch) {
            return wrong("is not one of", "send it with the epoch of its own set, or with none");
        }
        let is_set = registry.set(operation).is_some();
        match own.and_then(|own| order(epoch, own)) {
            // Nobody writes the old form in an epoch that is still to come.
            Some(Ordering::Less) if is_set => {}
            None if is_set && *schema_version == OLD_VERSION => {}
            Some(Ordering::Less) => {
                return wrong(
                    "has passed for",
                    "resync its client, which then sends the operations that still apply",
                );
            }
            _ => missing.push(Missing::Epoch(epoch.to_owned())),
        }
    }
    if missing.is_empty() { Ok(()) } else { Err(Decision::Buffer { missing }) }
}

/// The order of two epochs, if their names differ in nothing but the number at the end.
fn order(epoch: &str, own: &str) -> Option<Ordering> {
    let split_number = |name: &str| {
        let stem = name.trim_end_matches(|c: char| c.is_ascii_digit()).len();
        let number = name[stem..].parse::<u64>().ok()?;
        Some((name[..stem].to_owned(), number))
    };
    let ((stem, number), (own_stem, own_number)) = (split_number(epoch)?, split_number(own)?);
    (stem == own_stem).then(|| number.cmp(&own_number))
}

/// The unknown fields that may be dropped. One that is marked semantic is waited for; one that is
/// not marked is refused.
fn check_fields<S: AsRef<str>>(
    operation: &Operation,
    required: &[S],
    known: &[String],
) -> Judged<BTreeSet<String>> {
    let Operation { kind, schema_version, effect, .. } = operation;
    let is_known = |field: &&String| {
        required.iter().any(|known| known.as_ref() == *field) || known.contains(field)
    };
    let (mut dropped, mut missing) = (BTreeSet::new(), Vec::new());
    for field in effect.keys().filter(|field| !is_known(field)).chain(operation.extra.keys()) {
        if operation.semantic.contains(field) {
            let (kind, field) = (kind.clone(), field.clone());
            missing.push(Missing::Field { kind, schema_version: *schema_version, field });
        } else if operation.optional.contains(field) {
            dropped.insert(field.clone());
        } else {
            return Err(Decision::reject(
                Reason::UnknownField,
                format!("{kind} at version {schema_version} has no field {field:?}"),
                "leave it out, mark it \"optional\" or \"semantic\", or send a version that has it",
            ));
        }
    }
    if !missing.is_empty() {
        return Err(Decision::Buffer { missing });
    }
    match required.iter().find(|field| !effect.contains_key(field.as_ref())) {
        None => Ok(dropped),
        Some(field) => Err(malformed(&format!("its effect has no field {:?}", field.as_ref()))),
    }
}

fn malformed(why: &str) -> Decision {
    Decision::reject(Reason::Malformed, why, "correct it at its source, and send it under a new id")
}

fn no_such_kind(operation: &Operation) -> Decision {
    let (kind, version) = (&operation.kind, operation.schema_version);
    let is_old_remove = version == OLD_VERSION && kind.ends_with(".remove");
    let why = if is_old_remove { "; an add-only set cannot remove" } else { "" };
    Decision::reject(
        Reason::UnknownKind,
        format!("there is no {kind} at version {version}{why}"),
        "send it in a form that exists at that version",
    )
}

/// Checks the values of the `fields`. The elements that an operation of the old form adds; `None`
/// for one of the new form.
fn old_adds(
    set: &SetEntry,
    fields: &[&str],
    effect: &Map<String, Value>,
) -> Result<Option<Vec<Datum>>, String> {
    let is_dot = |value: &Value| value.as_str().and_then(Dot::from_hex).is_some();
    let element = |value| element(set.elements, value);
    match fields {
        ["element"] => Ok(Some(vec![element(&effect["element"])?])),
        ["elements"] => {
            let elements = effect["elements"].as_array().ok_or("\"elements\" is not an array")?;
            elements.iter().map(element).collect::<Result<_, _>>().map(Some)
        }
        ["dot", "element"] if is_dot(&effect["dot"]) => element(&effect["element"]).map(|_| None),
        ["dot", "element"] => Err("\"dot\" is not 32 hexadecimal digits".to_owned()),
        _ => match effect["dots"].as_array() {
            Some(dots) if !dots.is_empty() && dots.iter().all(is_dot) => Ok(None),
            _ => Err("\"dots\" is not an array of dots, at least one".to_owned()),
        },
    }
}

/// An element as the old form holds it, by the same rules as the sources of the migration.
fn element(elements: Elements, value: &Value) -> Result<Datum, String> {
    let refuse = |why: &str| {
        let text = value.to_string();
        let start: String = text.chars().take(60).collect();
        let more = if start.len() < text.len() { "..." } else { "" };
        Err(format!("{start}{more} is not a valid element: {why}"))
    };
    let text = json!([value]).to_string();
    let found = elements::Elements::of_text(ValueRef::Text(text.as_bytes()), SetFormat::Json);
    let element = match (found.sound.first(), found.flaws.first()) {
        (Some(element), None) => element.to_datum(),
        (_, flaw) => return refuse(flaw.map_or("SQLite cannot store it", |flaw| flaw.reason())),
    };
    match (elements, element) {
        (Elements::Format(SetFormat::Json), element) => Ok(element),
        (Elements::Column(affinity), element) => {
            stored(affinity, element).map(normal).or_else(|why| refuse(&why))
        }
        (Elements::Format(format), Datum::Text(text)) => {
            // A quoted field of `csv` can hold any character.
            let is_split = format == SetFormat::Lines && text.trim_ascii().contains(&b'\n');
            match text.trim_ascii() {
                text if text.is_empty() || is_split => refuse("it is empty or holds the separator"),
                text => Ok(Datum::Text(text.to_vec())),
            }
        }
        (Elements::Format(format), _) => {
            refuse(&format!("a set in the format {format} holds texts"))
        }
    }
}

/// The key as the table stores it, of which dots are made.
fn stored_key(set: &SetEntry, object: &Object) -> Result<Vec<Datum>, String> {
    let (want, got) = (set.key.len(), object.key.len());
    if want != got {
        return Err(format!("the key of {} has {want} columns, this one has {got}", set.table));
    }
    let stored = |(affinity, value): (&Affinity, &Datum)| {
        stored(*affinity, value.clone()).map_err(|why| format!("key value {value}: {why}"))
    };
    set.key.iter().zip(&object.key).map(stored).collect()
}

/// What a column of that affinity stores for `value`. A value that `SQLite` would convert between
/// text and number is refused instead: its writer does not know what it names.
fn stored(affinity: Affinity, value: Datum) -> Result<Datum, String> {
    let is_like_a_number = |text: &[u8]| {
        let text = std::str::from_utf8(text).unwrap_or_default();
        text.trim_ascii().parse::<f64>().is_ok_and(f64::is_finite)
    };
    match (affinity, &value) {
        (Affinity::Text, Datum::Integer(_) | Datum::Real(_)) => {
            Err("the column stores texts, this is a number".to_owned())
        }
        (Affinity::Integer | Affinity::Numeric | Affinity::Real, Datum::Text(text))
            if is_like_a_number(text) =>
        {
            Err("the column stores numbers, this is a text that looks like one".to_owned())
        }
        (Affinity::Integer | Affinity::Numeric, Datum::Real(_)) => Ok(normal(value)),
        #[expect(clippy::cast_precision_loss, reason = "what SQLite stores in such a column")]
        (Affinity::Real, Datum::Integer(integer)) => Ok(Datum::Real(*integer as f64)),
        _ => Ok(value),
    }
}

/// A number as an integer, if it is one.
fn normal(value: Datum) -> Datum {
    let found = elements::Elements::of_values([value.as_ref()]).sound;
    found.first().map(Element::to_datum).unwrap_or(value)
}

/// The adds that stand for an operation of the old form: one for each element, named by its dot, so
/// that the same fact is the same operation.
fn translate(
    set: &SetEntry,
    op_id: &str,
    key: &[Datum],
    elements: &[Datum],
    fresh: bool,
) -> Vec<Operation> {
    let mut dots = DotDeriver::new(&set.migration, &set.table, &set.source);
    let values: Vec<ValueRef<'_>> = key.iter().map(Datum::as_ref).collect();
    let mut dot = |element: &Datum| {
        if fresh {
            dots.fresh_dot(&values, element.as_ref(), ValueRef::Text(op_id.as_bytes()))
        } else {
            dots.dot(&values, element.as_ref())
        }
    };
    let mut seen = BTreeSet::new();
    let adds = elements.iter().map(|element| (element, dot(element)));
    // An element that is named twice is in the set once.
    let adds = adds.filter(|(_, dot)| seen.insert(*dot));
    adds.map(|(element, dot)| add_operation(set, key, element, dot)).collect()
}

/// The operation that adds an element with this dot.
pub(super) fn add_operation(set: &SetEntry, key: &[Datum], element: &Datum, dot: Dot) -> Operation {
    Operation {
        op_id: format!("dot-{dot}"),
        object: Object { table: set.table.clone(), key: key.to_vec() },
        kind: format!("{}.add", set.source),
        schema_version: NEW_VERSION,
        epoch: set.epoch.clone(),
        effect: Map::from_iter([
            ("element".to_owned(), json!(element)),
            ("dot".to_owned(), json!(dot.to_string())),
        ]),
        ..Operation::default()
    }
}
