//! Counts the work of a command, so that it pauses between steps and stops at the limit of its cost.

use std::cell::Cell;

use interface::CommandError;
use keyspace::{BYTES_PER_WORK, STEP_BYTES, Stepper};

/// Scanning this many bytes is one unit of work.
pub const SCANNED_PER_WORK: usize = 16;
/// No loop scans more than this before it counts.
pub const SCANNED_AT_ONCE: usize = 4096;
/// A command may scan its input this many times, and this many bytes more.
const PASSES_MAX: usize = 64;
const SPARE_BYTES: usize = 16 << 20;
/// What a scan costs besides its bytes.
const VISIT_BYTES: usize = 8;

pub type Result<T> = std::result::Result<T, CommandError>;

pub struct Meter<'a> {
    pub stepper: &'a Stepper<'a>,
    /// The bytes that may still be scanned.
    left: Cell<isize>,
    is_limited: bool,
}

impl<'a> Meter<'a> {
    /// For a client's command with so many bytes of documents and arguments.
    #[inline]
    pub fn new(stepper: &'a Stepper<'a>, input_bytes: usize) -> Meter<'a> {
        Meter { stepper, left: Cell::new((input_bytes * PASSES_MAX + SPARE_BYTES).cast_signed()), is_limited: true }
    }

    /// For work that has to be done whatever it costs, such as that of a replica.
    #[inline]
    pub fn unlimited(stepper: &'a Stepper<'a>) -> Meter<'a> {
        Meter { stepper, left: Cell::new(0), is_limited: false }
    }

    /// Counts a scan.
    #[inline]
    pub fn scan(&self, bytes: usize) {
        self.charge(bytes + VISIT_BYTES);
        self.stepper.visit(bytes * (BYTES_PER_WORK / SCANNED_PER_WORK));
    }

    /// Adds to the cost of work whose steps are already counted.
    #[inline]
    pub fn charge(&self, bytes: usize) {
        self.left.set(self.left.get().saturating_sub_unsigned(bytes));
    }

    /// Fails once the command has cost too much.
    #[inline]
    pub fn check(&self) -> Result<()> {
        self.require(self.left.get() >= 0, "ERR the path scans the document more than 64 times; narrow it")
    }

    /// Fails unless something is within a limit that applies only to clients.
    #[inline]
    pub fn require(&self, is_within: bool, error: &'static str) -> Result<()> {
        if is_within || !self.is_limited { Ok(()) } else { Err(CommandError::text(error)) }
    }

    /// Appends an item. A large vector grows in steps.
    #[inline]
    pub fn push<T: Copy>(&self, vec: &mut Vec<T>, item: T) {
        if vec.len() == vec.capacity() {
            self.grow(vec, 1);
        }
        vec.push(item);
    }

    /// Appends bytes, in steps if they are many.
    #[inline]
    pub fn append(&self, vec: &mut Vec<u8>, bytes: &[u8]) {
        if vec.capacity() - vec.len() < bytes.len() {
            self.grow(vec, bytes.len());
        }
        if bytes.len() > STEP_BYTES {
            return self.stepper.extend(vec, bytes, 0);
        }
        self.stepper.visit(bytes.len());
        vec.extend_from_slice(bytes);
    }

    #[inline(never)]
    fn grow<T: Copy>(&self, vec: &mut Vec<T>, count: usize) {
        let mut larger = Vec::with_capacity((vec.len() + count).max(2 * vec.capacity()).max(16));
        for part in vec.chunks(STEP_BYTES / size_of::<T>()) {
            self.stepper.visit(size_of_val(part));
            larger.extend_from_slice(part);
        }
        *vec = larger;
    }

    /// The numbers below `count`, in the order of `compare` and then in their own.
    pub fn order(&self, count: usize, compare: impl Fn(usize, usize) -> std::cmp::Ordering) -> Vec<u32> {
        let mut numbers = Vec::from_iter((0..count as u32).inspect(|_| self.stepper.spend(1)));
        self.stepper.sort(&mut numbers, |a, b| {
            self.stepper.spend(1);
            compare(*a as usize, *b as usize).then(a.cmp(b))
        });
        numbers
    }
}
