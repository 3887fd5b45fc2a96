//! Hints that let the processor fetch memory before it is needed. They change nothing but the time.

/// The bytes that a processor fetches at a time.
const LINE_BYTES: usize = 64;

/// State of a shard with parts behind pointers.
pub trait Prefetch {
    /// Calls [`prefetch`] for the parts that a write will need.
    fn prefetch_parts(&self);
}

/// Lets the processor fetch a value, without what it points to.
#[inline]
pub fn prefetch<V>(value: &V) {
    fetch(core::ptr::from_ref(value).cast(), size_of::<V>());
}

/// The same for the last item of an array and the place behind it.
#[inline]
pub fn prefetch_end<V>(last: &V) {
    fetch(core::ptr::from_ref(last).cast(), 2 * size_of::<V>());
}

#[inline]
fn fetch(start: *const u8, bytes: usize) {
    for offset in (0..bytes).step_by(LINE_BYTES).chain(bytes.checked_sub(1)) {
        branches::prefetch_read_data::<u8, 1>(start.wrapping_add(offset));
    }
}
