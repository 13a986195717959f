//! Keys and words of the migration file that were renamed.

/// The former name of a key, and its words, each with today's. The digest of a file contains the word
/// as it is written, so the digest that a database recorded stays valid.
pub struct Renamed {
    pub key: &'static str,
    pub words: &'static [(&'static str, &'static str)],
}

/// `strategy` in release 2026-11.
pub const STRATEGY: Renamed = Renamed {
    key: "delivery",
    words: &[
        ("auto", "auto"),
        ("virtual", "generated"),
        ("elide", "default"),
        ("derive", "derive"),
        ("native", "replicate"),
    ],
};
