//! Members of another cluster: they listen where members of this one were, have their IDs and names, and call as they do.

use std::collections::BTreeMap;

use kvorum_raft::MemberId;
use kvorum_replica::peers::{Hello, Links, PATIENCE, PROTOCOL};

use crate::connections::{Call, Response};
use crate::env::{Env, Event};
use crate::host::TOKEN_HASH;
use crate::marks::Mark;
use crate::network::{HOSTS_APART, HostId};

const CALL_INTERVAL: u64 = 1_000_000;

impl Env {
    /// A member of another cluster begins to listen at this address. Only the cluster's UUID tells it from `member`.
    pub(crate) fn settle_stranger(&mut self, address: String, member: MemberId) {
        let host = 2 * HOSTS_APART + self.strangers.len() as HostId;
        self.note(format_args!("a stranger listens at {address}"));
        let own = Hello {
            version: PROTOCOL,
            cluster_uuid: u128::from(self.random.next()) | 1 << 127,
            token_hash: TOKEN_HASH,
            member,
            incarnation: u128::from(self.random.next()) | 1,
            boot: self.random.next(),
            feature_level: kvorum_mvcc::FEATURE_LEVEL,
            name: format!("m{member}"),
            addresses: vec![address.clone()],
            ..Hello::default()
        };
        self.strangers.insert(host, Links::new(own, BTreeMap::new()));
        self.net.occupy(address, host);
        self.schedule(CALL_INTERVAL, Event::StrangerCalls { host });
    }

    /// A member of the cluster calls where a stranger is.
    pub(crate) fn stranger_called(&mut self, host: HostId, call: &Call) {
        let links = self.strangers.get_mut(&host).expect("who listens is known");
        let by = links.own().member;
        match links.receive(&call.hello) {
            Ok(_) => self.fail(format!(
                "a stranger at {} takes a member for one of its own",
                call.address
            )),
            Err(why) => {
                self.reach(Mark::StrangerMet);
                self.reply(host, call, Response::Refused { why, by });
            }
        }
    }

    /// A stranger calls a member.
    pub(crate) fn stranger_calls(&mut self, host: HostId) {
        let addresses = self.net.addresses_but(host);
        if self.calm || addresses.is_empty() {
            return;
        }
        self.schedule(CALL_INTERVAL, Event::StrangerCalls { host });
        let (address, hello) = (
            self.random.pick(&addresses).clone(),
            self.strangers[&host].hello(0),
        );
        self.call(Call {
            from: host,
            life: 0,
            id: 0,
            address,
            hello,
            until: self.now + PATIENCE,
        });
    }

    /// What a stranger hears, or a machine that is gone.
    pub(crate) fn stranger_answered(&mut self, host: HostId, reply: &Response) {
        if let Response::Taken { hello, .. } = reply
            && self.strangers.contains_key(&host)
        {
            self.fail(format!(
                "member {} takes a stranger for one of its cluster",
                hello.member
            ));
        }
    }
}
