//! The limits of `kvorum bench`, on which the scripts in `bench/` rely.

use serde_json::Value;

use crate::cluster::Cluster;
use crate::program::{run, try_run};

async fn report(cluster: &Cluster, words: &str) -> Value {
    let endpoints = cluster.endpoints(0).join(",");
    let fixed = ["--endpoints", &endpoints, "--warmup=0s", "--output=json"];
    let args: Vec<&str> = words.split(' ').chain(fixed).collect();
    serde_json::from_str(&run(&args).await).unwrap()
}

#[tokio::test]
async fn a_run_keeps_its_number_of_calls_and_its_rate() {
    let mut cluster = Cluster::start(1, &[]).await;
    cluster.leader().await;
    let counted = report(&cluster, "bench put --calls-max=300 --duration=60s").await;
    assert_eq!(counted["ops"], 300);

    let paced = report(&cluster, "bench put --rate-max=20 --duration=3s").await;
    let seconds = paced["seconds"].as_f64().unwrap();
    assert!(paced["ops"].as_f64().unwrap() <= 20.0 * seconds + 2.0, "{paced}");
    assert_eq!(paced["put"]["p99_us_by_second"].as_array().unwrap().len(), 3);
}

#[tokio::test]
async fn kubernetes_load_compacts_other_keys_only_on_request() {
    let cluster = Cluster::start(1, &[]).await;
    let member = &cluster.members[0];
    let client = member.client();
    let load = "bench kubernetes --key-space=3";
    // The second run finds the keys of the first.
    for _ in 0..2 {
        assert_eq!(report(&cluster, load).await["ops"], 3);
    }

    for key in ["/registry/pods/a", "bench0"] {
        let written = client.put(key, "v").await.unwrap().header.unwrap().revision;
        let args: Vec<&str> = load.split(' ').chain(["--endpoints", &member.client]).collect();
        try_run(&args).await.failed(2, &["--compact-other-keys"]);
        assert_eq!(member.status().await.unwrap().revision, written);
        assert_eq!(
            report(&cluster, &format!("{load} --compact-other-keys")).await["ops"],
            3
        );
        run(&["del", key, "--endpoints", &member.client]).await;
    }
}
