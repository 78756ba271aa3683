//! Fault: what can be done to a cluster. Each leaves a replica of every shard, so it must go on.

use std::str::FromStr;

use clap::ValueEnum;

/// See the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    /// SIGKILL for a master
    Kill,
    /// SIGSTOP for a master, so that it wakes up when another one has its place
    Pause,
    /// No connection between a master and the other nodes, while clients reach all of them
    Cut,
    /// SIGKILL for a master and the Raft leader at once
    Leader,
    /// SIGKILL for all nodes of a zone at once
    Zone,
    /// All traffic between a master and the other nodes is delayed
    Delay,
    /// Only the connections that a master opens are cut; the next time only those to it
    OneWay,
    /// CLUSTER FAILOVER for a replica
    Handover,
    /// SIGTERM for every node in turn, which starts again with the other program
    Upgrade,
    /// One more master joins and gets its share of the slots
    Grow,
    /// The last master is drained, forgotten and stopped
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

    /// How many more masters there are after it.
    pub fn growth(self) -> isize {
        isize::from(self == Kind::Grow) - isize::from(self == Kind::Shrink)
    }

    /// What was done to whoever it has hit.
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
    /// Which.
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
