//! Medians with their spread, numbers for tables, and numbers that look random.

/// The median of all rounds, and the least and the most.
pub fn with_spread(values: &[f64], digits: usize) -> String {
    let least = values.iter().copied().fold(f64::INFINITY, f64::min);
    let most = values.iter().copied().fold(f64::NEG_INFINITY, f64::max);
    let [least, middle, most] = [least, median(values), most].map(|number| grouped(number, digits));
    match least == most {
        true => middle,
        false => format!("{middle} ({least} to {most})"),
    }
}

/// The middle value, or the mean of the two middle ones.
pub fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted[(sorted.len() - 1) / 2].midpoint(sorted[sorted.len() / 2])
}

/// A number with its thousands apart.
pub fn grouped(number: f64, digits: usize) -> String {
    let text = format!("{number:.digits$}");
    let (whole, rest) = text.split_at(text.find('.').unwrap_or(text.len()));
    let mut out = String::new();
    for (at, digit) in whole.chars().enumerate() {
        if at > 0 && (whole.len() - at).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out + rest
}

/// A bijection on 64 bits that looks random.
pub fn mix(number: u64) -> u64 {
    let mut z = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// The ratio of two figures in each round.
pub fn ratios(own: &[f64], other: &[f64]) -> Vec<f64> {
    own.iter().zip(other).map(|(own, other)| own / other).collect()
}

/// Chooses the order of turns. A store works on for some seconds after its turn, which must not always meet the same
/// other one.
#[derive(Default)]
pub struct Shuffler(u64);

impl Shuffler {
    pub fn shuffle<T>(&mut self, turns: &mut [T]) {
        turns.sort_by_cached_key(|_| {
            self.0 += 1;
            mix(self.0)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_of_an_even_count_favours_neither_side() {
        assert_eq!(median(&[9.0, 1.0, 4.0, 2.0]), 3.0);
        assert_eq!(median(&[9.0, 1.0, 4.0]), 4.0);
    }
}
