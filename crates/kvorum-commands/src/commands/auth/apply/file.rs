//! The file of `auth apply`. It is checked whole, and its passwords are read, before anything is changed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use kvorum_cli::failure::Failure;
use kvorum_cli::password::without_line_end;
use kvorum_cli::permitted::warn_of_wildcard;
use kvorum_cli::text;
use kvorum_client::proto::auth::Permission;
use kvorum_client::proto::auth::permission::Type;
use kvorum_client::{permission, prefix_range};
use serde::Deserialize;

/// The name of the first administrator, and of the role of administrators.
pub(super) const ROOT: &str = "root";

pub(super) struct Accounts {
    pub(super) users: BTreeMap<String, User>,
    pub(super) roles: BTreeMap<String, Vec<Permission>>,
}

pub(super) struct User {
    /// Without a final line end.
    pub(super) password: Option<String>,
    /// The password as its variable has it, if that ends with a line end. Version 0.3.0 has stored it so.
    pub(super) with_line_end: Option<String>,
    pub(super) roles: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct File {
    users: BTreeMap<String, UserTable>,
    roles: BTreeMap<String, RoleTable>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
struct UserTable {
    password_file: Option<PathBuf>,
    password_env: Option<String>,
    roles: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct RoleTable {
    permissions: Vec<PermissionTable>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PermissionTable {
    access: String,
    key: Option<String>,
    prefix: Option<String>,
}

pub(super) fn read(path: &Path) -> Result<Accounts, Failure> {
    let text = text::read(path, "FILE").map_err(Failure::usage)?;
    let dir = path.parent().unwrap_or(path);
    parse(&text, dir).map_err(|why| Failure::usage(format!("{}: {why}", path.display())))
}

fn parse(text: &str, dir: &Path) -> Result<Accounts, String> {
    let file: File = toml::from_str(text).map_err(|error| {
        let before = text.bytes().take(error.span().map_or(0, |span| span.start));
        let line = 1 + before.filter(|byte| *byte == b'\n').count();
        let message = error.message().lines().collect::<Vec<_>>().join(", ");
        format!("line {line}: {message}{}", text::invisible_character_hint(text))
    })?;
    if !file.users.contains_key(ROOT) {
        return Err("authentication needs the user root; add [users.root]".to_owned());
    }
    if file.roles.contains_key(ROOT) {
        return Err("the role root has all permissions; remove [roles.root]".to_owned());
    }
    let users = file.users.into_iter().map(|(name, table)| {
        let given = table.password(dir).map_err(|why| format!("user {name}: {why}"))?;
        let password = given.as_deref().map(|given| without_line_end(given).to_owned());
        if password
            .as_ref()
            .is_some_and(|password| password.ends_with(char::is_whitespace))
        {
            eprintln!(
                "warning: the password of the user {name} ends with white space, which counts as a part of it"
            );
        }
        let with_line_end = given.filter(|given| Some(given) != password.as_ref());
        let mut roles = table.roles;
        roles.extend((name == ROOT).then(|| ROOT.to_owned()));
        roles.sort_unstable();
        roles.dedup();
        Ok((
            name,
            User {
                password,
                with_line_end,
                roles,
            },
        ))
    });
    let roles = file.roles.into_iter().map(|(name, table)| {
        let permissions = table.permissions().map_err(|why| format!("role {name}: {why}"))?;
        Ok((name, permissions))
    });
    Ok(Accounts {
        users: users.collect::<Result<_, String>>()?,
        roles: roles.collect::<Result<_, String>>()?,
    })
}

impl UserTable {
    fn password(&self, dir: &Path) -> Result<Option<String>, String> {
        let password = match (&self.password_file, &self.password_env) {
            (None, None) => return Ok(None),
            (Some(path), None) => text::read(&dir.join(path), "password-file")?
                .trim_end_matches('\n')
                .to_owned(),
            (None, Some(name)) => {
                std::env::var(name).map_err(|_| format!("the variable {name} is not set, or is not UTF-8"))?
            }
            (Some(_), Some(_)) => return Err("give password-file or password-env, not both".to_owned()),
        };
        match without_line_end(&password).is_empty() {
            true => Err(
                "the password is empty; for a user without one, give neither password-file nor password-env"
                    .to_owned(),
            ),
            false => Ok(Some(password)),
        }
    }
}

impl RoleTable {
    fn permissions(self) -> Result<Vec<Permission>, String> {
        let mut all: Vec<Permission> = Vec::new();
        for PermissionTable { access, key, prefix } in self.permissions {
            let kind = Type::from_str_name(&access.to_ascii_uppercase());
            let kind =
                kind.ok_or_else(|| format!("`{access}` is no access; write read, write or readwrite"))?;
            let (name, (key, end)) = match (key, prefix) {
                (Some(key), None) if !key.is_empty() => (key.clone(), (key.into(), Bytes::new())),
                (None, Some(prefix)) => (prefix.clone(), prefix_range(prefix.as_bytes())),
                _ => return Err("a permission needs either a key or a prefix".to_owned()),
            };
            if all.iter().any(|other| other.key == key && other.range_end == end) {
                return Err(format!("`{name}` has two permissions; keep one"));
            }
            warn_of_wildcard(&key);
            all.push(permission(kind, key, end));
        }
        Ok(all)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_read_beside_the_file_and_mistakes_are_named() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("secret"), "\u{feff}a b \r\n").unwrap();
        std::fs::write(dir.path().join("empty"), "\n").unwrap();
        let parsed = |rest: &str| parse(&format!("[users.root]\n{rest}"), dir.path());
        let root = &parsed("password-file = 'secret'").unwrap().users[ROOT];
        assert_eq!(
            (root.password.as_deref(), &root.roles[..]),
            (Some("a b "), &[ROOT.to_owned()][..])
        );
        let role = |permissions: &str| format!("[roles.r]\npermissions = [{permissions}]");
        for (rest, part) in [
            ("password = 'x'", "line 2: unknown field `password`"),
            ("password-file = 'empty'", "user root: the password is empty"),
            ("password-file = 'missing'", "user root: cannot read"),
            (&role("{ access = 'all', key = 'k' }"), "`all` is no access"),
            (&role("{ access = 'read' }"), "either a key or a prefix"),
            (
                &role("{ access = 'Read', key = 'k' }, { access = 'write', key = 'k' }"),
                "two permissions",
            ),
        ] {
            let error = parsed(rest).err().unwrap();
            assert!(error.contains(part), "{error}");
        }
        assert!(parse("", dir.path()).err().unwrap().contains("[users.root]"));
    }
}
