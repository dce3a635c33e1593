//! The fields of stored objects that an undo depends on. An encrypted or compressed value is *opaque*: it shows none of them.

use serde::Deserialize;
use serde_json::Value;

use crate::kubernetes::Object;

/// The status that `helm uninstall` gives a release before it deletes any object.
pub const UNINSTALLING: &str = "uninstalling";

#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Metadata {
    pub uid: String,
    pub deletion_timestamp: Option<String>,
    pub owner_references: Vec<OwnerReference>,
    labels: Option<HelmLabels>,
}

/// The labels of a Secret or ConfigMap in which Helm records a release.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
struct HelmLabels {
    owner: String,
    status: String,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct OwnerReference {
    pub api_version: String,
    pub kind: String,
    pub uid: String,
    pub name: String,
    pub controller: bool,
}

impl Metadata {
    /// `None` if the value is opaque.
    pub fn of(value: &[u8]) -> Option<Metadata> {
        Metadata::deserialize(&fields(value)?["metadata"]).ok()
    }

    /// Whether the object's deletion has begun.
    pub fn is_marked(&self) -> bool {
        self.deletion_timestamp.is_some()
    }

    /// The status of the release, if the object is one of Helm's records.
    pub fn release_status(&self) -> Option<&str> {
        let labels = self.labels.as_ref()?;
        (labels.owner == "helm").then_some(labels.status.as_str())
    }

    /// Whether the object records a release for which `helm uninstall` has begun or ended.
    pub fn is_uninstalled(&self) -> bool {
        matches!(self.release_status(), Some(UNINSTALLING | "uninstalled"))
    }
}

/// The object in the shape of `kubectl get -o json`; `None` if the value is opaque.
pub fn fields(value: &[u8]) -> Option<Value> {
    Object::decode(value).map(Object::into_fields)
}

pub fn is_marked(value: &[u8]) -> bool {
    Metadata::of(value).is_some_and(|metadata| metadata.is_marked())
}

/// The elements of a list that may be absent.
pub fn elements(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// The cluster IPs and node ports of a Service, in words. No two Services may share one of them.
pub fn addresses(service: &[u8]) -> Vec<String> {
    let service = fields(service).unwrap_or_default();
    let spec = &service["spec"];

    let ips = elements(&spec["clusterIPs"]).iter().chain([&spec["clusterIP"]]);
    let ips = ips
        .filter_map(Value::as_str)
        .filter(|ip| !matches!(*ip, "" | "None"));
    let ports = elements(&spec["ports"]).iter().map(|port| &port["nodePort"]);
    let ports = ports
        .chain([&spec["healthCheckNodePort"]])
        .filter_map(Value::as_u64);

    let ports = ports
        .filter(|port| *port > 0)
        .map(|port| format!("node port {port}"));
    ips.map(|ip| format!("address {ip}")).chain(ports).collect()
}
