//! Arithmetic, and the ways between numbers and text.

use alloc::format;
use alloc::string::String;

use super::Function;
use crate::index::Scalar::{self, Float, Integer, Null, Text};

/// From here on every float is an integer.
const WHOLE_MIN: f64 = (1_u64 << 52) as f64;

/// A result in floats: NULL if it is not finite, and zero without a sign.
pub(super) fn float(number: f64) -> Scalar {
    if number.is_finite() { Float(number + 0.0) } else { Null }
}

/// The result of a function of numbers for operands that are not NULL; none for any other function.
pub(super) fn apply(function: Function, operands: &[Scalar]) -> Option<Scalar> {
    use Function as F;
    // Integers that overflow go on as floats.
    let either = |exact: fn(i64, i64) -> Option<i64>, rounded: fn(f64, f64) -> f64| {
        let [one, other] = operands else { return None };
        if let (Integer(one), Integer(other)) = (one, other)
            && let Some(result) = exact(*one, *other)
        {
            return Some(Integer(result));
        }
        Some(float(rounded(one.as_float()?, other.as_float()?)))
    };
    Some(match (function, operands) {
        (F::Add, _) => either(i64::checked_add, |a, b| a + b)?,
        (F::Subtract, _) => either(i64::checked_sub, |a, b| a - b)?,
        (F::Multiply, _) => either(i64::checked_mul, |a, b| a * b)?,
        (F::Divide, _) => either(i64::checked_div, |a, b| a / b)?,
        (F::Power, _) => either(|_, _| None, libm::pow)?,
        (F::Remainder, [_, divisor]) if integer(divisor) == 0 => Null,
        (F::Remainder, [Integer(one), Integer(other)]) => Integer(one.wrapping_rem(*other)),
        (F::Remainder, [one, other]) => float(integer(one).wrapping_rem(integer(other)) as f64),
        (F::Abs, [Integer(number)]) if *number > i64::MIN => Integer(number.abs()),
        (F::Abs, [number]) => float(number.as_float()?.abs()),
        (F::Floor | F::Ceil, [Integer(number)]) => Integer(*number),
        (F::Floor, [Float(number)]) => float(libm::floor(*number)),
        (F::Ceil, [Float(number)]) => float(libm::ceil(*number)),
        (F::Sqrt, [number]) => float(libm::sqrt(number.as_float()?)),
        (F::Round, [number, places @ ..]) => {
            float(round(number.as_float()?, places.first().map_or(0, integer).clamp(0, 30))?)
        }
        (F::ToInteger, [value]) => Integer(integer(value)),
        (F::ToFloat, [Text(text)]) => float(leading_number(text, true).parse().unwrap_or(0.0)),
        (F::ToFloat, [number]) => float(number.as_float()?),
        _ => return None,
    })
}

/// The whole part of a value, as far as 64 bits reach.
pub(super) fn integer(value: &Scalar) -> i64 {
    match value {
        Null => 0,
        Integer(number) => *number,
        Float(number) => *number as i64,
        Text(text) => {
            let digits: &str = leading_number(text, false);
            digits.parse().unwrap_or_else(|_| digits.parse::<f64>().unwrap_or(0.0) as i64)
        }
    }
}

/// The number with which a text begins, as it is written.
fn leading_number(text: &[u8], is_float: bool) -> &str {
    let text: &[u8] = text.trim_ascii_start();
    let has = |at: usize, bytes: &[u8]| text.get(at).is_some_and(|byte| bytes.contains(byte));
    let digits = |at: usize| at + text[at..].iter().take_while(|it| it.is_ascii_digit()).count();
    let signed = |at: usize| digits(at + usize::from(has(at, b"+-")));
    let mut end: usize = signed(0);
    if is_float && has(end, b".") {
        end = digits(end + 1);
    }
    if is_float && has(end, b"eE") && text[signed(end + 1) - 1].is_ascii_digit() {
        end = signed(end + 1);
    }
    str::from_utf8(&text[..end]).unwrap_or_default()
}

/// Rounds the number as it is written, so 2.675 becomes 2.68 although its float is a little less.
fn round(number: f64, places: i64) -> Option<f64> {
    let shifted: f64 = format!("{number}e{places}").parse().ok()?;
    if shifted.abs() >= WHOLE_MIN {
        return Some(number);
    }
    format!("{}e-{places}", libm::round(shifted)).parse().ok()
}

/// A float within a text: 15 digits, always with a point.
pub(super) fn written(number: f64) -> String {
    let scientific: String = format!("{:.14e}", number + 0.0);
    let (digits, exponent) = scientific.split_once('e').unwrap_or_default();
    let short = |digits: &str| format!("{:?}", digits.parse::<f64>().unwrap_or(number));
    match exponent.parse::<i32>().unwrap_or(0) {
        -4..15 => short(&scientific),
        exponent => format!("{}e{exponent:+03}", short(digits)),
    }
}
