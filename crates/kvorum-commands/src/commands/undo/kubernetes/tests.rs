//! Plans for histories like those that Kubernetes writes.

use bytes::Bytes;
use kvorum_client::proto::mvcc::KeyValue;
use kvorum_client::proto::v1::Version;
use serde_json::{Value, json};

use super::keys::Namespace;
use super::lives::Lives;
use super::obstacles::{self, PresentKeys};
use super::plan::{Plan, Verdict};
use super::{controllers, order, selection};

const SHOP: &str = "namespaces/shop";
const DATABASE: &str = "statefulsets/shop/db";
const CLAIM: &str = "persistentvolumeclaims/shop/data-db-0";
const DEFINITION: &str = "apiextensions.k8s.io/customresourcedefinitions/widgets.example.com";

fn shop() -> Namespace {
    Namespace::new(b"/registry", "shop")
}

fn key(path: &str) -> Bytes {
    format!("/registry/{path}").into()
}

fn object(uid: &str, spec: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Any", "metadata": {"uid": uid}, "spec": spec})
}

/// A store and its history.
#[derive(Default)]
struct FakeStore {
    changes: Vec<Version>,
    present: PresentKeys,
}

impl FakeStore {
    fn with_shop() -> FakeStore {
        let mut store = FakeStore::default();
        store.create(SHOP, &[]);
        store.create(DEFINITION, &[]);
        store
    }

    fn revision(&self) -> i64 {
        self.changes.len() as i64
    }

    fn write(&mut self, key: Bytes, value: Option<Bytes>) {
        let revision = self.revision() + 1;
        self.changes.push(Version {
            key: key.clone(),
            revision,
            deleted: value.is_none(),
            value: value.clone().unwrap_or_default(),
            ..Version::default()
        });
        let old = self.present.remove(&key);
        if let Some(value) = value {
            let record = KeyValue {
                key: key.clone(),
                value,
                create_revision: old.map_or(revision, |old| old.create_revision),
                mod_revision: revision,
                ..KeyValue::default()
            };
            self.present.insert(key, record);
        }
    }

    fn put(&mut self, path: &str, value: impl ToString) {
        self.write(key(path), Some(value.to_string().into()));
    }

    /// The object's path serves as its UID.
    fn create(&mut self, path: &str, owners: &[&str]) {
        let mut value = object(path, Value::Null);
        let reference = |owner: &&str| {
            let kind = owner.split('/').next().unwrap().trim_end_matches('s');
            json!({"uid": owner, "kind": kind, "name": owner.rsplit('/').next(), "controller": true})
        };
        value["metadata"]["ownerReferences"] = owners.iter().map(reference).collect();
        self.put(path, value);
    }

    /// Writes Helm's record of a release with each status in turn.
    fn record_release(&mut self, name: &str, statuses: &[&str]) {
        for status in statuses {
            let mut value = object(name, Value::Null);
            value["metadata"]["labels"] = json!({"owner": "helm", "status": status});
            self.put(&format!("secrets/shop/{name}"), value);
        }
    }

    fn mark(&mut self, path: &str) {
        match serde_json::from_slice::<Value>(&self.present[&key(path)].value) {
            Ok(mut value) => {
                value["metadata"]["deletionTimestamp"] = "2026-03-01T14:05:30Z".into();
                self.put(path, value);
            }
            Err(_) => self.put(path, "k8s:enc:marked"),
        }
    }

    fn delete(&mut self, path: &str) {
        self.mark(path);
        self.write(key(path), None);
    }

    /// Returns the last revision before the deletion.
    fn delete_shop(&mut self) -> i64 {
        let before = self.revision();
        self.mark(SHOP);
        for key in self.present.clone().keys() {
            let path = str::from_utf8(key).unwrap().strip_prefix("/registry/").unwrap();
            if path.contains("/shop/") {
                self.delete(path);
            }
        }
        self.delete(SHOP);
        before
    }

    fn restore(&mut self, plan: &Plan) {
        for item in plan.to_restore() {
            self.write(item.key.clone(), Some(item.state.value.clone()));
        }
    }

    fn lives(&self, since: i64) -> Lives {
        let mut lives = Lives::new(shop().key(), since);
        (lives.until, lives.last) = (self.revision(), self.revision());
        let (earlier, later) = self.changes.split_at(since as usize);
        for change in later
            .iter()
            .filter(|change| shop().path_of(&change.key).is_some())
        {
            if lives.of(&change.key).is_empty()
                && let Some(previous) = earlier.iter().rfind(|other| other.key == change.key)
            {
                lives.add(previous);
            }
            lives.add(change);
        }
        lives
    }

    fn try_plan(&self, lives: &Lives, force: bool) -> Result<Plan, String> {
        let plan = selection::select(shop(), lives, self.present.get(&key(SHOP)), force);
        let mut plan = plan.map_err(|failure| failure.to_string())?;
        obstacles::check(&mut plan, &self.present, force);
        Ok(plan)
    }

    fn plan(&self, since: i64) -> Plan {
        self.try_plan(&self.lives(since), false).unwrap()
    }

    #[track_caller]
    fn check_refusal(&self, since: i64, expected: &str) {
        let refusal = self.try_plan(&self.lives(since), false).err().unwrap();
        assert!(refusal.contains(expected), "{refusal}");
    }
}

fn names(plan: &Plan, verdict: Verdict) -> Vec<&str> {
    let items = plan.items.iter().filter(|item| item.verdict == verdict);
    items.map(|item| item.path.name.as_str()).collect()
}

fn value_of(plan: &Plan, name: &str) -> Bytes {
    plan.to_restore()
        .find(|item| item.path.name == name)
        .unwrap()
        .state
        .value
        .clone()
}

/// A line for each wave, with `+` between the objects of a unit.
fn waves(plan: &Plan) -> Vec<String> {
    let unit = |unit: &order::Unit| Vec::from_iter(unit.iter().map(|item| item.path.name.as_str())).join("+");
    let waves = order::waves(plan);
    waves
        .iter()
        .map(|wave| Vec::from_iter(wave.iter().map(unit)).join(" "))
        .collect()
}

#[track_caller]
fn check_warnings(plan: &Plan, expected: &[&str]) {
    assert_eq!(plan.warnings.len(), expected.len(), "{:?}", plan.warnings);
    for (warning, expected) in plan.warnings.iter().zip(expected) {
        assert!(warning.contains(expected), "{warning}");
    }
}

#[test]
fn only_the_namespace_part_of_a_key_selects_it() {
    for (name, path, expected) in [
        ("shop", "namespaces/shop", Some("namespaces")),
        ("shop", "pods/shop/a", Some("pods")),
        ("shop", "services/specs/shop/a", Some("services")),
        ("shop", "example.com/events/shop/a", Some("events.example.com")),
        ("shop", "events/shop/a", None),
        ("shop", "pods/shop-2/a", None),
        ("shop", "pods/other/shop", None),
        ("shop", "namespaces/shop-2", None),
        ("shop", "persistentvolumes/shop", None),
        ("shop", "second-cluster/pods/shop/a", None),
        ("widgets", "example.com/widgets/cluster-scoped", None),
        ("specs", "services/specs/other/a", None),
    ] {
        let found = Namespace::new(b"/registry/", name).path_of(&key(path));
        assert_eq!(
            found.map(|path| path.resource_name()).as_deref(),
            expected,
            "{path}"
        );
    }
}

#[test]
fn objects_get_their_last_value_before_the_namespace_was_marked() {
    let mut store = FakeStore::with_shop();
    store.create("configmaps/shop/obsolete", &[]);
    store.create("pods/shop/leaving", &[]);
    let since = store.revision();
    store.delete("configmaps/shop/obsolete");
    store.mark("pods/shop/leaving");
    store.put(SHOP, object(SHOP, "labelled".into()));
    store.create("pods/shop/bare", &[]);
    store.create("pods/shop/controlled", &["replicasets/shop/web"]);
    store.create("secrets/shop/login", &[]);
    store.delete("secrets/shop/login");
    for number in 1..=100 {
        store.put("secrets/shop/login", format!("k8s:enc:{number}"));
    }
    let before = store.delete_shop();

    let plan = store.plan(since);
    assert_eq!(names(&plan, Verdict::Restore), ["shop", "bare", "login"]);
    assert_eq!(names(&plan, Verdict::DeletedEarlier), ["obsolete", "leaving"]);
    assert_eq!(names(&plan, Verdict::LeftToController), ["controlled"]);
    assert_eq!(value_of(&plan, "login"), "k8s:enc:100");
    assert_eq!(
        value_of(&plan, "shop"),
        object(SHOP, "labelled".into()).to_string()
    );
    assert_eq!((plan.since, plan.until), (before, before + 1));
    assert_eq!(
        store.lives(since).of(&key("secrets/shop/login"))[1].states.len(),
        4
    );
    check_warnings(
        &plan,
        &[&format!("afterwards with --since {since} --until {before}")],
    );
}

#[test]
fn span_must_contain_the_beginning_of_one_deletion() {
    let mut store = FakeStore::with_shop();
    store.put("secrets/shop/login", "k8s:enc:first");
    let first = store.delete_shop();
    store.check_refusal(first + 1, "began at 2026-03-01T14:05:30Z, before --since");
    store.check_refusal(store.revision(), "was not deleted after");

    store.restore(&store.plan(first));
    store.put("secrets/shop/login", "k8s:enc:second");
    let second = store.delete_shop();
    store.check_refusal(first, &format!("or --since {second} --until {}", second + 1));
    assert_eq!(value_of(&store.plan(second), "login"), "k8s:enc:second");
    let mut lives = store.lives(first);
    lives.until = first + 1;
    assert_eq!(
        value_of(&store.try_plan(&lives, false).unwrap(), "login"),
        "k8s:enc:first"
    );
}

#[test]
fn backup_that_ends_during_the_deletion_is_refused() {
    let mut store = FakeStore::with_shop();
    let since = store.delete_shop();
    store.changes.pop();
    store.check_refusal(since, "where the known changes end");
}

#[test]
fn first_change_of_an_encrypted_namespace_counts_as_its_mark() {
    let mut store = FakeStore::default();
    store.put(SHOP, "k8s:enc:active");
    store.mark(SHOP);
    store.check_refusal(1, "may be still terminating");
    store.delete_shop();
    assert_eq!(value_of(&store.plan(1), "shop"), "k8s:enc:active");
    check_warnings(&store.plan(1), &["the Namespace object is encrypted"]);
}

#[test]
fn second_undo_keeps_later_changes_and_deletions() {
    let mut store = FakeStore::with_shop();
    store.put("secrets/shop/rotated", "k8s:enc:1");
    store.put("secrets/shop/unwanted", "k8s:enc:2");
    let since = store.delete_shop();
    store.restore(&store.plan(since));
    store.put("secrets/shop/rotated", "k8s:enc:3");
    store.delete("secrets/shop/unwanted");

    let plan = store.plan(since);
    assert_eq!(names(&plan, Verdict::AlreadyBack), ["shop", "rotated"]);
    assert_eq!(names(&plan, Verdict::DeletedAgain), ["unwanted"]);
    let forced = store.try_plan(&store.lives(since), true).unwrap();
    assert_eq!(names(&forced, Verdict::Restore), ["unwanted"]);
}

#[test]
fn new_objects_stay_and_the_dependents_of_their_predecessors_stay_away() {
    let mut store = FakeStore::with_shop();
    store.create("deployments/shop/web", &[]);
    store.create("replicasets/shop/web-1", &["deployments/shop/web"]);
    store.create("configmaps/shop/settings", &[]);
    let since = store.delete_shop();
    store.put(SHOP, object("new namespace", Value::Null));
    store.put("deployments/shop/web", object("new deployment", Value::Null));

    let plan = store.plan(since);
    assert_eq!(names(&plan, Verdict::Restore), ["settings"]);
    assert_eq!(names(&plan, Verdict::NameTaken), ["web"]);
    assert_eq!(names(&plan, Verdict::OwnerMissing), ["web-1"]);
    check_warnings(&plan, &["namespaces/shop was created anew"]);
}

#[test]
fn in_a_living_namespace_dependents_come_back_only_with_their_owner() {
    let mut store = FakeStore::with_shop();
    store.create("deployments/shop/web", &[]);
    store.create("replicasets/shop/old", &["deployments/shop/web"]);
    store.create("replicasets/shop/new", &["deployments/shop/web"]);
    store.create("configmaps/shop/later", &[]);
    store.put("secrets/shop/login", "k8s:enc:1");
    let since = store.revision();
    for path in [
        "replicasets/shop/old",
        "secrets/shop/login",
        "deployments/shop/web",
    ] {
        store.delete(path);
    }
    let until = store.revision();
    store.delete("replicasets/shop/new");
    store.delete("configmaps/shop/later");

    let mut lives = store.lives(since);
    lives.until = until;
    let plan = store.try_plan(&lives, false).unwrap();
    assert_eq!(names(&plan, Verdict::Restore), ["web", "new", "login"]);
    assert_eq!(names(&plan, Verdict::OutlivedByOwner), ["old"]);
    assert_eq!(value_of(&plan, "login"), "k8s:enc:1");
    check_warnings(&plan, &["login is encrypted"]);
}

#[test]
fn object_that_was_deleted_twice_gets_a_warning() {
    let mut store = FakeStore::with_shop();
    for uid in ["old", "new"] {
        store.put("configmaps/shop/settings", object(uid, Value::Null));
        store.delete("configmaps/shop/settings");
    }
    check_warnings(&store.plan(3), &["--since 6 undoes the last"]);
    assert_eq!(
        value_of(&store.plan(6), "settings"),
        object("new", Value::Null).to_string()
    );
}

#[test]
fn nothing_is_restored_while_the_owner_of_the_namespace_is_gone() {
    let mut store = FakeStore::default();
    let mut namespace = object(SHOP, Value::Null);
    namespace["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "example.com/v1", "kind": "Company", "name": "acme", "uid": "old"}]);
    store.put(SHOP, namespace);
    store.create("configmaps/shop/settings", &[]);
    let since = store.delete_shop();
    check_warnings(
        &store.plan(since),
        &["the owner Company acme with the UID old is gone"],
    );

    let owner = "example.com/companies/acme";
    let forced = store.try_plan(&store.lives(since), true).unwrap();
    assert!(obstacles::keys_to_read(&forced).contains(&key(owner)));
    for (uid, restored) in [("new", 0), ("old", 2)] {
        store.put(owner, object(uid, Value::Null));
        assert_eq!(store.plan(since).to_restore().count(), restored);
    }
}

#[test]
fn plan_warns_of_each_volume_that_does_not_wait_for_its_claim() {
    let mut store = FakeStore::with_shop();
    for name in ["deleting", "freed", "gone", "retained", "reused"] {
        store.put(
            &format!("persistentvolumeclaims/shop/{name}"),
            object(name, json!({"volumeName": name})),
        );
    }
    let since = store.delete_shop();
    for (name, policy, claim) in [
        ("deleting", "Delete", json!({"uid": "deleting"})),
        ("freed", "Retain", Value::Null),
        ("retained", "Retain", json!({"uid": "retained"})),
        (
            "reused",
            "Retain",
            json!({"uid": "new", "namespace": "blog", "name": "data"}),
        ),
    ] {
        let spec = json!({"persistentVolumeReclaimPolicy": policy, "claimRef": claim});
        store.put(&format!("persistentvolumes/{name}"), object("volume", spec));
    }

    let plan = store.plan(since);
    assert_eq!(plan.to_restore().count(), 6);
    check_warnings(
        &plan,
        &[
            "deleting is being reclaimed",
            "gone was reclaimed",
            "another claim, blog/data",
        ],
    );
}

#[test]
fn service_whose_address_or_node_port_is_taken_is_skipped() {
    let mut store = FakeStore::with_shop();
    for (name, spec) in [
        ("headless", json!({"clusterIPs": ["None"]})),
        ("ip", json!({"clusterIPs": ["10.96.0.7"]})),
        ("port", json!({"ports": [{"nodePort": 30080}]})),
    ] {
        store.put(&format!("services/specs/shop/{name}"), object(name, spec.clone()));
        store.put(&format!("services/specs/blog/{name}"), object("other", spec));
    }
    store.create("services/endpoints/shop/ip", &[]);
    let since = store.delete_shop();

    let plan = store.plan(since);
    assert_eq!(names(&plan, Verdict::Restore), ["shop", "headless"]);
    assert_eq!(names(&plan, Verdict::AddressTaken), ["ip", "port"]);
    check_warnings(
        &plan,
        &[
            "10.96.0.7 of Service ip now belongs to Service blog/ip",
            "node port 30080",
        ],
    );
}

#[test]
fn custom_resource_waits_for_a_definition_of_its_version() {
    let mut store = FakeStore::with_shop();
    store.create("example.com/widgets/shop/widget", &[]);
    let since = store.delete_shop();
    store.mark(DEFINITION);
    check_warnings(&store.plan(since), &["widgets.example.com is being deleted"]);
    store.delete(DEFINITION);
    check_warnings(&store.plan(since), &["widgets.example.com is gone"]);
    store.restore(&store.plan(since));

    for (version, verdict) in [("v2", Verdict::DefinitionMissing), ("v1", Verdict::Restore)] {
        store.put(
            DEFINITION,
            object("new", json!({"versions": [{"name": version}]})),
        );
        assert_eq!(names(&store.plan(since), verdict), ["widget"]);
    }
}

#[test]
fn workloads_follow_their_configuration_and_share_a_transaction_with_their_dependents() {
    let mut store = FakeStore::with_shop();
    for path in [
        "deployments/shop/web",
        "example.com/widgets/shop/widget",
        "persistentvolumeclaims/shop/claim",
        "secrets/shop/plain",
        "serviceaccounts/shop/default",
        "serviceaccounts/shop/robot",
    ] {
        store.create(path, &[]);
    }
    store.put("secrets/shop/encrypted", "k8s:enc:1");
    store.create("configmaps/shop/owned", &["deployments/shop/web"]);
    store.create("replicasets/shop/web-1", &["deployments/shop/web"]);
    store.create("deployments/shop/operated", &["example.com/widgets/shop/widget"]);
    store.create("replicasets/shop/operated-1", &["deployments/shop/operated"]);
    let since = store.delete_shop();

    let plan = store.plan(since);
    let first = "shop+default robot claim plain web+owned+web-1 widget+operated encrypted";
    assert_eq!(waves(&plan), [first, "operated-1"]);
    assert_eq!(order::warning(&plan), None);
}

#[test]
fn encrypted_owner_is_found_by_name_and_a_cycle_of_owners_ends() {
    let mut store = FakeStore::with_shop();
    store.put("secrets/shop/owner", "k8s:enc:1");
    store.create("configmaps/shop/owned", &["secrets/shop/owner"]);
    store.create("configmaps/shop/hen", &["configmaps/shop/egg"]);
    store.create("configmaps/shop/egg", &["configmaps/shop/hen"]);
    let since = store.delete_shop();

    let plan = store.plan(since);
    assert_eq!(waves(&plan), ["shop", "egg+hen owner+owned"]);
    assert!(
        order::warning(&plan)
            .unwrap()
            .starts_with("4 objects, such as configmaps/egg")
    );
}

#[test]
fn objects_that_controllers_have_deleted_or_replaced_do_not_count_as_restored() {
    let mut store = FakeStore::with_shop();
    store.create("configmaps/shop/collected", &[]);
    store.create("configmaps/shop/replaced", &[]);
    let since = store.delete_shop();
    let mut plan = store.plan(since);
    store.restore(&plan);
    store.delete("configmaps/shop/collected");
    store.put("configmaps/shop/replaced", object("new", Value::Null));

    obstacles::verify(&mut plan, &store.present, &[]);
    assert_eq!(names(&plan, Verdict::Restore), ["shop"]);
    assert!(
        super::check_complete(&plan)
            .unwrap_err()
            .to_string()
            .starts_with("2 objects not restored")
    );
}

fn release_statuses(plan: &Plan) -> Vec<&str> {
    plan.to_restore()
        .filter_map(|item| item.state.release_status())
        .collect()
}

#[test]
fn release_returns_as_it_was_between_its_upgrade_and_its_uninstallation() {
    let mut store = FakeStore::with_shop();
    store.record_release("v1", &["deployed"]);
    store.create("configmaps/shop/dropped", &[]);
    let since = store.revision();
    store.record_release("v2", &["pending-upgrade"]);
    store.delete("configmaps/shop/dropped");
    store.record_release("v1", &["superseded"]);
    store.record_release(
        "v2",
        &["pending-upgrade", "deployed", "uninstalling", "uninstalled"],
    );
    assert_eq!(names(&store.plan(since), Verdict::Uninstalled), ["v2"]);

    let too_late = store.revision() - 1;
    store.write(key("secrets/shop/v1"), None);
    store.write(key("secrets/shop/v2"), None);
    assert_eq!(release_statuses(&store.plan(since)), ["superseded", "deployed"]);
    check_warnings(&store.plan(since), &[]);
    check_warnings(&store.plan(too_late), &["began before --since"]);
}

#[test]
fn namespace_returns_without_a_release_that_was_being_uninstalled() {
    let mut store = FakeStore::with_shop();
    store.record_release("old", &["uninstalled"]);
    let since = store.revision();
    store.record_release("rolled-back", &["deployed", "uninstalling", "superseded"]);
    store.record_release("web", &["deployed", "uninstalling"]);
    store.delete_shop();

    let plan = store.plan(since);
    assert_eq!(release_statuses(&plan), ["uninstalled", "superseded"]);
    check_warnings(&plan, &["undo them afterwards"]);
}

#[test]
fn object_that_an_operator_has_dismantled_returns_as_it_was_before() {
    let mut store = FakeStore::with_shop();
    store.create("example.com/widgets/shop/widget", &[]);
    store.create("jobs/shop/finished", &[]);
    store.put(DATABASE, object("db", 1.into()));
    let since = store.revision();
    store.delete("jobs/shop/finished");
    for replicas in [2, 3, 4] {
        store.put(DATABASE, object("db", replicas.into()));
    }
    store.mark("example.com/widgets/shop/widget");
    store.put(DATABASE, object("db", 0.into()));
    store.delete(DATABASE);
    store.delete("example.com/widgets/shop/widget");

    let plan = store.plan(since);
    assert_eq!(value_of(&plan, "db"), object("db", 4.into()).to_string());
    check_warnings(&plan, &["db returns as it was before the first deletion"]);
}

#[test]
fn claim_that_a_controller_could_replace_needs_a_stopped_manager() {
    let is_refused = |prepare: fn(&mut FakeStore)| {
        let mut store = FakeStore::with_shop();
        store.create(DATABASE, &[]);
        store.create(CLAIM, &[]);
        let since = store.revision();
        prepare(&mut store);
        store.delete_shop();
        assert!(controllers::check_claims(&store.plan(since), true).is_ok());
        controllers::check_claims(&store.plan(since), false).is_err()
    };
    assert!(!is_refused(|_| {}));
    assert!(is_refused(|store| store.create(CLAIM, &[DATABASE])));
    assert!(is_refused(|store| store.create("jobs/shop/import", &[CLAIM])));
    assert!(is_refused(|store| store.put(CLAIM, "k8s:enc:1")));
    assert!(is_refused(|store| store.mark(CLAIM)));
}

#[test]
fn owner_that_would_return_without_its_claim_needs_a_stopped_manager() {
    for owner in [DATABASE, "example.com/widgets/shop/operated"] {
        let mut store = FakeStore::with_shop();
        store.create(owner, &[]);
        store.create(CLAIM, &[owner]);
        let since = store.revision();
        store.delete(CLAIM);
        assert!(controllers::check_claims(&store.plan(since), false).is_ok());

        store.delete(owner);
        let plan = store.plan(since);
        assert_eq!(names(&plan, Verdict::OutlivedByOwner), ["data-db-0"]);
        assert!(controllers::check_claims(&plan, false).is_err());
        assert!(controllers::check_claims(&plan, true).is_ok());
    }
}

#[test]
fn stateful_set_waits_until_its_terminating_claim_is_gone() {
    let mut store = FakeStore::with_shop();
    store.create(DATABASE, &[]);
    store.create(CLAIM, &[]);
    let since = store.revision();
    store.delete(DATABASE);
    store.mark(CLAIM);
    assert!(controllers::check_claims(&store.plan(since), true).is_err());
    store.delete(CLAIM);
    assert!(controllers::check_claims(&store.plan(since), false).is_ok());
}

#[test]
fn manager_needs_a_restart_if_a_restored_object_had_dependents() {
    for (owners, needs_restart) in [(&[][..], false), (&[DATABASE][..], true)] {
        let mut store = FakeStore::with_shop();
        store.create(DATABASE, &[]);
        store.create("pods/shop/db-0", owners);
        let since = store.delete_shop();
        assert_eq!(
            controllers::next_step(&store.plan(since), false).is_some(),
            needs_restart
        );
    }
}
