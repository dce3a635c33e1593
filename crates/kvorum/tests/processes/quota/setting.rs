//! The quotas of a running cluster change with `kvorum settings`.

use super::*;

#[tokio::test]
async fn commands_of_doctor_bring_a_full_cluster_back() {
    let mut cluster = Cluster::start(1, &["--quota-bytes=4200000", "--quota-alarm-stays"]).await;
    cluster.wait_for_setup().await;
    let member = &cluster.members[0];
    let client = member.client();
    // Programs in Go compare this text.
    let Error::Rejected { message, .. } = fill(&client, "runaway/{}", VALUE_BYTES).await else {
        panic!("the member has not refused the put")
    };
    assert_eq!(message, "etcdserver: mvcc: database space exceeded");

    let found = finding(member, "alarm", "settings set quota").await;
    for quoted in found["advice"].as_str().unwrap().split('`') {
        if let Some(line) = quoted.strip_prefix("kvorum ") {
            let (line, _) = line.split_once(" --endpoints").unwrap_or((line, ""));
            kvorum(member, line).await;
        }
    }
    let error = fill(&client, "runaway/more-{}", VALUE_BYTES).await;
    assert!(error.to_string().contains("runaway/ holds"), "{error}");
    client.put("quiet/new", "v").await.unwrap();
    assert_eq!(client.alarms().await.unwrap().alarms, []);
}

#[tokio::test]
async fn harmful_sizes_are_refused_or_confirmed_and_the_flag_can_count_again() {
    let mut cluster = Cluster::start(1, &["--quota-bytes=8MiB"]).await;
    cluster.wait_for_setup().await;
    let member = &cluster.members[0];
    member.client().put("k", incompressible(1_200_000)).await.unwrap();
    try_kvorum(member, "settings set soft-quota 9MiB")
        .await
        .failed(1, &["would exceed the quota"]);
    assert!(
        try_kvorum(member, "settings set quota 8192 --yes")
            .await
            .stderr
            .contains("at least 1MiB")
    );
    for name in ["quota", "soft-quota"] {
        let ran = try_kvorum(member, &format!("settings set {name} 1MiB")).await;
        assert!(ran.code == Some(2) && ran.stderr.contains("add --yes"), "{ran:?}");
    }
    member.client().put("k", "v").await.unwrap();

    kvorum(member, "settings set quota 1MiB --yes").await;
    kvorum(member, "settings set quota 1MiB").await;
    member.client().put("k", "v").await.unwrap_err();
    member.wait_for_log("ignored this member's quota").await;
    finding(member, "quota-ignored", "settings unset quota").await;

    assert!(
        kvorum(member, "settings unset quota")
            .await
            .contains("8MiB (the flag")
    );
    member.client().put("k", "v").await.unwrap();

    kvorum(member, "settings set quota 9MiB").await;
    kvorum(member, "settings set soft-quota 9MiB").await;
    finding(member, "quota-ignored", "is reached first").await;
}
