//! Literals of the `#[non_exhaustive]` structs of another crate of dotfill, which Rust does not allow.

/// Takes a struct literal, and assigns its fields to its base, or else to the default. The base is evaluated first.
#[macro_export]
macro_rules! literal {
    (@value $field:ident) => { $field };
    (@value $field:ident $value:expr) => { $value };
    ($type:path { $($field:ident $(: $value:expr)?,)+ ..$base:expr }) => {{
        let mut built: $type = $base;
        $(built.$field = $crate::literal!(@value $field $($value)?);)+
        built
    }};
    ($type:path { $($field:ident $(: $value:expr)?),+ $(,)? }) => {
        $crate::literal!($type { $($field $(: $value)?,)+ ..<$type>::default() })
    };
}
