//! Reads the user's files, and cuts SQL into tokens and clauses. Knows neither databases nor migrations.

pub mod clauses;
pub mod edit;
pub mod input;
pub mod lexer;
pub mod message;
pub mod parsed;
pub mod select;
pub mod term;
pub mod tokens;
pub mod trigger;
pub mod type_name;
