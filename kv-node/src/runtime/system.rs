//! The calls that only Linux has, and what other systems do instead. A node is for trying things there.

pub(crate) use own::{choose_batch, limit_undelivered, limit_unsent, memory_bytes};

#[cfg(target_os = "linux")]
mod own {
    use std::io;
    use std::path::Path;

    use socket2::SockRef;
    use thread_priority::{
        NormalThreadSchedulePolicy, ThreadPriority, ThreadPriorityValue, ThreadSchedulePolicy,
        set_thread_priority_and_policy, thread_native_id,
    };
    use tokio::net::TcpStream;

    /// An allocator that gives free pages back within seconds, also when the program is idle.
    #[global_allocator]
    static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

    const BATCH: ThreadSchedulePolicy =
        ThreadSchedulePolicy::Normal(NormalThreadSchedulePolicy::Batch);

    /// The memory of the machine, or the lowest limit of the control groups that this process is in.
    pub(crate) fn memory_bytes() -> usize {
        let system = rustix::system::sysinfo();
        let groups: String = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let versions =
            [("0::/", "", "memory.max"), (":memory:/", "memory", "memory.limit_in_bytes")];
        let files = versions.into_iter().flat_map(|(mark, mount, name)| {
            let own: &str =
                groups.lines().find_map(|line| line.split_once(mark)).unwrap_or_default().1;
            Path::new(own)
                .ancestors()
                .map(move |group| Path::new("/sys/fs/cgroup").join(mount).join(group).join(name))
        });
        let limits =
            files.filter_map(|file| std::fs::read_to_string(file).ok()?.trim().parse().ok());
        limits.fold((system.totalram as usize).saturating_mul(system.mem_unit as usize), usize::min)
    }

    /// Chooses `SCHED_BATCH` for this thread, and those that it starts.
    pub(crate) fn choose_batch() -> Result<(), String> {
        let niceness =
            rustix::process::getpriority_process(None).map_err(|error| error.to_string())?;
        // A policy is set together with a niceness, which must stay the same.
        let priority = (0..=100_u8)
            .filter_map(|value| ThreadPriorityValue::try_from(value).ok())
            .map(ThreadPriority::Crossplatform)
            .find(|priority| priority.to_posix(BATCH) == Ok(niceness))
            .ok_or_else(|| format!("invalid nice value {niceness}"))?;
        set_thread_priority_and_policy(thread_native_id(), priority, BATCH)
            .map_err(|error| format!("{error:?}"))
    }

    /// Limits the bytes that wait in the system, beside those on their way.
    pub(crate) fn limit_unsent(stream: &TcpStream, bytes: u32) -> io::Result<()> {
        SockRef::from(stream).set_tcp_notsent_lowat(bytes)
    }

    /// Makes the system end a connection whose bytes stay undelivered.
    pub(crate) fn limit_undelivered(stream: &TcpStream) -> io::Result<()> {
        SockRef::from(stream).set_tcp_user_timeout(kv_types::connection::undelivered_max())
    }
}

#[cfg(not(target_os = "linux"))]
mod own {
    use std::io;

    use tokio::net::TcpStream;

    /// It is unknown, so a node takes the smallest budget.
    pub(crate) fn memory_bytes() -> usize {
        0
    }

    /// There is one policy.
    pub(crate) fn choose_batch() -> Result<(), String> {
        Ok(())
    }

    /// The size of the socket's buffer is the limit.
    pub(crate) fn limit_unsent(_stream: &TcpStream, _bytes: u32) -> io::Result<()> {
        Ok(())
    }

    /// The limit of the system is minutes long, so a cut heals later.
    pub(crate) fn limit_undelivered(_stream: &TcpStream) -> io::Result<()> {
        Ok(())
    }
}
