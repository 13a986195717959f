//! Reads the user's files, and cuts SQL into tokens and clauses. Knows neither databases nor migrations.
//!
//! Each form of statement has one type here. Its parser returns `None` for a text that it does not understand, and the
//! caller then takes the safe way.

pub mod clauses;
pub mod edit;
pub mod index;
pub mod input;
pub mod lexer;
pub mod message;
pub mod name;
mod normal_form;
pub mod parsed;
pub mod select;
pub mod table;
pub mod term;
pub mod tokens;
pub mod trigger;
pub mod type_name;
