//! INFO: every field is measured, or documented as a constant.
