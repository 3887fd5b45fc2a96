//! Paths that were meant as remote locations.

use std::path::PathBuf;

/// Accepts a path unless it looks like a URL or an `scp` target.
///
/// The file system takes `s3://bucket` for a directory named `s3:`, so a backup that was meant to
/// leave the machine would silently stay on it.
///
/// # Errors
/// A message for the user.
pub fn local_path(path: PathBuf) -> Result<PathBuf, &'static str> {
    if is_remote(&path.to_string_lossy()) {
        return Err("remote locations are not supported; use a local path and copy the data with \
                    another tool, or put './' in front if this is a local name");
    }
    Ok(path)
}

fn is_remote(path: &str) -> bool {
    let first: &str = path.split('/').next().unwrap_or_default();
    let Some((host, rest)) = first.split_once(':') else { return false };
    // A colon before a digit is usually a time of day, as in `kv@03:00.kvb`.
    let has_user: bool = host.contains('@') && !rest.starts_with(char::is_numeric);
    first.ends_with(':') || rest.starts_with('~') || has_user
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_urls_and_scp_targets_are_remote() {
        for path in "s3://b/k https://h:1/f u@h:/d u@h:d u@h: h:/d h:~/d [::1]:/d".split(' ') {
            assert!(is_remote(path), "{path}");
        }
        for path in "- ./s3://b /mnt/h:/d a/u@h:d kv@03:00.kvb T03:00/a user:a.csv u@h".split(' ') {
            assert!(!is_remote(path), "{path}");
        }
    }
}
