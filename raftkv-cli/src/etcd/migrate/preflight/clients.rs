//! Checks that the programs that use etcd can connect to this cluster, by connecting as they do.

use super::configuration::Configuration;
use super::{Node, Preflight};
use crate::etcd::connection::{describe, is_transient};
use crate::etcd::dial::Target;
use crate::etcd::migrate::Plan;
use crate::etcd::migrate::source::is_local;
use crate::etcd::{Etcd, EtcdOptions};
use crate::failure::Failure;
use etcd_api::etcdserverpb::{StatusRequest, StatusResponse};
use tonic::{Code, Status};

const GIVE_SECURE_ENDPOINT: &str = "give --from-etcd an https:// endpoint, with the certificates of a program";

impl Preflight {
    /// Finds out whether etcd uses TLS and requires certificates, even if this command has reached it without TLS.
    pub(super) async fn probe_tls(
        &mut self,
        etcd: &Etcd,
        plan: &Plan,
        known: &mut Configuration,
    ) -> Result<(), Failure> {
        let advertised = self.source.members.iter().flat_map(|member| &member.client_urls).map(String::as_str);
        // A member may advertise the URL of a proxy, so its own listeners decide if they are known.
        let has_url =
            known.listen_urls().unwrap_or_else(|| advertised.collect()).iter().any(|url| url.starts_with("https://"));
        let secure = etcd.targets().find(|it| it.has_tls());
        self.has_tls = secure.is_some() || has_url;
        self.needs_certificate = match secure {
            Some(target) if plan.options.etcd_cert.is_some() || !etcd.target().has_tls() => {
                let anonymous = EtcdOptions { etcd_cert: None, etcd_key: None, ..plan.options.clone() };
                is_admitted(&etcd.at(Target::parse(&target.url(), &anonymous)?)).await.is_err()
            }
            Some(_) => false,
            // Unknown settings must not count as open.
            None => has_url && (known.requires_certificates() || !known.explains_tls()),
        };
        known.compare_with(self.has_tls, self.needs_certificate, !is_local(&etcd.target().host));
        Ok(())
    }

    pub(super) async fn check_clients(&mut self, etcd: &Etcd, plan: &Plan, nodes: &[Node]) {
        let secure = etcd.targets().find(|it| it.has_tls());
        self.find_successors(nodes).await;
        for node in nodes {
            // A listener that is not bound yet cannot be tried. `listeners.rs` compares it with those of etcd.
            let is_untried = !etcd.target().has_tls() && has_own_plaintext_listener(node);
            let target = match (is_untried, secure) {
                (false, _) => etcd.target(),
                (true, Some(secure)) => secure,
                (true, None) if self.has_tls => {
                    self.lock_out(plan, &format!("etcd also serves clients with TLS, and it is unknown whether {} accepts them; {GIVE_SECURE_ENDPOINT}", node.member.name));
                    continue;
                }
                (true, None) => {
                    self.check_urls(etcd, node, etcd.target().clone()).await;
                    continue;
                }
            };
            if let Some(reachable) = self.check_node(etcd, target, node, plan.options.etcd_cert.is_some()).await {
                self.check_urls(etcd, node, reachable).await;
            }
        }
        if self.has_tls && !etcd.target().has_tls() && !nodes.iter().any(has_own_plaintext_listener) {
            self.warning(format!("etcd also serves clients with TLS, which were not checked; {GIVE_SECURE_ENDPOINT}"));
        }
        if self.has_tls {
            self.warn_of_nodes(
                nodes,
                |it| !it.allows_tls12,
                "etcd accepts TLS 1.2; if a program needs it, set api.allow_tls12",
            );
        }
        let text = "programs need new endpoints, unless you set api.listeners_after_migration to etcd's client URLs";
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
            // A setting for the whole node would also open the addresses at which etcd requires TLS.
            (false, _) if self.has_tls => {
                "list each of etcd's client URLs with its scheme in api.listeners_after_migration"
            }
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

/// Whether a node serves clients without TLS only on listeners other than `node.listen_api`.
fn has_own_plaintext_listener(node: &Node) -> bool {
    node.settings.listeners.iter().position(|listener| listener.allows_plaintext).is_some_and(|position| position > 0)
}
