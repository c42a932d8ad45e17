//! Reads certificate revocation lists (RFC 5280 §5), and looks up certificates in them
//! (`docs/decisions/0024-revocation.md`).
//!
//! The file is trusted like the file of the CAs. As in etcd, neither the signature nor the dates of a
//! list are verified, so a list that has expired still applies. Every entry revokes its certificate,
//! whatever reason or date the entry gives.

use crate::small_file::FILE_BYTES_MAX;
use sha2::{Digest, Sha256};
use std::collections::HashSet;
use x509_parser::oid_registry::OID_X509_EXT_ISSUER;
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Certificate, X509Name};

const PEM_LABEL: &str = "X509 CRL";
/// The longest serial number that RFC 5280 §4.1.2.2 allows. Messages show no more than this.
const SERIAL_BYTES_MAX: usize = 20;
/// The attributes under the OID 2.5.4 that Go keeps when it encodes a name again: common name, serial
/// number, country, locality, province, street, organization, organizational unit and postal code.
const COMPARED_ATTRIBUTES: [u8; 9] = [3, 5, 6, 7, 8, 9, 10, 11, 17];

/// Stands for the issuer in a key that consists of a serial number alone.
const ANY_ISSUER: Sha256Digest = [0; 32];

/// A SHA-256 hash.
pub type Sha256Digest = [u8; 32];

/// Why a file cannot be used as revocation lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RevocationListError {
    /// The file is empty or holds something else.
    #[error("it holds neither one complete revocation list in DER nor a PEM block \"BEGIN {PEM_LABEL}\"")]
    NoList,
    /// A PEM block is incomplete, or its contents are not a list.
    #[error("a revocation list in it is truncated or damaged")]
    Damaged,
    /// Something beside the PEM blocks may be a list in another encoding.
    #[error(
        "it mixes PEM with other data, such as a list in DER; convert each list with `openssl crl` before joining them"
    )]
    Mixed,
    /// A new member could not read the lists that it inherits.
    #[error("its lists would exceed the limit of {} MiB in PEM", FILE_BYTES_MAX >> 20)]
    TooLarge,
    /// An entry names its own issuer (RFC 5280 §5.3.3).
    #[error("it is an indirect revocation list, but each CA needs a list of its own")]
    Indirect,
}

/// The revocation lists of one file.
#[derive(Default)]
pub struct RevocationLists {
    digests: Vec<Sha256Digest>,
    /// All lists, for a new member or a backup.
    pem: String,
    /// The [`entry_key`] of every entry.
    entries: HashSet<Sha256Digest>,
    /// The same with [`ANY_ISSUER`].
    serials: HashSet<Sha256Digest>,
}

impl RevocationLists {
    /// Parses a file with one list in DER, or with one or more lists in PEM.
    ///
    /// # Errors
    /// Fails unless the whole file is understood, because a skipped list would admit its certificates.
    pub fn parse(file: &[u8]) -> Result<RevocationLists, RevocationListError> {
        let mut lists = RevocationLists::default();
        if let Some(list) = from_der(file) {
            lists.add(&list)?;
            return Ok(lists);
        }
        for der in pem_blocks(file)? {
            lists.add(&from_der(&der).ok_or(RevocationListError::Damaged)?)?;
        }
        if lists.digests.is_empty() { Err(RevocationListError::NoList) } else { Ok(lists) }
    }

    /// Returns the SHA-256 of the DER of each list, in the order of the file.
    #[must_use]
    pub fn digests(&self) -> &[Sha256Digest] {
        &self.digests
    }

    /// Returns the number of revoked certificates.
    #[must_use]
    pub fn revoked_count(&self) -> usize {
        self.entries.len()
    }

    /// Returns all lists in PEM, or nothing if there are none.
    #[must_use]
    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// Returns a hash of the revoked certificates. It stays the same when a CA issues a list again.
    #[must_use]
    pub fn revoked_digest(&self) -> u64 {
        let start = |key: &Sha256Digest| u64::from_be_bytes(*key.first_chunk().expect("a digest has 32 bytes"));
        self.entries.iter().map(start).fold(0, u64::wrapping_add)
    }

    /// Returns the reason why these lists refuse a chain.
    #[must_use]
    pub fn refusal(&self, chain: &Chain) -> Option<String> {
        let Some(links) = &chain.0 else {
            return Some("a certificate is malformed, so it cannot be checked against tls.crl".to_owned());
        };
        let (position, link) = links
            .iter()
            .enumerate()
            .find(|(_, link)| self.entries.contains(&link.key) || self.serials.contains(&link.key))?;
        let kind = if position == 0 { "certificate" } else { "issuing certificate" };
        Some(format!("the {kind} with serial number {} was revoked by a list in tls.crl", link.serial))
    }

    fn add(&mut self, list: &CertificateRevocationList<'_>) -> Result<(), RevocationListError> {
        let issuer = name_key(list.issuer());
        for entry in list.iter_revoked_certificates() {
            if entry.find_extension(&OID_X509_EXT_ISSUER).is_some() {
                return Err(RevocationListError::Indirect);
            }
            let serial = entry.serial().to_bytes_be();
            self.entries.insert(entry_key(&issuer, &serial));
            self.serials.insert(entry_key(&ANY_ISSUER, &serial));
        }
        self.pem += &crate::certificate::pem(PEM_LABEL, list.as_raw());
        if self.pem.len() as u64 > FILE_BYTES_MAX {
            return Err(RevocationListError::TooLarge);
        }
        self.digests.push(Sha256::digest(list.as_raw()).into());
        Ok(())
    }
}

impl std::fmt::Debug for RevocationLists {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RevocationLists({} lists, {} entries)", self.digests.len(), self.entries.len())
    }
}

/// Returns the SHA-256 of the DER of each list in a file. The result is the same for PEM and DER.
///
/// # Errors
/// Fails as [`RevocationLists::parse`] does.
pub fn digests_of(file: &[u8]) -> Result<Vec<Sha256Digest>, RevocationListError> {
    RevocationLists::parse(file).map(|lists| lists.digests)
}

/// The issuers and serial numbers of a chain of certificates, or `None` if one of them is malformed.
#[derive(Debug, Clone)]
pub struct Chain(Option<Vec<Link>>);

#[derive(Debug, Clone)]
struct Link {
    key: Sha256Digest,
    serial_key: Sha256Digest,
    /// In hexadecimal, as OpenSSL prints it.
    serial: String,
}

impl Chain {
    /// Reads certificates in DER. The first is the holder's own.
    #[must_use]
    pub fn of(certificates: &[impl AsRef<[u8]>]) -> Chain {
        let link = |der: &[u8]| {
            let (_, certificate) = X509Certificate::from_der(der).ok()?;
            let serial = certificate.serial.to_bytes_be();
            let key = entry_key(&name_key(certificate.issuer()), &serial);
            Some(Link {
                key,
                serial_key: entry_key(&ANY_ISSUER, &serial),
                serial: hex::encode_upper(&serial[..serial.len().min(SERIAL_BYTES_MAX)]),
            })
        };
        Chain(certificates.iter().map(AsRef::as_ref).map(link).collect())
    }

    /// Lets a list of any issuer revoke any of the certificates, because etcd compares only serial numbers.
    #[must_use]
    pub fn as_in_etcd(mut self) -> Chain {
        self.0.iter_mut().flatten().for_each(|link| link.key = link.serial_key);
        self
    }
}

fn from_der(der: &[u8]) -> Option<CertificateRevocationList<'_>> {
    CertificateRevocationList::from_der(der).ok().filter(|(rest, _)| rest.is_empty()).map(|(_, list)| list)
}

/// Returns the contents of the blocks that hold lists.
fn pem_blocks(file: &[u8]) -> Result<Vec<Vec<u8>>, RevocationListError> {
    // The parser would take an empty line for the end of a block's headers.
    let text = String::from_utf8_lossy(file);
    let text = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect::<Vec<_>>().join("\n");
    let blocks = pem::parse_many(&text).map_err(|_| RevocationListError::Damaged)?;
    // The parser skips a block whose first or last line is missing.
    if ["-----BEGIN", "-----END"].iter().any(|marker| text.matches(marker).count() != blocks.len()) {
        return Err(RevocationListError::Damaged);
    }
    // Comments and certificates may accompany the lists. Anything else may be a list that would be skipped.
    let is_binary = text.contains(|it: char| it.is_ascii_control() && !it.is_ascii_whitespace());
    let between_blocks = text.split("-----END").map(|part| part.split("-----BEGIN").next().unwrap_or_default());
    let has_bare_der = between_blocks.flat_map(str::lines).any(|line| {
        line.trim().starts_with("MI")
            && line.trim().bytes().all(|it| it.is_ascii_alphanumeric() || b"+/=".contains(&it))
    });
    let has_other_block = blocks.iter().any(|block| ![PEM_LABEL, "CERTIFICATE"].contains(&block.tag()));
    if blocks.iter().any(|block| block.tag() == PEM_LABEL) && (is_binary || has_bare_der || has_other_block) {
        return Err(RevocationListError::Mixed);
    }
    Ok(blocks.into_iter().filter(|block| block.tag() == PEM_LABEL).map(pem::Pem::into_contents).collect())
}

/// Hashes a name regardless of its encoding. Tools written in Go, such as cfssl, encode the CA's name again
/// for a list, which changes the string types and the order of its attributes, and drops uncommon attributes.
/// A comparison of bytes would then admit a revoked certificate.
fn name_key(name: &X509Name<'_>) -> Sha256Digest {
    let mut attributes = Vec::new();
    for attribute in name.iter_attributes() {
        if let [0x55, 0x04, kind] = *attribute.attr_type().as_bytes()
            && COMPARED_ATTRIBUTES.contains(&kind)
        {
            let text = String::from_utf8_lossy(attribute.as_slice()).to_lowercase();
            attributes.push((kind, text.split_whitespace().collect::<Vec<_>>().join(" ")));
        }
    }
    attributes.sort();
    attributes.dedup();
    let mut hash = Sha256::new();
    for (kind, text) in attributes {
        hash.update([kind]);
        hash.update(Sha256::digest(text));
    }
    hash.finalize().into()
}

/// A serial number is unique only among the certificates of one issuer.
fn entry_key(issuer: &Sha256Digest, serial: &[u8]) -> Sha256Digest {
    Sha256::new().chain_update(issuer).chain_update(serial).finalize().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{
        CertificateParams, CertificateRevocationListParams, DistinguishedName, DnType, DnValue, Issuer, KeyIdMethod,
        KeyPair, RevokedCertParams,
    };

    type Signer = Issuer<'static, KeyPair>;

    fn signer_with(attributes: Vec<(DnType, DnValue)>) -> Signer {
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name = DistinguishedName::new();
        for (kind, value) in attributes {
            parameters.distinguished_name.push(kind, value);
        }
        Issuer::new(parameters, KeyPair::generate().unwrap())
    }

    fn signer(name: &str) -> Signer {
        signer_with(vec![(DnType::CommonName, name.into())])
    }

    fn certificate(signer: &Signer, serial: u64) -> Vec<u8> {
        let mut parameters = CertificateParams::default();
        parameters.serial_number = Some(serial.into());
        parameters.signed_by(&KeyPair::generate().unwrap(), signer).unwrap().der().to_vec()
    }

    /// Returns a list that has expired long ago.
    fn list(signer: &Signer, serials: &[u64]) -> Vec<u8> {
        let entry = |serial: &u64| RevokedCertParams {
            serial_number: (*serial).into(),
            revocation_time: rcgen::date_time_ymd(2001, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let parameters = CertificateRevocationListParams {
            this_update: rcgen::date_time_ymd(2002, 1, 1),
            next_update: rcgen::date_time_ymd(2003, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        parameters.signed_by(signer).unwrap().der().to_vec()
    }

    fn as_pem(der: &[u8]) -> String {
        crate::certificate::pem(PEM_LABEL, der)
    }

    fn refusal(file: &[u8], chain: &[Vec<u8>]) -> Option<String> {
        RevocationLists::parse(file).unwrap().refusal(&Chain::of(chain))
    }

    #[test]
    fn a_list_revokes_the_serial_numbers_of_its_own_issuer_anywhere_in_a_chain() {
        let ours = signer("ours");
        let other = signer("other");
        let file = list(&ours, &[7, 0x80]);
        assert!(refusal(&file, &[certificate(&ours, 0x80)]).unwrap().contains("the certificate with serial number 80"));
        assert!(refusal(&file, &[certificate(&other, 1), certificate(&ours, 7)]).unwrap().contains("issuing"));
        assert_eq!(refusal(&file, &[certificate(&other, 7), certificate(&ours, 8)]), None);
        assert_eq!(refusal(&list(&ours, &[]), &[certificate(&ours, 7)]), None);
        assert!(refusal(&file, &[certificate(&ours, 8), b"other bytes".to_vec()]).unwrap().contains("malformed"));
    }

    #[test]
    fn a_client_of_etcd_is_refused_if_any_list_has_the_serial_number_of_its_issuer() {
        let lists = RevocationLists::parse(&list(&signer("current"), &[7])).unwrap();
        let chain = Chain::of(&[certificate(&signer("retired"), 1), certificate(&signer("root"), 7)]);
        assert_eq!(lists.refusal(&chain), None);
        assert!(lists.refusal(&chain.as_in_etcd()).unwrap().contains("issuing certificate"));
    }

    #[test]
    fn the_name_of_the_issuer_may_be_encoded_again() {
        let printable = |text: &str| DnValue::PrintableString(text.try_into().unwrap());
        let email = DnType::CustomDnType(vec![1, 2, 840, 113_549, 1, 9, 1]);
        let in_certificate = signer_with(vec![
            (DnType::CommonName, "etcd CA".into()),
            (DnType::OrganizationName, "Example".into()),
            (email, "ca@example.com".into()),
        ]);
        let in_list = signer_with(vec![
            (DnType::OrganizationName, printable("Example")),
            (DnType::CommonName, printable("etcd CA")),
        ]);
        assert!(refusal(&list(&in_list, &[7]), &[certificate(&in_certificate, 7)]).is_some());
    }

    #[test]
    fn pem_is_read_as_people_save_it() {
        let lists = [list(&signer("first"), &[1]), list(&signer("second"), &[2])];
        let expected = lists.each_ref().map(|der| Sha256Digest::from(Sha256::digest(der)));
        assert_eq!(digests_of(&lists[0]).unwrap(), expected[..1]);
        let [first, second] = lists.map(|der| as_pem(&der));
        let authority = crate::certificate::pem("CERTIFICATE", &certificate(&signer("first"), 1));
        for text in [
            format!("{first}{second}"),
            format!("\u{feff}{first}\u{feff}{second}").replace('\n', "\r\n"),
            format!("0 days left\n{first}\n# The second CA\n{authority}{second}end"),
            format!("{}{}", first.trim_end(), second.trim_end()),
            format!("{first}{second}").replace('\n', " \n\n    "),
        ] {
            assert_eq!(digests_of(text.as_bytes()).unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn a_file_is_refused_unless_all_of_it_is_understood() {
        let der = list(&signer("ours"), &[0x0102_0304]);
        let pem = as_pem(&der);
        for length in 0..der.len() {
            assert_eq!(digests_of(&der[..length]), Err(RevocationListError::NoList), "{length}");
        }
        for length in "-----BEGIN".len()..pem.trim_end().len() {
            let text = format!("{pem}{}", &pem[..length]);
            assert_eq!(digests_of(text.as_bytes()), Err(RevocationListError::Damaged), "{text}");
        }
        let mut bad_entry = der.clone();
        bad_entry[der.windows(6).position(|bytes| bytes == [2, 4, 1, 2, 3, 4]).unwrap()] = 4;
        let not_a_list = certificate(&signer("ours"), 1);
        for file in [
            der.repeat(2),
            [pem.as_bytes(), &der].concat(),
            [&der, pem.as_bytes()].concat(),
            format!("{pem}{}", crate::certificate::pem("CRL", &der)).into(),
            format!("{pem}{}", pem.lines().filter(|line| !line.starts_with('-')).collect::<String>()).into(),
            format!("{pem}{}", as_pem(&bad_entry)).into(),
            format!("{}{pem}", &pem[5..]).into(),
            crate::certificate::pem("CERTIFICATE", &not_a_list).into(),
            bad_entry,
            not_a_list,
        ] {
            assert!(digests_of(&file).is_err(), "{}", String::from_utf8_lossy(&file));
        }
    }
}
