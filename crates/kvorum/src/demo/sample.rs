//! Sample data for the demo: the keys of an imaginary web shop, with a history, leases, users and a little traffic.

mod kubernetes;
mod shop;

use std::time::Duration;

use kvorum_cli::args::Identity;
use kvorum_client::proto::auth::{UserAddOptions, permission};
use kvorum_client::proto::etcd::{self, request_op};
use kvorum_client::{Client, Error, prefix_range};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

/// Time limit of a request.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between the requests to one member.
const TRAFFIC_INTERVAL: Duration = Duration::from_millis(200);
/// Keys in one transaction.
const BATCH_KEYS: usize = 100;
/// The TTL of a service's registration, in seconds. It is renewed after a third of that.
const REGISTRATION_TTL_S: u64 = 30;

/// A key and its value.
type Pair = (String, Vec<u8>);

/// Loads the data. Loading it again writes new versions of the same keys.
pub async fn load(endpoints: Vec<String>, identity: Identity) -> Result<(), Error> {
    let client = identity.client(endpoints, TIMEOUT)?;
    put_all(&client, shop::keys(), 0).await?;
    put_all(&client, kubernetes::objects(), 0).await?;
    for (key, value) in shop::versions() {
        client.put(key, value).await?;
    }
    for (ttl_s, keys) in shop::leased() {
        let lease = client.lease_grant(ttl_s, 0).await?.id;
        put_all(&client, keys, lease).await?;
    }
    add_accounts(&client).await?;
    // The mistake that the user can undo.
    let (key, range_end) = prefix_range(shop::DELETED.as_bytes());
    let request = etcd::DeleteRangeRequest {
        key,
        range_end,
        ..Default::default()
    };
    client.delete(request).await.map(drop)
}

/// What to tell the user after [`load`].
pub fn loaded() -> String {
    format!(
        "loaded the sample data; {} was deleted, and can be undone",
        shop::DELETED
    )
}

async fn put_all(client: &Client, pairs: Vec<Pair>, lease: i64) -> Result<(), Error> {
    let put = |(key, value): &Pair| etcd::RequestOp {
        request: Some(request_op::Request::RequestPut(etcd::PutRequest {
            key: key.clone().into(),
            value: value.clone().into(),
            lease,
            ..Default::default()
        })),
    };
    for batch in pairs.chunks(BATCH_KEYS) {
        let request = etcd::TxnRequest {
            success: batch.iter().map(put).collect(),
            ..Default::default()
        };
        client.txn(request).await?;
    }
    Ok(())
}

/// Adds users with a role each. They have no password, so nobody can log in as them if authentication is turned on.
async fn add_accounts(client: &Client) -> Result<(), Error> {
    use permission::Type::{Read, Readwrite};
    let users = client.user_list(Default::default()).await?.users;
    let roles = client.role_list(Default::default()).await?.roles;
    for (user, role, grants) in [
        ("checkout", "shop", [(Readwrite, "/shop/"), (Read, "/config/")]),
        (
            "deployer",
            "release",
            [(Readwrite, "/config/"), (Readwrite, "/flags/")],
        ),
        ("analyst", "reports", [(Read, "/shop/orders/"), (Read, "/stats/")]),
    ] {
        let (user, role) = (user.to_owned(), role.to_owned());
        if !roles.contains(&role) {
            client
                .role_add(etcd::AuthRoleAddRequest { name: role.clone() })
                .await?;
        }
        for (access, prefix) in grants {
            let (key, range_end) = prefix_range(prefix.as_bytes());
            let request = etcd::AuthRoleGrantPermissionRequest {
                name: role.clone(),
                perm: Some(kvorum_client::permission(access, key, range_end)),
            };
            client.role_grant_permission(request).await?;
        }
        if !users.contains(&user) {
            let request = etcd::AuthUserAddRequest {
                name: user.clone(),
                options: Some(UserAddOptions { no_password: true }),
                ..Default::default()
            };
            client.user_add(request).await?;
        }
        client
            .user_grant_role(etcd::AuthUserGrantRoleRequest { user, role })
            .await?;
    }
    Ok(())
}

/// Starts an imaginary service for each member, which calls only that member. They end when the result is dropped.
pub fn traffic(endpoints: Vec<String>, identity: &Identity) -> Result<JoinSet<()>, Error> {
    let mut services = JoinSet::new();
    for (number, endpoint) in endpoints.into_iter().enumerate() {
        let service = Service {
            client: identity.client(vec![endpoint], TIMEOUT)?,
            number,
            lease: None,
        };
        services.spawn(service.run());
    }
    Ok(services)
}

struct Service {
    client: Client,
    number: usize,
    /// The lease of its registration.
    lease: Option<i64>,
}

impl Service {
    async fn run(mut self) {
        let mut ticks = interval(TRAFFIC_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let renewal_steps = (REGISTRATION_TTL_S * 1000 / 3) / TRAFFIC_INTERVAL.as_millis() as u64;
        for step in 0..=u64::MAX {
            ticks.tick().await;
            // Requests fail while the user keeps members down. The service goes on when they are back.
            let _ = match self.lease {
                None => self.register().await,
                Some(lease) if step % renewal_steps == 0 => self.renew(lease).await,
                Some(_) => self.work(step).await,
            };
        }
    }

    async fn register(&mut self) -> Result<(), Error> {
        let lease = self.client.lease_grant(REGISTRATION_TTL_S as i64, 0).await?.id;
        put_all(&self.client, vec![shop::registration(self.number)], lease).await?;
        self.lease = Some(lease);
        Ok(())
    }

    async fn renew(&mut self, lease: i64) -> Result<(), Error> {
        match self.client.lease_keep_alive(lease).await {
            Ok(renewed) if renewed.ttl > 0 => {}
            Ok(_) | Err(Error::Rejected { .. }) => self.lease = None,
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Sends one request. Each service writes at its own rate, so that the members' charts differ.
    async fn work(&self, step: u64) -> Result<(), Error> {
        if step % (3 + 2 * self.number as u64) == 1 {
            let (key, value) = shop::counter(self.number, step);
            return self.client.put(key, value).await.map(drop);
        }
        self.client.get(shop::key_to_read(step)).await.map(drop)
    }
}
