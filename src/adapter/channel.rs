//! Reads requests from standard input and writes answers to standard output, one on each line.

use std::io::{BufRead, Read, Write};

use serde::Serialize;

use super::protocol::{LINE_BYTES_MAX, Request};
use crate::ending::Failure;

pub(super) enum Line {
    Request(Request),
    Invalid(Failure),
    TooLong,
    End,
}

pub(super) fn receive() -> Result<Line, Failure> {
    let mut input = std::io::stdin().lock();
    let mut line = Vec::new();
    while line.trim_ascii().is_empty() {
        line.clear();
        if input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line).map_err(broken)? == 0 {
            return Ok(Line::End);
        }
        if line.len() as u64 == LINE_BYTES_MAX && !line.ends_with(b"\n") {
            input.skip_until(b'\n').map_err(broken)?;
            return Ok(Line::TooLong);
        }
    }

    Ok(match serde_json::from_slice(line.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&line)) {
        Ok(request) => Line::Request(request),
        Err(error) => Line::Invalid(Failure::refused(format!(
            "this is no request: {error}; see `dotfill guide protocol`"
        ))),
    })
}

pub(super) fn send(answer: &impl Serialize) -> Result<(), Failure> {
    let mut text = serde_json::to_vec(answer).map_err(broken)?;
    text.push(b'\n');
    let mut output = std::io::stdout().lock();
    output.write_all(&text).and_then(|()| output.flush()).map_err(broken)
}

fn broken(error: impl std::fmt::Display) -> Failure {
    Failure::failed(format!(
        "cannot talk to the adapter: {error}; repeat the framework's command to continue"
    ))
}
