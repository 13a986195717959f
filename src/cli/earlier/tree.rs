//! A JSON value that keeps the order of its keys, which `serde_json::Value` sorts.

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Tree {
    Object(Object),
    Array(Vec<Tree>),
    Scalar(Value),
}

#[derive(Clone, Debug)]
pub struct Object(pub Vec<(String, Tree)>);

impl Tree {
    pub fn of(value: impl Into<Value>) -> Self {
        Self::Scalar(value.into())
    }

    /// Whether it is this string, number or flag.
    pub fn is(&self, value: impl Into<Value>) -> bool {
        matches!(self, Self::Scalar(own) if *own == value.into())
    }
}

impl Object {
    pub fn get(&self, key: &str) -> Option<&Tree> {
        self.0.iter().find(|(name, _)| name == key).map(|(_, value)| value)
    }

    /// Replaces the value of a key, or appends both.
    pub fn set(&mut self, key: &str, value: Tree) {
        match self.0.iter_mut().find(|(name, _)| name == key) {
            Some((_, own)) => *own = value,
            None => self.0.push((key.to_owned(), value)),
        }
    }
}

impl Serialize for Object {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_map(self.0.iter().map(|(key, value)| (key, value)))
    }
}

impl<'de> Deserialize<'de> for Object {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Object {
    type Value = Self;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(entry) = map.next_entry()? {
            self.0.push(entry);
        }
        Ok(self)
    }
}
