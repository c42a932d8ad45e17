//! The cryptography provider and the handling of PEM text. This crate and the TLS code both use
//! them.

use rustls::crypto::CryptoProvider;

/// Strips the byte order mark that some editors put before the first line.
#[must_use]
pub fn without_bom(pem: &[u8]) -> &[u8] {
    pem.strip_prefix(b"\xef\xbb\xbf").unwrap_or(pem)
}

/// Returns aws-lc-rs with its hybrid key exchange first, regardless of which features other crates
/// enable in rustls.
#[must_use]
pub fn provider() -> CryptoProvider {
    let mut provider = rustls::crypto::aws_lc_rs::default_provider();
    provider.kx_groups.sort_by_key(|group| group.name() != rustls::NamedGroup::X25519MLKEM768);
    assert_eq!(
        provider.kx_groups.first().map(|group| group.name()),
        Some(rustls::NamedGroup::X25519MLKEM768),
        "the provider has no X25519MLKEM768"
    );
    provider
}
