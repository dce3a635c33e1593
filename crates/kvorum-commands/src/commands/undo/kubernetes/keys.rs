//! The keys under which the API server stores objects.
//!
//! The key of a namespaced object is `PREFIX/RESOURCE/NAMESPACE/NAME`. `RESOURCE` has two parts for Services, Endpoints and
//! custom resources (`GROUP/PLURAL`), and one part otherwise. Only groups contain a dot, and no name contains a slash.

use bytes::Bytes;

use super::object::OwnerReference;

pub const NAMESPACES: &str = "namespaces";
pub const SERVICES: &str = "services/specs";
pub const ENDPOINTS: &str = "services/endpoints";
pub const CLAIMS: &str = "persistentvolumeclaims";

/// Reads the value of `--namespace`.
pub fn parse_name(text: &str) -> Result<String, String> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    match !text.is_empty() && text.bytes().all(is_allowed) {
        true => Ok(text.to_owned()),
        false => {
            Err("expected one name of lower-case letters, digits and hyphens, such as `shop`".to_owned())
        }
    }
}

/// Identifies an object within its namespace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectPath {
    pub resource: String,
    pub name: String,
}

impl ObjectPath {
    pub fn is(&self, resource: &str, name: &str) -> bool {
        self.resource == resource && self.name == name
    }

    /// The name of the CustomResourceDefinition, if the object is a custom resource.
    pub fn definition(&self) -> Option<String> {
        let (group, plural) = self.resource.split_once('/')?;
        group.contains('.').then(|| format!("{plural}.{group}"))
    }

    /// The name of the resource for `kubectl get`.
    pub fn resource_name(&self) -> String {
        match self.resource.as_str() {
            SERVICES => "services".to_owned(),
            ENDPOINTS => "endpoints".to_owned(),
            "controllers" => "replicationcontrollers".to_owned(),
            other => self.definition().unwrap_or_else(|| other.to_owned()),
        }
    }
}

pub struct Namespace {
    /// The API server's `--etcd-prefix`, with a final slash.
    pub prefix: Bytes,
    pub name: String,
}

impl Namespace {
    pub fn new(prefix: &[u8], name: &str) -> Namespace {
        Namespace {
            prefix: [prefix.strip_suffix(b"/").unwrap_or(prefix), b"/"]
                .concat()
                .into(),
            name: name.to_owned(),
        }
    }

    /// The path of the Namespace object, or of an object in the namespace. Events have none.
    pub fn path_of(&self, key: &[u8]) -> Option<ObjectPath> {
        let path = str::from_utf8(key.strip_prefix(&self.prefix[..])?).ok()?;
        let (folder, name) = path.rsplit_once('/')?;
        let (resource, namespace) = match folder {
            NAMESPACES => (NAMESPACES, name),
            _ => folder.rsplit_once('/')?,
        };

        let first = resource.split('/').next()?;
        let parts = if first == "services" || first.contains('.') {
            2
        } else {
            1
        };
        let is_member =
            namespace == self.name && resource.split('/').count() == parts && resource != "events";
        is_member.then(|| ObjectPath {
            resource: resource.to_owned(),
            name: name.to_owned(),
        })
    }

    /// The key of the Namespace object.
    pub fn key(&self) -> Bytes {
        self.key_of(NAMESPACES, &self.name)
    }

    pub fn volume_key(&self, name: &str) -> Bytes {
        self.key_of("persistentvolumes", name)
    }

    pub fn definition_key(&self, name: &str) -> Bytes {
        self.key_of("apiextensions.k8s.io/customresourcedefinitions", name)
    }

    /// The keys that an owner may have. A reference names neither the resource nor its scope, so this tries the regular plurals.
    pub fn owner_keys(&self, owner: &OwnerReference) -> Vec<Bytes> {
        let kind = owner.kind.to_lowercase();
        let mut resources = match (owner.api_version.as_str(), kind.as_str()) {
            ("v1", "node") => vec!["minions".to_owned()],
            ("v1", "service") => vec![SERVICES.to_owned()],
            ("v1", "endpoints") => vec![ENDPOINTS.to_owned()],
            ("v1", "replicationcontroller") => vec!["controllers".to_owned()],
            _ => vec![kind.clone(), format!("{kind}s"), format!("{kind}es")],
        };
        resources.extend(kind.strip_suffix('y').map(|stem| format!("{stem}ies")));
        if let Some((group, _)) = owner.api_version.split_once('/') {
            let custom: Vec<String> = resources
                .iter()
                .map(|plural| format!("{group}/{plural}"))
                .collect();
            resources.extend(custom);
        }

        let namespaced = format!("{}/{}", self.name, owner.name);
        resources
            .iter()
            .flat_map(|resource| {
                [
                    self.key_of(resource, &owner.name),
                    self.key_of(resource, &namespaced),
                ]
            })
            .collect()
    }

    /// The prefix of the Services of all namespaces.
    pub fn all_services(&self) -> Bytes {
        self.key_of(SERVICES, "")
    }

    fn key_of(&self, resource: &str, name: &str) -> Bytes {
        [&self.prefix[..], resource.as_bytes(), b"/", name.as_bytes()]
            .concat()
            .into()
    }
}
