//! The settings of a client, and their limits.

use crate::client::Client;
use crate::routing::clock::Clock;
use std::time::Duration;
use transport::Credentials;

/// The maximum number of connections to one node.
pub const CONNECTIONS_MAX: usize = 1024;

/// The maximum number of nodes that a client tracks. The configured endpoints come first, and
/// members beyond the limit are ignored.
pub const ENDPOINTS_MAX: usize = 64;

/// The default timeout of a request.
pub const TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);

/// Settings of a [`Client`].
///
/// ```no_run
/// use raftkv_client::{Client, Credentials};
/// use std::time::Duration;
///
/// # fn example(credentials: Credentials) -> Result<(), raftkv_client::BuildError> {
/// let client = Client::builder()
///     .endpoints(["n1.example:7420", "n2.example:7420"])
///     .credentials(credentials)
///     .timeout(Duration::from_secs(2))
///     .build()?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Builder {
    endpoints: Vec<String>,
    credentials: Option<Credentials>,
    timeout: Duration,
    connections: usize,
    session: bool,
    clock: Clock,
}

impl Default for Builder {
    fn default() -> Builder {
        Builder {
            endpoints: Vec::new(),
            credentials: None,
            timeout: TIMEOUT_DEFAULT,
            connections: 1,
            session: true,
            clock: Clock::default(),
        }
    }
}

impl Builder {
    /// Sets the client addresses of one or more nodes, as `host:port`. One address is enough: the
    /// client discovers the other nodes, and always keeps the addresses given here.
    #[must_use]
    pub fn endpoints<I>(mut self, endpoints: I) -> Builder
    where
        I: IntoIterator,
        I::Item: Into<String>,
    {
        self.endpoints = endpoints.into_iter().map(Into::into).collect();
        self
    }

    /// Sets the client's certificate and the CA whose nodes the client trusts.
    #[must_use]
    pub fn credentials(mut self, credentials: Credentials) -> Builder {
        self.credentials = Some(credentials);
        self
    }

    /// Sets how long a request may take, including dialling and retries. For a scan, this is the
    /// longest wait for the next key or progress report from the node. The default is
    /// [`TIMEOUT_DEFAULT`], and the timeout must be greater than zero.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Builder {
        self.timeout = timeout;
        self
    }

    /// Sets the number of connections to each node, from 1 to [`CONNECTIONS_MAX`]. They are used
    /// round-robin. The default is one connection, which carries thousands of concurrent requests.
    /// More connections spread the work of encryption over more processors.
    #[must_use]
    pub fn connections(mut self, connections: usize) -> Builder {
        self.connections = connections;
        self
    }

    /// Sends writes without a session. A write whose response is lost is then never retried, and
    /// fails with [`OutcomeUnknown`](crate::Error::OutcomeUnknown). In return, the first write
    /// needs no round trip to open a session, and writes never wait for each other. This suits
    /// programs that retry their own writes, for example with conditions.
    ///
    /// ```no_run
    /// use raftkv_client::{Builder, Client, Error, Put};
    /// # async fn example(builder: Builder) -> Result<(), Box<dyn std::error::Error>> {
    /// let client: Client = builder.without_session().build()?;
    /// let put = Put::new("counter", "8").if_value("7");
    /// match client.put(put.clone()).await {
    ///     // The condition makes sure that it happens once, however often it is sent.
    ///     Err(Error::OutcomeUnknown { .. }) => drop(client.put(put).await?),
    ///     outcome => drop(outcome?),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn without_session(mut self) -> Builder {
        self.session = false;
        self
    }

    /// Replaces the clock for leases and sessions, so that tests can make time jump.
    #[doc(hidden)]
    #[must_use]
    pub fn clock(mut self, clock: Clock) -> Builder {
        self.clock = clock;
        self
    }

    /// Builds the client. It connects on the first request, which must run in a tokio runtime.
    ///
    /// # Errors
    /// When a setting is missing or out of bounds; see [`BuildError`].
    pub fn build(self) -> Result<Client, BuildError> {
        if self.endpoints.is_empty() {
            return Err(BuildError::NoEndpoint);
        }
        if self.endpoints.len() > ENDPOINTS_MAX {
            return Err(BuildError::TooManyEndpoints { endpoints: self.endpoints.len() });
        }
        for endpoint in &self.endpoints {
            check_endpoint(endpoint)?;
        }
        let credentials = self.credentials.ok_or(BuildError::NoCredentials)?;
        if self.timeout.is_zero() {
            return Err(BuildError::NoTime);
        }
        if !(1..=CONNECTIONS_MAX).contains(&self.connections) {
            return Err(BuildError::Connections { connections: self.connections });
        }
        let mut endpoints: Vec<_> = Vec::with_capacity(self.endpoints.len());
        for endpoint in self.endpoints {
            if !endpoints.iter().any(|known: &crate::routing::directory::Address| **known == *endpoint) {
                endpoints.push(endpoint.into());
            }
        }
        Ok(Client::new(endpoints, credentials, self.timeout, self.connections, self.session, self.clock))
    }
}

/// Checks for the form `host:port`, with an IPv6 host in brackets. Names are resolved when
/// dialling.
fn check_endpoint(endpoint: &str) -> Result<(), BuildError> {
    let malformed = || BuildError::Endpoint { endpoint: endpoint.to_owned() };
    let (host, port) = endpoint.rsplit_once(':').ok_or_else(malformed)?;
    let bracketed = host.starts_with('[') && host.ends_with(']') && host.len() > 2;
    let plain = !host.is_empty() && !host.contains([':', '/', ' ', '[', ']', '@']);
    match port.parse::<u16>() {
        Ok(port) if port > 0 && (bracketed || plain) => Ok(()),
        Ok(_) | Err(_) => Err(malformed()),
    }
}

/// Why a client could not be built. Each message says what to set.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BuildError {
    /// No endpoint was given.
    #[error("no endpoint: give the client address of at least one node, host:port")]
    NoEndpoint,
    /// Too many endpoints were given.
    #[error(
        "{endpoints} endpoints were given, but the limit is {}; one is enough, because the client discovers the others",
        ENDPOINTS_MAX
    )]
    TooManyEndpoints {
        /// How many were given.
        endpoints: usize,
    },
    /// An endpoint is not an address.
    #[error("\"{endpoint}\" is not an endpoint: give host:port, such as 10.0.0.1:7420 or [::1]:7420")]
    Endpoint {
        /// The given value.
        endpoint: String,
    },
    /// No credentials were given. Every connection needs a certificate.
    #[error("no credentials: give the CA file, a client certificate and its key")]
    NoCredentials,
    /// The timeout is zero.
    #[error("the timeout must be greater than zero")]
    NoTime,
    /// The number of connections is out of bounds.
    #[error("the number of connections per node must be from 1 to {CONNECTIONS_MAX}, not {connections}")]
    Connections {
        /// The given value.
        connections: usize,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_is_a_host_and_a_port() {
        for good in ["127.0.0.1:7420", "n1:1", "n1.example.com:65535", "[::1]:7420", "[fe80::1%eth0]:7420"] {
            assert_eq!(check_endpoint(good), Ok(()), "{good} was refused");
        }
        for bad in
            ["", "n1", ":7420", "n1:", "n1:0", "n1:65536", "n1:http", "::1:7420", "https://n1:7420", "[]:1", "a b:1"]
        {
            assert!(check_endpoint(bad).is_err(), "{bad:?} was accepted as an endpoint");
        }
    }

    #[test]
    fn what_is_missing_is_named() {
        assert_eq!(Builder::default().build().err(), Some(BuildError::NoEndpoint));
        assert_eq!(Builder::default().endpoints(["n1:1"]).build().err(), Some(BuildError::NoCredentials));
    }
}
