//! Checks that the programs that use etcd can connect to this cluster, by connecting as they do.

use super::{Node, Preflight, names_of};
use crate::etcd::connection::{describe, is_transient};
use crate::etcd::dial::Target;
use crate::etcd::migrate::Plan;
use crate::etcd::{Etcd, EtcdOptions};
use crate::failure::Failure;
use etcd_api::etcdserverpb::{StatusRequest, StatusResponse};
use tonic::{Code, Status};

impl Preflight {
    pub(super) async fn check_clients(
        &mut self,
        etcd: &Etcd,
        plan: &Plan,
        nodes: &[Node],
        is_guarded: bool,
    ) -> Result<(), Failure> {
        let target = etcd.targets().next().expect("a connection has an endpoint");
        for node in nodes {
            self.check_node(etcd, target, node, plan.options.etcd_cert.is_some()).await;
        }
        if target.has_tls() {
            self.warn_of_nodes(
                nodes,
                |it| !it.allows_tls12,
                "etcd accepts TLS 1.2; if a program needs it, set api.allow_tls12",
            );
        }
        let text = "programs need new endpoints, unless you set api.listen_after_migration to etcd's address";
        self.warn_of_nodes(nodes, |it| it.api_port.is_some() && it.port_after_migration.is_none(), text);
        if let Some(names) = names_of(nodes, |it| it.allows_anonymous || it.allows_plaintext)
            && !is_guarded
            && needs_certificate(etcd, target, &plan.options).await?
        {
            self.exposure(plan, &format!("etcd requires a client certificate, but clients without one have full access on {names}; remove the settings api.insecure_…"));
        }
        Ok(())
    }

    async fn check_node(&mut self, etcd: &Etcd, of_etcd: &Target, node: &Node, has_certificate: bool) {
        let name = &node.member.name;
        let Some(port) = node.settings.api_port.and_then(|port| u16::try_from(port).ok()) else {
            return self.warning(format!("{name} does not serve etcd's API; set node.listen_api"));
        };
        let mut target = of_etcd.clone();
        let host = node.member.client_address.rsplit_once(':').map_or("", |(host, _)| host);
        (target.host, target.port) = (host.trim_matches(['[', ']']).to_owned(), port);
        let how = match (target.has_tls(), has_certificate) {
            (true, true) => "with etcd's CA and client certificate",
            (true, false) => "with etcd's CA and without a client certificate",
            (false, _) => "without TLS",
        };
        // Programs may know the node under its own name, or under a name of etcd.
        let mut refusal = Status::ok("");
        for server_name in etcd.targets().map(|it| it.name.clone()).chain([target.host.clone()]) {
            target.name = server_name;
            match is_admitted(&etcd.at(target.clone())).await {
                Ok(()) => return self.ok(format!("{name} accepts clients {how}")),
                Err(status) => refusal = status,
            }
        }
        let advice = match (target.has_tls(), has_certificate) {
            (true, true) => {
                "set tls.api_cert, tls.api_key and tls.api_client_ca to etcd's files, set api.allow_x509_v1 if the \
                 client certificate is of X.509 version 1, and see the node's log"
            }
            (true, false) => "set tls.api_cert and tls.api_key to etcd's files, and set api.insecure_allow_anonymous",
            (false, _) => "set api.insecure_allow_plaintext, or node.api_plaintext for loopback",
        };
        let text = format!("{name} does not accept clients {how} ({}); {advice}", describe(&refusal));
        let is_reachable =
            tokio::time::timeout(etcd.timeout(), tokio::net::TcpStream::connect((target.host.as_str(), port))).await;
        if !is_reachable.is_ok_and(|connected| connected.is_ok()) {
            self.warning(format!(
                "this machine cannot reach {name} at {host}:{port}, so check yourself that it accepts clients {how}"
            ));
        } else if node.settings.port_after_migration.is_some() {
            // A node that takes over etcd's port would certainly lock out the programs.
            self.error(text);
        } else {
            self.warning(text);
        }
    }
}

/// Checks that a server admits a client, which may still have to log in.
async fn is_admitted(server: &Etcd) -> Result<(), Status> {
    match server.call::<_, StatusResponse>("Maintenance/Status", StatusRequest {}).await {
        Err(status) if is_transient(&status) || status.code() == Code::Unauthenticated => Err(status),
        Ok(_) | Err(_) => Ok(()),
    }
}

async fn needs_certificate(etcd: &Etcd, target: &Target, options: &EtcdOptions) -> Result<bool, Failure> {
    if !target.has_tls() || options.etcd_cert.is_none() {
        return Ok(false);
    }
    let anonymous = EtcdOptions { etcd_cert: None, etcd_key: None, ..options.clone() };
    let target = Target::parse(&format!("https://{}", target.authority()), &anonymous)?;
    Ok(is_admitted(&etcd.at(target)).await.is_err())
}
