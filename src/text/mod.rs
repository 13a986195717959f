//! Reads the user's files, and cuts SQL into tokens and clauses. Knows neither databases nor migrations.

pub(crate) mod clauses;
pub(crate) mod edit;
pub mod input;
pub(crate) mod lexer;
pub(crate) mod message;
pub(crate) mod parsed;
pub(crate) mod select;
pub(crate) mod term;
pub(crate) mod tokens;
pub(crate) mod type_name;
