//! File formats: what released versions wrote still loads, and a newer version is refused by name.
