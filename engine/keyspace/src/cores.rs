//! Core IDs and sets of cores.
//!
//! Absent on purpose: processors and threads. Here a core is only an owner of shards.

/// A core's number, counted from 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CoreId(pub u16);

/// The maximum number of cores per process: the width of a `CoreSet`.
pub const CORES_MAX: usize = u128::BITS as usize;

impl CoreId {
    /// The index into per-core tables.
    #[inline]
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

/// A bit set of cores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CoreSet(u128);

impl CoreSet {
    /// The cores whose bits are set.
    #[inline]
    pub fn from_bits(bits: u128) -> CoreSet {
        CoreSet(bits)
    }

    /// This set without its lowest core.
    #[inline]
    #[must_use]
    pub fn without_lowest(self) -> CoreSet {
        CoreSet(self.0 & self.0.wrapping_sub(1))
    }

    /// Only the first core.
    pub const FIRST: CoreSet = CoreSet(1);

    /// Only `core`.
    pub fn only(core: CoreId) -> CoreSet {
        CoreSet::default().with(core)
    }

    /// The first `count` cores.
    pub fn first(count: usize) -> CoreSet {
        assert!((1..=CORES_MAX).contains(&count), "settings bound the number of cores");
        CoreSet(u128::MAX >> (CORES_MAX - count))
    }

    /// This set plus `core`.
    #[must_use]
    pub fn with(self, core: CoreId) -> CoreSet {
        CoreSet(self.0 | 1 << core.index())
    }

    /// This set minus `core`.
    #[must_use]
    pub fn without(self, core: CoreId) -> CoreSet {
        CoreSet(self.0 & !(1 << core.index()))
    }

    /// The union of two sets.
    #[must_use]
    pub fn or(self, other: CoreSet) -> CoreSet {
        CoreSet(self.0 | other.0)
    }

    /// This set minus the cores of `other`.
    #[must_use]
    pub fn except(self, other: CoreSet) -> CoreSet {
        CoreSet(self.0 & !other.0)
    }

    /// True if the sets share no core.
    pub fn is_disjoint(self, other: CoreSet) -> bool {
        self.0 & other.0 == 0
    }

    /// True if `other` is a subset of this set.
    pub fn contains_all(self, other: CoreSet) -> bool {
        other.0 & !self.0 == 0
    }

    /// True if the set contains `core`.
    pub fn contains(self, core: CoreId) -> bool {
        self.0 >> core.index() & 1 == 1
    }

    /// True if the set is empty.
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// The number of cores in the set.
    pub fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    /// The core with the lowest number, if any.
    pub fn lowest(self) -> Option<CoreId> {
        (!self.is_empty()).then(|| CoreId(self.0.trailing_zeros() as u16))
    }

    /// Iterates in ascending order.
    pub fn iter(self) -> impl Iterator<Item = CoreId> {
        let mut left = self;
        std::iter::from_fn(move || {
            let core = left.lowest()?;
            left = left.without_lowest();
            Some(core)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_operations_work_across_all_bits() {
        let ends = CoreSet::only(CoreId(0)).with(CoreId(127));
        assert_eq!(ends.iter().collect::<Vec<_>>(), [CoreId(0), CoreId(127)]);
        assert_eq!((ends.len(), ends.lowest()), (2, Some(CoreId(0))));
        assert!(ends.contains(CoreId(127)) && !ends.contains(CoreId(1)));
        assert_eq!(ends.without(CoreId(0)).iter().collect::<Vec<_>>(), [CoreId(127)]);
        assert!(CoreSet::first(128).contains_all(ends) && !CoreSet::first(127).contains_all(ends));
        assert_eq!(CoreSet::first(3).len(), 3);
        assert!(CoreSet::first(3).is_disjoint(CoreSet::only(CoreId(3))));
        assert!(CoreSet::default().is_empty() && CoreSet::default().lowest().is_none());
    }
}
