//! The codes of many vectors, in pages of equal size.
//!
//! Rows are dense: a removal moves the last row into the hole, so memory shrinks at once. A scan that goes from the
//! last page to the first therefore misses no row, whatever is removed between its steps.

use crate::kernels;
use crate::probe::{self, Probe, Summary};
use crate::space::{self, Space};

/// A page has about this many bytes of codes, and at most `PAGE_ROWS_MAX` rows.
const PAGE_BYTES: usize = 48 * 1024;
const PAGE_ROWS_MAX: usize = 128;
/// So many rows of a page show whether testing the first quarter of the dimensions pays.
const SAMPLED_ROWS: usize = 8;
/// Scanning this many codes is one unit of work, of 10 to 50 ns.
const CODES_PER_WORK: usize = 512;
/// A larger distance may be rounded to infinity.
const DISTANCE_MAX: f64 = 1e38;

/// The vectors of one field in one shard. Each row belongs to an *owner*, a number that the caller chooses.
#[derive(Debug)]
pub struct Table {
    space: Space,
    widths: [usize; 2],
    page_rows: usize,
    pages: Vec<Page>,
}

#[derive(Debug, Default)]
struct Page {
    /// The first quarter of the dimensions of each row, and the rest.
    codes: [Vec<i8>; 2],
    rows: Vec<(Summary, u32)>,
}

impl Table {
    /// An empty table.
    pub fn new(space: Space) -> Table {
        let widths = space.widths();
        let page_rows = 1 << (PAGE_BYTES / (widths[0] + widths[1])).clamp(1, PAGE_ROWS_MAX).ilog2();
        Table { space, widths, page_rows, pages: Vec::new() }
    }

    /// Adds a result of `Space::decode`, and returns its row.
    pub fn push(&mut self, vector: &[f64], owner: u32) -> u32 {
        assert_eq!(vector.len(), self.space.dimensions);
        let scale = ((space::largest(vector) / 127.0) as f32).min(f32::MAX);
        let (codes, error) = space::quantize(vector, scale.into(), 127.0);
        let [length, tail_length] = probe::lengths(vector, self.widths[0]);
        let [error, length, tail_length] = [error, length, tail_length].map(|it| (it as f32).next_up());
        // An infinite length would put the row far from everything. With NaN, no bound excludes it.
        let length = if length.is_finite() { length } else { f32::NAN };
        if self.pages.last().is_none_or(|page| page.rows.len() == self.page_rows) {
            self.pages.push(Page::default());
        }
        let (row, last) = (self.len(), self.pages.len() - 1);
        let page = &mut self.pages[last];
        if page.rows.len() == page.rows.capacity() {
            page.set_capacity((2 * page.rows.len()).max(1), self.widths);
        }
        page.rows.push((Summary { scale, error, length, tail_length }, owner));
        let (head, tail) = codes.split_at(self.widths[0].min(codes.len()));
        for ((stored, part), width) in page.codes.iter_mut().zip([head, tail]).zip(self.widths) {
            stored.extend(part.iter().map(|code| *code as i8));
            stored.resize(page.rows.len() * width, 0);
        }
        row as u32
    }

    /// Removes a row. If another has moved there, returns its owner and its former row.
    pub fn remove(&mut self, row: u32) -> Option<(u32, u32)> {
        let (last_row, (page, at)) = (self.len() as u32 - 1, self.locate(row));
        let (last, earlier) = self.pages.split_last_mut().expect("the row exists");
        let moved = last.rows.pop().expect("no page is empty");
        for (part, width) in self.widths.into_iter().enumerate() {
            let end = last.rows.len() * width;
            match earlier.get_mut(page) {
                Some(page) => page.codes[part][at * width..][..width].copy_from_slice(&last.codes[part][end..]),
                None => last.codes[part].copy_within(end.., at * width),
            }
            last.codes[part].truncate(end);
        }
        if last.rows.is_empty() {
            self.pages.pop();
        } else if last.rows.len() <= last.rows.capacity() / 4 {
            last.set_capacity(last.rows.capacity() / 2, self.widths);
        }
        (row != last_row).then(|| {
            self.pages[page].rows[at] = moved;
            (moved.1, last_row)
        })
    }

    /// The number of pages, for `scan`.
    pub fn page_count(&self) -> usize {
        self.pages.len()
    }

    /// Appends the owner and the least distance of each row of a page that may be within `radius`. Returns the work
    /// in units of 10 to 50 ns.
    pub fn scan(&self, page: usize, probe: &Probe, radius: f64, found: &mut Vec<(u32, f64)>) -> usize {
        let Some(Page { codes, rows }) = self.pages.get(page) else { return 0 };
        let (head, tail) = probe.codes.split_at(self.widths[0]);
        let (mut heads, mut tails) = ([0; PAGE_ROWS_MAX], [0; PAGE_ROWS_MAX]);
        let mut left: [u8; PAGE_ROWS_MAX] = std::array::from_fn(|at| at as u8);
        let (least_by_head, least_by_all, radius) = (probe.least(false), probe.least(true), radius.max(-DISTANCE_MAX));
        let is_far = |least: f64| least > radius;
        kernels::prefetch(rows);
        kernels::dots(head, &codes[0], &mut heads[..rows.len()]);
        let is_left = |at: usize| !is_far(least_by_head(&rows[at].0, heads[at]));
        let mut left_count = rows.len();
        // Unless the radius is small, the first quarter excludes next to nothing.
        if !(0..rows.len().min(SAMPLED_ROWS)).all(is_left) {
            left_count = 0;
            for at in (0..rows.len()).filter(|at| is_left(*at)) {
                kernels::prefetch(&codes[1][at * tail.len()..][..tail.len()]);
                left[left_count] = at as u8;
                left_count += 1;
            }
        }
        let reads_all = left_count > rows.len() / 2;
        if reads_all {
            kernels::prefetch(&codes[1]);
            kernels::dots(tail, &codes[1], &mut tails[..rows.len()]);
        }
        self.pages[..page].last().inspect(|next| kernels::prefetch(&next.codes[0]));
        for at in left[..left_count].iter().map(|at| usize::from(*at)) {
            if !reads_all {
                kernels::dots(tail, &codes[1][at * tail.len()..][..tail.len()], &mut tails[at..=at]);
            }
            let least = least_by_all(&rows[at].0, heads[at] + tails[at]);
            if !is_far(least) {
                found.push((rows[at].1, if least >= -DISTANCE_MAX { least } else { f64::NEG_INFINITY }));
            }
        }
        rows.len() / 8 + (codes[0].len() + left_count * tail.len()) / CODES_PER_WORK + 1
    }

    /// The least and the greatest distance that a row can have; `None` if it is certainly farther away than `radius`.
    pub fn bounds(&self, row: u32, probe: &Probe, radius: f64) -> Option<[f64; 2]> {
        let ((page, at), (head, tail)) = (self.locate(row), probe.codes.split_at(self.widths[0]));
        let (page, mut sum) = (&self.pages[page], 0);
        let mut read = |part: usize, query: &[i16]| {
            let mut dot = [0];
            kernels::dots(query, &page.codes[part][at * query.len()..][..query.len()], &mut dot);
            sum += dot[0];
            Some(probe.bounds(&page.rows[at].0, sum, part == 1)).filter(|[least, _]| *least <= radius)
        };
        read(0, head).and_then(|_| read(1, tail))
    }

    /// Frees its last page. Returns false if it had none.
    pub fn free_page(&mut self) -> bool {
        self.pages.pop().is_some()
    }

    /// Its memory.
    pub fn held_bytes(&self) -> usize {
        let rows = self.pages.last().map_or(0, |last| (self.pages.len() - 1) * self.page_rows + last.rows.capacity());
        rows * (self.widths[0] + self.widths[1] + size_of::<(Summary, u32)>())
            + self.pages.capacity() * size_of::<Page>()
    }

    fn len(&self) -> usize {
        self.pages.last().map_or(0, |last| (self.pages.len() - 1) * self.page_rows + last.rows.len())
    }

    fn locate(&self, row: u32) -> (usize, usize) {
        (row as usize / self.page_rows, row as usize % self.page_rows)
    }
}

impl Page {
    fn set_capacity(&mut self, rows: usize, widths: [usize; 2]) {
        fn set<T>(vec: &mut Vec<T>, capacity: usize) {
            vec.shrink_to(capacity);
            vec.reserve_exact(capacity - vec.len());
        }
        set(&mut self.rows, rows);
        self.codes.iter_mut().zip(widths).for_each(|(codes, width)| set(codes, rows * width));
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::{Element, Metric};

    /// A vector near `center`, with elements of about this size.
    fn near(random: &mut StdRng, space: Space, center: &[f64], size: f64) -> Vec<u8> {
        let (spread, mut bytes) = (*[0.0, 1e-4, 0.1, 3.0].choose(random).unwrap(), Vec::new());
        let size = size * [0.0, 1.0, 1.0, 1.0, 7.0].choose(random).unwrap();
        center
            .iter()
            .for_each(|it| space.element.encode((it + spread * random.random_range(-1.0..1.0)) * size, &mut bytes));
        bytes
    }

    #[test]
    fn no_vector_within_the_radius_is_excluded_after_any_removals() {
        for seed in 0..600 {
            let random = &mut StdRng::seed_from_u64(seed);
            let element =
                *[Element::Float32, Element::Float64, Element::Float16, Element::BFloat16].choose(random).unwrap();
            let metric = *[Metric::Cosine, Metric::InnerProduct, Metric::L2].choose(random).unwrap();
            let space = Space { element, metric, dimensions: *[1, 3, 32, 33, 130, 384, 1100].choose(random).unwrap() };
            let size = *[1.0, 1.0, 1e-3, 1e3, 1e-22, 1e-42, 1e18, 1e36, 1e100, 1e-200].choose(random).unwrap();
            let center = Vec::from_iter((0..space.dimensions).map(|_| random.random_range(-1.0..1.0)));
            let (mut table, mut rows) = (Table::new(space), Vec::new());
            for owner in 0..random.random_range(0..300) {
                let bytes = near(random, space, &center, size);
                let Some(vector) = space.decode(&bytes) else { continue };
                assert_eq!(table.push(&vector, owner) as usize, rows.len());
                rows.push((owner, bytes));
                if random.random_ratio(1, 4) {
                    let at = random.random_range(0..rows.len());
                    rows.swap_remove(at);
                    assert_eq!(table.remove(at as u32), rows.get(at).map(|(owner, _)| (*owner, rows.len() as u32)));
                }
            }
            let Some(probe) = Probe::new(space, &near(random, space, &center, size)) else { continue };
            for (row, (owner, bytes)) in rows.iter().enumerate().step_by(5) {
                let (radius, mut owners) = (probe.distance(bytes).unwrap(), Vec::new());
                table.scan(row / table.page_rows, &probe, radius, &mut owners);
                assert!(
                    owners.iter().any(|(it, least)| it == owner && *least <= radius)
                        && table.bounds(row as u32, &probe, radius).is_some_and(|[_, most]| most >= radius),
                    "seed {seed}, row {row}"
                );
            }
        }
    }

    #[test]
    fn the_bound_excludes_nearly_all_distant_vectors() {
        let random = &mut StdRng::seed_from_u64(1);
        let space = Space { element: Element::Float32, metric: Metric::Cosine, dimensions: 384 };
        let mut vector = || Vec::from_iter((0..384).flat_map(|_| random.random_range(-1f32..1.0).to_le_bytes()));
        let (mut table, mut owners, probe) = (Table::new(space), Vec::new(), Probe::new(space, &vector()).unwrap());
        (0..1000).for_each(|owner| _ = table.push(&space.decode(&vector()).unwrap(), owner));
        (0..table.page_count()).for_each(|page| _ = table.scan(page, &probe, 0.85, &mut owners));
        assert!(owners.len() < 10, "{}", owners.len());
        assert!(table.held_bytes() < 1000 * 420);
    }
}
