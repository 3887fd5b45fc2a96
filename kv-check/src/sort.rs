//! Sorting that is cheap to compile.
//!
//! The standard library's sorts are compiled again for every closure, and for every model that a generic caller is used
//! with. Behind a `dyn` comparison they are compiled once for each element type, which is nearly always an index.

use std::cmp::Ordering;

/// Like `slice::sort_by_key`, at the cost of an indirect call for each comparison.
pub(crate) fn by_key<T, K: Ord>(items: &mut [T], key: impl Fn(&T) -> K) {
    by(items, &|left, right| key(left).cmp(&key(right)));
}

fn by<T>(items: &mut [T], compare: &dyn Fn(&T, &T) -> Ordering) {
    items.sort_by(compare);
}
