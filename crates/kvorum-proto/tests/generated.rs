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
    "kvorum/v1/tokens.proto",
    "grpc/health/v1/health.proto",
];

fn generate(proto: &Path, out: &Path) {
    // What programs need to know of the messages at run time: without the comments.
    let mut compiler = protox::Compiler::new([proto]).unwrap();
    compiler.include_imports(true).open_files(FILES).unwrap();
    fs::write(out.join("descriptors.bin"), compiler.encode_file_descriptor_set()).unwrap();

    tonic_prost_build::configure()
        .build_transport(false)
        // Members have their own router, in `kvorum-api`.
        .build_server(false)
        // `Bytes` fields are slices of the buffer that the request arrived in: nothing is copied.
        .bytes(".")
        .out_dir(out)
        .compile_fds(protox::compile(FILES, [proto]).unwrap())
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
