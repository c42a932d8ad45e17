//! `raftkv kubernetes prepare`: creates the objects that must outlive a release, because its volumes do.
//!
//! The contents of an existing object are never changed, so the step can be repeated.

use super::REPLICAS;
use super::api_server::ApiServer;
use super::pruning::{metadata, protect};
use super::volumes::{CLAIMS, Volume};
use crate::commands::{Failure, runtime, tell};
use anyhow::Context;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pki::{Authority, Holder, IssuedCertificate, LEAF_VALIDITY, Validity};
use raftkv::provision::random_cluster_id;
use serde_json::{Value, json};

#[derive(clap::Args)]
#[command(after_help = "Example:\n  raftkv kubernetes prepare --name kv --replicas 3 --certificates")]
pub(crate) struct Arguments {
    /// The name of the StatefulSet
    #[arg(long)]
    name: String,
    /// The number of pods with which the cluster is founded
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(REPLICAS))]
    replicas: u8,
    /// Also create the Secrets NAME-ca, NAME-issuer and NAME-client
    #[arg(long)]
    certificates: bool,
    /// A cluster exists, so create a missing Secret only with the existing CA
    #[arg(long)]
    installed: bool,
    /// Find out from the volumes whether a cluster exists, and protect its objects from pruning
    #[arg(long, env = "RAFTKV_CHART_VOLUMES")]
    volumes: bool,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let Arguments { name, replicas, certificates, installed, volumes } = arguments;
    let server = ApiServer::of_this_pod()?;
    runtime()?.block_on(async {
        // The Job of an older chart is not allowed to read the volumes.
        let has_data = *volumes && inspect(&server, arguments).await?;
        if *certificates {
            create_secrets(&server, name, *installed || has_data).await?;
        }
        // This comes last, because no pod starts without this ConfigMap.
        let mut data = json!({ "founders": replicas.to_string() });
        if !has_data {
            data[super::COMPACT_EARLY] = "true".into();
        }
        report(name, "founders", create_record(&server, name, "founders", data).await?);
        Ok(())
    })
}

/// Protects the objects that exist, and returns whether a volume may contain the data of a cluster.
async fn inspect(server: &ApiServer, Arguments { name, certificates, .. }: &Arguments) -> anyhow::Result<bool> {
    let volumes = Volume::all(server, name).await?;
    // This is read after the pods, because another run may create it and thereby let them start.
    let has_founders = server.get("configmaps", &format!("{name}-founders")).await?.is_some();
    let has_data = volumes.iter().any(|volume| volume.may_have_data(name, has_founders));

    let secrets = ["ca", "issuer", "client"].into_iter().filter(|_| *certificates).map(|suffix| ("secrets", suffix));
    for (resource, suffix) in secrets.chain([("configmaps", "founders"), ("configmaps", "scaled")]) {
        protect(server, name, resource, &format!("{name}-{suffix}")).await?;
    }
    for volume in &volumes {
        protect(server, name, CLAIMS, &volume.name).await?;
    }
    // The record that the members have changed may have been deleted too.
    if has_data && !has_founders && record(server, name, "scaled", "true").await? {
        tell(&format!(
            "warning: the release has volumes, but {name}-founders is missing, so empty pods will not create a new \
             cluster; if the volumes have no data, see \"Remove a cluster\" in docs/operations/containers.md"
        ));
    }
    Ok(has_data)
}

/// Creates the ConfigMap `NAME-KEY` with one key. Returns `false` if it exists.
pub(super) async fn record(server: &ApiServer, name: &str, key: &str, value: &str) -> anyhow::Result<bool> {
    create_record(server, name, key, json!({ key: value })).await
}

async fn create_record(server: &ApiServer, name: &str, suffix: &str, data: serde_json::Value) -> anyhow::Result<bool> {
    server.create("configmaps", &json!({ "metadata": metadata(name, suffix), "immutable": true, "data": data })).await
}

async fn create_secrets(server: &ApiServer, name: &str, is_installed: bool) -> anyhow::Result<()> {
    let get = async |suffix: &str| server.get("secrets", &format!("{name}-{suffix}")).await;
    match (get("client").await?, get("issuer").await?) {
        (Some(_), Some(_)) => {
            tell(&format!("{name}-client and {name}-issuer exist already, and are kept"));
            return Ok(());
        }
        (None, None) if !is_installed => {
            let new = Authority::create(&random_cluster_id(), pki::Algorithm::default())?;
            let own = IssuedCertificate { certificate_pem: new.certificate_pem().to_owned(), key_pem: new.key_pem() };
            report(name, "ca", server.create("secrets", &secret(name, "ca", &new, own)).await?);
        }
        // The operator may have moved the CA out of Kubernetes, and a new one would not match the volumes.
        _ => {}
    }
    // An earlier run may have stored another CA.
    let stored = get("ca").await?.with_context(|| {
        format!(
            "the Secret {name}-client or {name}-issuer is missing, and cannot be created without {name}-ca; no Secret \
             was changed; put {name}-ca back, or set certificates.source=existing; to discard the data instead, see \
             \"Remove a cluster\" in docs/operations/containers.md"
        )
    })?;
    let text = |key: &str| String::from_utf8(STANDARD.decode(stored["data"][key].as_str()?).ok()?).ok();
    let authority = Authority::load(&text("tls.crt").unwrap_or_default(), &text("tls.key").unwrap_or_default());
    let authority = authority.with_context(|| format!("cannot use the Secret {name}-ca"))?;
    for (suffix, holder) in [("client", Holder::Client("admin".to_owned())), ("issuer", Holder::Issuer)] {
        let issued = authority.issue(&holder, Validity::lasting(LEAF_VALIDITY))?;
        report(name, suffix, server.create("secrets", &secret(name, suffix, &authority, issued)).await?);
    }
    Ok(())
}

/// Uses the keys that cert-manager uses, so that the chart can mount either kind of Secret.
fn secret(name: &str, suffix: &str, authority: &Authority, issued: IssuedCertificate) -> Value {
    let data =
        json!({ "ca.crt": authority.certificate_pem(), "tls.crt": issued.certificate_pem, "tls.key": issued.key_pem });
    json!({ "metadata": metadata(name, suffix), "type": "kubernetes.io/tls", "stringData": data })
}

fn report(name: &str, suffix: &str, is_new: bool) {
    tell(&format!("{name}-{suffix} {}", if is_new { "is created" } else { "exists already, and is kept" }));
}
