//! Key numbers with the skew of YCSB's workloads.

/// YCSB's Zipfian constant (Cooper et al., "Benchmarking Cloud Serving Systems with YCSB", 2010).
const SKEW: f64 = 0.99;

/// A number below `count`, where `n` has the weight `(n + 1) ^ -SKEW`. `random` returns 64 random bits.
///
/// This is rejection-inversion (Hörmann and Derflinger, 1996), which is exact and needs no table of all keys.
pub(super) fn draw(count: u64, mut random: impl FnMut() -> u64) -> u64 {
    let area = |x: f64| x.powf(1.0 - SKEW) / (1.0 - SKEW);
    let (low, high): (f64, f64) = (area(0.5), area(count as f64 + 0.5));
    loop {
        let point: f64 = low + (high - low) * (random() as f64 / u64::MAX as f64);
        let rank: f64 = (point * (1.0 - SKEW)).powf(1.0 / (1.0 - SKEW)).round();
        if (1.0..=count as f64).contains(&rank) && point >= area(rank + 0.5) - rank.powf(-SKEW) {
            return rank as u64 - 1;
        }
    }
}
