//! The macro behind `table.rs`, and the descriptors of INFO fields and metrics that it generates.

use super::Report;

/// An entry of the table that INFO prints.
pub struct InfoField {
    /// The section's name, in lower case.
    pub section: &'static str,
    pub name: &'static str,
    pub value: fn(&Report) -> u64,
}

/// An entry of the table that is exported as a Prometheus metric without labels.
pub struct ScalarMetric {
    /// The metric's name.
    pub name: &'static str,
    /// Its HELP text, with a leading space.
    pub help: &'static str,
    pub(super) field: &'static str,
    pub(super) raw: fn(&Report) -> u64,
}

impl ScalarMetric {
    /// The metric's value; durations are converted to seconds.
    pub fn value(&self, report: &Report) -> f64 {
        let unit = [("_us", 1e6), ("_ns", 1e9)].into_iter().find(|(suffix, _)| self.field.ends_with(suffix));
        (self.raw)(report) as f64 / unit.map_or(1.0, |(_, per_second)| per_second)
    }
}

/// Finds one of the table's structs in a report.
pub(super) type Locate<T> = fn(&Report) -> &T;

/// A struct of the table.
pub(super) trait StatGroup: Sized {
    const CURRENT: Locate<Self>;
    /// The values that INFO subtracts, for counters that CONFIG RESETSTAT cannot clear.
    const AT_RESET: Option<Locate<Self>> = None;
}

macro_rules! define_stats {
    ($(
        $(#[$attribute:meta])+
        struct $name:ident in $current:expr, $(since $at_reset:expr,)? {$(
            #[doc = $doc:literal]
            $field:ident: $type:ty = $merge:path
                $(, info($section:literal, $info:literal))? $(, metric($metric:literal))?;
        )+}
    )+) => {
        use super::schema::{InfoField, Locate, ScalarMetric, StatGroup};

        $(
            $(#[$attribute])+
            pub struct $name {
                $( #[doc = $doc] pub $field: $type, )+
            }

            impl $name {
                pub(super) fn merge_from(&mut self, other: &$name) {
                    $( $merge(&mut self.$field, &other.$field); )+
                }
            }

            impl StatGroup for $name {
                const CURRENT: Locate<$name> = $current;
                $( const AT_RESET: Option<Locate<$name>> = Some($at_reset); )?
            }
        )+

        /// The INFO fields of the table.
        pub const INFO_FIELDS: &[InfoField] = &[$($($(InfoField {
            section: $section,
            name: $info,
            value: |report| {
                ($name::CURRENT)(report).$field - $name::AT_RESET.map_or(0, |at_reset| at_reset(report).$field)
            },
        },)?)+)+];

        /// The metrics of the table.
        pub const SCALAR_METRICS: &[ScalarMetric] = &[$($($(ScalarMetric {
            name: $metric,
            help: $doc,
            field: stringify!($field),
            raw: |report| u64::from(($name::CURRENT)(report).$field),
        },)?)+)+];
    };
}
pub(super) use define_stats;
