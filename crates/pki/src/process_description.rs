//! Describes this process, so that an operator can see who holds a lock.

use jiff::Timestamp;
use rustix::process::getuid;
use rustix::system::uname;

/// Returns user, host, process and the current time: `ann@laptop, process 304, since
/// 2026-01-31T09:30:00Z`. This is the default value of a lock. It also suits an
/// election whose leaders have nothing else to publish.
#[must_use]
pub fn describe_holder() -> String {
    let (system, process) = (uname(), std::process::id());
    let host = system.nodename().to_string_lossy();
    format!("{}@{host}, process {process}, since {:.0}", user(), Timestamp::now())
}

/// Returns the name of the user that the process runs as. Environment variables may be missing or
/// belong to another user, so the user ID takes precedence.
fn user() -> String {
    let id = getuid().as_raw();
    let accounts = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    let known = accounts.lines().find_map(|line| {
        // NAME:PASSWORD:ID:…
        let mut fields = line.split(':');
        let name = fields.next()?;
        (fields.nth(1)?.parse() == Ok(id)).then(|| name.to_owned())
    });
    // Accounts of a directory service are not in that file.
    known.or_else(|| std::env::var("USER").ok()).unwrap_or_else(|| format!("user {id}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_holder_is_named_with_user_host_process_and_time() {
        let described = describe_holder();
        let (who, rest) = described.split_once(", process ").unwrap();
        let (user, host) = who.split_once('@').unwrap();
        assert!(!user.is_empty() && !host.is_empty(), "{described}");
        let (process, since) = rest.split_once(", since ").unwrap();
        assert_eq!(process, std::process::id().to_string());
        assert_eq!(since.len(), "2026-01-31T09:30:00Z".len());
        assert!(since.parse::<Timestamp>().unwrap().duration_until(Timestamp::now()).as_secs() < 60, "{described}");
    }
}
