//! A histogram of durations whose buckets are the same everywhere, so that histograms can be added.

use core::time::Duration;

use serde::{Deserialize, Serialize};

/// The upper bound of the first bucket. Each further one is twice as high, which gives whole
/// milliseconds from 1 ms to 16.384 s.
const FIRST_NANOS: u64 = 62_500;
/// The number of buckets; the last one has no bound.
const BUCKET_COUNT: usize = 20;

/// Durations, counted by their size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Histogram {
    counts: [u64; BUCKET_COUNT],
    sum_micros: u64,
}

impl Histogram {
    /// Counts a duration `count` times.
    pub fn record(&mut self, nanos: u64, count: u64) {
        let bucket = u64::BITS - (nanos.saturating_sub(1) / FIRST_NANOS).leading_zeros();
        self.counts[(bucket as usize).min(BUCKET_COUNT - 1)] += count;
        self.sum_micros += (nanos + 500) / 1_000 * count;
    }

    /// Adds the durations of another histogram.
    pub fn add(&mut self, other: &Self) {
        add_each(&mut self.counts, &other.counts);
        self.sum_micros = self.sum_micros.saturating_add(other.sum_micros);
    }

    /// The number of durations.
    pub fn count(&self) -> u64 {
        total(&self.counts)
    }

    /// Their sum in microseconds.
    pub fn sum_micros(&self) -> u64 {
        self.sum_micros
    }

    /// Their mean in microseconds; zero if there are none.
    pub fn mean_micros(&self) -> u64 {
        self.sum_micros / self.count().max(1)
    }

    /// The bounds of the buckets, each with the number of durations up to it.
    pub fn cumulative(&self) -> impl Iterator<Item = (Duration, u64)> {
        (0..BUCKET_COUNT - 1)
            .map(|at| (Duration::from_nanos(FIRST_NANOS << at), total(&self.counts[..=at])))
    }

    /// The microseconds within which so many percent ended, if each bucket is filled evenly.
    pub fn percentile_micros(&self, percent: u8) -> u64 {
        let mut rank = u128::from(self.count()) * u128::from(percent);
        for (at, count) in self.counts.iter().map(|count| u128::from(*count) * 100).enumerate() {
            if count > 0 && rank <= count {
                let upper = u128::from(FIRST_NANOS << at);
                let lower = if at == 0 { 0 } else { upper / 2 };
                return ((lower + (upper - lower) * rank / count) / 1_000) as u64;
            }
            rank -= count;
        }
        0
    }
}

/// Adds counts place by place. They may come from the network, so they cannot overflow.
pub(super) fn add_each(sums: &mut [u64], more: &[u64]) {
    sums.iter_mut().zip(more).for_each(|(sum, more)| *sum = sum.saturating_add(*more));
}

/// The sum of counts.
pub(super) fn total(counts: &[u64]) -> u64 {
    counts.iter().copied().fold(0, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_belongs_to_its_bucket_and_percentiles_lie_within() {
        let mut histogram = Histogram::default();
        assert_eq!(histogram.percentile_micros(99), 0);
        histogram.record(1_000_000, 50);
        histogram.record(1_000_001, 49);
        histogram.record(3_600_000_000_000, 1);
        let up_to = |ms| histogram.cumulative().find(|it| it.0 == Duration::from_millis(ms));
        assert_eq!([1, 2, 16_384].map(|ms| up_to(ms).unwrap().1), [50, 99, 99]);
        assert_eq!([25, 50, 99].map(|it| histogram.percentile_micros(it)), [750, 1_000, 2_000]);
        assert_eq!((histogram.count(), histogram.sum_micros()), (100, 3_600_099_000));
    }
}
