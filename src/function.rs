//! The user's own code as SQL functions in `.sql` migrations: Python and JavaScript files, other
//! programs, `SQLite` extensions, and closures.
//!
//! Only the command line or the calling program names code. Nothing here takes a program or a
//! library from a migration's text or from a database.
//!
//! ```
//! use dotfill::Value;
//! use dotfill::function::Functions;
//!
//! let functions = Functions::builder()
//!     .closure("shout", Some(1), |arguments| match &arguments[0] {
//!         Value::Text(text) => Ok(Value::Text(str::from_utf8(text)?.to_uppercase().into())),
//!         other => Ok(other.clone()),
//!     })
//!     .start()?;
//! let options = dotfill::Options::new().functions(functions);
//! # Ok::<(), dotfill::function::FunctionError>(())
//! ```

pub use dotfill_runtime::function::{Builder, FunctionError, Functions};
