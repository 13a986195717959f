//! Whether a text that a page shows is what a command has printed.

/// Units that may change with the number before them.
const UNITS: [&str; 9] = ["B", "KiB", "MiB", "GiB", "us", "ms", "s", "min", "h"];

/// True if the lines are the same but for numbers and digests; `...` stands for any lines.
pub fn is_as_shown(shown: &str, printed: &str) -> bool {
    let steady = |text: &str| text.trim_end().lines().map(steady).collect::<Vec<_>>();
    lines_fit(&steady(shown), &steady(printed))
}

fn lines_fit(shown: &[String], printed: &[String]) -> bool {
    match shown.split_first() {
        None => printed.is_empty(),
        Some((line, rest)) if line == "..." => {
            (0..=printed.len()).any(|skipped| lines_fit(rest, &printed[skipped..]))
        }
        Some((line, rest)) => printed
            .split_first()
            .is_some_and(|(first, more)| fits(line, first) && lines_fit(rest, more)),
    }
}

fn fits(shown: &str, printed: &str) -> bool {
    match shown.split_once("...") {
        None => shown == printed,
        Some((head, tail)) => printed.strip_prefix(head).is_some_and(|rest| {
            rest.char_indices()
                .map(|(at, _)| at)
                .chain([rest.len()])
                .any(|at| fits(tail, &rest[at..]))
        }),
    }
}

/// A line without what differs from run to run: blanks are one, numbers and digests `#`.
fn steady(line: &str) -> String {
    let mut words: Vec<String> = Vec::new();
    for word in line.replace("<1 ms", "1 ms").split_whitespace() {
        let unit = UNITS.contains(&word.trim_end_matches([',', ';', '.', ')']));
        if !(unit && words.last().is_some_and(|last| last.ends_with('#'))) {
            words.push(steady_word(word));
        }
    }
    words.join(" ")
}

fn steady_word(word: &str) -> String {
    let is_part = |c: char| c.is_ascii_alphanumeric();
    let mut text = String::new();
    for part in word.split_inclusive(|c| !is_part(c)) {
        let (part, end) = part.split_at(part.trim_end_matches(|c| !is_part(c)).len());
        let digest = part.len() >= 12 && part.chars().all(|c| c.is_ascii_hexdigit());
        let number = part.starts_with(|c: char| c.is_ascii_digit());
        // `1,234.5` is one number.
        let goes_on = text.ends_with("#,") || text.ends_with("#.");
        match (digest || number, goes_on) {
            (true, true) => drop(text.pop()),
            (true, false) => text.push('#'),
            (false, _) => text.push_str(part),
        }
        text.push_str(end);
    }
    text
}

#[test]
fn only_numbers_and_digests_may_differ() {
    let shown = "rows     2 of 1,002 written\ntime     55 ms, 36 rows/s\ndigest   57f52d0c3ea2f617";
    let printed = "rows  12 of 2 written\ntime  1.2 s, 3,600 rows/s\ndigest  a5bcbbbbc20e1122\n";
    assert!(is_as_shown(shown, printed), "{:?} {:?}", steady("1,002.5 MiB"), steady("2 B"));
    assert!(is_as_shown("a\n...\n...the e...d", "a\nb\nc\nthen the end"));
    for other in ["rows  2 of 2 kept", "rows  2 of 2 written, more", "", "rows 2 of 2 written\n\nx"]
    {
        assert!(!is_as_shown("rows  2 of 2 written", other), "{other:?}");
    }
    assert!(!is_as_shown("ann\nbob", "ann"));
    assert!(!is_as_shown("T1", "T2"), "a name is not a number");
}
