//! The operations test, with a few seeds.
