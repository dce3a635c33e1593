#![allow(clippy::unwrap_used)]

use kvorum_client::proto::v1::Version;
use serde_json::json;

use super::*;
use crate::inspect::words::preview;

/// Reads a value that a real API server stored.
fn real(name: &str) -> Vec<u8> {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata");
    std::fs::read(format!("{directory}/{name}")).unwrap()
}

/// Encodes a protobuf field of less than 16 KiB.
fn field(number: u8, content: &[u8]) -> Vec<u8> {
    let head = [
        number << 3 | 2,
        content.len() as u8 | 0x80,
        (content.len() >> 7) as u8,
    ];
    [&head, content].concat()
}

fn protobuf(kind: &str, body: &[u8]) -> Vec<u8> {
    let head = [field(1, b"v1"), field(2, kind.as_bytes())].concat();
    [b"k8s\0".to_vec(), field(1, &head), field(2, body)].concat()
}

fn describe(value: &[u8]) -> String {
    let version = Version {
        value: value.to_vec().into(),
        value_bytes: value.len() as u64,
        ..Default::default()
    };
    preview(&version, 0)
}

fn yaml(value: &[u8]) -> String {
    String::from_utf8(for_get(value, false).into_owned()).unwrap()
}

fn changes(from: &[u8], to: &[u8]) -> Vec<String> {
    let mut out = Vec::new();
    hunks::print(&mut out, from, to).unwrap();
    let text = String::from_utf8(out).unwrap();
    text.lines()
        .map(|line| line.strip_prefix(INDENT).unwrap().to_owned())
        .collect()
}

#[track_caller]
fn check_specs(from: Value, to: Value, expected: &[&str]) {
    let [from, to] =
        [from, to].map(|spec| json!({"apiVersion": "a/v1", "kind": "A", "spec": spec}).to_string());
    assert_eq!(changes(from.as_bytes(), to.as_bytes()), expected);
}

#[test]
fn fields_have_the_names_and_types_of_kubectl() {
    let object = Object::decode(&real("deployment-1")).unwrap();
    let fields = object.fields();
    assert_eq!(fields["metadata"]["creationTimestamp"], "2026-12-31T20:59:26Z");
    assert_eq!(fields["metadata"].get("managedFields"), None);
    assert_eq!(fields["spec"].get("paused"), None);
    assert_eq!(fields["spec"]["strategy"]["rollingUpdate"]["maxSurge"], "25%");
    let container = &fields["spec"]["template"]["spec"]["containers"][0];
    assert_eq!(container["resources"], json!({"limits": {"cpu": "500m"}}));
    assert_eq!(container["livenessProbe"]["tcpSocket"], json!({"port": 80}));
}

#[test]
fn unknown_and_contradicting_fields_have_numbers() {
    // The table declares field 4 as a boolean.
    let body = [field(4, b"\xff"), field(9, &field(1, b"new"))].concat();
    assert_eq!(
        yaml(&protobuf("ConfigMap", &body)),
        "apiVersion: v1\nfield 4: \"\\\\xff\"\nfield 9:\n  field 1: new\nkind: ConfigMap"
    );
}

#[test]
fn deep_nesting_ends_in_bytes() {
    let body = (0..5000).fold(Vec::new(), |inner, _| field(2, &inner));
    assert_eq!(yaml(&protobuf("Deep", &body)).matches("field 2").count(), 26);
}

#[test]
fn rollout_shows_only_the_fields_that_changed() {
    assert_eq!(
        changes(&real("deployment-1"), &real("deployment-2")),
        [
            r#"~ metadata.annotations["kubectl.kubernetes.io/last-applied-configuration"]: (hidden)"#,
            "~ metadata.generation: 1 -> 2",
            "~ spec.replicas: 2 -> 3",
            r#"+ spec.template.spec.containers[name=web].env[name=DEBUG].name: "DEBUG""#,
            r#"+ spec.template.spec.containers[name=web].env[name=DEBUG].value: "true""#,
            r#"~ spec.template.spec.containers[name=web].image: "web:1.1" -> "web:1.2""#,
        ]
    );
}

#[test]
fn no_kind_of_change_is_left_out() {
    check_specs(
        json!({"a": {}}),
        json!({"b": []}),
        &["- spec.a: {}", "+ spec.b: []"],
    );
    check_specs(json!({"a": 1}), json!("1"), &[r#"~ spec: {"a":1} -> "1""#]);
    check_specs(json!([1, 2]), json!([2]), &["~ spec: [1,2] -> [2]"]);
    check_specs(
        json!("a\nb"),
        json!("a\nc"),
        &["~ spec:", "@@ -1,2 +1,2 @@", " a", "-b", "+c"],
    );

    let [a, b] = ["a", "b"].map(|name| json!({"name": name}));
    let swapped = [r#"~ spec[0].name: "a" -> "b""#, r#"~ spec[1].name: "b" -> "a""#];
    check_specs(json!([a, b]), json!([b, a]), &swapped);
    check_specs(json!([a, a]), json!([a]), &[r#"- spec[1].name: "a""#]);
}

#[test]
fn secret_stays_hidden_whatever_it_is_compared_with() {
    let json = br#"{"kind":"Secret","apiVersion":"v1","data":{"a":"hunter\n3"},"metadata":{"annotations":{"b":"hunter4"}}}"#;
    let values: [&[u8]; 8] = [
        &real("secret-1"),
        &real("secret-2"),
        json,
        &json[..60],
        br#"{"stringData":[{"name":"hunter5"}],"metadata":1,"apiVersion":"v1","kind":"Secret"}"#,
        &real("deployment-1"),
        b"k8s:enc:aescbc:v1:key:",
        b"other\ntext",
    ];
    for from in values {
        let mut shown = describe(from).into_bytes();
        if let Some(object) = Object::decode(from) {
            print_fields(&mut shown, &object).unwrap();
        }
        for to in values {
            hunks::print(&mut shown, from, to).unwrap();
        }
        let shown = String::from_utf8(shown).unwrap();
        assert!(!shown.contains("hunter"), "{shown}");
    }
    assert_eq!(changes(values[0], values[1])[0], "~ data.password: (hidden)");
    assert!(yaml(values[0]).contains("\n  password: hunter1\n"));
}

#[test]
fn encrypted_and_compressed_values_are_named() {
    assert_eq!(yaml(b"k8s:enc:kms:v2:a:\xff"), "encrypted by Kubernetes (18B)");
    assert_eq!(
        describe(b"\0k8s\x01\x00\x03\x00"),
        "compressed by Kubernetes (8B)"
    );
}

#[test]
fn no_part_of_an_object_controls_the_terminal() {
    let odd = "\x1b[2J\r\x07\u{9b}\u{202e}\n.".as_bytes();
    let entry = [field(1, odd), field(2, odd)].concat();
    let value = protobuf(
        "ConfigMap",
        &[field(1, &field(1, odd)), field(2, &entry)].concat(),
    );
    let mut lines = changes(&protobuf("\x1b", b""), &value);
    lines.push(describe(&value));
    lines.extend(yaml(&value).split('\n').map(str::to_owned));
    for line in lines {
        assert!(line.chars().all(|c| matches!(c, ' '..='~')), "{line:?}");
    }
}
