"""What the chart renders, judged by Helm and by the API server. No pod runs here."""

import json
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from common import CHART, ROOT, Json, expect, output, until
from control_plane import Api
from release import helm, kubectl

ISSUER = {"issuerRef": {"kind": "ClusterIssuer", "name": "internal"}}
ON = {"enabled": True}
USERS = {
    "users": {"app": {"passwordSecret": {"name": "app", "key": "password"}, "roles": ["app"]}},
    "roles": {"app": {"permissions": [{"access": "readwrite", "prefix": "app/"}, {"access": "read", "key": 'a "b"'}]}},
}
PEER = {"tls": {"peer": ISSUER}}
ROOT_USER = ON | {"rootPasswordSecret": {"name": "root", "key": "password"}}
INGRESS = ON | {"host": "kv.example"}
RANGES = {"loadBalancerSourceRanges": ["192.0.2.0/24"]}
BALANCER = {"type": "LoadBalancer"}
ANONYMOUS = {"allowAnonymousAccess": True}
MUTUAL_TLS = {"peer": ISSUER, "client": ISSUER | {"requireCertificate": True}}
OTHER_SITE = {"of": ["https://west.example:2379"]}
SITE_USER = {"user": "site", "passwordSecret": {"name": "site", "key": "password"}}
CORS = "--cors=https://other.example,https://kv.example"

# By the name of the release.
ACCEPTED: dict[str, Json] = {
    "defaults": {},
    "laptop": {
        "replicas": 1,
        "storage": {"persistent": False},
        "networkPolicy": {"enabled": False},
        "disruptionBudget": {"enabled": False},
        "spread": {"nodes": "Ignore", "zones": "Ignore"},
        "resources": None,
    },
    "zones": {
        "replicas": 5,
        "spread": {"nodes": "DoNotSchedule", "zones": "DoNotSchedule"},
        "storage": {"size": "1.5Ti", "className": "fast", "whenScaled": "Delete", "whenDeleted": "Delete"},
        "leaders": {"preferred": [0, 1], "lastResort": [4]},
        "nodeSelector": {"disk": "ssd"},
        "tolerations": [{"key": "dedicated", "operator": "Exists"}],
        "priorityClassName": "system-cluster-critical",
    },
    "users": {"auth": ON | USERS},
    "own-secrets": {
        "tls": {"peer": {"existingSecret": "peers"}, "client": {"existingSecret": "tls", "requireCertificate": True}},
        "auth": ROOT_USER | {"users": {"by.certificate": {}}},
    },
    "cert-manager": {"tls": {"peer": ISSUER, "client": ISSUER | {"extraDnsNames": ["kv.example"]}}},
    "metrics": {"metrics": {"podMonitor": ON | {"labels": {"release": "prometheus"}}, "alerts": ON, "dashboard": ON}},
    "snapshot": {
        "clusterToken": "12345",
        "initialSnapshot": {
            "path": "etcd 1.db.gz",
            "volume": {"persistentVolumeClaim": {"claimName": "backups"}},
            "revisionBump": 1_000_000_000,
        },
    },
    "backup": {
        "backup": {
            "to": "s3://backups/new",
            "keep": 0,
            "keySecret": {"name": "backup", "key": "key"},
            "s3": {"existingSecret": "s3", "serviceAccountName": "default"},
        },
        "initialBackup": {"from": "s3://backups/old", "at": 3_000_000_000},
    },
    "standby": {
        "replicas": 1,
        "standby": OTHER_SITE | SITE_USER | {"caSecret": "west", "certSecret": "site"},
        "service": {"externalUrls": ["https://east.example:2379"]},
        "auth": ROOT_USER,
    },
    "exposed": {
        "replicas": 4,
        "fullnameOverride": "etcd",
        "clusterDomain": "k8s.example",
        "service": {"type": "LoadBalancer", "port": 443, "annotations": {"internal": "true"}} | RANGES,
        "ingress": INGRESS | {"className": "nginx", "annotations": {"a": "b"}, "tlsSecret": "console"},
        "allowAnonymousAccess": True,
        "settings": {"cors": "https://other.example"},
        "networkPolicy": {"clients": [{"ipBlock": {"cidr": "192.0.2.0/24"}}], "metrics": []},
        "image": {"repository": "registry.example/kvorum", "digest": f"sha256:{'0' * 64}", "pullSecrets": ["pull"]},
    },
    "1.the-longest-name-that-helm-takes-has-53-characters1": {
        "replicas": 9,
        "podSecurityContext": {"runAsUser": None, "runAsGroup": None, "fsGroup": None},
        "settings": {"requests-max": 8_000_000, "lease-reads": True, "history": "24h", "stop-delay": None},
        "podLabels": {"team": "a", "app.kubernetes.io/name": "other"},
        "podAnnotations": {"note": "a: b"},
        "extraEnv": [{"name": "RUST_BACKTRACE", "value": "1"}],
        "extraVolumes": [{"name": "jwt", "secret": {"secretName": "jwt"}}],
        "extraVolumeMounts": [{"name": "jwt", "mountPath": "/jwt"}],
    },
}

# Values, and a part of the message.
REFUSED: list[tuple[Json, str]] = [
    ({"replicas": 0}, "replicas"),
    ({"replicas": 10}, "replicas"),
    ({"replicas": "three"}, "replicas"),
    ({"replicaCount": 3}, "replicaCount"),
    ({"storage": {"size": "10GB"}}, "size"),
    ({"fullnameOverride": "Etcd"}, "fullnameOverride"),
    ({"settings": {"cluster-size": 5}}, "cluster-size"),
    ({"auth": ON | {"roles": {"a": {"permissions": [{"access": "all", "key": "a"}]}}}}, "access"),
    ({"auth": USERS}, "set auth.enabled=true"),
    ({"auth": ON}, "set auth.rootPasswordSecret"),
    ({"auth": ON | {"users": {"app": {}}}}, "could not log in"),
    ({"tls": {"client": ISSUER | {"existingSecret": "tls"}}}, "set only one"),
    ({"tls": {"client": {"requireCertificate": True}}}, "needs TLS"),
    ({"initialSnapshot": {"path": "a.db"}}, "set initialSnapshot.volume"),
    ({"initialSnapshot": {"keepRevisions": True, "revisionBump": 1}}, "exclude each other"),
    ({"backup": {"to": "daily"}}, "set backup.volume"),
    ({"backup": {"to": "s3://a/b"}, "initialBackup": {"from": "s3://a/b/"}}, "set another backup.to"),
    ({"metrics": {"alerts": ON}}, "set metrics.podMonitor.enabled=true"),
    ({"leaders": {"preferred": [1], "lastResort": [1]}}, "in both"),
    ({"newCluster": False}, "tls.peer.existingSecret"),
    ({"podCount": 2}, "cannot run 3 members in 2 pods"),
    ({"clusterSize": 5}, "cannot run 5 members in 3 pods"),
    ({"ingress": ON} | ANONYMOUS, "set ingress.host"),
    ({"ingress": INGRESS}, "Ingress has no login"),
    ({"ingress": INGRESS, "tls": MUTUAL_TLS}, "Ingress has no login"),
    ({"service": {"type": "NodePort"}}, "NodePort has no login"),
    ({"service": BALANCER}, "LoadBalancer has no login"),
    ({"service": BALANCER | {"loadBalancerSourceRanges": ["0.0.0.0/0"]}}, "LoadBalancer has no login"),
    ({"standby": {"of": ["west.example"]}}, "standby"),
    ({"standby": SITE_USER}, "set standby.of"),
    ({"standby": OTHER_SITE | {"user": "site"}}, "need each other"),
    ({"standby": OTHER_SITE | SITE_USER}, "its Jobs must log in"),
]

# Values, and a part of each warning.
SYNCED: Json = PEER | {"newCluster": False}
WARNED: list[tuple[Json, list[str]]] = [
    ({}, ["Set newCluster=false", "another peer authority"]),
    (SYNCED | {"storage": {"whenScaled": "Delete"}, "clusterSize": 1}, ["more pods", "whenScaled=Delete is ignored"]),
    (SYNCED | {"allowShorterHistory": True}, ["allowShorterHistory is true"]),
    (SYNCED | {"service": BALANCER} | ANONYMOUS, []),
    (SYNCED | {"service": BALANCER, "tls": MUTUAL_TLS}, []),
    (SYNCED | {"service": BALANCER, "auth": ROOT_USER}, ["LoadBalancer has no TLS"]),
    (SYNCED | {"service": BALANCER | RANGES}, []),
    (SYNCED | {"standby": OTHER_SITE}, ["neither copy nor fence"]),
    (SYNCED | {"ingress": INGRESS, "auth": ROOT_USER}, ["Add the ingress controller"]),
    (SYNCED | {"ingress": INGRESS} | ANONYMOUS, ["Add the ingress controller"]),
]

# With these, the chart has a pod of each kind.
EVERYWHERE: Json = PEER | {
    "auth": ROOT_USER | USERS,
    "backup": {"to": "s3://backups/new"},
    "settings": {"history": 0, "key-bytes-max": "8Ki"},
    "softQuota": "4Gi",
    "nameOverride": "config",
    "commonLabels": {"team": "a", "app.kubernetes.io/component": "member"},
    "podLabels": {"mesh": "off"},
    "serviceAccountName": "own",
    "image": {"tag": "1", "pullSecrets": ["own"]},
    "global": {"imageRegistry": "mirror.example", "imagePullSecrets": ["plain", {"name": "named"}]},
}

NAMESPACE = "rendering"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
JOBS = f"/apis/batch/v1/namespaces/{NAMESPACE}/jobs"


def check(api: Api) -> None:
    _check_without_cluster(api)
    _check_with_api_server(api)
    _check_values_for_all_pods(api)


def _check_without_cluster(api: Api) -> None:
    output(helm(api, "lint", "--strict", CHART))
    for values, message in REFUSED:
        result = helm(api, "template", CHART, values=values)
        expect(result.returncode != 0 and message in result.stderr, f"{values} gave no {message!r}: {result.stderr}")
    # Tools such as Argo CD render at each sync, and would restart the members for a difference.
    values = EVERYWHERE | SYNCED
    first, second = (output(helm(api, "template", CHART, values=values)) for _ in range(2))
    expect(first == second, "two renderings differ")
    expect('"found"' not in first and "helm.sh/hook" not in first, "a later sync must neither found nor have a hook")
    for values, parts in WARNED:
        rendered = output(helm(api, "template", CHART, "--show-only=templates/members.yaml", values=values))
        warnings = rendered.partition("kvorum/warnings: |\n")[2].partition("\nspec:")[0].splitlines()
        is_right = len(warnings) == len(parts) and all(part in line for part, line in zip(parts, warnings, strict=True))
        expect(is_right, f"{values} gave the warnings {warnings}")
    for image in ({"repository": "own.example/kvorum"}, {"registry": "own.example"}):
        rendered = output(helm(api, "template", CHART, values=EVERYWHERE | {"image": image}))
        expect('"own.example/kvorum:' in rendered and "mirror" not in rendered, f"{image} gave another image")
    print(f"    lint passes; {len(REFUSED)} sets of bad values are refused")


def _check_with_api_server(api: Api) -> None:
    api.create_namespace(NAMESPACE)
    _define(api, "cert-manager.io", "Certificate")
    _define(api, "monitoring.coreos.com", "PodMonitor")
    _define(api, "monitoring.coreos.com", "PrometheusRule")
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(partial(_install, api), ACCEPTED))
    # The namespace admits a pod only if it is "restricted".
    wanted = sum(values.get("replicas", 3) for values in ACCEPTED.values()) + len(api.items(JOBS))
    until(f"{wanted} pods are admitted", lambda: len(api.items(f"{CORE}/pods")) == wanted)
    _check_contents(api)
    privileged = {"securityContext": {"allowPrivilegeEscalation": True}}
    result = helm(api, "install", "control", CHART, "--namespace", NAMESPACE, values=privileged)
    expect("PodSecurity" in result.stderr, f"the namespace does not check pods: {result.stderr}")
    print(f"    the API server accepts {len(ACCEPTED)} sets of values, and their {wanted} pods as restricted")


def _check_values_for_all_pods(api: Api) -> None:
    offline = output(helm(api, "template", "all", CHART, "--namespace", NAMESPACE, values=EVERYWHERE))
    options = ["--namespace", NAMESPACE, "--dry-run=server", "--output=json"]
    hooks: list[Json] = json.loads(output(helm(api, "install", "all", CHART, *options, values=EVERYWHERE)))["hooks"]
    manifests = "\n---\n".join([offline, *(hook["manifest"] for hook in hooks)])
    expect("--force" not in manifests, "a Job could bootstrap beside a backup that it cannot read")
    result = kubectl(api, "apply", "--dry-run=server", "--output=json", "--filename=-", stdin=manifests)
    expect("Warning" not in result.stderr, result.stderr)
    pods: dict[str, Json] = {}
    for item in json.loads(output(result))["items"]:
        name, labels = item["metadata"]["name"], item["metadata"]["labels"]
        expect(name.startswith("all-config") and labels["team"] == "a", f"{name} has the labels {labels}")
        spec: Json = item.get("spec", {})
        if pod := spec.get("jobTemplate", item).get("spec", {}).get("template"):
            pods[name.removeprefix("all-config")] = pod
    suffixes = {"", "-found-1", "-resize", "-settings", "-sync", "-users", "-verify"}
    expect(set(pods) == suffixes, f"the pods are {list(pods)}")
    for suffix, pod in pods.items():
        labels, spec = pod["metadata"]["labels"], pod["spec"]
        wanted = {"team": "a", "mesh": "off", "app.kubernetes.io/name": "config"}
        expect(wanted.items() <= labels.items(), f"the pod {suffix!r} has the labels {labels}")
        expect((labels["app.kubernetes.io/component"] == "member") == (not suffix), f"the Service selects {suffix!r}")
        images = {container["image"] for container in spec["containers"] + spec.get("initContainers", [])}
        expect(images == {"mirror.example/kvorum:1"}, f"the pod {suffix!r} has the images {images}")
        secrets = [secret["name"] for secret in spec["imagePullSecrets"]]
        expect(secrets == ["own", "plain", "named"], f"the pod {suffix!r} has the pull secrets {secrets}")
        expect(spec["serviceAccountName"] == "own", f"the pod {suffix!r} has another account")


def _define(api: Api, group: str, kind: str) -> None:
    """A minimal definition: it accepts any `spec`, so the fields of these kinds are not checked."""
    plural = f"{kind.lower()}s"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    spec = {
        "group": group,
        "scope": "Namespaced",
        "names": {"kind": kind, "plural": plural},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
    }
    definition = {"metadata": {"name": f"{plural}.{group}"}, "spec": spec}
    api.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
    until(f"{kind} is served", lambda: kind in json.dumps(api.try_call("GET", f"/apis/{group}/v1")))


def _install(api: Api, name: str) -> None:
    options = ["--namespace", NAMESPACE, "--no-hooks", "--output=json"]
    result = helm(api, "install", name, CHART, *options, values=ACCEPTED[name])
    release = json.loads(output(result))
    expect("Warning" not in result.stderr, f"{name}: {result.stderr}")
    for hook in release["hooks"]:
        api.call("POST", f"{JOBS}?fieldValidation=Strict", hook["manifest"])


def _check_contents(api: Api) -> None:
    (rule,) = api.items("/apis/monitoring.coreos.com/v1/prometheusrules")
    (monitor,) = api.items("/apis/monitoring.coreos.com/v1/podmonitors")
    job = monitor["spec"]["podMetricsEndpoints"][0]["relabelings"][0]["replacement"]
    alerts = [alert["expr"] for group in rule["spec"]["groups"] for alert in group["rules"]]
    expect(len(alerts) == (ROOT / "deploy/alerts.yaml").read_text().count("- alert:"), "alerts are missing")
    expect(all(0 < alert.count("job=") == alert.count(f'job="{job}"') for alert in alerts), f"not all are for {job}")

    verify = api.call("GET", f"/apis/batch/v1/namespaces/{NAMESPACE}/cronjobs/backup-kvorum-verify")
    for needed in ("s3://backups/new", "--endpoints=", "KVORUM_BACKUP_KEY_FILE", "secretRef", "serviceAccountName"):
        expect(needed in json.dumps(verify["spec"]), f"the verification lacks {needed}")

    dashboard = api.call("GET", f"{CORE}/configmaps/metrics-kvorum-dashboard")["data"]["kvorum.json"]
    expect(dashboard == (ROOT / "deploy/grafana-dashboard.json").read_text(), "the dashboard differs")

    arguments = {word for pod in api.items(f"{CORE}/pods") for word in pod["spec"]["containers"][0]["args"]}
    for flag in ("--requests-max=8000000", "--initial-revision-bump=1000000000", "--lease-reads=true", CORS):
        expect(flag in arguments, f"no pod has {flag}")

    def budgets() -> list[int]:
        found = api.items(f"/apis/policy/v1/namespaces/{NAMESPACE}/poddisruptionbudgets")
        return sorted(budget["status"]["expectedPods"] for budget in found)

    sizes = sorted(values.get("replicas", 3) for values in ACCEPTED.values() if "disruptionBudget" not in values)
    until("each disruption budget covers its members", lambda: budgets() == sizes)
