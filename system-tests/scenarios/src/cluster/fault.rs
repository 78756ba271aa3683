//! The faults that can be injected. Each leaves a replica of every shard, so the cluster must recover.

use std::str::FromStr;

use clap::ValueEnum;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    /// SIGKILL for a primary
    Kill,
    /// SIGSTOP for a primary, which resumes after it has been replaced
    Pause,
    /// Partition a primary from the other nodes; clients still reach all nodes
    Cut,
    /// SIGKILL for a primary and the Raft leader at once
    Leader,
    /// SIGKILL for all nodes of a zone at once
    Zone,
    /// All traffic between a primary and the other nodes is delayed
    Delay,
    /// Cut only a primary's outgoing connections; the next time only its incoming ones
    OneWay,
    /// CLUSTER FAILOVER for a replica
    Handover,
    /// Rolling restart: SIGTERM for each node in turn, which restarts with the other binary
    Upgrade,
    /// One more primary joins and gets its share of the slots
    Grow,
    /// The last primary is drained, forgotten and stopped
    Shrink,
}

impl Kind {
    /// True if an operator does it on purpose, so that no acknowledged write may be lost.
    pub fn is_planned(self) -> bool {
        match self {
            Kind::Kill | Kind::Pause | Kind::Cut | Kind::Leader | Kind::Zone | Kind::Delay | Kind::OneWay => false,
            Kind::Handover | Kind::Upgrade | Kind::Grow | Kind::Shrink => true,
        }
    }

    /// The change in the number of primaries.
    pub fn growth(self) -> isize {
        isize::from(self == Kind::Grow) - isize::from(self == Kind::Shrink)
    }

    /// Describes the fault in the past tense, for reports.
    pub fn done(self) -> &'static str {
        match self {
            Kind::Kill => "killed",
            Kind::Leader => "killed at once",
            Kind::Pause => "paused",
            Kind::Cut => "cut off",
            Kind::Zone => "killed as a zone",
            Kind::Delay => "delayed",
            Kind::OneWay => "cut one way",
            Kind::Handover => "handed over",
            Kind::Upgrade => "upgraded",
            Kind::Grow => "added",
            Kind::Shrink => "removed",
        }
    }
}

/// Faults of one kind in a row, written `grow:9`, or `grow` for one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Series {
    /// The kind of fault.
    pub kind: Kind,
    /// How many, at least 1.
    pub count: u16,
}

impl FromStr for Series {
    type Err = String;

    fn from_str(text: &str) -> Result<Series, String> {
        let (name, count) = text.split_once(':').unwrap_or((text, "1"));
        let kind = Kind::from_str(name, false).map_err(|_| {
            let values = Kind::value_variants().iter().filter_map(Kind::to_possible_value);
            let names: Vec<String> = values.map(|value| value.get_name().to_owned()).collect();
            format!("the faults are {}", names.join(", "))
        })?;
        let count = count.parse().ok().filter(|count| *count > 0).ok_or("a count is 1 to 65535, as in grow:9")?;
        Ok(Series { kind, count })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_may_have_a_count() {
        assert_eq!("one-way".parse(), Ok(Series { kind: Kind::OneWay, count: 1 }));
        assert_eq!("grow:9".parse(), Ok(Series { kind: Kind::Grow, count: 9 }));
        for text in ["", "grew", "grow:", "grow:0", "grow:-1", "grow:70000"] {
            assert!(text.parse::<Series>().is_err(), "{text}");
        }
    }
}
