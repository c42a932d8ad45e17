//! Installs new certificates on a running node. Each request to do so, called an order, is signed
//! with the CA's key (`docs/decisions/0014-certificates.md`).

use crate::client::Client;
use crate::error::Error;
use bytes::Bytes;
use prost::Message;
use protocol::proto::admin::request::Kind;
use protocol::proto::admin::{Order, OrderReply, Request, SignedOrder, order};
use std::time::Duration;
use transport::Renewal;

impl Client {
    /// Applies the renewal to member `node`. It is safe to repeat.
    ///
    /// # Errors
    /// Fails if the node cannot be reached, or rejects the order.
    #[doc(hidden)]
    pub async fn apply_renewal(&self, renewal: &Renewal<'_>, node: u64, address: &str) -> Result<(), Error> {
        let failed = |cause: String| Error::Internal { endpoint: address.to_owned(), cause };
        let send = async |nonce: Bytes, kind| -> Result<OrderReply, Error> {
            let is_change = matches!(kind, order::Kind::Install(_));
            let order = Order { nonce, kind: Some(kind) }.encode_to_vec();
            let signature = renewal.authority.sign_order(&order).map_err(|cause| failed(cause.to_string()))?;
            let signed = Kind::Order(SignedOrder { order: order.into(), signature: signature.into() });
            if is_change {
                self.change_at(address, &Request { kind: Some(signed) }, Duration::MAX).await
            } else {
                self.admin(address, signed).await
            }
        };
        let status = self.certificates_at(address).await?;
        if status.node != node {
            return Err(failed(format!("node {} responds at the address of node {node}", status.node)));
        }
        let prepared = send(status.nonce, order::Kind::Prepare(renewal.authority.algorithm().to_string())).await?;
        let certificates = renewal.certify(node, prepared.keys.unwrap_or_default());
        let certificates = certificates.map_err(|cause| failed(cause.to_string()))?;
        send(prepared.nonce, order::Kind::Install(certificates)).await.map(drop)
    }
}
