//! `raftkv kubernetes scale`: makes the members match the pods that an upgrade will leave.
//! It also makes the other checks and changes that must precede the upgrade.
//!
//! It runs before the StatefulSet changes, so a failure leaves the pods as they are.

use super::api_server::ApiServer;
use super::prepare::record;
use super::service::{Ports, set_ports};
use super::volumes::check_unchanged;
use super::{REPLICAS, StatefulSet, read_count};
use crate::commands::{Failure, runtime, tell};
use anyhow::anyhow;
use client::{Client, CredentialPaths, Credentials, MemberEdit, NewMember};
use protocol::proto::control::RecordChange;
use raftkv::StartError;
use raftkv::config::MemberConfig;
use replica::errors::exit::UNSAFE;
use replica::maintenance::promotion::promotion_record;
use std::path::PathBuf;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(clap::Args)]
#[command(after_help = "Example:
  raftkv kubernetes scale --name kv --domain kv-peers.default.svc.cluster.local --replicas 5 --client /client --sizes /sizes")]
pub(crate) struct Arguments {
    #[command(flatten)]
    set: StatefulSet,
    /// The new number of pods
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(REPLICAS))]
    replicas: u8,
    /// The Secret with the certificate of the user admin: tls.crt, tls.key and ca.crt
    #[arg(long, value_name = "DIR")]
    client: PathBuf,
    /// The directory with the file `replicas`, which has the current number of pods
    #[arg(long, value_name = "DIR")]
    sizes: PathBuf,
    /// The size of the volumes after the upgrade, which must equal the size in the StatefulSet
    #[arg(long, value_name = "QUANTITY", env = "RAFTKV_CHART_VOLUME_SIZE")]
    volume_size: Option<String>,
    /// Their storage class, which must not change either
    #[arg(long, value_name = "NAME", env = "RAFTKV_CHART_STORAGE_CLASS", requires = "volume_size")]
    storage_class: Option<String>,
    /// The new ports of the Service NAME
    #[arg(long, value_name = "JSON", env = "RAFTKV_CHART_SERVICE_PORTS")]
    service_ports: Option<Ports>,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    runtime()?.block_on(async {
        let pods = check_stateful_set(arguments).await?;
        // The ConfigMap takes precedence, because `kubectl scale` changes the StatefulSet but not the members.
        let recorded = arguments.sizes.join("replicas");
        let current = recorded.try_exists()?.then(|| read_count(&recorded)).transpose()?.or(pods);
        match current {
            // Argo CD also runs this step in the first sync, and Helm after a failed installation.
            None => tell("the release has no pods yet, so there are no members to change"),
            Some(current) => match change_members(arguments, current).await {
                // The upgrade may be the one that repairs the cluster.
                Err(failure) if current == arguments.replicas => {
                    tell(&format!("warning: the members were not checked: {:#}", failure.error));
                }
                outcome => outcome?,
            },
        }
        if let Some(ports) = &arguments.service_ports {
            set_ports(&ApiServer::of_this_pod()?, &arguments.set.name, ports).await?;
        }
        Ok(())
    })
}

/// Refuses the changes that Kubernetes would refuse only after the members have changed. Returns the
/// number of pods, unless there is no StatefulSet or the Job is that of an older chart, which cannot read it.
async fn check_stateful_set(
    Arguments { set, volume_size, storage_class, .. }: &Arguments,
) -> anyhow::Result<Option<u8>> {
    let Some(size) = volume_size else { return Ok(None) };
    let Some(object) = ApiServer::of_this_pod()?.get("statefulsets", &set.name).await? else { return Ok(None) };
    check_unchanged(&object, size, storage_class.as_deref().unwrap_or_default())?;
    let pods = object["spec"]["replicas"].as_i64().unwrap_or_default();
    Ok(Some(pods.clamp(*REPLICAS.start(), *REPLICAS.end()).try_into()?))
}

async fn change_members(
    Arguments { set, replicas, client: secret, .. }: &Arguments,
    current: u8,
) -> Result<(), Failure> {
    let [authority, certificate, key] = ["ca.crt", "tls.crt", "tls.key"].map(|name| secret.join(name));
    let credentials = Credentials::load(&CredentialPaths { authority, certificate, key }).map_err(StartError::from)?;
    let user =
        if let pki::Subject::Client(name) = &credentials.identity().subject { name.clone() } else { String::new() };
    let endpoints = (0..current).map(|ordinal| set.founder(ordinal).client);
    let client = Client::builder().endpoints(endpoints).credentials(credentials).timeout(TIMEOUT).build()?;
    // After a linearizable read of any key, the node that serves this client has applied all earlier changes.
    if let Err(error) = client.get("members").await {
        let advice = if error.is_permission() {
            "check the client's Secret, and that its user has the role root"
        } else {
            "a majority of the members must work; bring their pods back, if necessary with kubectl scale, and upgrade again"
        };
        return Err(anyhow!("nothing was changed: {error}; {advice}").into());
    }
    let status = client.status().await?;

    let surplus = status.members.iter().filter(|member| set.ordinal_of(&member.name).is_some_and(|it| it >= *replicas));
    let (removals, names): (Vec<_>, Vec<_>) = surplus.map(|it| (MemberEdit::Remove(it.id), it.name.as_str())).unzip();
    if !removals.is_empty() || status.members.len() < usize::from(*replicas) {
        // From now on, an empty pod must not assume that it is an initial member.
        record(&ApiServer::of_this_pod()?, &set.name, "scaled", "true").await?;
    }
    if !removals.is_empty() {
        match client.change_members(removals, false).await {
            Err(client::Error::Unsafe { cause, .. }) => {
                let advice = "nothing was changed; repair the pods that remain, and upgrade again";
                return Err(Failure::new(UNSAFE, anyhow!("{} cannot be removed: {cause}; {advice}", names.join(", "))));
            }
            removed => drop(removed?),
        }
        tell(&format!("removed {}", names.join(", ")));
    }
    for MemberConfig { name, client: client_address, peer: peer_address, .. } in
        (0..*replicas).map(|it| set.founder(it))
    {
        let learners = match status.members.iter().find(|member| member.name == name) {
            Some(member) if member.kind == "learner" && !member.under_repair => vec![member.id],
            Some(_) => continue,
            None => {
                let new = NewMember { name: name.clone(), peer_address, client_address };
                client.change_members(vec![MemberEdit::Add(new)], false).await?.added
            }
        };
        for id in learners {
            client
                .change_record(RecordChange::write(promotion_record(&status.cluster, id), user.clone(), None))
                .await?;
            tell(&format!("{name} is member {id}, and becomes a voter when it has caught up"));
        }
    }
    Ok(())
}
