//! The calls on files that only Linux has, and what other systems do instead.

pub(super) use own::{allocate, forget};

#[cfg(target_os = "linux")]
mod own {
    use std::fs::File;
    use std::num::NonZeroU64;
    use std::ops::Range;

    use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate};

    /// Drops pages from the cache, so that the next read sees the disk.
    pub(crate) fn forget(file: &File, range: Range<u64>) {
        _ = fadvise(file, range.start, NonZeroU64::new(range.end - range.start), Advice::DontNeed);
    }

    /// Claims space without writing it.
    pub(crate) fn allocate(file: &File, size: u64) -> rustix::io::Result<()> {
        fallocate(file, FallocateFlags::empty(), 0, size)
    }
}

#[cfg(not(target_os = "linux"))]
mod own {
    /// The search for damage may read the cache here, and then finds it later.
    pub(crate) fn forget(_file: &std::fs::File, _range: std::ops::Range<u64>) {}

    /// The caller then writes zeros. The call of macOS would also cut a longer file.
    pub(crate) fn allocate(_file: &std::fs::File, _size: u64) -> rustix::io::Result<()> {
        Err(rustix::io::Errno::NOSYS)
    }
}
