//! Shutdown: every acknowledged write is persisted and replicated, or the server says that it is not.
