//! Large values: whatever the server accepts it can save, load and replicate.
