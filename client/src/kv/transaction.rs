//! Executes a transaction, as a read or as a write.

use crate::client::{Client, read_purpose, unexpected_response};
use crate::error::Error;
use protocol::kv::{Transaction, TransactionOutcome};
use protocol::{Request, Response};

impl Client {
    /// Executes a transaction. When it returns, its writes are durable on a majority of the nodes.
    ///
    /// # Errors
    /// The errors of [`Client::put`]. [`Error::RangeTooLarge`] if the transaction reads and deletes
    /// more than the limit allows. [`Error::Invalid`] if it writes a key twice, is nested too
    /// deeply, or has too many operations. A compare that does not hold is not an error.
    pub async fn transaction(&self, transaction: Transaction) -> Result<TransactionOutcome, Error> {
        let read = read_purpose(transaction.read_level());
        let request = Request::Transaction(transaction.into_wire());
        let is_write = request.is_write();
        let (address, response) = if is_write { self.write(request).await? } else { self.call(read, request).await? };
        let purpose = if is_write { crate::routing::policy::Purpose::Write } else { read };
        let unexpected = || unexpected_response(purpose, &address);
        let Response::Transaction(reply) = response else { return Err(unexpected()) };
        let outcome = TransactionOutcome::from_wire(reply).ok_or_else(unexpected)?;
        Ok(TransactionOutcome { index: outcome.index.filter(|_| is_write), ..outcome })
    }
}
