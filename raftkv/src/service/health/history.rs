//! The last hour of a cluster's load and events, and the time at which each current problem began.
//!
//! Each node keeps the history of the whole cluster, because it is needed most when a node has failed.

use crate::metrics::Histogram;
use protocol::health::{Kind, Level, Problem, Verdict};
use protocol::proto::operations::Observation;
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

const KEPT_SECONDS: u64 = 3600;
const SAMPLE_INTERVAL_MS: u64 = 5_000;
const EVENTS_MAX: usize = 1_000;

/// A verdict, with the times at which its level and each of its problems began.
pub(crate) struct Assessment {
    pub(crate) verdict: Verdict,
    since: u64,
    problems_since: Vec<u64>,
}

/// The assessments, samples and events of the last hour. Times are seconds since 1970.
#[derive(Default)]
pub(crate) struct History {
    latest: Option<Arc<Assessment>>,
    samples: VecDeque<Sample>,
    events: VecDeque<Event>,
    /// The time of the latest sample, and each member's buckets of writes and of reads at that time.
    sampled_ms: u64,
    buckets: BTreeMap<u64, [Vec<u64>; 2]>,
    /// The newest term whose leader was recorded.
    term: u64,
}

#[derive(Serialize)]
struct Sample {
    time: u64,
    write: Load,
    read: Load,
}

/// Requests per second, and their latencies in seconds.
#[derive(Serialize)]
struct Load {
    rate: f64,
    p50: Option<f64>,
    p99: Option<f64>,
}

#[derive(Serialize)]
struct Event {
    time: u64,
    level: Level,
    message: String,
}

impl Assessment {
    pub(crate) fn json(&self, shows_callers: bool) -> Value {
        let mut verdict = self.verdict.clone();
        if !shows_callers {
            verdict.hide_callers();
        }
        let mut object = json!(verdict);
        object["since"] = self.since.into();
        for (position, since) in self.problems_since.iter().enumerate() {
            object["problems"][position]["since"] = (*since).into();
        }
        object
    }
}

impl History {
    pub(crate) fn latest(&self) -> Option<Arc<Assessment>> {
        self.latest.clone()
    }

    /// Returns the samples and events after this time.
    pub(crate) fn json(&self, after: u64) -> Value {
        let samples: Vec<&Sample> = self.samples.iter().filter(|sample| sample.time > after).collect();
        let events: Vec<&Event> = self.events.iter().filter(|event| event.time > after).collect();
        json!({ "samples": samples, "events": events })
    }

    pub(crate) fn record(&mut self, verdict: Verdict, all: &[Observation], now_ms: u64) {
        let time = now_ms / 1000;
        let leaders = all.iter().filter_map(|one| one.status.as_ref()).filter(|status| status.role == "leader");
        if let Some(leader) = leaders.max_by_key(|leader| leader.term).filter(|leader| leader.term > self.term) {
            self.term = leader.term;
            let message = format!("{} is the leader in term {}", leader.name, leader.term);
            self.events.push_back(Event { time, level: Level::Ok, message });
        }
        self.record_verdict(verdict, time);
        if now_ms.abs_diff(self.sampled_ms) >= SAMPLE_INTERVAL_MS {
            self.record_load(all, now_ms);
        }
        self.samples.retain(|sample| sample.time.abs_diff(time) <= KEPT_SECONDS);
        self.events.retain(|event| event.time.abs_diff(time) <= KEPT_SECONDS);
        self.events.drain(..self.events.len().saturating_sub(EVENTS_MAX));
    }

    fn record_verdict(&mut self, verdict: Verdict, time: u64) {
        let is_same = |one: &Problem, other: &Problem| (one.kind, one.node) == (other.kind, other.node);
        let before = self.latest.take();
        let known = || before.iter().flat_map(|before| before.verdict.problems.iter().zip(&before.problems_since));
        for (ended, _) in known().filter(|(known, _)| !verdict.problems.iter().any(|now| is_same(known, now))) {
            self.events.push_back(Event { time, level: Level::Ok, message: format!("resolved: {}", ended.message) });
        }
        let mut problems_since = Vec::new();
        for problem in &verdict.problems {
            let since = known().find(|(known, _)| is_same(known, problem)).map(|(_, since)| *since);
            if since.is_none() {
                // The start of a cluster is not a failure to look back on.
                let level = if problem.kind == Kind::Starting { Level::Warning } else { problem.level };
                self.events.push_back(Event { time, level, message: problem.message.clone() });
            }
            problems_since.push(since.unwrap_or(time));
        }
        let since = before.filter(|before| before.verdict.level == verdict.level).map_or(time, |before| before.since);
        self.latest = Some(Arc::new(Assessment { verdict, since, problems_since }));
    }

    fn record_load(&mut self, all: &[Observation], now_ms: u64) {
        let of_member = |one: &Observation| {
            let report = one.report.as_ref()?;
            Some((one.member.as_ref()?.id, [report.write_buckets.clone(), report.read_buckets.clone()]))
        };
        let before = std::mem::replace(&mut self.buckets, all.iter().filter_map(of_member).collect());
        let seconds = now_ms.abs_diff(std::mem::replace(&mut self.sampled_ms, now_ms)) as f64 / 1000.0;
        if before.is_empty() {
            return;
        }
        let [write, read] = [0, 1].map(|kind| {
            let mut total = Vec::new();
            // A node that is new or has restarted is counted from the next sample on.
            let growths = self.buckets.iter().filter_map(|(id, now)| growth(&before.get(id)?[kind], &now[kind]));
            for growth in growths {
                total.resize(total.len().max(growth.len()), 0);
                total.iter_mut().zip(growth).for_each(|(sum, count)| *sum += count);
            }
            let quantile = |share| Histogram::duration_quantile(&total, share);
            Load { rate: total.iter().sum::<u64>() as f64 / seconds, p50: quantile(0.5), p99: quantile(0.99) }
        });
        self.samples.push_back(Sample { time: now_ms / 1000, write, read });
    }
}

fn growth(before: &[u64], now: &[u64]) -> Option<Vec<u64>> {
    now.iter().zip(before).map(|(now, before)| now.checked_sub(*before)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use protocol::proto::client::{Member, StatusReply};
    use protocol::proto::operations::Report;

    fn record(history: &mut History, second: u64, writes: u64, disk_wait_ms: u64) {
        let all = [Observation {
            member: Some(Member { id: 1, name: "n1".into(), kind: "voter".into(), ..Member::default() }),
            status: Some(StatusReply {
                role: "leader".into(),
                leader: 1,
                term: 1,
                commit: 1,
                ..StatusReply::default()
            }),
            report: Some(Report { write_buckets: vec![0, writes], disk_wait_ms, ..Report::default() }),
            ..Observation::default()
        }];
        history.record(protocol::health::assess(&all, second), &all, second * 1000);
    }

    #[test]
    fn a_problem_keeps_its_start_and_its_events_stay_for_an_hour() {
        let mut history = History::default();
        record(&mut history, 100, 0, 0);
        record(&mut history, 110, 500, 6_000);
        record(&mut history, 120, 7, 16_000);
        let health = history.latest().unwrap().json(true);
        assert_eq!((&health["since"], &health["problems"][1]["since"]), (&json!(110), &json!(110)));
        record(&mut history, 130, 17, 0);
        let past = history.json(0);
        let rates: Vec<&Value> = past["samples"].as_array().unwrap().iter().map(|it| &it["write"]["rate"]).collect();
        assert_eq!(rates, [50.0, 0.0, 1.0], "the counters went back in the second sample");
        assert!((past["samples"][0]["write"]["p50"].as_f64().unwrap() - 37.5e-6).abs() < 1e-9);
        assert!(past["events"][4]["message"].as_str().unwrap().starts_with("resolved: node 1 n1: a write"), "{past}");
        record(&mut history, 3725, 17, 0);
        assert_eq!(history.json(0)["events"].as_array().unwrap().len(), 2);
    }
}
