//! [`RedisDialer`]: opens connections to the servers of one address, and logs in.

use std::sync::Arc;
use std::time::Duration;

use klamm_connect_runtime::ConnectError;
use klamm_support::Dial;

use super::address::Address;
use super::errors::{is_forbidden, refusal};
use super::resp::Client;

/// The time limit for a sentinel or node that is asked for the masters. Another one can respond in its place.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct RedisDialer {
    pub address: Address,
    pub dial: Arc<dyn Dial>,
    /// The time limit for a master's response.
    pub time_limit: Duration,
}

impl RedisDialer {
    pub(crate) fn discovery_timeout(&self) -> Duration {
        self.time_limit.min(DISCOVERY_TIMEOUT)
    }

    /// Connects to a server with data, and selects the database.
    pub(crate) async fn open_server(
        &self,
        host_port: &str,
        time_limit: Duration,
    ) -> Result<Client, ConnectError> {
        let mut client = Client::open(&*self.dial, host_port, time_limit).await?;
        log_in(&mut client, host_port, &self.address.user, &self.address.password).await?;
        // This also shows that a password is missing.
        match client
            .request(&["SELECT", &self.address.database.to_string()])
            .await?
        {
            // A user who may only write starts in database 0.
            Err(reason) if self.address.database == 0 && is_forbidden(&reason) => Ok(client),
            Err(reason) => Err(refusal(host_port, &reason)),
            Ok(_) => Ok(client),
        }
    }

    pub(crate) async fn open_sentinel(&self, host_port: &str) -> Result<Client, ConnectError> {
        let mut client = Client::open(&*self.dial, host_port, self.discovery_timeout()).await?;
        let address = &self.address;
        if !address.sentinel_password.is_empty() {
            log_in(
                &mut client,
                host_port,
                &address.sentinel_user,
                &address.sentinel_password,
            )
            .await?;
            return Ok(client);
        }
        // Sentinels often have no password, even if their master has one.
        if client
            .request(&["PING"])
            .await?
            .is_err_and(|reason| reason.starts_with("NOAUTH"))
        {
            let advise = |error| match error {
                ConnectError::Refused(reason) => ConnectError::Refused(format!(
                    "{reason} (redis.sentinel.password gives the sentinels a login of their own)"
                )),
                error => error,
            };
            let logged_in = match address.password.is_empty() {
                true => Err(refusal(host_port, "NOAUTH Authentication required.")),
                false => log_in(&mut client, host_port, &address.user, &address.password).await,
            };
            logged_in.map_err(advise)?;
        }
        Ok(client)
    }
}

async fn log_in(
    client: &mut Client,
    host_port: &str,
    user: &str,
    password: &str,
) -> Result<(), ConnectError> {
    let response = match (user, password) {
        (_, "") => return Ok(()),
        ("", password) => client.request(&["AUTH", password]).await?,
        (user, password) => client.request(&["AUTH", user, password]).await?,
    };
    response.map(drop).map_err(|reason| refusal(host_port, &reason))
}
