//! The `cores` and `threads` settings, and CPU lists.

use cache::config::{InvalidValue, Kind};

use super::{HostLimits, Settings};

/// Exclusive upper bound of CPU numbers, the same as Linux's.
const CORE_NUMBER_LIMIT: usize = 8192;

/// The cores to run on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cores {
    /// One core, unless `threads` gives another count.
    Auto,
    /// As many as the affinity mask and the cgroup's CPU quota allow.
    All,
    /// A non-empty list of distinct CPUs, in ascending order unless a tuning plan groups them by NUMA node.
    List(Vec<usize>),
}

impl Settings {
    /// The number of cores. With `cores all`, it is known once the settings are resolved.
    pub fn core_count(&self) -> usize {
        match (&self.cores, self.threads) {
            (Cores::List(list), 0) => list.len(),
            (Cores::Auto | Cores::All, 0) => 1,
            (_, threads) => threads as usize,
        }
    }

    /// Sets `threads` to the number of cores. `maxmemory` must be resolved.
    pub(super) fn resolve_threads(&mut self, host: &HostLimits) -> Result<(), (&'static str, InvalidValue)> {
        match (&self.cores, self.threads as usize) {
            (Cores::All, 0) => {
                let fitting = (self.maxmemory / cache::MEMORY_PER_CORE_MIN).min(cache::CORES_MAX as u64);
                self.threads = host.cpus.min(fitting as u32).max(1);
            }
            (Cores::List(list), threads) if threads > list.len() => {
                let reason = format!("cores lists only {} CPUs", list.len());
                return Err(("threads", InvalidValue::new(reason, "remove one of the two settings")));
            }
            _ => self.threads = self.core_count() as u32,
        }
        Ok(())
    }

    /// A warning if the cores compete with each other for CPU time.
    pub(super) fn threads_warning(&self, host: &HostLimits) -> Option<String> {
        (self.threads > host.cpus).then(|| {
            format!(
                "{} threads share the {} CPUs that this process may use, which raises latency; set cores to all",
                self.threads, host.cpus
            )
        })
    }
}

/// `auto`, `all`, or numbers and ranges separated by commas or spaces.
pub(super) struct CoreList {
    /// The maximum number of cores.
    pub count_max: usize,
}

impl Kind for CoreList {
    type Value = Cores;

    fn parse(&self, text: &str) -> Result<Cores, InvalidValue> {
        if text.eq_ignore_ascii_case("auto") {
            return Ok(Cores::Auto);
        }
        if text.eq_ignore_ascii_case("all") {
            return Ok(Cores::All);
        }
        let mut list = Vec::new();
        for part in text.split([',', ' ']).filter(|part| !part.is_empty()) {
            list.extend(cores_of(part).ok_or_else(malformed)?);
        }
        list.sort_unstable();
        if let Some(twice) = list.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(InvalidValue::new(format!("core {} is listed twice", twice[0]), "remove the duplicate"));
        }
        match list.len() {
            0 => Err(malformed()),
            count if count > self.count_max => {
                let reason = format!("{count} cores given, but the maximum is {}", self.count_max);
                Err(InvalidValue::new(reason, "list fewer"))
            }
            _ => Ok(Cores::List(list)),
        }
    }

    fn show(&self, value: &Cores) -> String {
        match value {
            Cores::Auto => "auto".into(),
            Cores::All => "all".into(),
            Cores::List(list) => list.iter().map(usize::to_string).collect::<Vec<_>>().join(","),
        }
    }

    fn placeholder(&self) -> &'static str {
        "auto|all|LIST"
    }

    fn example(&self) -> String {
        "1".into()
    }
}

/// Parses a CPU list in the kernel's format.
pub fn cpus_of(text: &str) -> Option<Vec<usize>> {
    let lists: Option<Vec<_>> = text.split(',').filter(|part| !part.is_empty()).map(cores_of).collect();
    Some(lists?.into_iter().flatten().collect())
}

/// Formats ascending CPU numbers compactly, as in `0,1,4-7`.
pub fn cpus_text(cpus: &[usize]) -> String {
    let runs = cpus.chunk_by(|one, next| one + 1 == *next);
    let shown = runs.map(|run| match run {
        [first, _, .., last] => format!("{first}-{last}"),
        few => few.iter().map(usize::to_string).collect::<Vec<_>>().join(","),
    });
    shown.collect::<Vec<_>>().join(",")
}

/// Parses `3` or `0-3`.
fn cores_of(part: &str) -> Option<std::ops::RangeInclusive<usize>> {
    let (first, last) = part.split_once('-').unwrap_or((part, part));
    let number = |text: &str| {
        let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        text.parse().ok().filter(|&core: &usize| digits && core < CORE_NUMBER_LIMIT)
    };
    let (first, last) = (number(first)?, number(last)?);
    (first <= last).then_some(first..=last)
}

fn malformed() -> InvalidValue {
    InvalidValue::new("argument must be a list of CPU cores", "use all, or numbers and ranges such as 0-3,8")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_lists_are_formatted_compactly() {
        for text in ["", "3", "0,1", "0-2", "0,1,4-7,9"] {
            assert_eq!(cpus_text(&cpus_of(text).expect("a list")), text);
        }
    }

    #[test]
    fn lists_are_sorted() {
        let check = |text, expected: &[usize]| {
            let kind = CoreList { count_max: 16 };
            assert_eq!(kind.parse(text), Ok(Cores::List(expected.to_vec())), "{text}");
        };
        check("0", &[0]);
        check("8,0-3", &[0, 1, 2, 3, 8]);
        check("2, 1", &[1, 2]);
        assert_eq!(CoreList { count_max: 1 }.parse("AUTO"), Ok(Cores::Auto));
    }

    #[test]
    fn all_cores_are_as_many_as_cpus_and_memory_allow() {
        let count = |cores: &Cores, threads, maxmemory, cpus| {
            let mut settings = Settings { cores: cores.clone(), threads, maxmemory, ..Settings::default() };
            let host = HostLimits { memory_bytes: 1 << 40, clients_max: 1000, cpus };
            settings.resolve_threads(&host).ok().map(|()| settings.core_count())
        };
        assert_eq!(count(&Cores::All, 0, 1 << 30, 16), Some(16));
        assert_eq!(count(&Cores::All, 0, 3 * cache::MEMORY_PER_CORE_MIN, 16), Some(3));
        assert_eq!(count(&Cores::All, 0, 1 << 40, 1000), Some(cache::CORES_MAX));
        assert_eq!(count(&Cores::All, 4, 1 << 30, 16), Some(4));
        assert_eq!(count(&Cores::Auto, 0, 1 << 30, 16), Some(1));
        let list = Cores::List(vec![2, 3]);
        assert_eq!([0, 1, 3].map(|threads| count(&list, threads, 1 << 30, 16)), [Some(2), Some(1), None]);
    }

    #[test]
    fn malformed_lists_are_rejected() {
        for text in ["", ",", "-", "1-", "-1", "3-1", "a", "0x1", "+1", "8192", "0-99999999999", "1-2-3"] {
            assert_eq!(CoreList { count_max: 16 }.parse(text), Err(malformed()), "{text}");
        }
    }

    #[test]
    fn too_many_or_duplicate_cores_are_rejected() {
        let invalid = CoreList { count_max: 3 }.parse("2-5").unwrap_err();
        assert_eq!(invalid.reason, "4 cores given, but the maximum is 3");
        assert_eq!(invalid.hint, "list fewer");
        for text in ["3,3", "1-4,2", "0 0 1"] {
            let invalid = CoreList { count_max: 16 }.parse(text).unwrap_err();
            assert!(invalid.reason.ends_with("is listed twice"), "{}", invalid.reason);
        }
    }
}
