//! The generated files are those of `proto/`. With `KVORUM_GENERATE=1` they are written first.

#![allow(clippy::disallowed_methods, reason = "tests use files")]
#![allow(clippy::unwrap_used)]

use std::path::{Path, PathBuf};
use std::{env, fs};

const FILES: &[&str] = &[
    "mvccpb/kv.proto",
    "authpb/auth.proto",
    "etcdserverpb/rpc.proto",
    "v3lockpb/lock.proto",
    "v3electionpb/election.proto",
    "kv/kv.proto",
    "kv_pb/kv.proto",
    "raft_pb/raft.proto",
    "kvorum/v1/kvorum.proto",
    "kvorum/v1/history.proto",
    "kvorum/v1/upgrade.proto",
    "kvorum/v1/follow.proto",
    "kvorum/v1/inspect.proto",
    "kvorum/v1/discovery.proto",
    "kvorum/v1/settings.proto",
    "kvorum/v1/site.proto",
    "grpc/health/v1/health.proto",
];

const PACKAGE: &str = "kvorum.v1";

/// The released messages that have grown or contain one that has, each with the number of its last released field.
const GROWN: &[(&str, i32)] = &[
    ("ChangesResponse", 4),
    ("CheckupResponse", 5),
    ("DiffResponse", 4),
    ("Difference", 3),
    ("FoundRequest", 0),
    ("HistoryWitness", 13),
    ("IntroduceRequest", 2),
    ("IntroduceResponse", 8),
    ("MemberReport", 18),
    ("PeerReportResponse", 3),
    ("PermitsResponse", 5),
    ("SetSettingsRequest", 2),
    ("SettingsResponse", 6),
    ("StatusResponse", 60),
    ("SurveyRequest", 1),
    ("SurveyResponse", 11),
    ("TopResponse", 10),
    ("UndoResponse", 4),
    ("UndoStep", 2),
    ("UsageRequest", 2),
    ("UsageResponse", 8),
    ("Version", 9),
    ("VersionsResponse", 2),
];

/// The messages that only new fields use. They have no released form, and so may grow freely.
const INTERNAL: &[&str] = &[
    "DataExtent",
    "Holder",
    "Login",
    "MainPrefix",
    "MemberCondition",
    "QuotaChange",
    "QuotaStatus",
];

fn last_released_field(message: &str) -> Option<i32> {
    GROWN
        .iter()
        .find(|(name, _)| *name == message)
        .map(|(_, last)| *last)
}

fn generate(proto: &Path, out: &Path) {
    // What programs need to know of the messages at run time: without the comments.
    let mut compiler = protox::Compiler::new([proto]).unwrap();
    compiler.include_imports(true).open_files(FILES).unwrap();
    fs::write(out.join("descriptors.bin"), compiler.encode_file_descriptor_set()).unwrap();

    generate_released(proto, out);
    generate_current(proto, out);
}

fn builder(out: &Path) -> tonic_prost_build::Builder {
    tonic_prost_build::configure()
        .build_transport(false)
        // `Bytes` fields are slices of the buffer that the request arrived in: nothing is copied.
        .bytes(".")
        .out_dir(out)
}

/// Writes all packages and their services, without the fields that came after a release.
fn generate_released(proto: &Path, out: &Path) {
    let mut descriptors = protox::compile(FILES, [proto]).unwrap();
    let files = descriptors
        .file
        .iter_mut()
        .filter(|file| file.package() == PACKAGE);
    for message in files.flat_map(|file| &mut file.message_type) {
        if let Some(last) = last_released_field(message.name()) {
            message.field.retain(|field| field.number() <= last);
        }
    }

    // The generator leaves out a message that has a path elsewhere.
    let builder = INTERNAL.iter().fold(builder(out), |builder, name| {
        builder.extern_path(format!(".{PACKAGE}.{name}"), format!("crate::current::{name}"))
    });
    builder.compile_fds(descriptors).unwrap();
}

/// Writes the grown and the internal messages with all their fields. They refer to the released form of all other types.
fn generate_current(proto: &Path, out: &Path) {
    let scratch = tempfile::tempdir().unwrap();
    let mut builder = builder(scratch.path());
    let mut descriptors = protox::compile(FILES, [proto]).unwrap();
    for file in descriptors
        .file
        .iter_mut()
        .filter(|file| file.package() == PACKAGE)
    {
        file.service.clear();
        let messages = file.message_type.iter().map(|message| message.name());
        let types = messages.chain(file.enum_type.iter().map(|values| values.name()));
        for name in types.filter(|name| last_released_field(name).is_none() && !INTERNAL.contains(name)) {
            builder = builder.extern_path(format!(".{PACKAGE}.{name}"), format!("crate::kvorum::v1::{name}"));
        }
    }

    builder.compile_fds(descriptors).unwrap();
    fs::copy(
        scratch.path().join(format!("{PACKAGE}.rs")),
        out.join("current.rs"),
    )
    .unwrap();
}

#[test]
fn generated_files_are_those_of_the_definitions() {
    let here = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    let (proto, kept) = (here.join("../../proto"), here.join("src/generated"));
    if env::var_os("KVORUM_GENERATE").is_some() {
        generate(&proto, &kept);
    }
    let fresh = tempfile::tempdir().unwrap();
    generate(&proto, fresh.path());
    let names = |dir: &Path| {
        let entries = fs::read_dir(dir).unwrap();
        let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        names
    };
    assert_eq!(names(&kept), names(fresh.path()));
    for name in names(&kept) {
        let is_same = fs::read(kept.join(&name)).unwrap() == fs::read(fresh.path().join(&name)).unwrap();
        assert!(
            is_same,
            "{} is out of date; see the documentation of this crate",
            name.display()
        );
    }
}
