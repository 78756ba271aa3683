//! State of the append-only file that commands and INFO see.

/// What is known of the append-only file.
#[derive(Clone, Debug, Default)]
pub struct LogFigures {
    /// It is written.
    pub is_on: bool,
    /// A new base is on its way.
    pub is_rewriting: bool,
    /// One is to begin as soon as no snapshot is under way.
    pub wants_rewrite: bool,
    /// Its length, and that of its base.
    pub bytes: u64,
    /// See `bytes`.
    pub base_bytes: u64,
    /// Bytes that it has not taken yet.
    pub pending_bytes: u64,
    /// Why it takes nothing, if it does not.
    pub failure: Option<String>,
    /// The last attempt to write it anew has failed.
    pub has_rewrite_failed: bool,
}
