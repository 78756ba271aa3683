//! The dot products of a query with rows of codes, using the widest instructions that the CPU has.
#![allow(unsafe_code)]

/// The width of a row is a multiple of this.
pub const LANES: usize = 32;
/// The hardware's prefetcher stops at the end of each page, so each load asks for the codes this far ahead.
#[cfg(target_arch = "x86_64")]
const PREFETCH_BYTES: usize = 2560;

type Kernel = fn(&[[i16; LANES]], &[[i8; LANES]], &mut [i32]);

/// Sets each of `dots` to the dot product of `query` with the next row of `codes`. No sum may overflow.
pub fn dots(query: &[i16], codes: &[i8], dots: &mut [i32]) {
    assert!(query.len().is_multiple_of(LANES) && codes.len() == query.len() * dots.len());
    if query.is_empty() {
        return dots.fill(0);
    }
    best().1(query.as_chunks().0, codes.as_chunks().0, dots);
}

/// Asks the CPU to load the beginning of `items`, which a kernel's own prefetches come too late for.
pub fn prefetch<T>(items: &[T]) {
    #[cfg(target_arch = "x86_64")]
    for offset in (0..size_of_val(items).min(PREFETCH_BYTES)).step_by(64) {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        // SAFETY: every x86-64 CPU has SSE, and a prefetch accesses no memory.
        unsafe { _mm_prefetch::<_MM_HINT_T0>(items.as_ptr().cast::<i8>().wrapping_add(offset)) };
    }
    _ = items;
}

/// The instructions that scans use on this CPU.
pub fn kernel_name() -> &'static str {
    best().0
}

fn best() -> (&'static str, Kernel) {
    supported().next().unwrap_or(("scalar", scalar))
}

/// The kernels that this CPU can run, fastest first.
#[cfg(target_arch = "x86_64")]
fn supported() -> impl Iterator<Item = (&'static str, Kernel)> {
    // SAFETY: this is returned only if the CPU has AVX-512BW.
    let avx512: Kernel = |query, codes, dots| unsafe { x86::avx512(query, codes, dots) };
    // SAFETY: this is returned only if the CPU has AVX2.
    let avx2: Kernel = |query, codes, dots| unsafe { x86::avx2(query, codes, dots) };
    let avx512 = is_x86_feature_detected!("avx512bw").then_some(("avx512", avx512));
    avx512.into_iter().chain(is_x86_feature_detected!("avx2").then_some(("avx2", avx2)))
}

#[cfg(target_arch = "aarch64")]
fn supported() -> impl Iterator<Item = (&'static str, Kernel)> {
    // SAFETY: this is returned only if the CPU has NEON.
    let kernel: Kernel = |query, codes, dots| unsafe { neon(query, codes, dots) };
    std::arch::is_aarch64_feature_detected!("neon").then_some(("neon", kernel)).into_iter()
}

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
fn supported() -> impl Iterator<Item = (&'static str, Kernel)> {
    std::iter::empty()
}

fn scalar(query: &[[i16; LANES]], codes: &[[i8; LANES]], dots: &mut [i32]) {
    for (row, dot) in codes.chunks_exact(query.len()).zip(dots) {
        let pairs = query.as_flattened().iter().zip(row.as_flattened());
        *dot = pairs.map(|(query, code)| i32::from(*query) * i32::from(*code)).sum();
    }
}

#[cfg(target_arch = "x86_64")]
mod x86 {
    use std::arch::x86_64::*;

    use super::{LANES, PREFETCH_BYTES};

    #[target_feature(enable = "avx512bw")]
    pub fn avx512(query: &[[i16; LANES]], codes: &[[i8; LANES]], dots: &mut [i32]) {
        // Four rows share the loads of the query, and the additions across lanes.
        let (fours, rest) = dots.as_chunks_mut::<4>();
        let (grouped, single) = codes.split_at(4 * fours.len() * query.len());
        for (rows, dots) in grouped.chunks_exact(4 * query.len()).zip(fours) {
            let [a, b, c, d] = sums::<4>(query, rows);
            let pair = |a, b| _mm512_add_epi32(_mm512_unpacklo_epi32(a, b), _mm512_unpackhi_epi32(a, b));
            let (ab, cd) = (pair(a, b), pair(c, d));
            let all = _mm512_add_epi32(_mm512_unpacklo_epi64(ab, cd), _mm512_unpackhi_epi64(ab, cd));
            let half = _mm256_add_epi32(_mm512_castsi512_si256(all), _mm512_extracti64x4_epi64::<1>(all));
            let four = _mm_add_epi32(_mm256_castsi256_si128(half), _mm256_extracti128_si256::<1>(half));
            // SAFETY: the array has 16 bytes, and this store needs no alignment.
            unsafe { _mm_storeu_si128(dots.as_mut_ptr().cast(), four) };
        }
        for (row, dot) in single.chunks_exact(query.len()).zip(rest) {
            *dot = _mm512_reduce_add_epi32(sums::<1>(query, row)[0]);
        }
    }

    /// The products of `N` consecutive rows with the query, each as 16 partial sums.
    #[inline]
    #[target_feature(enable = "avx512bw")]
    fn sums<const N: usize>(query: &[[i16; LANES]], codes: &[[i8; LANES]]) -> [__m512i; N] {
        let (mut rows, mut sums) = ([codes; N], [_mm512_setzero_si512(); N]);
        for (at, row) in rows.iter_mut().enumerate() {
            *row = &codes[at * query.len()..][..query.len()];
        }
        for (at, query) in query.iter().enumerate() {
            for line in 0..N / 2 {
                let ahead = codes.as_ptr().wrapping_add(at * N + 2 * line).wrapping_byte_add(PREFETCH_BYTES);
                _mm_prefetch::<_MM_HINT_T0>(ahead.cast());
            }
            // SAFETY: the array has 64 bytes, and this load needs no alignment.
            let query = unsafe { _mm512_loadu_si512(query.as_ptr().cast()) };
            for (sum, row) in sums.iter_mut().zip(rows) {
                // SAFETY: the array has 32 bytes, and this load needs no alignment.
                let codes = unsafe { _mm256_loadu_si256(row[at].as_ptr().cast()) };
                *sum = _mm512_add_epi32(*sum, _mm512_madd_epi16(query, _mm512_cvtepi8_epi16(codes)));
            }
        }
        sums
    }

    #[target_feature(enable = "avx2")]
    pub fn avx2(query: &[[i16; LANES]], codes: &[[i8; LANES]], dots: &mut [i32]) {
        for (row, dot) in codes.chunks_exact(query.len()).zip(dots) {
            let mut sums = _mm256_setzero_si256();
            for (query, codes) in
                query.as_flattened().as_chunks::<16>().0.iter().zip(row.as_flattened().as_chunks::<16>().0)
            {
                _mm_prefetch::<_MM_HINT_T0>(codes.as_ptr().wrapping_add(PREFETCH_BYTES));
                // SAFETY: the arrays have 32 and 16 bytes, and these loads need no alignment.
                let (query, codes) =
                    unsafe { (_mm256_loadu_si256(query.as_ptr().cast()), _mm_loadu_si128(codes.as_ptr().cast())) };
                sums = _mm256_add_epi32(sums, _mm256_madd_epi16(query, _mm256_cvtepi8_epi16(codes)));
            }
            let four = _mm_add_epi32(_mm256_castsi256_si128(sums), _mm256_extracti128_si256::<1>(sums));
            let two = _mm_add_epi32(four, _mm_unpackhi_epi64(four, four));
            *dot = _mm_cvtsi128_si32(_mm_add_epi32(two, _mm_shuffle_epi32::<1>(two)));
        }
    }
}

#[cfg(target_arch = "aarch64")]
#[target_feature(enable = "neon")]
fn neon(query: &[[i16; LANES]], codes: &[[i8; LANES]], dots: &mut [i32]) {
    use std::arch::aarch64::*;
    for (row, dot) in codes.chunks_exact(query.len()).zip(dots) {
        let (mut low, mut high) = (vdupq_n_s32(0), vdupq_n_s32(0));
        for (query, codes) in query.as_flattened().as_chunks::<8>().0.iter().zip(row.as_flattened().as_chunks::<8>().0)
        {
            // SAFETY: both arrays have eight elements, and these loads need only the alignment of one.
            let (query, codes) = unsafe { (vld1q_s16(query.as_ptr()), vmovl_s8(vld1_s8(codes.as_ptr()))) };
            low = vmlal_s16(low, vget_low_s16(query), vget_low_s16(codes));
            high = vmlal_high_s16(high, query, codes);
        }
        *dot = vaddvq_s32(vaddq_s32(low, high));
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn every_kernel_of_this_cpu_agrees_with_the_scalar_one() {
        let mut random = StdRng::seed_from_u64(1);
        for (width, rows) in [(1, 1), (1, 9), (3, 128), (12, 7), (16, 2)] {
            let query =
                Vec::from_iter((0..width).map(|_| std::array::from_fn(|_| random.random_range(-32767..=32767))));
            let codes =
                Vec::from_iter((0..width * rows).map(|_| std::array::from_fn(|_| random.random_range(-127..=127))));
            let (mut expected, mut found) = (vec![0; rows], vec![1; rows]);
            scalar(&query, &codes, &mut expected);
            for (name, kernel) in supported() {
                kernel(&query, &codes, &mut found);
                assert_eq!(found, expected, "{name}");
            }
        }
    }
}
