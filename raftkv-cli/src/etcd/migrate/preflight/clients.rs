//! Checks that the programs that use etcd can connect to this cluster, by connecting as they do.

use super::{Node, Preflight};
use crate::etcd::connection::{describe, is_transient};
use crate::etcd::dial::Target;
use crate::etcd::migrate::Plan;
use crate::etcd::{Etcd, EtcdOptions};
use crate::failure::Failure;
use etcd_api::etcdserverpb::{StatusRequest, StatusResponse};
use tonic::{Code, Status};

impl Preflight {
    pub(super) async fn check_clients(&mut self, etcd: &Etcd, plan: &Plan, nodes: &[Node]) {
        let target = etcd.target();
        self.find_successors(nodes).await;
        for node in nodes {
            if let Some(reachable) = self.check_node(etcd, target, node, plan.options.etcd_cert.is_some()).await {
                self.check_urls(etcd, node, reachable).await;
            }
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
    }

    /// Returns how to connect to the node, if it admits the programs.
    async fn check_node(
        &mut self,
        etcd: &Etcd,
        of_etcd: &Target,
        node: &Node,
        has_certificate: bool,
    ) -> Option<Target> {
        let name = &node.member.name;
        let Some(port) = node.settings.api_port.and_then(|port| u16::try_from(port).ok()) else {
            self.warning(format!("{name} does not serve etcd's API; set node.listen_api"));
            return None;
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
                Ok(()) => {
                    self.ok(format!("{name} accepts clients {how}"));
                    return Some(target);
                }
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
        if !target.is_listening(etcd.timeout()).await {
            self.warning(format!(
                "this machine cannot reach {name} at {host}:{port}, so check yourself that it accepts clients {how}"
            ));
        } else if node.settings.port_after_migration.is_some() {
            // A node that takes over etcd's port would certainly lock out the programs.
            self.error(text);
        } else {
            self.warning(text);
        }
        None
    }
}

/// Checks that a server admits a client, which may still have to log in.
pub(super) async fn is_admitted(server: &Etcd) -> Result<(), Status> {
    match server.call::<_, StatusResponse>("Maintenance/Status", StatusRequest {}).await {
        Err(status) if is_transient(&status) || status.code() == Code::Unauthenticated => Err(status),
        Ok(_) | Err(_) => Ok(()),
    }
}

pub(super) async fn needs_certificate(etcd: &Etcd, options: &EtcdOptions) -> Result<bool, Failure> {
    let target = etcd.target();
    if !target.has_tls() || options.etcd_cert.is_none() {
        return Ok(false);
    }
    let anonymous = EtcdOptions { etcd_cert: None, etcd_key: None, ..options.clone() };
    let target = Target::parse(&target.url(), &anonymous)?;
    Ok(is_admitted(&etcd.at(target)).await.is_err())
}
