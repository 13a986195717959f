//! Sums up the rounds of a contestant.

/// How a contestant fared.
#[derive(Clone, Debug)]
pub enum Fate {
    /// It did its job each time, rightly.
    Right,
    /// It could not do its job.
    Failed(String),
    /// It said it had done its job and had not.
    Wrong(String),
}

/// The middle value.
pub fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    let upper = *values.get(values.len() / 2)?;
    let lower = values[(values.len() - 1) / 2];
    Some(f64::midpoint(lower, upper))
}
