//! `bench watch`: measures how quickly watchers receive changes.
//!
//! Every value begins with the time of its put, according to this process's clock, so the age of
//! each event can be computed from its value. If a watcher falls behind, its latency grows, because
//! the watcher receives every event in order and skips none.

use super::report::Report;
use super::{BenchArguments, client_for, keys, print_if_terminal, until_interrupted};
use crate::connection::globals::Format;
use crate::connection::globals::Globals;
use crate::failure::Failure;
use crate::options::bytes_of;
use crate::output::Output;
use bytes::{BufMut, Bytes, BytesMut};
use client::{Client, Put, Range, Watch, WatchEvent};
use load::{Meter, Recorder, Window};
use protocol::formats::format_duration;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// The length of the timestamp at the beginning of each value.
const TIMESTAMP_BYTES: usize = 8;

/// The state that all tasks share.
struct Shared {
    client: Client,
    keys: Vec<Bytes>,
    value_bytes: usize,
    /// Timestamps are nanoseconds since this time.
    origin: Instant,
    window: Window,
}

pub(super) async fn run(load: &BenchArguments, watchers: u32, globals: &Globals) -> Result<(), Failure> {
    if (load.value as usize) < TIMESTAMP_BYTES {
        return Err(Failure::usage(format!(
            "--value has to be at least {TIMESTAMP_BYTES}: each value contains the timestamp of its put"
        ))
        .with_next(format!("--value {TIMESTAMP_BYTES} or more (the default is 256)")));
    }
    let client = client_for(load, globals)?;
    super::builds::warn_if_unoptimized(&client).await;
    let (measured, warmup) = (format_duration(load.seconds), format_duration(load.warmup));
    print_if_terminal(&format!(
        "{watchers} watchers and {} writing clients for {measured}, after {warmup} of warm-up",
        load.clients
    ));
    let mut streams = Vec::new();
    for _ in 0..watchers {
        streams.push(client.watch(Watch::range(Range::prefix(bytes_of(load.prefix.clone()))).no_deletes()).await?);
    }
    let shared = Arc::new(Shared {
        client,
        keys: keys(load),
        value_bytes: load.value as usize,
        origin: Instant::now(),
        window: Window::after(load.warmup, load.seconds),
    });
    let window = &shared.window;
    let events = Meter::default();
    let mut listening = JoinSet::new();
    for stream in streams {
        listening.spawn(shared.clone().listen(stream, events.recorder(window)));
    }
    let writers = (0..load.clients).map(|_| Writer(shared.clone()));
    until_interrupted(window, load::run(window, &[Meter::default()], writers)).await?;
    // This last put tells the watchers that they have received all events. Events after the end are
    // not counted.
    shared.client.put(Put::new(shared.keys[0].clone(), shared.value())).await?;
    while let Some(ended) = listening.join_next().await {
        ended.expect("a watcher neither panics nor is cancelled")?;
    }
    let timings = events.timings();
    let report = Report {
        operations: timings.begun(),
        ..Report::new(format!("event of {watchers} watchers"), load, window, timings)
    };
    shared.client.close_session().await;
    let mut output = Output::standard();
    output.write(|out| report.print(out, globals.output.unwrap_or(Format::Table)))?;
    output.finish()
}

struct Writer(Arc<Shared>);

impl load::Client for Writer {
    type Error = Failure;

    async fn operate(&mut self) -> Result<Option<usize>, Failure> {
        let key = self.0.keys[rand::random_range(0..self.0.keys.len())].clone();
        self.0.client.put(Put::new(key, self.0.value())).await?;
        Ok(Some(0))
    }
}

impl Shared {
    /// Returns a value that begins with the current time.
    fn value(&self) -> Bytes {
        let mut value = BytesMut::zeroed(self.value_bytes);
        rand::fill(&mut value[TIMESTAMP_BYTES..]);
        (&mut value[..]).put_u64(nanoseconds(self.origin.elapsed()));
        value.freeze()
    }

    /// Records events until it receives an event for a put that began after the end of the run.
    async fn listen(self: Arc<Shared>, mut stream: client::WatchStream, mut events: Recorder) -> Result<(), Failure> {
        loop {
            for event in stream.next().await?.events {
                let WatchEvent::Put { kv, .. } = event else { continue };
                let Some(timestamp) = kv.value.first_chunk::<TIMESTAMP_BYTES>() else { continue };
                let put_at = self.origin + Duration::from_nanos(u64::from_be_bytes(*timestamp));
                if put_at >= self.window.until() {
                    return Ok(());
                }
                events.record(put_at, Instant::now());
            }
        }
    }
}

fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
