//! One operation: what it says, the JSON that it is written as, and its bounds. What is decided of
//! it is in `decide`.

use std::collections::BTreeSet;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value, json};

use crate::db::{Datum, from_json};

/// The longest line, in bytes without its line break: 1 MiB.
pub const LINE_BYTES_MAX: usize = 1 << 20;
/// The longest name (of an operation, a kind, a table, an epoch, a field), in bytes.
pub(super) const NAME_BYTES_MAX: usize = 256;
/// The longest key of an object, in bytes of JSON.
pub(super) const KEY_BYTES_MAX: usize = 4096;
/// How many operations one may need, how many fields it may mark, how many fields it may have.
pub(super) const FIELDS_MAX: usize = 64;
/// How deep the value of a field may be nested. An operation is stored inside of other JSON, of which no more than 127
/// levels can be read back.
const DEPTH_MAX: usize = 100;
/// The largest [`Operation::weight`]: 4 MiB.
const WEIGHT_MAX: usize = 4 << 20;

/// What an operation changes: a row of a table.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Object {
    /// The table, unquoted.
    pub table: String,
    /// The values of its key columns, in the order of the key.
    pub key: Vec<Datum>,
}

/// What has to be here before an operation is decided.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Needs {
    /// Whether the object's row has to exist.
    pub object: bool,
    /// Operations, by id, that have to be admitted first.
    pub operations: BTreeSet<String>,
}

/// One operation, as its writer made it.
///
/// [`Operation::parse`] reads one; a caller that makes one itself keeps to the same bounds.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Operation {
    /// Its name; one operation has one name, everywhere.
    pub op_id: String,
    /// What it changes.
    pub object: Object,
    /// What it does, such as `tags.add`.
    pub kind: String,
    /// The version of the kind that its writer knew, from 1.
    pub schema_version: u32,
    /// The epoch that its writer knew to be open for the object.
    #[serde(skip_serializing_if = "is_default")]
    pub epoch: Option<String>,
    /// What it does, in detail.
    pub effect: Map<String, Value>,
    /// What has to be here first.
    #[serde(skip_serializing_if = "is_default")]
    pub needs: Needs,
    /// Fields that a receiver who does not know them may leave out.
    #[serde(skip_serializing_if = "is_default")]
    pub optional: BTreeSet<String>,
    /// Fields that a receiver who does not know them must not leave out.
    #[serde(skip_serializing_if = "is_default")]
    pub semantic: BTreeSet<String>,
    /// Keys beside `effect` that this version does not know.
    #[serde(flatten)]
    pub extra: Map<String, Value>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// An error says why a line is not an operation. Nothing of it was decided.
type Parsed<T> = Result<T, String>;

fn wrong<T>(problem: impl Into<String>) -> Parsed<T> {
    Err(problem.into())
}

impl Operation {
    /// Reads one line of JSON, in the shape that `dotfill::guide::admit` specifies.
    ///
    /// # Errors
    /// The line has another shape, exceeds a bound, or gives a key twice.
    pub fn parse(line: &[u8]) -> Result<Self, String> {
        if line.len() > LINE_BYTES_MAX {
            return wrong("longer than 1 MiB");
        }
        let value = serde_json::from_slice(line).or_else(|error| wrong(error.to_string()))?;
        match given_twice(line) {
            Some(key) => wrong(format!("key {key:?} is given twice")),
            None => Self::from_json(value),
        }
    }

    /// As [`Operation::parse`], from a value whose size is bounded already.
    ///
    /// # Errors
    /// As [`Operation::parse`].
    pub fn from_json(value: Value) -> Result<Self, String> {
        let Value::Object(mut all) = value else { return wrong("it is not a JSON object") };
        let mut object = members(&mut all, "object")?;
        all.entry("needs").or_insert_with(|| json!({}));
        let mut needs = members(&mut all, "needs")?;
        let version = take(&mut all, "schema_version")?;
        let version = version.as_u64().and_then(|version| u32::try_from(version).ok());
        let Some(schema_version) = version.filter(|version| *version > 0) else {
            return wrong("\"schema_version\" is not a whole number from 1 to 4294967295");
        };
        let needs_object = needs.remove("object").unwrap_or(Value::Bool(false));
        let epoch = all.remove("epoch").filter(|epoch| !epoch.is_null());
        let operation = Self {
            op_id: name("op_id", take(&mut all, "op_id")?)?,
            object: Object {
                table: name("table", take(&mut object, "table")?)?,
                key: key(&take(&mut object, "key")?)?,
            },
            kind: name("kind", take(&mut all, "kind")?)?,
            schema_version,
            epoch: epoch.map(|epoch| name("epoch", epoch)).transpose()?,
            effect: members(&mut all, "effect")?,
            needs: Needs {
                object: needs_object.as_bool().ok_or("\"needs.object\" is not true or false")?,
                operations: names(&mut needs, "operations")?,
            },
            optional: names(&mut all, "optional")?,
            semantic: names(&mut all, "semantic")?,
            extra: all,
        };
        for (of, rest) in [("object", object), ("needs", needs)] {
            if let Some(unknown) = rest.keys().next() {
                return wrong(format!("{of:?} has an unknown member {unknown:?}"));
            }
        }
        operation.check().map(|()| operation)
    }

    /// The rules between the members.
    fn check(&self) -> Parsed<()> {
        let Self { effect, extra, optional, semantic, needs, .. } = self;
        let mut fields = effect.keys().chain(extra.keys());
        let problem = if effect.len().max(extra.len()) > FIELDS_MAX {
            format!("more than {FIELDS_MAX} fields")
        } else if fields.any(|field| !is_name(field)) {
            format!("a field's name is not 1 to {NAME_BYTES_MAX} bytes")
        } else if effect.values().chain(extra.values()).any(|value| depth(value) > DEPTH_MAX) {
            format!("a field is nested deeper than {DEPTH_MAX} levels")
        } else if let Some(twice) = effect.keys().find(|field| extra.contains_key(*field)) {
            format!("{twice:?} is given in \"effect\" and beside it")
        } else if let Some(both) = optional.intersection(semantic).next() {
            format!("{both:?} is marked both optional and semantic")
        } else if let Some(mark) = optional
            .union(semantic)
            .find(|mark| !effect.contains_key(*mark) && !extra.contains_key(*mark))
        {
            format!("{mark:?} is marked, and no field has that name")
        } else if self.weight() > WEIGHT_MAX {
            "it has too many items for an object with such a long key; send several".to_owned()
        } else if needs.operations.contains(&self.op_id) {
            "it needs itself".to_owned()
        } else {
            return Ok(());
        };
        wrong(problem)
    }

    /// The JSON that [`Operation::parse`] reads back. Members that say nothing are left out.
    pub fn to_json(&self) -> Value {
        json!(self)
    }

    /// How many bytes it and its decision may have in memory and on disk: its JSON, and an add for
    /// each item of its effect.
    pub fn weight(&self) -> usize {
        const ADD_BYTES: usize = 512;
        let items: usize = self.effect.values().filter_map(Value::as_array).map(Vec::len).sum();
        let each = json!(self.object).to_string().len() + ADD_BYTES;
        self.to_json().to_string().len().saturating_add(items.saturating_mul(each))
    }

    /// Tells operations apart that share a name: BLAKE3 of the JSON with sorted keys, 16 bytes.
    /// White space, the order of keys and members that say nothing make no difference.
    pub fn fingerprint(&self) -> [u8; 16] {
        let hash = blake3::hash(self.to_json().to_string().as_bytes());
        std::array::from_fn(|i| hash.as_bytes()[i])
    }
}

impl<'de> Deserialize<'de> for Operation {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Self::from_json(Value::deserialize(from)?).map_err(D::Error::custom)
    }
}

/// A key that some object of this JSON gives twice: other readers would keep one of the two, and
/// not say so.
fn given_twice(json: &[u8]) -> Option<String> {
    let (mut open, mut at) = (Vec::new(), 0);
    while let Some(byte) = json.get(at) {
        match byte {
            b'{' => open.push(BTreeSet::new()),
            b'}' => drop(open.pop()),
            b'"' => {
                let mut texts = serde_json::Deserializer::from_slice(&json[at..]).into_iter();
                let text: String = texts.next()?.ok()?;
                at += texts.byte_offset();
                let is_key = json[at..].trim_ascii_start().starts_with(b":");
                if is_key && !open.last_mut()?.insert(text.clone()) {
                    return Some(text);
                }
                continue;
            }
            _ => {}
        }
        at += 1;
    }
    None
}

fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Object(members) => 1 + members.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

fn take(members: &mut Map<String, Value>, key: &str) -> Parsed<Value> {
    members.remove(key).map_or_else(|| wrong(format!("{key:?} is missing")), Ok)
}

fn members(of: &mut Map<String, Value>, key: &str) -> Parsed<Map<String, Value>> {
    match take(of, key)? {
        Value::Object(members) => Ok(members),
        _ => wrong(format!("{key:?} is not a JSON object")),
    }
}

fn is_name(text: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&text.len()) && !text.contains('\0')
}

fn name(key: &str, value: Value) -> Parsed<String> {
    match value {
        Value::String(text) if is_name(&text) => Ok(text),
        _ => wrong(format!("{key:?} is not a text of 1 to {NAME_BYTES_MAX} bytes without NUL")),
    }
}

fn names(members: &mut Map<String, Value>, key: &str) -> Parsed<BTreeSet<String>> {
    let values = match members.remove(key) {
        None => return Ok(BTreeSet::new()),
        Some(Value::Array(values)) if values.len() <= FIELDS_MAX => values,
        Some(_) => return wrong(format!("{key:?} is not an array of at most {FIELDS_MAX} names")),
    };
    let count = values.len();
    let names: BTreeSet<_> = values.into_iter().map(|one| name(key, one)).collect::<Parsed<_>>()?;
    if names.len() < count { wrong(format!("{key:?} names something twice")) } else { Ok(names) }
}

fn key(value: &Value) -> Parsed<Vec<Datum>> {
    let Some(values) = value.as_array() else { return wrong("\"key\" is not an array") };
    if values.is_empty() || value.to_string().len() > KEY_BYTES_MAX {
        return wrong(format!("\"key\" is empty or longer than {KEY_BYTES_MAX} bytes"));
    }
    let Some(key) = values.iter().map(from_json).collect() else {
        return wrong(
            "\"key\" may only contain text, numbers that SQLite can store, null and {\"blob\": \
             HEX}",
        );
    };
    Ok(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_would_be_read_in_two_ways_is_refused() {
        for (text, problem) in [
            (r#"{"a":1,"a":2}"#, "\"a\" is given twice"),
            (r#"[{"a":{"b":1,"\u0062":2}}]"#, "\"b\" is given twice"),
            ("{} {}", "trailing"),
            ("[1e999]", "out of range"),
            ("", "EOF"),
            ("{'a':1}", "column 2"),
            ("nan", "expected"),
            // No overflow of the stack.
            (&"[".repeat(1_000_000), "recursion limit"),
        ] {
            let error = Operation::parse(text.as_bytes()).expect_err(problem);
            assert!(error.contains(problem), "{error}");
        }
    }
}
