//! `cert rotate-ca`: replaces the cluster's CA without downtime.
//!
//! No node or client presents a certificate from a CA until all of its peers trust that CA. The
//! rotation consists of several passes over the nodes. Each pass completes on every node before the
//! next pass begins, and each pass can be repeated.

use super::nodes::Nodes;
use super::{SigningArguments, ca_directory_failure, files};
use crate::connection::globals::Globals;
use crate::failure::{Code, Failure};
use crate::output::print_stderr;
use crate::quoting::quoted;
use clap::Args;
use pki::authority_directory::AuthorityDirectory;
use pki::{Algorithm, Certificate};
use transport::Renewal;

/// Replace the CA while the cluster keeps serving requests
///
/// Give the CA's directory as --ca DIR. The first step creates a new CA in that directory, which
/// the nodes trust in addition to the old CA. Then give every client new files. The second step,
/// --finish, moves the nodes to the new CA, and they stop trusting the old CA. Your own certificate
/// is updated in both steps.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  raftkv-cli cert rotate-ca --ca out/ca
  raftkv-cli cert renew --ca out/ca --dir frontend
  raftkv-cli cert rotate-ca --ca out/ca --finish")]
pub(crate) struct RotateArguments {
    #[command(flatten)]
    signing: SigningArguments,
    /// The algorithm of the new CA: ecdsa-p256 or ml-dsa-65 [default: the old CA's algorithm]
    #[arg(long, conflicts_with = "finish")]
    algorithm: Option<Algorithm>,
    /// Run the second step. Clients with old files cannot connect afterwards
    #[arg(long)]
    finish: bool,
    /// Start over even if the nodes trust a CA that is not in DIR. The clients of that CA need new
    /// certificates
    #[arg(long, conflicts_with = "finish")]
    force: bool,
    /// Undo the first step. Clients that have received new files since then need new files again
    #[arg(long, conflicts_with_all = ["finish", "force", "algorithm"])]
    abort: bool,
}

pub(super) async fn run(arguments: &RotateArguments, globals: &Globals) -> Result<(), Failure> {
    let (ca, globals) = arguments.signing.load(globals)?;
    if arguments.abort {
        abort(ca, arguments, &globals).await
    } else if arguments.finish {
        finish(ca, arguments, &globals).await
    } else {
        begin(ca, arguments, &globals).await
    }
}

async fn begin(mut ca: AuthorityDirectory, arguments: &RotateArguments, globals: &Globals) -> Result<(), Failure> {
    let dir = quoted(ca.path().as_os_str());
    if let Some(next) = ca.next().filter(|next| arguments.algorithm.is_some_and(|it| it != next.algorithm())) {
        return Err(Failure::usage(format!("a rotation to {} is under way", next.algorithm()))
            .with_next(format!("raftkv-cli cert rotate-ca --ca {dir} --finish, then start another rotation")));
    }
    let nodes = Nodes::find(&ca.trusted_pem(), ca.current(), globals).await?;
    for lost in unknown_authorities(&ca, &nodes, arguments).await? {
        ca.retire_lost(&lost).map_err(ca_directory_failure)?;
    }
    ca.begin_rotation(arguments.algorithm.unwrap_or(ca.current().algorithm())).map_err(ca_directory_failure)?;
    let next = ca.next().expect("the rotation has begun");
    files::update_own_trust(&ca, globals)?;
    // Nodes do not renew their own certificates during a rotation, so give them fresh certificates.
    let (trusted, leaves) = (Some(ca.trusted_pem()), Some(nodes.lifetime(arguments.signing.valid_for).await));
    nodes.apply(&Renewal { authority: ca.current(), trusted, leaves, issuer: false }, "trusts both CAs").await?;
    nodes.apply(&Renewal { authority: next, trusted: None, leaves: None, issuer: true }, "is ready").await?;
    files::renew_own(&ca, globals)?;
    print_stderr(&format!(
        "Both CAs are trusted. Keep {dir}: it has the only copy of the new key, next.key. Next:\n  \
         for every other client:  raftkv-cli cert renew --ca {dir} --dir CLIENT-DIR\n  \
         then:  raftkv-cli cert rotate-ca --ca {dir} --finish"
    ));
    if next.algorithm() == Algorithm::MlDsa65 && ca.current().algorithm() != Algorithm::MlDsa65 {
        print_stderr(&format!(
            "warning: most HTTPS and etcd clients cannot use ML-DSA, so test your clients with the new files. To undo the rotation:\n  \
             raftkv-cli cert rotate-ca --ca {dir} --abort"
        ));
    }
    Ok(())
}

async fn finish(mut ca: AuthorityDirectory, arguments: &RotateArguments, globals: &Globals) -> Result<(), Failure> {
    let dir = quoted(ca.path().as_os_str());
    let first_step = format!("raftkv-cli cert rotate-ca --ca {dir}");
    let Some(next) = ca.next() else {
        // An earlier attempt may have failed at this last step.
        files::update_own_trust(&ca, globals)?;
        return Err(Failure::usage(format!(
            "no rotation is under way in {dir}: it is finished, has not begun, or was started with another copy of this directory"
        ))
        .with_next(&first_step));
    };
    // A node accepts this client only if it trusts the new CA.
    let all = async {
        let nodes = Nodes::find(&ca.trusted_pem(), next, globals).await?;
        nodes.require_all().await.map(|_| nodes)
    };
    let next_step = format!("start every member; if the first step was not complete: {first_step}");
    let nodes = all.await.map_err(|failure| failure.with_next(next_step))?;
    files::renew_own(&ca, globals)?;
    let (trusted, leaves) = (Some(next.certificate().pem()), Some(nodes.lifetime(arguments.signing.valid_for).await));
    nodes.apply(&Renewal { authority: next, trusted: None, leaves, issuer: true }, "uses the new CA").await?;
    nodes.apply(&Renewal { authority: next, trusted, leaves: None, issuer: false }, "trusts only the new CA").await?;
    ca.finish_rotation().map_err(ca_directory_failure)?;
    files::update_own_trust(&ca, globals)?;
    print_stderr(&format!("The CA is replaced. Put {dir} into your offline storage again: it has a new key."));
    Ok(())
}

async fn abort(mut ca: AuthorityDirectory, arguments: &RotateArguments, globals: &Globals) -> Result<(), Failure> {
    let dir = quoted(ca.path().as_os_str());
    // A node that has completed the second step rejects this client.
    let too_late =
        format!("start every member; if the second step has begun: raftkv-cli cert rotate-ca --ca {dir} --finish");
    let nodes =
        Nodes::find(&ca.trusted_pem(), ca.current(), globals).await.map_err(|failure| failure.with_next(too_late))?;
    unknown_authorities(&ca, &nodes, arguments).await?;
    if ca.next().is_none() {
        // An earlier attempt may have failed at this last step.
        files::renew_own(&ca, globals)?;
        return Err(Failure::usage("no rotation is under way"));
    }
    let (authority, leaves) = (ca.current(), Some(nodes.lifetime(arguments.signing.valid_for).await));
    let trusted = Some(authority.certificate().pem());
    nodes.apply(&Renewal { authority, trusted: None, leaves, issuer: true }, "uses the old CA").await?;
    nodes.apply(&Renewal { authority, trusted, leaves: None, issuer: false }, "trusts only the old CA").await?;
    ca.abort_rotation().map_err(ca_directory_failure)?;
    files::renew_own(&ca, globals)?;
    print_stderr(&format!(
        "The old CA remains in use. For every client that already has new files, run:  raftkv-cli cert renew --ca {dir} --dir CLIENT-DIR"
    ));
    Ok(())
}

/// Returns the cluster's CAs that the nodes trust but that are not in the directory. Any such CA is
/// an error unless `--force` is given.
async fn unknown_authorities(
    ca: &AuthorityDirectory,
    nodes: &Nodes,
    arguments: &RotateArguments,
) -> Result<Vec<Certificate>, Failure> {
    let (known, mut trusted) = (Certificate::all(&ca.trusted_pem()), nodes.require_all().await?);
    trusted.retain(|other| {
        other.signer_cluster() == known[0].signer_cluster() && known.iter().all(|own| own.key() != other.key())
    });
    if trusted.is_empty() || arguments.force {
        return Ok(trusted);
    }
    let dir = quoted(ca.path().as_os_str());
    Err(Failure::new(Code::Unsafe, format!("a rotation is under way, and its new CA is not in {dir}"))
        .with_next(format!("use the copy of that directory that contains next.key; if that copy is lost: raftkv-cli cert rotate-ca --ca {dir} --force")))
}
