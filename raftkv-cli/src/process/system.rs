//! What the supervision of a command needs from the operating system.
//!
//! Only Linux can adopt orphans and end a command together with its parent. Elsewhere, a descendant whose
//! parent has exited is no longer found, and the command survives if this program is killed.

use std::io;
use tokio::process::Command;

/// An entry of the list of processes.
#[derive(Debug, Clone)]
pub(crate) struct Process {
    pub(crate) id: u32,
    pub(crate) parent: u32,
    /// The start time, in any unit. It is needed because process IDs are reused.
    pub(super) started: u64,
    /// Whether the process has exited but has not been reaped yet.
    pub(super) has_exited: bool,
}

#[cfg(target_os = "linux")]
pub(crate) fn processes() -> io::Result<Vec<Process>> {
    let all = procfs::process::all_processes().map_err(io::Error::other)?;
    let listed = all.filter_map(|process| process.ok()?.stat().ok()).map(|stat| Process {
        id: stat.pid.cast_unsigned(),
        parent: stat.ppid.cast_unsigned(),
        started: stat.starttime,
        has_exited: matches!(stat.state, 'Z' | 'X'),
    });
    Ok(listed.collect())
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn processes() -> io::Result<Vec<Process>> {
    let columns = ["-A", "-o", "pid=", "-o", "ppid=", "-o", "stat=", "-o", "lstart="];
    let lister = std::process::Command::new("/bin/ps").args(columns).stdout(std::process::Stdio::piped()).spawn()?;
    let own = lister.id();
    let output = lister.wait_with_output()?;
    if !output.status.success() {
        return Err(io::Error::other(format!("ps has failed with {}", output.status)));
    }
    let parse = |line: &str| {
        let mut fields = line.split_whitespace();
        let (id, parent) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
        let has_exited = fields.next()?.starts_with('Z');
        let started = xxhash_rust::xxh3::xxh3_64(fields.collect::<String>().as_bytes());
        Some(Process { id, parent, started, has_exited })
    };
    Ok(String::from_utf8_lossy(&output.stdout).lines().filter_map(parse).filter(|it| it.id != own).collect())
}

/// Makes orphans become children of this program instead of init.
pub(super) fn adopt_orphans() -> io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
    Ok(())
}

/// Makes the kernel send SIGTERM to the command when the thread that starts it exits for any
/// reason. SIGTERM is used instead of SIGKILL so that the command can clean up.
#[cfg(target_os = "linux")]
#[expect(
    unsafe_code,
    reason = "between fork and exec not everything is allowed, and only the caller knows what is done there"
)]
pub(super) fn terminate_with_this_thread(command: &mut Command) {
    use rustix::process::{Signal, getpid, getppid, set_parent_process_death_signal};
    let parent = getpid();
    let in_child = move || {
        set_parent_process_death_signal(Some(Signal::TERM))?;
        // If the parent has already exited, the signal would never be sent.
        if getppid() == Some(parent) { Ok(()) } else { Err(rustix::io::Errno::SRCH.into()) }
    };
    // SAFETY: these are two system calls, which take no lock and allocate nothing.
    unsafe { command.pre_exec(in_child) };
}

#[cfg(not(target_os = "linux"))]
pub(super) fn terminate_with_this_thread(_: &mut Command) {}
