//! `status --can-stop`: whether the other voters keep a quorum while one member restarts.

use kvorum_api::condition::{self, Check, Condition};
use kvorum_client::proto::v1::{StatusResponse, Suffrage};

use super::{Answer, Commits, answered, sites};

/// The verdict as a line, or as an error if the cluster needs the member. Without a name, it is the member of the first answer.
pub(super) fn check(name: Option<&str>, answers: &[Answer], commits: &Commits) -> Result<String, String> {
    if sites::clusters(answers).len() > 1 {
        return Err("the endpoints belong to several clusters; give those of one".to_owned());
    }
    let newest = answered(answers).max_by_key(|status| status.applied_index);
    let newest = newest.ok_or("no member returned its status; see the errors above")?;
    let first = answered(answers).next().unwrap_or(newest);
    let name = name.unwrap_or(&first.name);
    if newest.members.iter().all(|member| member.name != name) {
        return Err(format!(
            "the cluster has no member {name}; `kvorum member list` shows the names"
        ));
    }

    let voters = newest
        .members
        .iter()
        .filter(|member| member.suffrage() != Suffrage::Learner);
    let quorum = voters.clone().count() / 2 + 1;
    let (ready, unready): (Vec<_>, Vec<_>) =
        voters.filter(|member| member.name != name).partition(|member| {
            answered(answers).any(|status| status.member_id == member.id && acknowledges(status, commits))
        });
    if ready.len() >= quorum {
        return Ok(format!("{name} can stop: the other members keep a quorum."));
    }
    let unready: Vec<&str> = unready.iter().map(|member| member.name.as_str()).collect();
    Err(match unready.is_empty() {
        true => format!("{name} cannot stop without an outage: the cluster has fewer than three voters"),
        false => format!(
            "{name} cannot stop: the quorum needs it until {} runs and has caught up; check again then",
            unready.join(" or ")
        ),
    })
}

/// Whether a member has all committed entries, and can store the next one.
fn acknowledges(status: &StatusResponse, commits: &Commits) -> bool {
    let is_impaired = condition::reported(status).iter().any(|present| {
        present.condition.fails(Check::Supervisor)
            || [
                Condition::DiskFull,
                Condition::OtherHistory,
                Condition::DigestDiffers,
            ]
            .contains(&present.condition)
    });
    let has_all = Some(&status.last_index) >= commits.get(&status.cluster_uuid);
    status.leader_id != 0 && status.majority_contact && has_all && !is_impaired
}

#[cfg(test)]
mod tests {
    use kvorum_api::condition::Occasion;

    use kvorum_client::proto::v1::Member;

    use super::*;

    /// Whether m1 and m2 can stop in a cluster of `size` voters and a learner, after `change` of the status of m2.
    fn can_stop(size: u64, change: fn(&mut StatusResponse)) -> [bool; 2] {
        let member = |id| Member {
            id,
            name: format!("m{id}"),
            suffrage: if id > size {
                Suffrage::Learner
            } else {
                Suffrage::Voter
            }
            .into(),
            ..Member::default()
        };
        let answer = |member_id| {
            let mut status = StatusResponse {
                member_id,
                leader_id: 1,
                majority_contact: true,
                commit_index: 9,
                last_index: 9,
                members: (1..=size + 1).map(member).collect(),
                ..StatusResponse::default()
            };
            if member_id == 2 {
                change(&mut status);
            }
            Answer {
                endpoint: String::new(),
                status: Ok(status),
            }
        };
        let answers: Vec<Answer> = (1..=size + 1).map(answer).collect();
        ["m1", "m2"].map(|name| check(Some(name), &answers, &super::super::commits(&answers)).is_ok())
    }

    #[test]
    fn member_can_stop_only_if_a_quorum_of_the_others_acknowledges_writes() {
        assert_eq!(can_stop(3, |_| ()), [true, true]);
        assert_eq!(can_stop(2, |_| ()), [false, false]);
        let faults: [fn(&mut StatusResponse); 3] = [
            |status| status.last_index = 8,
            |status| status.majority_contact = false,
            |status| {
                Condition::OtherHistory
                    .with("m1")
                    .add_to(status, Occasion::Status)
            },
        ];
        for fault in faults {
            assert_eq!(can_stop(3, fault), [false, true]);
            assert_eq!(can_stop(5, fault), [true, true]);
        }
    }
}
