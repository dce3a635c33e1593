use tonic::Status;

use super::*;
use crate::rpc;

#[test]
fn the_text_format() {
    let mut page = Exposition::default();
    page.gauge("a", "An a.").sample(&[], 7);
    page.counter("b", "A b.")
        .sample(&[("x", "q\"\\\n"), ("y", "z")], 1);
    page.histogram("h", "An h.")
        .buckets(&[("m", "n")], &[0.5, 1.0], &[1, 2, 3], 4.5);
    let expected = "# HELP a An a.\n# TYPE a gauge\na 7\n\
        # HELP b A b.\n# TYPE b counter\nb{x=\"q\\\"\\\\\\n\",y=\"z\"} 1\n\
        # HELP h An h.\n# TYPE h histogram\n\
        h_bucket{m=\"n\",le=\"0.5\"} 1\nh_bucket{m=\"n\",le=\"1\"} 3\nh_bucket{m=\"n\",le=\"+Inf\"} 6\n\
        h_sum{m=\"n\"} 4.5\nh_count{m=\"n\"} 6\n";
    assert_eq!(page.into_text(), expected);
}

/// As in etcd, the `success` label separates slow successful requests from slow failures.
#[test]
fn durations_of_requests_tell_failures_apart() {
    let metrics = Metrics::default();
    for result in [Ok(()), Err(Status::unavailable("no leader")), Ok(())] {
        let _ = metrics.begin_call(rpc!("KV/Put")).end(result);
    }
    let mut page = Exposition::default();
    metrics.render_requests(&mut page);
    metrics.render_calls(&mut page);
    let text = page.into_text();
    for (line, count) in [
        (
            "etcd_server_request_duration_seconds_count{success=\"false\",type=\"Put\"}",
            1,
        ),
        (
            "etcd_server_request_duration_seconds_count{success=\"true\",type=\"Put\"}",
            2,
        ),
    ] {
        assert!(text.contains(&format!("{line} {count}\n")), "{line}: {text}");
    }
    let all = text.lines().find(|line| {
        line.starts_with("grpc_server_handling_seconds_count")
            && line.contains("grpc_method=\"Put\",grpc_service=\"etcdserverpb.KV\"")
    });
    assert!(all.unwrap().ends_with(" 3"), "{all:?}");
}

/// Scripts for etcd query single buckets by their bounds. A query for a missing bucket returns no data.
#[test]
fn etcds_metrics_have_etcds_buckets() {
    let metrics = Metrics::default();
    let _ = metrics.begin_call(rpc!("KV/Range")).end(Ok(()));
    let mut page = Exposition::default();
    metrics.render_requests(&mut page);
    metrics.render_calls(&mut page);
    page.histogram("disk", "A disk.")
        .histogram(&[], Bounds::Disk, &metrics.applies);
    let text = page.into_text();
    for bucket in [
        "etcd_server_range_duration_seconds_bucket{success=\"true\",le=\"0.0128\"} 1",
        "disk_bucket{le=\"0.008\"} 0",
        "disk_bucket{le=\"8.192\"} 0",
    ] {
        assert!(text.contains(bucket), "{bucket}: {text}");
    }
    assert!(text.contains("grpc_type=\"unary\",le=\"0.025\"}"), "{text}");
}
