//! Explains TLS alerts. An alert code does not help a user who has mixed up two ports or two
//! certificates.
//!
//! A failed handshake carries an alert (RFC 8446 §6.2) inside a QUIC error code (RFC 9001 §4.8).
//! The side that ends the handshake sends the alert. So each alert has two explanations. If we
//! ended the handshake, the explanation describes the other side's fault. If the other side ended
//! it, the explanation describes our fault. The listener and the dialler share these explanations.
//! The dialler adds advice, because a user may be waiting for the connection.

use quinn::{ConnectionError, TransportErrorCode};

/// Returns the alert inside a QUIC error code: codes 0x100 to 0x1ff are `CRYPTO_ERROR` plus the
/// alert.
pub(crate) fn alert_of(code: TransportErrorCode) -> Option<u8> {
    let code = u64::from(code);
    (0x100..0x200).contains(&code).then(|| u8::try_from(code - 0x100).expect("the range above is one byte wide"))
}

const HANDSHAKE_FAILURE: u8 = 40;
const BAD_CERTIFICATE: u8 = 42;
const UNSUPPORTED_CERTIFICATE: u8 = 43;
const CERTIFICATE_REVOKED: u8 = 44;
pub(crate) const CERTIFICATE_EXPIRED: u8 = 45;
const CERTIFICATE_UNKNOWN: u8 = 46;
const UNKNOWN_CA: u8 = 48;
const ACCESS_DENIED: u8 = 49;
const DECODE_ERROR: u8 = 50;
const DECRYPT_ERROR: u8 = 51;
const PROTOCOL_VERSION: u8 = 70;
const INSUFFICIENT_SECURITY: u8 = 71;
const CERTIFICATE_REQUIRED: u8 = 116;
const NO_APPLICATION_PROTOCOL: u8 = 120;

/// The explanation of a protocol mismatch, which is the same on both sides.
const OTHER_PROTOCOL: &str =
    "it speaks another protocol (ALPN): clients belong on the client port, nodes on the peer port";
/// An alert does not say which CA has issued the certificate.
const RENEW: &str = "; if the clock is correct, renew the certificate at its CA, which for raftkv's own CA is: raftkv-cli cert renew --ca DIR";
const NO_COMMON_PARAMETERS: &str = "it has no TLS version, cipher or key exchange in common with us";

/// Describes the other side's fault, for a handshake that we aborted.
pub(crate) fn describe_peer_fault(alert: u8) -> &'static str {
    match alert {
        NO_APPLICATION_PROTOCOL => OTHER_PROTOCOL,
        // A certificate that merely names our CA as its issuer fails the signature check.
        UNKNOWN_CA | DECRYPT_ERROR => "its certificate is not from this cluster's authority",
        CERTIFICATE_REQUIRED => "it presented no certificate",
        CERTIFICATE_EXPIRED => "its certificate has expired, or is not valid yet by this machine's clock",
        CERTIFICATE_REVOKED => "its certificate has been revoked",
        BAD_CERTIFICATE | UNSUPPORTED_CERTIFICATE | CERTIFICATE_UNKNOWN | DECODE_ERROR => {
            "its certificate is malformed or of an unsupported kind"
        }
        HANDSHAKE_FAILURE | PROTOCOL_VERSION | INSUFFICIENT_SECURITY => NO_COMMON_PARAMETERS,
        _ => "it violated the TLS protocol",
    }
}

/// Describes our fault, for a handshake that the other side aborted.
pub(crate) fn describe_local_fault(alert: u8) -> &'static str {
    match alert {
        NO_APPLICATION_PROTOCOL => OTHER_PROTOCOL,
        UNKNOWN_CA | DECRYPT_ERROR => "it does not accept our certificate: not from its cluster's authority",
        CERTIFICATE_REQUIRED => "it requires a certificate, but we presented none",
        CERTIFICATE_EXPIRED => "it does not accept our certificate: expired, or not valid yet by its clock",
        CERTIFICATE_REVOKED => "it does not accept our certificate: revoked",
        BAD_CERTIFICATE | UNSUPPORTED_CERTIFICATE | CERTIFICATE_UNKNOWN | DECODE_ERROR | ACCESS_DENIED => {
            "it does not accept our certificate"
        }
        HANDSHAKE_FAILURE | PROTOCOL_VERSION | INSUFFICIENT_SECURITY => NO_COMMON_PARAMETERS,
        _ => "it ended the handshake",
    }
}

/// Explains why we refused the node that we dialled, with advice.
pub(crate) fn explain_rejected_peer(alert: u8, detail: &str) -> String {
    let advice = match alert {
        UNKNOWN_CA | DECRYPT_ERROR => "; check the address and the CA file",
        CERTIFICATE_EXPIRED => RENEW,
        _ => "",
    };
    format!("{}{advice} (alert {alert}: {detail})", describe_peer_fault(alert))
}

/// Explains why the node that we dialled refused us, with advice.
pub(crate) fn explain_rejected_us(alert: u8, detail: &str) -> String {
    let advice = match alert {
        UNKNOWN_CA | DECRYPT_ERROR => "; use a certificate that was issued for its cluster",
        CERTIFICATE_EXPIRED => RENEW,
        CERTIFICATE_REQUIRED => "; provide a certificate and its key",
        BAD_CERTIFICATE | UNSUPPORTED_CERTIFICATE | CERTIFICATE_REVOKED | CERTIFICATE_UNKNOWN | ACCESS_DENIED => {
            "; issue a new certificate with its cluster's authority"
        }
        _ => "",
    };
    format!("{}{advice} (alert {alert}: {detail})", describe_local_fault(alert))
}

/// Explains a failed handshake, for the log of the listening side.
pub(crate) fn explain_handshake(error: &ConnectionError) -> String {
    if let ConnectionError::TransportError(error) = error
        && let Some(alert) = alert_of(error.code)
    {
        return format!("handshake failed: {} (alert {alert}: {})", describe_peer_fault(alert), error.reason);
    }
    if let ConnectionError::ConnectionClosed(close) = error
        && let Some(alert) = alert_of(close.error_code)
    {
        let detail = String::from_utf8_lossy(&close.reason);
        return format!("handshake failed: {} (alert {alert}: {detail})", describe_local_fault(alert));
    }
    format!("handshake failed: {error}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alerts_are_distinguished_from_other_errors() {
        assert_eq!(alert_of(TransportErrorCode::crypto(48)), Some(48));
        assert_eq!(alert_of(TransportErrorCode::crypto(255)), Some(255));
        for other in [TransportErrorCode::NO_ERROR, TransportErrorCode::PROTOCOL_VIOLATION] {
            assert_eq!(alert_of(other), None, "{other}");
        }
    }

    #[test]
    fn both_sides_name_the_same_cause() {
        for (alert, word) in [
            (UNKNOWN_CA, "authority"),
            (DECRYPT_ERROR, "authority"),
            (CERTIFICATE_REQUIRED, "presented no"),
            (CERTIFICATE_EXPIRED, "expired"),
            (CERTIFICATE_REVOKED, "revoked"),
            (BAD_CERTIFICATE, "certificate"),
            (CERTIFICATE_UNKNOWN, "certificate"),
            (NO_APPLICATION_PROTOCOL, "clients belong on the client port"),
            (PROTOCOL_VERSION, "TLS version"),
        ] {
            for said in [describe_peer_fault(alert), describe_local_fault(alert)] {
                let said = said.replace("we presented none", "we presented no certificate");
                assert!(said.contains(word), "alert {alert}: {said} lacks {word}");
            }
        }
    }

    #[test]
    fn other_errors_are_reported_unchanged() {
        assert_eq!(explain_handshake(&ConnectionError::TimedOut), "handshake failed: timed out");
    }
}
