//! Changes the filter of the process's log for a limited time.

use parking_lot::Mutex;
use protocol::formats::format_duration;
use protocol::kv::milliseconds;
use protocol::proto::client::ErrorCode;
use protocol::proto::operations::{LogLevel, LogLevelChange};
use replica::serving::requests::{Refused, error};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// A verbose log that was forgotten must not fill the disk.
const DURATION_MAX: Duration = Duration::from_secs(24 * 3600);
/// The maximum length of a filter, which is matched against every message.
const FILTER_BYTES_MAX: usize = 1024;

/// Not set in a program that embeds a node, because such a program has its own log.
static FILTER: Mutex<Option<Filter>> = Mutex::new(None);

/// Replaces the filter in use, or explains why the text is not a filter.
type Install = Box<dyn Fn(&str) -> Result<(), String> + Send>;

struct Filter {
    configured: String,
    install: Install,
    /// The filter that replaces the configured filter, and the time at which it ends.
    temporary: Option<(String, Instant)>,
}

/// Allows operators to change the filter. `install` replaces the filter in use.
pub fn allow_changes(configured: String, install: impl Fn(&str) -> Result<(), String> + Send + 'static) {
    *FILTER.lock() = Some(Filter { configured, install: Box::new(install), temporary: None });
}

/// Makes a change, and returns the filter that applies afterwards.
pub(crate) fn change(request: LogLevelChange) -> Result<LogLevel, Refused> {
    let mut guard = FILTER.lock();
    let embedded = || error(ErrorCode::Unsupported, "this node is part of another program, which controls the log");
    let filter = guard.as_mut().ok_or_else(embedded)?;
    match (request.filter, Duration::from_millis(request.duration_ms)) {
        (None, _) => {}
        (Some(_), Duration::ZERO) => filter.restore(),
        (Some(text), duration) => filter.replace(text, duration).map_err(|cause| error(ErrorCode::Invalid, cause))?,
    }
    Ok(match &filter.temporary {
        Some((text, end)) => {
            LogLevel { filter: text.clone(), remaining_ms: Some(milliseconds(end.duration_since(Instant::now()))) }
        }
        None => LogLevel { filter: filter.configured.clone(), remaining_ms: None },
    })
}

impl Filter {
    fn replace(&mut self, text: String, duration: Duration) -> Result<(), String> {
        if duration > DURATION_MAX {
            return Err(
                "a log level can be changed for at most 24h; to change it permanently, set logging.level".into()
            );
        }
        if text.len() > FILTER_BYTES_MAX {
            return Err(format!("a filter can have at most {FILTER_BYTES_MAX} bytes"));
        }
        (self.install)(&text)?;
        tracing::warn!(filter = text, duration = %format_duration(duration), "the log level was changed");
        let end = Instant::now() + duration;
        self.temporary = Some((text, end));
        tokio::spawn(async move {
            sleep_until(end).await;
            let is_current = |filter: &&mut Filter| filter.temporary.as_ref().is_some_and(|(_, at)| *at == end);
            FILTER.lock().as_mut().filter(is_current).into_iter().for_each(Filter::restore);
        });
        Ok(())
    }

    fn restore(&mut self) {
        if self.temporary.take().is_some() {
            (self.install)(&self.configured).expect("the node has started with this filter");
            tracing::warn!(filter = self.configured, "the configured log level applies again");
        }
    }
}
