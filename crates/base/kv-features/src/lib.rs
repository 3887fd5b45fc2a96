//! What all builds in this repository share: one set of features (see the manifest), and the size of tests.

/// Chooses the size of a heavy test: `ci` by default, and `full` with `KV_TEST_SCALE=full`.
///
/// # Panics
/// On any other value of the variable, because a typo must not make a test weaker.
pub fn scaled<T>(ci: T, full: T) -> T {
    match std::env::var("KV_TEST_SCALE").as_deref() {
        Err(_) | Ok("ci") => ci,
        Ok("full") => full,
        Ok(other) => panic!("KV_TEST_SCALE is ci or full, not {other:?}"),
    }
}
