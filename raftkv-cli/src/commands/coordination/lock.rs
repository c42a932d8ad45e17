//! `lock`: holds a lock while a command runs, or until Ctrl-C.

use crate::connection::connect;
use crate::connection::globals::Format;
use crate::connection::globals::Globals;
use crate::failure::{Code, Failure};
use crate::options::bytes_of;
use crate::options::{self};
use crate::output::{Output, print_stderr, printable};
use crate::process::interrupt;
use crate::process::supervise::{self, Ended};
use crate::quoting::quoted;
use clap::Args;
use client::{Client, Error, Lock, LockError, LockGuard};
use protocol::formats;
use protocol::formats::parse_exact_duration;
use serde_json::json;
use std::ffi::{OsStr, OsString};
use std::io::{self, Write};
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

/// The maximum display width of a lock holder's description, in columns.
const DISPLAY_WIDTH_MAX: usize = 200;
/// The timeout for looking up the lock holder for an error message.
const HOLDER_TIMEOUT: Duration = Duration::from_secs(2);

/// Hold a lock while a command runs, or until Ctrl-C
///
/// Waits until the lock is free. With a command, runs the command with RAFTKV_LOCK_KEY and
/// RAFTKV_FENCING_TOKEN in its environment, releases the lock when the command exits, and exits
/// with the same code. As in a shell, the code is 127 if the command is not found, and 126 if it
/// cannot be run. Without a command, prints the fencing token and holds the lock until Ctrl-C.
///
/// The command inherits this program's standard input. In a `while read` loop, add < /dev/null at
/// the end of the line; otherwise the command may consume lines that the loop has not read yet.
///
/// The value of the lock's key identifies the holder: its user, host and process, and the time when
/// it acquired the lock. Other clients see this value if they use --try, or if their --wait time
/// runs out, and `raftkv-cli locks` lists it.
///
/// The lock is lost if the cluster is unreachable, or this program or its machine is suspended, for
/// the duration of --ttl. The command and all processes that it started then receive SIGTERM, and
/// SIGKILL after --grace. This program exits with code 5, or with code 3 if the cluster had already
/// released the lock. Another client may hold the lock by then, so both commands may run at the
/// same time for up to --grace. With --grace 0s the command is killed immediately.
///
/// If another process sends SIGINT, SIGQUIT, SIGTERM or SIGHUP to this program, the signal is
/// forwarded to the command and all processes that it started. After SIGTERM and SIGHUP, they
/// receive SIGKILL if they have not exited after --grace; after SIGINT and SIGQUIT, they may
/// continue. The lock is held until all of them have exited. With nohup, they continue after the
/// terminal is closed.
///
/// If this program is killed with SIGKILL, the command receives SIGTERM, and the lock is released
/// after --ttl. Other processes that the command started receive no signal, and may still be
/// running when the next holder's command starts.
///
/// A lock cannot stop a machine that resumes after being suspended. If that matters, send the
/// fencing token with every request that the lock protects. Each holder gets a greater token than
/// all previous holders, so the receiver can reject late requests from a previous holder.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  raftkv-cli lock backup -- ./backup.sh
  raftkv-cli lock backup --try -- ./backup.sh
  raftkv-cli lock move --ttl 30s -- sh -c './move --token $RAFTKV_FENCING_TOKEN'")]
pub(crate) struct LockArguments {
    /// The name of the lock; its keys begin with NAME/@
    #[arg(value_name = "NAME", value_parser = options::name())]
    pub(crate) name: OsString,
    /// How long the lock is held after this program is killed, such as 10s
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = options::ttl)]
    pub(crate) ttl: Duration,
    /// Do not wait: exit with code 4 if the lock is held
    #[arg(long = "try", conflicts_with = "wait")]
    pub(crate) only_try: bool,
    /// The maximum time to wait, such as 1m; then exit with code 4. By default, there is no limit
    #[arg(long, value_name = "DURATION", value_parser = parse_exact_duration)]
    pub(crate) wait: Option<Duration>,
    /// How long the command may take to exit after the lock is lost, or after SIGTERM or SIGHUP was
    /// forwarded
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_exact_duration, requires = "command")]
    pub(crate) grace: Duration,
    /// The command and its arguments
    #[arg(last = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}

pub(crate) async fn run(arguments: LockArguments, globals: &Globals) -> Result<(), Failure> {
    let client = connect::client(globals)?;
    if arguments.command.is_empty() && ["list", "ls"].iter().any(|name| arguments.name == *name) {
        let name = quoted(&arguments.name);
        print_stderr(&format!("tip: this command takes the lock named {name}; to list the locks: raftkv-cli locks"));
    }
    let lock = Lock::new(bytes_of(arguments.name.clone())).ttl(arguments.ttl);
    let guard = acquire(&client, lock, &arguments, globals).await;
    let guard = match guard {
        Ok(guard) => guard,
        Err(failure) => {
            connect::close_session(&client, globals).await;
            return Err(failure);
        }
    };
    let what = format!("lock {}", quoted(&arguments.name));
    let outcome = if arguments.command.is_empty() {
        hold(&guard, &what, globals).await
    } else if interrupt::is_interrupted() {
        // The signal arrived just as the lock was acquired, and the command would not receive it.
        Err(Failure::new(Code::Interrupted, "interrupted before the command began"))
    } else {
        let environment = [
            ("RAFTKV_LOCK_KEY", OsString::from_vec(guard.key().to_vec())),
            ("RAFTKV_FENCING_TOKEN", guard.token().to_string().into()),
        ];
        match supervise::run(&arguments.command, &environment, guard.lost(), arguments.grace).await {
            Ok(Ended::Exited(0)) => Ok(()),
            Ok(Ended::Exited(code)) => Err(Failure::of_child_exit(code)),
            Ok(Ended::Lost(loss)) => {
                Err(Failure::of_lost_queue_position(&what, &loss, connect::endpoints_text(globals)))
            }
            Err(failure) => Err(failure),
        }
    };
    if !guard.is_lost() {
        match guard.unlock().await {
            // It is not an error if the lease has already expired.
            Ok(_) | Err(Error::LeaseUnknown { .. }) => {}
            Err(error) => {
                print_stderr(&format!(
                    "the lock could not be released, and will expire within {:?}: {error}",
                    arguments.ttl
                ));
            }
        }
    }
    connect::close_session(&client, globals).await;
    outcome
}

/// Returns the description that the lock's holder published. Returns `None` if the description is
/// empty, or if the lock has been released in the meantime.
async fn holder(client: &Client, name: &OsStr) -> Option<String> {
    let elected = client.elected(bytes_of(name.to_owned()));
    let value = tokio::time::timeout(HOLDER_TIMEOUT, elected).await.ok()?.ok()??.value;
    (!value.is_empty()).then(|| printable(&value, DISPLAY_WIDTH_MAX))
}

async fn acquire(
    client: &Client,
    lock: Lock,
    arguments: &LockArguments,
    globals: &Globals,
) -> Result<LockGuard, Failure> {
    let name = quoted(&arguments.name);
    let failed = |error| failure(error, globals);
    let taken = |cause| Failure::new(Code::PreconditionFailed, cause).at(connect::endpoints_text(globals));
    if arguments.only_try {
        if let Some(guard) = client.try_lock(lock).await.map_err(failed)? {
            return Ok(guard);
        }
        let cause = match holder(client, &arguments.name).await {
            Some(holder) => format!("the lock {name} is held by {holder}"),
            None => format!("the lock {name} is held by another client"),
        };
        return Err(taken(cause).with_next("omit --try to wait for the lock"));
    }
    let mut has_timed_out = false;
    let given_up = async {
        tokio::select! {
            () = wait_timeout(arguments.wait) => {
                has_timed_out = true;
                Ok(())
            }
            interrupted = interrupt::interrupted() => interrupted,
        }
    };
    if let Some(guard) = client.lock_unless(lock, given_up).await.map_err(failed)? {
        return Ok(guard);
    }
    if !has_timed_out {
        return Err(Failure::new(Code::Interrupted, "interrupted before the lock was acquired"));
    }
    let cause = match holder(client, &arguments.name).await {
        Some(holder) => format!("the lock {name} was not released before --wait elapsed: it is held by {holder}"),
        None => format!("the lock {name} could not be acquired before --wait elapsed"),
    };
    Err(taken(cause).with_next("increase --wait, or omit it to wait indefinitely"))
}

async fn wait_timeout(wait: Option<Duration>) {
    match wait {
        Some(wait) => tokio::time::sleep(wait).await,
        None => std::future::pending().await,
    }
}

fn failure(error: LockError, globals: &Globals) -> Failure {
    match error {
        LockError::Request(error) => error.into(),
        LockError::Lost(loss) => {
            Failure::of_lost_queue_position("the position in the lock's queue", &loss, connect::endpoints_text(globals))
        }
    }
}

async fn hold(guard: &LockGuard, what: &str, globals: &Globals) -> Result<(), Failure> {
    let mut output = Output::escaping();
    output.write(|out| print(out, guard.key(), guard.token(), globals.output))?;
    output.finish()?;
    print_stderr("the lock is held; press Ctrl-C to release it");
    tokio::select! {
        loss = guard.lost() => Err(Failure::of_lost_queue_position(what, &loss, connect::endpoints_text(globals))),
        ended = interrupt::interrupted() => ended,
    }
}

fn print(out: &mut dyn Write, key: &[u8], token: u64, format: Option<Format>) -> io::Result<()> {
    match format {
        Some(Format::Json) => {
            let (name, key) = formats::key_field(key);
            writeln!(out, "{}", json!({ name: key, "token": token }))
        }
        Some(Format::Table | Format::Plain) | None => writeln!(out, "{token}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prints_the_token_alone_or_with_its_key() {
        let mut out = Vec::new();
        print(&mut out, b"backup/@0007", 12, None).unwrap();
        print(&mut out, b"backup/@0007", 12, Some(Format::Json)).unwrap();
        assert_eq!(String::from_utf8(out).unwrap(), "12\n{\"key\":\"backup/@0007\",\"token\":12}\n");
    }
}
