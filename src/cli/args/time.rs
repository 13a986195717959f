//! Spans of time as people write them on the command line.

use std::time::Duration;

use jiff::SignedDuration;

/// Reads `500ms`, `90s`, `10m`, `2h` or `1h30m`.
pub fn parse(text: &str) -> Result<Duration, String> {
    let span = text.trim().parse::<SignedDuration>().ok();
    span.and_then(|span| Duration::try_from(span).ok())
        .ok_or_else(|| format!("{text:?} is not a duration; write 90s, 10m, 2h or 1h30m"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_are_read_and_other_texts_refused() {
        let cases =
            [("10m", 600_000), ("90s", 90_000), ("1h30m", 5_400_000), ("500ms", 500), ("0s", 0)];
        for (text, ms) in cases {
            assert_eq!(parse(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for text in ["", "m", "10x", "-5s", "soon", "99999999999999999999s", "s10"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
