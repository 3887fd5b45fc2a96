//! Mutants that a layer declares in its own crate.

use kv_types::planted;

kv_types::declare_mutants! {
    /// A sum is one too high.
    SumTooHigh = "sum-too-high",
    /// A sum is always zero.
    SumZero = "sum-zero",
}

fn sum(left: u32, right: u32) -> u32 {
    let mut sum = left + right;
    planted!(Mutant::SumTooHigh, sum += 1);
    planted!(Mutant::SumZero, sum = 0);
    sum
}

#[test]
fn a_mutant_of_another_crate_is_off_until_it_is_chosen() {
    assert_eq!(Mutant::ALL[0].summary(), "A sum is one too high.");
    assert_eq!(sum(1, 2), 3);
    #[cfg(feature = "mutants")]
    {
        kv_types::mutants::activate_id("sum-too-high");
        assert_eq!(sum(1, 2), 4);
        kv_types::mutants::activate(None);
        assert_eq!(sum(1, 2), 3);
    }
}
