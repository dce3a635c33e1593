//! A few Kubernetes objects, as its API server stores them: `k8s\0`, then a `runtime.Unknown` that holds the object.
//!
//! The field numbers are those of the `generated.proto` files in `k8s.io/api` and `k8s.io/apimachinery`.

use prost::encoding::{bytes, uint64};

use super::Pair;

const NAMESPACE: &str = "shop";
/// When the objects were created, as Unix time.
const CREATED_S: u64 = 1_767_225_600;

/// A protobuf message under construction.
#[derive(Default)]
struct Message(Vec<u8>);

impl AsRef<[u8]> for Message {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Message {
    fn number(mut self, field: u32, value: u64) -> Self {
        uint64::encode(field, &value, &mut self.0);
        self
    }

    /// Adds a string or a message.
    fn with(mut self, field: u32, value: impl AsRef<[u8]>) -> Self {
        bytes::encode(field, &value.as_ref().to_vec(), &mut self.0);
        self
    }

    /// Adds an entry of a map.
    fn entry(self, field: u32, key: &str, value: &str) -> Self {
        self.with(field, message().with(1, key).with(2, value))
    }
}

fn message() -> Message {
    Message::default()
}

pub fn objects() -> Vec<Pair> {
    let namespace = message()
        .with(
            1,
            message()
                .with(1, NAMESPACE)
                .with(8, message().number(1, CREATED_S)),
        )
        .with(2, message().with(1, "kubernetes"))
        .with(3, message().with(1, "Active"));
    let mut objects = vec![stored(
        &format!("namespaces/{NAMESPACE}"),
        "v1",
        "Namespace",
        namespace,
    )];
    for (host, app) in [(10, "checkout"), (20, "catalog")] {
        let config = object(app, app)
            .entry(2, "LOG_LEVEL", "info")
            .entry(2, "REGION", "eu-west");
        objects.extend([
            stored(
                &format!("configmaps/{NAMESPACE}/{app}"),
                "v1",
                "ConfigMap",
                config,
            ),
            stored(
                &format!("services/specs/{NAMESPACE}/{app}"),
                "v1",
                "Service",
                service(app, host),
            ),
            stored(
                &format!("deployments/{NAMESPACE}/{app}"),
                "apps/v1",
                "Deployment",
                deployment(app),
            ),
        ]);
        for (node, suffix) in [(1, "x7k2p"), (2, "m4qzt")] {
            let name = format!("{app}-6d5f8c7b9-{suffix}");
            let pod = object(&name, app)
                .with(2, pod_spec(app).with(10, format!("worker-{node}")))
                .with(
                    3,
                    message()
                        .with(1, "Running")
                        .with(6, format!("10.244.{node}.{host}")),
                );
            objects.push(stored(&format!("pods/{NAMESPACE}/{name}"), "v1", "Pod", pod));
        }
    }
    objects
}

fn stored(path: &str, api_version: &str, kind: &str, object: Message) -> Pair {
    let envelope = Message(b"k8s\0".to_vec())
        .with(1, message().with(1, api_version).with(2, kind))
        .with(2, object)
        .with(3, "")
        .with(4, "");
    (format!("/registry/{path}"), envelope.0)
}

/// An object with only its `ObjectMeta`: name, namespace, creation time and a label.
fn object(name: &str, app: &str) -> Message {
    let metadata = message()
        .with(1, name)
        .with(3, NAMESPACE)
        .with(8, message().number(1, CREATED_S));
    message().with(1, metadata.entry(11, "app", app))
}

/// A `PodSpec` with one container and the restart policy.
fn pod_spec(app: &str) -> Message {
    let container = message()
        .with(1, app)
        .with(2, format!("registry.example.com/shop/{app}:1.4.2"))
        .with(6, message().number(3, 8080).with(4, "TCP"));
    message().with(2, container).with(3, "Always")
}

/// The spec has a port, a selector, the cluster IP and the type.
fn service(app: &str, host: u8) -> Message {
    let spec = message()
        .with(1, message().with(1, "http").with(2, "TCP").number(3, 8080))
        .entry(2, "app", app)
        .with(3, format!("10.96.0.{host}"))
        .with(4, "ClusterIP");
    object(app, app).with(2, spec)
}

/// The spec has replicas, a selector and a template. The status has all, available and ready replicas.
fn deployment(app: &str) -> Message {
    let template = message()
        .with(1, message().entry(11, "app", app))
        .with(2, pod_spec(app));
    let spec = message()
        .number(1, 2)
        .with(2, message().entry(1, "app", app))
        .with(3, template);
    let status = message().number(2, 2).number(4, 2).number(7, 2);
    object(app, app).with(2, spec).with(3, status)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use prost::Message;

    #[derive(Message)]
    struct Names {
        #[prost(string, tag = "1")]
        first: String,
        #[prost(string, tag = "2")]
        second: String,
    }

    /// The envelope has its type in field 1 and the object in field 2. An object has its metadata in field 1.
    #[derive(Message)]
    struct Described {
        #[prost(message, required, tag = "1")]
        names: Names,
        #[prost(bytes, tag = "2")]
        content: Vec<u8>,
    }

    #[test]
    fn objects_decode_and_have_the_kind_and_name_of_their_key() {
        for (key, value) in super::objects() {
            let envelope = Described::decode(value.strip_prefix(b"k8s\0").unwrap()).unwrap();
            let kind = envelope.names.second.to_lowercase();
            assert!(key.starts_with(&format!("/registry/{kind}s/")), "{key}");
            let object = Described::decode(envelope.content.as_slice()).unwrap();
            assert_eq!(key.rsplit('/').next().unwrap(), object.names.first);
        }
    }
}
