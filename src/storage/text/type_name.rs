//! The spelling of declared types.

/// A declared type with the white space that it needs: `DECIMAL(10,2)` for `DECIMAL (10, 2)`.
pub fn one_spelling(type_name: &str) -> String {
    let words = type_name.split_whitespace().collect::<Vec<_>>().join(" ");
    ["(", ",", ")"].iter().fold(words, |words, mark| {
        words.replace(&format!(" {mark}"), mark).replace(&format!("{mark} "), mark)
    })
}
