//! Users that come from etcd may do what they could do there.
//!
//! `etcd-3.4.snapshot` is from etcd 3.4.23. It has the keys `own` and `secret`. The password of `root` is 88 times `p`. The
//! user `u:u` has the role `t`, with the permissions `own`, from the empty key on, from the empty key to `z`, and from `z` to
//! `a`. `kvorum-0.3.0.snapshot` is what that version made of it. Afterwards etcd got the key `more`, and `u` a role for it
//! whose name is not UTF-8.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kvorum_client::proto::etcd::AuthUserChangePasswordRequest;

use super::{as_user, check_refused};
use crate::cluster::{Cluster, Member, turn};
use crate::program::run;

async fn restored(file: &str) -> Cluster {
    let turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut member = Member::new("a", dir.path(), &[]);
    let file = format!("{}/tests/processes/users/{file}", env!("CARGO_MANIFEST_DIR"));
    run(&[
        "restore",
        &file,
        "--name",
        "a",
        "--data-dir",
        member.data_dir.to_str().unwrap(),
    ])
    .await;
    member.start();
    member.wait_for_log("listening").await;
    Cluster::of(vec![member], dir, turn)
}

async fn check_only_own_key(at: &str) {
    for args in [["get", "secret"], ["del", "secret"]] {
        check_refused(&as_user(at, "u:u", &args).await, "permission denied");
    }
    assert_eq!(as_user(at, "u:u", &["get", "own"]).await.stdout, "v\n");
}

#[tokio::test]
async fn snapshot_of_etcd_keeps_the_meaning_of_passwords_and_permissions() {
    let cluster = restored("etcd-3.4.snapshot").await;
    let at = &cluster.members[0].client;
    check_only_own_key(at).await;
    assert_eq!(as_user(at, "u:u", &["get", "more"]).await.stdout, "v\n");
    let roles = as_user(at, &format!("root:{}", "p".repeat(88)), &["role", "list"]).await;
    assert_eq!(roles.stdout, "\\xe4\nt\n", "{roles:?}");
}

#[tokio::test]
async fn permissions_with_an_empty_key_that_were_taken_over_are_revoked() {
    let cluster = restored("kvorum-0.3.0.snapshot").await;
    let member = &cluster.members[0];
    member
        .wait_for_log("revoked a permission with an empty key")
        .await;
    for end in ["range_end=z", "range_end=\\x00"] {
        member.wait_for_log(end).await;
    }
    check_only_own_key(&member.client).await;
}

#[tokio::test]
async fn hashes_that_etcd_accepts_are_accepted() {
    let cluster = Cluster::start(1, &["--bcrypt-cost", "4"]).await;
    let member = &cluster.members[0];
    let at = member.client.as_str();
    let hashes = [
        (
            "root",
            "$2y$10$XajjQvNhvvRt5GSeFk1xFeyqRrsxkhBkUiQeg0dt.wU1qD4aFDcga\n",
        ),
        (
            "version",
            "$2$10$XajjQvNhvvRt5GSeFk1xFeyqRrsxkhBkUiQeg0dt.wU1qD4aFDcga",
        ),
        (
            "salt",
            "$2a$10$XajjQvNhvvRt5GSeFk1xFfyqRrsxkhBkUiQeg0dt.wU1qD4aFDcga",
        ),
    ];
    for (name, hash) in hashes {
        run(&["user", "add", &format!("{name}:old"), "--endpoints", at]).await;
        let request = AuthUserChangePasswordRequest {
            name: name.to_owned(),
            hashed_password: STANDARD.encode(hash),
            ..Default::default()
        };
        member.client().user_change_password(request).await.unwrap();
    }
    run(&["user", "grant-role", "root", "root", "--endpoints", at]).await;
    run(&["auth", "enable", "--endpoints", at]).await;
    for (name, _) in hashes {
        for (password, is_right) in [("allmine", true), ("old", false)] {
            let ran = as_user(at, &format!("{name}:{password}"), &["user", "get", name]).await;
            assert_eq!(ran.code == Some(0), is_right, "{name}: {ran:?}");
        }
    }
}
