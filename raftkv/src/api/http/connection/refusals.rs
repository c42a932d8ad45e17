//! Logs why the HTTPS port has refused a client.
//!
//! Most gRPC clients only report that the server is unavailable, so the node's log is often the only
//! place in which an operator can find the reason.

use rustls::{CertificateError, Error, PeerIncompatible};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use transport::LogLimit;

/// Logs refusals at a limited rate, because anybody who can reach the port can cause them.
#[derive(Default)]
pub(crate) struct RefusalLog(LogLimit);

impl RefusalLog {
    pub(super) fn log_handshake(&self, client: SocketAddr, error: &io::Error) {
        // Load balancers open and close connections to check that the port is open.
        if matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe) {
            tracing::debug!(%client, %error, "a client closed its connection to the HTTPS port during the handshake");
        } else if let Some(suppressed) = self.0.admit() {
            tracing::warn!(%client, reason = reason(error), suppressed, "a handshake on the HTTPS port failed");
        }
    }

    pub(crate) fn log_missing_certificate(&self, client: SocketAddr) {
        if let Some(suppressed) = self.0.admit() {
            tracing::warn!(
                %client,
                suppressed,
                "an etcd client was refused because it has no client certificate for this cluster; give it a \
                 certificate, or set api.insecure_allow_anonymous"
            );
        }
    }
}

/// Describes the failure, with the next step if a setting would admit the client.
fn reason(error: &io::Error) -> String {
    match error.get_ref().and_then(|cause| cause.downcast_ref::<Error>()) {
        Some(Error::PeerIncompatible(
            PeerIncompatible::SupportedVersionsExtensionRequired | PeerIncompatible::Tls12NotOfferedOrEnabled,
        )) => "the client does not support TLS 1.3; upgrade the client, or set api.allow_tls12".to_owned(),
        Some(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            "the client's certificate is from an unknown CA; to trust that CA, add it to tls.api_client_ca".to_owned()
        }
        Some(Error::InvalidCertificate(CertificateError::Other(cause))) => cause.to_string(),
        Some(Error::AlertReceived(alert)) => {
            format!("the client sent the alert {alert:?}; check that it trusts the certificate in tls.api_cert")
        }
        Some(_) | None => error.to_string(),
    }
}
