//! Renews certificate files on this machine. The private keys do not change, so each update is a
//! single rename.

use crate::connection::globals::Globals;
use crate::failure::{Code, Failure};
use crate::output::print_stderr;
use pki::atomic_file::replace;
use pki::authority_directory::AuthorityDirectory;
use pki::{Authority, Certificate, Holder, LEAF_VALIDITY, PrivateKey, Validity};
use protocol::formats::{date, unix_seconds};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

const NAMES: [&str; 4] = ["node.crt", "api.crt", "issuer.crt", "client.crt"];
/// A certificate that expired longer ago than this suggests that the clock is wrong.
const EXPIRED_FOR_MAX: Duration = Duration::from_secs(180 * 86_400);
/// A node certificate that is older than this also suggests that the clock is wrong. Unlike a
/// client certificate, the renewed node certificate would not work if the clock is ahead.
const NODE_AGE_MAX: Duration = Duration::from_secs(364 * 86_400);

/// Renews the certificates of a node or a client, and its `ca.crt`.
pub(super) fn renew_directory(
    ca: &AuthorityDirectory,
    dir: &Path,
    lifetime: Option<Duration>,
    trusts_clock: bool,
) -> Result<(), Failure> {
    let paths = NAMES.map(|name| dir.join(name));
    let mut renewed = Vec::new();
    // An issuer certificate expires with its CA.
    let is_renewable = |path: &Path| !(path.ends_with("issuer.crt") && has_expired(ca.signer_for(&Holder::Issuer)));
    for path in paths.iter().filter(|path| path.exists() && is_renewable(path)) {
        match Renewed::of(ca, path, &path.with_extension("key"), lifetime, trusts_clock)? {
            Some(new) if !trusts_clock && new.is_clock_suspect() => {
                let [from, until, now] =
                    [new.before.from, new.before.until, SystemTime::now()].map(|it| date(unix_seconds(it)));
                let cause = format!(
                    "{} is valid from {from} until {until}, and this machine's clock says {now}",
                    path.display()
                );
                return Err(Failure::new(Code::Unsafe, cause)
                    .with_next("correct the clock, or pass --trust-clock if the clock is right"));
            }
            Some(new) => renewed.push(new),
            None => print_stderr(&format!("{} is not from this CA, so it was left unchanged", path.display())),
        }
    }
    if renewed.is_empty() {
        return Err(Failure::usage(format!("{} holds no certificate from this CA", dir.display()))
            .with_next("--dir with the directory of a node.crt or client.crt of this cluster"));
    }
    for Renewed { path, .. } in renewed.iter().filter(|it| it.is_retired) {
        print_stderr(&format!(
            "{} was issued by a retired CA; if the retired CA's key was stolen, do not use the renewed certificate",
            path.display()
        ));
    }
    write(&dir.join("ca.crt"), &ca.trusted_pem())?;
    renewed.iter().try_for_each(Renewed::write)
}

/// Renews this client's own certificate, if the settings name a certificate from this CA.
pub(super) fn renew_own(ca: &AuthorityDirectory, globals: &Globals) -> Result<(), Failure> {
    update_own_trust(ca, globals)?;
    own_certificate(ca, globals)?.iter().try_for_each(Renewed::write)
}

/// Writes the trusted CAs to the `ca.crt` that belongs to this client's own certificate.
pub(super) fn update_own_trust(ca: &AuthorityDirectory, globals: &Globals) -> Result<(), Failure> {
    let Some(own) = own_certificate(ca, globals)? else { return Ok(()) };
    let path = globals.ca.clone().filter(|path| path.is_file()).unwrap_or_else(|| own.path.with_file_name("ca.crt"));
    // The file may also contain the CAs of other clusters.
    let cluster = ca.current().cluster().to_string();
    let others = Certificate::all(&read(&path).unwrap_or_default());
    let others = others.iter().filter(|other| other.signer_cluster().as_ref() != Some(&cluster));
    write(&path, &(ca.trusted_pem() + &others.map(Certificate::pem).collect::<String>()))
}

fn own_certificate(ca: &AuthorityDirectory, globals: &Globals) -> Result<Option<Renewed>, Failure> {
    let Some(path) = globals.cert.as_ref().filter(|path| path.is_file()) else { return Ok(None) };
    // The clock can be trusted, because the nodes have accepted it.
    Renewed::of(ca, path, globals.key.as_ref().unwrap_or(path), None, true)
}

/// A renewed certificate, with the new contents of its file.
struct Renewed {
    path: PathBuf,
    pem: String,
    before: Validity,
    holder: Holder,
    /// Whether the CA of the old certificate is no longer trusted.
    is_retired: bool,
}

impl Renewed {
    /// Renews the certificate at `path`. Returns `None` if this CA did not issue it, because anyone
    /// could otherwise submit a certificate with any name.
    fn of(
        ca: &AuthorityDirectory,
        path: &Path,
        key: &Path,
        lifetime: Option<Duration>,
        trusts_clock: bool,
    ) -> Result<Option<Renewed>, Failure> {
        let text = read(path)?;
        let chain = Certificate::all(&text);
        let Some(holder) = chain.first().and_then(Certificate::holder).filter(|_| ca.has_issued(&chain)) else {
            return Ok(None);
        };
        // The CA may have been rotated because a key was stolen.
        let trusted = Certificate::all(&ca.trusted_pem());
        let signer = ca.signer_for(&holder);
        if holder == Holder::Issuer && !chain[0].is_signed_by(signer.certificate()) {
            return Ok(None);
        }
        let is_retired = !chain.iter().any(|link| trusted.iter().any(|authority| link.is_signed_by(authority)));
        if read(key).ok().and_then(|pem| PrivateKey::from_pem(&pem)).is_some_and(|key| key.public() != chain[0].key()) {
            let cause = format!("{} does not belong to the certificate {}", key.display(), path.display());
            return Err(Failure::new(Code::Permission, cause)
                .with_next("use the key and the certificate that were issued together"));
        }
        let before = chain[0].validity();
        let is_cut_short = chain.get(1).is_some_and(|issuer| issuer.validity().until == before.until);
        let keeps_lifetime = !is_cut_short && !matches!(holder, Holder::Client(_));
        let lifetime = lifetime.unwrap_or(if keeps_lifetime { chain[0].lifetime() } else { LEAF_VALIDITY });
        // Nodes accept leaf certificates from an expired CA, and they must be running before the CA
        // can be replaced.
        let despite_expiry = || (trusts_clock && has_expired(signer)).then(|| Validity::lasting(lifetime));
        let validity = ca.validity_for(&holder, lifetime).or_else(despite_expiry).ok_or_else(|| {
            Failure::new(Code::Unsafe, "by this machine's clock, the CA is not valid yet or has expired").with_next(
                "correct the clock; if it is right, see \"After the CA has expired\" in docs/operations/certificates.md",
            )
        })?;
        let pem = signer.renew(&holder, &chain[0], validity);
        let pem = pem.map_err(|cause| Failure::other(format!("{}: {cause}", path.display())))?;
        // The file may also contain the private key.
        let pem = pem + PrivateKey::from_pem(&text).as_ref().map_or("", PrivateKey::pem);
        Ok(Some(Renewed { path: path.to_owned(), pem, before, holder, is_retired }))
    }

    /// Returns whether the clock appears to be wrong. Without a node to ask, the dates of the old
    /// certificate are the only way to check.
    fn is_clock_suspect(&self) -> bool {
        let (Validity { from, until }, now) = (self.before, SystemTime::now());
        let is_node_certificate = matches!(self.holder, Holder::Node(_) | Holder::Https(_));
        !(from..until + EXPIRED_FOR_MAX).contains(&now) || (is_node_certificate && now > from + NODE_AGE_MAX)
    }

    fn write(&self) -> Result<(), Failure> {
        write(&self.path, &self.pem)?;
        let validity =
            Certificate::first(&self.pem).expect("a certificate that was just issued can be parsed").validity();
        let [from, until] = [validity.from, validity.until].map(|time| date(unix_seconds(time)));
        print_stderr(&format!("{} is valid from {from} until {until}", self.path.display()));
        Ok(())
    }
}

pub(super) fn has_expired(authority: &Authority) -> bool {
    authority.certificate().validity().until <= SystemTime::now()
}

fn read(path: &Path) -> Result<String, Failure> {
    let bytes = pki::small_file::read(path).map_err(|cause| Failure::named_file(path, &cause))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn write(path: &Path, text: &str) -> Result<(), Failure> {
    if read(path).is_ok_and(|old| old == text) {
        return Ok(());
    }
    replace(path, text).map_err(|cause| Failure::named_file(path, &cause))
}
