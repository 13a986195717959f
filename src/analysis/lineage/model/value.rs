//! What is known of one value: of which source row it is a function, and how it compares.

use crate::db::Affinity;
use crate::lineage::index_types::ObjectId;
use crate::text::tokens::Tokens;

/// The longest text of a lineage that is built upon. Each statement of a file can double it; a value without a lineage only
/// reaches more rows.
pub(super) const TEXT_MAX: usize = 2048;

/// What a value is stored as, apart from NULL, blobs, and text that is no number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    Null,
    Text,
    /// A whole number is an integer.
    Number,
    Real,
    /// A whole number may be an integer or a real.
    AnyNumber,
    Any,
}

impl Class {
    pub fn of(affinity: Affinity) -> Self {
        match affinity {
            Affinity::Text => Self::Text,
            Affinity::Integer | Affinity::Numeric => Self::Number,
            Affinity::Real => Self::Real,
            Affinity::Blob => Self::Any,
        }
    }

    pub fn is_number(self) -> bool {
        matches!(self, Self::Number | Self::Real | Self::AnyNumber)
    }

    /// The class of a value that is one of two.
    pub fn or(self, other: Self) -> Self {
        match (self, other) {
            (Self::Null, class) | (class, Self::Null) => class,
            _ if self == other => self,
            _ if self.is_number() && other.is_number() => Self::AnyNumber,
            _ => Self::Any,
        }
    }
}

/// An expression over one row of a source table, as it was before the file, that equals a value.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Lineage {
    /// The node of that row; `None` for a constant.
    pub node: Option<usize>,
    pub sql: String,
    pub(crate) class: Class,
    /// Whether `sql` is a bare column that its table stores.
    pub(crate) is_column: bool,
    /// Whether `sql` also has the value's affinity and collation.
    pub(crate) is_pure: bool,
    /// Whether a comparison with the value converts text to numbers, if that is known.
    pub(crate) has_numeric_affinity: Option<bool>,
    /// Whether `sql` never fails, and means the same in every version of `SQLite`.
    pub is_safe: bool,
    /// Whether `sql` may fail for a row that its statement leaves out, until it is [guarded](Self::guarded).
    pub(crate) may_fail: bool,
    /// Whether the value may be NULL although `sql` is not.
    pub(crate) may_be_missing: bool,
    pub(crate) is_not_null: bool,
}

impl Lineage {
    pub(crate) fn constant(sql: String, class: Class) -> Self {
        Self {
            node: None,
            sql,
            class,
            is_column: false,
            is_pure: true,
            has_numeric_affinity: Some(false),
            is_safe: true,
            may_fail: false,
            may_be_missing: false,
            is_not_null: class != Class::Null,
        }
    }

    /// Whether comparing the two expressions converts what comparing the two values does.
    pub(crate) fn compares_with(&self, other: &Self) -> bool {
        self.is_pure && other.is_pure || self.is_of_same_kind(other)
    }

    /// Whether no affinity changes the result of comparing the two.
    pub(crate) fn is_of_same_kind(&self, other: &Self) -> bool {
        self.class == other.class && (self.class != Class::Any || self.sql == other.sql)
            || self.class.is_number() && other.class.is_number()
    }

    /// Two expressions that are equal whenever a comparison of the two values is true, whichever of them it converts.
    pub(crate) fn converted_with(&self, other: &Self) -> Option<[Self; 2]> {
        let class = match (self.has_numeric_affinity, other.has_numeric_affinity) {
            (Some(true), _) | (_, Some(true)) => Class::Number,
            (None, _) | (_, None) => return None,
            _ if self.class == Class::Text || other.class == Class::Text => Class::Text,
            _ => Class::Any,
        };
        let convert = |side: &Self| {
            let is_kept = class.is_number() && side.class.is_number();
            if is_kept { Some(side.clone()) } else { side.converted(class) }
        };
        Some([convert(self)?, convert(other)?])
    }

    /// The expression for what a column of this `class` stores for the value.
    fn converted(&self, class: Class) -> Option<Self> {
        if class == Class::Any || self.class == class || self.class == Class::Null {
            return Some(self.clone());
        }
        (self.node.is_some() && self.sql.len() <= TEXT_MAX).then(|| Self {
            sql: stored_sql(&self.sql, class),
            class,
            is_column: false,
            is_pure: false,
            is_safe: false,
            ..self.clone()
        })
    }

    /// Whether it is the expression `sql`, or what a typed column stores for that.
    pub fn stores(&self, sql: &str) -> bool {
        self.sql == sql || self.sql == stored_sql(sql, self.class)
    }

    /// Makes it `otherwise` for the rows that fail one of the `conditions`, if it might fail for those. A search evaluates
    /// it for all rows, while the statement leaves those out.
    pub(crate) fn guarded(self, conditions: &[String], otherwise: &str) -> Self {
        // The rows that such a condition leaves out may matter at another time.
        let lasting = conditions.iter().filter(|sql| !sql.contains("_dotfill_now"));
        let condition = lasting.map(String::as_str).collect::<Vec<_>>().join(" AND ");
        if !self.may_fail || self.node.is_none() || condition.is_empty() {
            return Self { may_fail: false, ..self };
        }
        Self {
            is_pure: self.is_pure && !self.sql.starts_with("CAST("),
            sql: format!("CASE WHEN {condition} THEN {} ELSE {otherwise} END", self.sql),
            may_fail: false,
            ..self
        }
    }
}

/// The name of a collation that is not known. No link is made by it.
pub(crate) const UNKNOWN: &str = "UNKNOWN";

/// Where the collation of a value comes from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Collation {
    #[default]
    None,
    Column(String),
    Explicit(String),
    /// A comparison may use this one, `BINARY`, or that of its other side.
    AtMost(String),
}

impl Collation {
    pub fn name(&self) -> &str {
        match self {
            Self::None => "BINARY",
            Self::Column(name) | Self::Explicit(name) | Self::AtMost(name) => name,
        }
    }

    /// A collation, in upper case, by which two values are equal whenever their comparison finds them equal.
    pub fn between<'c>(left: &'c Self, right: &'c Self) -> &'c str {
        match (left, right) {
            (Self::AtMost(_), _) | (_, Self::AtMost(_)) => match (left.name(), right.name()) {
                ("BINARY", name) | (name, "BINARY") => name,
                (name, other) if name == other => name,
                _ => UNKNOWN,
            },
            // A COLLATE on either side wins over a column's collation, and otherwise the left side wins.
            (Self::Explicit(_), _) | (Self::Column(_), Self::Column(_) | Self::None) => left.name(),
            _ => right.name(),
        }
    }

    /// The collation of a column that has values of both kinds. Which arm of a query decides depends on its use.
    pub fn or(&self, other: &Self) -> Self {
        if self == other {
            return self.clone();
        }
        Self::AtMost(Self::between(&Self::AtMost(self.name().to_owned()), other).to_owned())
    }

    /// The collation that a subquery's column has outside. A `COLLATE` no longer wins there, and an expression has `BINARY`.
    pub fn outside(&self) -> Self {
        match self {
            Self::Column(_) => self.clone(),
            _ => Self::AtMost(self.name().to_owned()),
        }
    }
}

/// A column of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    pub name: String,
    pub affinity: Affinity,
    /// Upper case.
    pub collation: String,
    pub is_generated: bool,
    /// Whether it is generated, and `STORED`.
    pub is_stored: bool,
    pub is_not_null: bool,
    pub default: Option<String>,
}

impl Column {
    /// Whether it is not generated, and has one of `SQLite`'s own collations.
    pub fn is_ordinary(&self) -> bool {
        !self.is_generated && crate::db::COLLATIONS.contains(&self.collation.as_str())
    }

    /// Whether `REPLACE` stores its default in place of a NULL.
    pub(crate) fn takes_default(&self) -> bool {
        self.is_not_null && self.default.is_some()
    }

    pub(crate) fn rowid(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            affinity: Affinity::Integer,
            collation: "BINARY".to_owned(),
            is_generated: false,
            is_stored: false,
            is_not_null: true,
            default: None,
        }
    }
}

/// The column from which an id was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IdOf {
    /// The rowid of an object with kept ids.
    Kept(ObjectId),
    /// A unique column, such as one with random ids. Each write of the object raises its `version`.
    Unique { object: ObjectId, column: usize, class: Class, version: usize },
}

impl IdOf {
    pub fn is_kept(self) -> bool {
        matches!(self, Self::Kept(_))
    }

    pub fn object(self) -> ObjectId {
        let (Self::Kept(object) | Self::Unique { object, .. }) = self;
        object
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Value {
    pub(crate) lineage: Option<Lineage>,
    pub(crate) collation: Collation,
    /// Whether `SQLite` has chosen it as a rowid, so that it depends on all other rows.
    pub is_assigned: bool,
    /// Whether it is a column's default that differs each time.
    pub(crate) is_random: bool,
    /// Set if it is NULL, or the id of a row that its part reaches.
    pub(crate) id_of: Option<IdOf>,
    /// For a column that an `UPDATE` has left without a safe lineage: it is NULL or equals one of these, if there are any.
    /// Foreign keys follow them. No expression passes them on.
    pub(crate) choices: Vec<Lineage>,
}

/// The maximum length of [`Value::choices`].
const CHOICES_MAX: usize = 6;

impl Value {
    pub(crate) fn of(lineage: Lineage) -> Self {
        Self { lineage: Some(lineage), ..Self::default() }
    }

    pub(crate) fn null() -> Self {
        Self::of(Lineage::constant("NULL".to_owned(), Class::Null))
    }

    /// A column of a table that has no rows. Its collation may still decide for the other arms of a query.
    pub(crate) fn without_rows() -> Self {
        Self { collation: Collation::AtMost(UNKNOWN.to_owned()), ..Self::default() }
    }

    /// A column of the root row, which `sql` names.
    pub(crate) fn of_source(column: &Column, sql: String) -> Self {
        let lineage = Lineage {
            node: Some(0),
            is_column: !column.is_generated || column.is_stored,
            has_numeric_affinity: Some(Class::of(column.affinity).is_number()),
            is_not_null: column.is_not_null,
            ..Lineage::constant(sql, Class::of(column.affinity))
        };
        Self { collation: Collation::Column(column.collation.clone()), ..Self::of(lineage) }
    }

    pub(crate) fn is_null(&self) -> bool {
        self.lineage.as_ref().is_some_and(|lineage| lineage.class == Class::Null)
    }

    /// The lineage, if it is an expression over the root row or a constant.
    pub fn rooted(&self) -> Option<&Lineage> {
        self.lineage.as_ref().filter(|one| one.node.is_none_or(|n| n == 0) && !one.may_be_missing)
    }

    pub(crate) fn without_lineage(&self) -> Self {
        Self { lineage: None, choices: Vec::new(), id_of: None, ..self.clone() }
    }

    /// The values of which it is one: itself, unless it has choices.
    pub(crate) fn alternatives(&self) -> Vec<Self> {
        let chosen = |one: &Lineage| Self { lineage: Some(one.clone()), ..self.without_lineage() };
        if self.choices.is_empty() {
            vec![self.clone()]
        } else {
            self.choices.iter().map(chosen).collect()
        }
    }

    /// This value, now known to be NULL or one of `all`.
    pub(crate) fn one_of(self, all: impl Iterator<Item = Self>) -> Self {
        let impure = |one: Self| Some(Lineage { is_pure: false, ..one.lineage? });
        let choices: Option<Vec<Lineage>> = all.filter(|one| !one.is_null()).map(impure).collect();
        let is_safe = self.lineage.as_ref().is_some_and(|one| one.is_safe);
        let choices = choices.filter(|all| !is_safe && all.len() <= CHOICES_MAX);
        Self { choices: choices.unwrap_or_default(), ..self }
    }

    /// The value, or NULL in its place.
    pub(crate) fn or_missing(mut self) -> Self {
        if let Some(lineage) = &mut self.lineage {
            (lineage.may_be_missing, lineage.is_not_null) = (true, false);
        }
        self
    }

    /// What `column` holds after the value was stored in it.
    pub(crate) fn stored_in(&self, column: &Column) -> Self {
        let (class, collation) =
            (Class::of(column.affinity), Collation::Column(column.collation.clone()));
        let converted = self.lineage.as_ref().and_then(|lineage| lineage.converted(class));
        let lineage = converted.map(|one| Lineage {
            is_pure: one.is_pure
                && one.is_column
                && one.class == class
                && self.collation == collation,
            has_numeric_affinity: Some(class.is_number()),
            may_fail: false,
            ..one
        });
        let is_converted =
            |id: &IdOf| matches!(id, IdOf::Unique { class: own, .. } if *own != class);
        Self {
            lineage,
            collation,
            id_of: self.id_of.filter(|id| !is_converted(id)),
            ..Self::default()
        }
    }

    /// Forgets which affinity it has in a comparison.
    pub(crate) fn forget_affinity(&mut self) {
        if let Some(lineage) = &mut self.lineage {
            (lineage.is_pure, lineage.has_numeric_affinity) = (false, None);
        }
    }

    /// This value with the node of its lineage renumbered. It loses its lineage where `node` gives none.
    pub(crate) fn moved(&self, node: impl Fn(usize) -> Option<usize>) -> Self {
        let lineage = self.lineage.as_ref().and_then(|one| match one.node {
            None => Some(one.clone()),
            Some(old) => Some(Lineage { node: Some(node(old)?), ..one.clone() }),
        });
        Self { lineage, id_of: self.id_of, ..self.without_lineage() }
    }
}

/// The expression for what a column with numeric affinity stores for `sql`. The comparison with
/// a cast converts a text only if the column would.
pub fn numeric_sql(sql: &str) -> String {
    let number = format!("CAST({sql} AS NUMERIC)");
    let integer = format!("CAST({number} AS INTEGER)");
    format!(
        "CASE WHEN {number} IS NOT {sql} THEN {sql} WHEN {number} = {integer} THEN {integer} ELSE {number} END"
    )
}

/// The expression for what a column of this `class` stores for `sql`.
fn stored_sql(sql: &str, class: Class) -> String {
    match class {
        Class::Text => {
            format!("CASE WHEN typeof({sql}) = 'blob' THEN {sql} ELSE CAST({sql} AS TEXT) END")
        }
        Class::Number => numeric_sql(sql),
        Class::Real => {
            format!(
                "CASE WHEN CAST({sql} AS NUMERIC) IS NOT {sql} THEN {sql} ELSE CAST({sql} AS REAL) END"
            )
        }
        Class::Null | Class::AnyNumber | Class::Any => sql.to_owned(),
    }
}

/// The value of a column that an `INSERT` does not name, or that is added.
pub(crate) fn default_of(column: &Column) -> Value {
    let value = match column.default.as_deref() {
        _ if column.is_generated => Value::default(),
        None => Value::null(),
        Some(sql) if sql.parse::<i64>().is_ok() => {
            Value::of(Lineage::constant(format!("({sql})"), Class::Number))
        }
        Some(sql)
            if sql.starts_with('\'')
                && Tokens::new(sql).is_ok_and(|tokens| tokens.all().len() == 1) =>
        {
            Value::of(Lineage::constant(sql.to_owned(), Class::Text))
        }
        Some(_) => Value { collation: Collation::None, ..Value::default() },
    };
    value.stored_in(column)
}
