//! The scenarios that measure raftkv on imperfect or shared links.

use super::Stage;
use crate::raftkv::Raftkv;
use crate::raftkv_http::HttpConnection;
use crate::say;
use crate::scenarios::milliseconds;
use crate::scorecard::Goal::{AtLeast, AtMost};
use crate::scorecard::Score;
use crate::site::Site;
use crate::target::{Dial, Target};
use harness::testbed::Injection;
use serde_json::json;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

impl Stage<'_> {
    pub(super) async fn paced_puts(&self) -> anyhow::Result<Vec<Score>> {
        let measure = async |nodes: &mut Raftkv| {
            let mut scores = Vec::new();
            for (node, name) in
                [(nodes.members.leader().await?, "the leader"), (nodes.members.follower().await?, "a follower")]
            {
                let [p50, p99] = paced_puts(nodes, node, 500, self.arguments.seconds).await?;
                let name = format!("p99 of paced puts at {name}, ms");
                scores.push(Score::new(&name, AtMost(2.0), p99, p50).against("the median"));
            }
            Ok(scores)
        };
        self.raftkv(3, measure).await
    }

    pub(super) async fn reordering(&self) -> anyhow::Result<Score> {
        let put = async || self.raftkv(3, async |it| self.median_put_ms(it, 1_000_000).await).await;
        let in_order = put().await?;
        let mut fault = Injection::start("--scenarios reordering", &json!({"link": {"reorder": 0.05}}))?;
        let reordered = put().await?;
        fault.end()?;
        Ok(Score::new("put of 1 MB with reordering, ms", AtMost(2.0), reordered, in_order).against("no reordering"))
    }

    pub(super) async fn narrow(&self) -> anyhow::Result<Score> {
        let put = async |transport| {
            let site = Site { environment: &[("RAFTKV_NETWORK_PEER_TRANSPORT", transport)], ..self.site };
            let measure = async |nodes: &mut Raftkv| {
                let link = json!({"link": {"protocol": "udp", "bits_per_second": 1_000_000}});
                let mut fault = Injection::start("--scenarios narrow", &link)?;
                let time_ms = self.median_put_ms(nodes, 100_000).await?;
                say(&nodes.shell("raftkv-cli health 2>&1 || true").await?);
                if transport == "udp" { fault.end() } else { fault.end_unchecked() }.map(|()| time_ms)
            };
            Stage { site, ..*self }.raftkv(3, measure).await
        };
        let name = "put of 100 kB with UDP at 1 Mbit/s, ms";
        Ok(Score::new(name, AtMost(1.0), put("udp").await?, put("tcp").await?).against("peers on TCP"))
    }

    pub(super) async fn sharing(&self) -> anyhow::Result<Vec<Score>> {
        const SMALL: &str = "--clients 256 --value 16000 --prefix a/";
        let seconds = self.arguments.seconds;
        let rate = async |nodes: &Raftkv, writers: &str| {
            let options = format!("{writers} --keys 10 --warmup 1s --seconds {seconds}");
            anyhow::Ok(nodes.bench(&options, "operations").await? / seconds as f64)
        };
        let mut scores = Vec::new();
        for (size, writers) in [("16 kB", SMALL), ("8 MB", "--clients 3 --value 8000000 --prefix b/")] {
            let alone = self.raftkv(3, async |it| rate(it, writers).await).await?;
            let both = async |nodes: &mut Raftkv| {
                let leader = nodes.members.leader().await?;
                tokio::try_join!(rate(nodes, writers), paced_puts(nodes, leader, 50, seconds + 1))
            };
            let (shared, [p50, p99]) = self.raftkv(3, both).await?;
            let name = format!("puts/s of {size} beside a light client");
            scores.push(Score::new(&name, AtLeast(0.9), shared, alone).against("no other client"));
            let name = format!("p99 of the light client beside puts of {size}, ms");
            scores.push(Score::new(&name, AtMost(2.0), p99, p50).against("the median"));
        }
        let large = "--clients 16 --value 1000000 --prefix b/";
        let (small, large) = self.raftkv(3, async |it| tokio::try_join!(rate(it, SMALL), rate(it, large))).await?;
        let name = "MB/s of puts of 16 kB beside puts of 1 MB";
        scores.push(Score::new(name, AtLeast(0.5), small * 0.016, small * 0.016 + large).against("both writers"));
        Ok(scores)
    }

    async fn median_put_ms(&self, nodes: &Raftkv, value_bytes: usize) -> anyhow::Result<f64> {
        let options = format!("--clients 1 --value {value_bytes} --seconds {}", self.arguments.seconds);
        Ok(nodes.bench(&options, "p50_us").await? / 1e3)
    }
}

/// Sends HTTP puts of 2 kB on a schedule. Returns the median and the p99 of the milliseconds from
/// the scheduled start of a put to its response.
async fn paced_puts(nodes: &Raftkv, node: usize, per_second: u64, seconds: u64) -> anyhow::Result<[f64; 2]> {
    let connection = HttpConnection::dial(&nodes.members, nodes.members.addresses[node]).await?;
    let began = Instant::now();
    let mut puts = JoinSet::new();
    for number in 0..per_second * seconds {
        let due = began + Duration::from_micros(1_000_000 * number / per_second);
        let connection = connection.clone();
        let value: Vec<u8> = rand::random_iter().take(2000).collect();
        sleep_until(due).await;
        puts.spawn(async move {
            connection.put(number.to_string().into(), value.into()).await.map(|()| milliseconds(due.elapsed()))
        });
    }
    let mut times = puts.join_all().await.into_iter().collect::<anyhow::Result<Vec<f64>>>()?;
    times.sort_by(f64::total_cmp);
    Ok([50, 99].map(|percent| times[times.len() * percent / 100]))
}
