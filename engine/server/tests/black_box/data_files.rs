//! Data files: none is destroyed, shared by two servers, or ignored without a log line.
