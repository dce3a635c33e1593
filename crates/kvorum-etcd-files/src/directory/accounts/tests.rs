#![allow(clippy::unwrap_used)]

use kvorum_model::Access::{Read, ReadWrite, Write};
use kvorum_model::Command;
use kvorum_mvcc::AuthState;

use super::*;
use crate::directory::{Replay, requests};

/// Accounts with the role `role`.
fn accounts() -> AccountReplay {
    let mut accounts = AccountReplay {
        bcrypt_cost: 4,
        ..AccountReplay::default()
    };
    translate(
        &mut accounts,
        AccountChange::AddRole(Named { name: "role".into() }),
    )
    .unwrap();
    accounts
}

/// Reads the change as an entry of the log.
fn translate(accounts: &mut AccountReplay, change: AccountChange) -> Result<Option<AuthCommand>, Error> {
    let mut entry = Vec::new();
    change.encode(&mut entry);
    let envelope = requests::translate(
        1,
        entry.into(),
        &Replay::new(1000, 4),
        accounts,
        &AuthState::default(),
    )?;
    Ok(envelope.map(|envelope| match envelope.command {
        Command::Auth(command) => command,
        other => panic!("{other:?} changes no account"),
    }))
}

fn stored_hash(accounts: &mut AccountReplay, change: AccountChange) -> Option<String> {
    match translate(accounts, change).unwrap()? {
        AuthCommand::UserAdd { password, .. } | AuthCommand::UserChangePassword { password, .. } => {
            Some(String::from_utf8(password.0.into()).unwrap())
        }
        other => panic!("{other:?} sets no password"),
    }
}

/// Grants the range from `a` to `end`. Returns the access that the role then has to it.
fn grant(accounts: &mut AccountReplay, end: &'static str, access: Access) -> Result<Access, Error> {
    let range = KeyRange {
        key: "a".into(),
        end: end.into(),
    };
    let grant = Grant {
        role: "role".into(),
        permission: Some(schema::stored_permission(&Permission { access, range })),
    };
    match translate(accounts, AccountChange::GrantPermission(grant))? {
        Some(AuthCommand::RoleGrantPermission { permission, .. }) => Ok(permission.access),
        other => panic!("{other:?} is no grant"),
    }
}

#[test]
fn passwords_in_the_log_are_read_as_etcd_reads_them() {
    let empty = stored_hash(&mut accounts(), AccountChange::AddUser(NewUser::default()));
    assert!(bcrypt::verify("", &empty.unwrap()).unwrap());
    let set = |base64: &[u8]| {
        let new = NewPassword {
            hash: base64.into(),
            ..NewPassword::default()
        };
        stored_hash(&mut accounts(), AccountChange::SetPassword(new))
    };
    assert_eq!(set(b"aGFz\naA==\n").as_deref(), Some("hash"));
    assert_eq!(set(b"$2a$10$not base64"), None);
    assert_eq!(set(b"\xff"), None);
}

#[test]
fn empty_new_password_is_a_password_only_in_etcd_3_4() {
    let change = AccountChange::SetPassword(NewPassword::default());
    let mut accounts = accounts();
    assert_eq!(stored_hash(&mut accounts, change.clone()).unwrap(), "");
    accounts.hashes_empty_password = true;
    assert!(bcrypt::verify("", &stored_hash(&mut accounts, change).unwrap()).unwrap());
}

#[test]
fn names_and_passwords_need_not_be_utf8() {
    let user = NewUser {
        name: b"b\xe4r".into(),
        password: b"\xf6".into(),
        ..NewUser::default()
    };
    let hash = stored_hash(&mut accounts(), AccountChange::AddUser(user));
    assert!(bcrypt::verify(b"\xf6", &hash.unwrap()).unwrap());
    let grant = UserRole {
        user: b"b\xe4r".into(),
        role: b"\xfc".into(),
    };
    let expected = AuthCommand::UserGrantRole {
        name: r"b\xe4r".into(),
        role: r"\xfc".into(),
    };
    assert_eq!(
        translate(&mut accounts(), AccountChange::GrantRole(grant)).unwrap(),
        Some(expected)
    );
}

#[test]
fn second_grant_replaces_only_the_first_permission_of_its_key() {
    let accounts = &mut accounts();
    grant(accounts, "", Write).unwrap();
    grant(accounts, "b", Write).unwrap();
    assert_eq!(grant(accounts, "", Read).unwrap(), Read);
    assert_eq!(grant(accounts, "b", Read).unwrap(), ReadWrite);
    let revocation = Revocation {
        role: "role".into(),
        key: "a".into(),
        end: "b".into(),
    };
    translate(accounts, AccountChange::RevokePermission(revocation)).unwrap();
    assert_eq!(grant(accounts, "b", Read).unwrap(), Read);
}

#[test]
fn grant_that_depends_on_an_unstable_sort_is_left_to_etcd() {
    let accounts = &mut accounts();
    for end in ["b", "c", "d", "e", "f", "g", "h"] {
        grant(accounts, end, Write).unwrap();
    }
    assert_eq!(grant(accounts, "b", ReadWrite).unwrap(), ReadWrite);
    let refusal = grant(accounts, "c", Read).unwrap_err().to_string();
    assert!(
        refusal.contains("start the cluster with etcd once more"),
        "{refusal}"
    );
}
