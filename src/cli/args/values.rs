//! The parsers of the flags' values.

use std::path::PathBuf;

use clap::builder::{OsStringValueParser, PossibleValuesParser, TypedValueParser};

use crate::cli::files::url;
use crate::job::state::Mode;
use crate::migration::tools::TOOLS;
use crate::script::Concern;

pub fn database() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().try_map(url::resolve)
}

pub fn mode() -> impl TypedValueParser<Value = Mode> {
    let words = PossibleValuesParser::new(Mode::ALL.map(Mode::as_str));
    words.try_map(|word| Mode::named(&word).ok_or("there is no such mode"))
}

pub fn tool() -> PossibleValuesParser {
    PossibleValuesParser::new(TOOLS.map(|tool| tool.name).into_iter().chain(["none"]))
}

pub fn warning() -> PossibleValuesParser {
    PossibleValuesParser::new(["all"].into_iter().chain(Concern::ALL.map(Concern::as_str)))
}

/// A number of rows: `20000`, `20k`, `1.5M`.
pub fn count(text: &str) -> Result<u64, String> {
    // As an exponent it is exact: 4.1 * 1e6 is not a whole number.
    match text.replace(['k', 'K'], "e3").replace('M', "e6").parse::<f64>() {
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "a whole number"
        )]
        Ok(n) if n >= 0.0 && n.fract() == 0.0 => Ok(n as u64),
        _ => Err(format!("{text:?} is not a number of rows; write one such as 20000 or 20k")),
    }
}

pub fn percent(text: &str) -> Result<f64, String> {
    match text.trim_end_matches('%').trim().parse::<f64>() {
        Ok(n) if (0.0..=100.0).contains(&n) => Ok(n),
        _ => Err(format!("{text:?} is not a percentage; write a number from 0 to 100")),
    }
}

pub fn function(text: &str) -> Result<(String, String), String> {
    let is_name = |name: &str| {
        name.starts_with(|c: char| !c.is_ascii_digit())
            && name.chars().all(|c| c.is_alphanumeric() || c == '_')
    };
    match text.split_once('=') {
        Some((name, command)) if is_name(name) && !command.trim().is_empty() => {
            Ok((name.to_owned(), command.to_owned()))
        }
        _ => Err("write NAME=COMMAND, such as 'slug=./slug --ascii'".to_owned()),
    }
}
