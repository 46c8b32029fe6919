//! Undos of the objects of Kubernetes (C-155).

use serde_json::{Value, json};

use super::{ACTIVE, Scene, TERMINATING, named_object};

#[test]
fn a_namespace_returns_alone_with_a_revision_for_each_object_c155() {
    let mut scene = Scene::new("undo-namespace");
    let objects = ["/registry/namespaces/shop", "/registry/services/specs/shop/web", "/registry/pods/shop/web"];
    let before = scene.write("other", "1");
    for key in objects {
        scene.write(key, ACTIVE);
    }
    assert!(scene.run(&format!("undo --namespace shop --to {before} --yes"), 3).contains("there was no namespace"));
    scene.write(objects[0], TERMINATING);
    for key in objects.iter().rev() {
        scene.client.remove(key.as_bytes()).expect("removed");
        scene.write("/registry/pods/other/shop", key);
    }
    scene.run("undo --namespace shop --yes", 0);
    let entries = objects.map(|key| scene.client.get(key.as_bytes()).expect("read").expect("it has returned"));
    assert!(entries.iter().all(|entry| entry.value == ACTIVE.as_bytes()));
    let [namespace, service, pod] = entries.map(|entry| entry.revision);
    assert!(service < pod && pod < namespace, "{service} {pod} {namespace}");
    assert_eq!(scene.state()["/registry/pods/other/shop"], objects[0]);
}

#[test]
fn a_namespace_has_no_keys_of_a_cluster_with_a_longer_prefix_c155() {
    let mut scene = Scene::new("undo-nested");
    scene.write("/registry/namespaces/shop", ACTIVE);
    let before = scene.write("/registry/b.example/namespaces/kube-system", ACTIVE);
    let others = ["/registry/other/pods/shop/web", "/registry/b.example/pods/shop/web"];
    let own = "/registry/a.example/carts/shop/one";
    for key in others.into_iter().chain([own]) {
        scene.write(key, &named_object("new"));
    }
    scene.run(&format!("undo --namespace shop --to {before} --yes"), 0);
    let state = scene.state();
    assert!(others.iter().all(|key| state.contains_key(*key)) && !state.contains_key(own), "{state:?}");
}

#[test]
fn an_adopted_object_returns_after_its_owners_c155() {
    let mut scene = Scene::new("undo-adopted");
    let key = |name: &str| format!("/registry/a.example/carts/shop/{name}");
    for (name, owner) in [("pod", "set"), ("loop", "loop"), ("set", "top"), ("top", "absent"), ("last", "top")] {
        let metadata = json!({ "uid": name, "ownerReferences": [{ "uid": owner }] });
        scene.write(&key(name), &json!({ "apiVersion": "a.example/v1", "metadata": metadata }).to_string());
    }
    let before = scene.client.history().expect("a status").revision;
    let keys = ["top", "set", "pod", "last", "loop"].map(key);
    for key in &keys {
        scene.client.remove(key.as_bytes()).expect("removed");
    }
    scene.run(&format!("undo --prefix /registry/ --to {before} --yes"), 0);
    let revisions = keys.map(|key| scene.client.get(key.as_bytes()).expect("read").expect("it has returned").revision);
    assert!(revisions.is_sorted(), "{revisions:?}");
}

#[test]
fn the_preview_names_what_a_revert_or_a_removal_of_an_object_leaves_undone_c155() {
    let mut scene = Scene::new("undo-caveats");
    let service = |kind: &str, finalizers: &str| {
        format!(r#"{{"apiVersion":"v1","kind":"Service","metadata":{{{finalizers}}},"spec":{{"type":"{kind}"}}}}"#)
    };
    let key = "/registry/services/specs/shop/web";
    let created = scene.write(key, &service("LoadBalancer", r#""finalizers":["cleanup"]"#));
    assert!(scene.run(&format!("undo {created} --dry-run"), 0).contains("without running its finalizers"));
    let changed = scene.write(key, &service("ClusterIP", ""));
    assert!(scene.run(&format!("undo {changed} --dry-run"), 0).contains("has given up a node port"));
    assert!(!scene.run(&format!("undo {created}..{changed} --dry-run"), 0).contains("finalizers"));

    // Controllers destroy live data if a claim gets another UID, or an owner that is gone.
    let key = "/registry/persistentvolumeclaims/shop/data";
    let claim = |uid: &str, owners: &[Value]| {
        let metadata = json!({ "uid": uid, "ownerReferences": owners });
        json!({ "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata }).to_string()
    };
    let versions = [claim("old", &[]), claim("new", &[json!({ "uid": "set" })]), claim("new", &[])];
    let [first, owned, _] = versions.map(|value| scene.write(key, &value));
    for (to, warnings) in [(changed, [true, false]), (first, [true, false]), (owned, [false, true])] {
        let said = scene.run(&format!("undo --key {key} --to {to} --dry-run"), 0);
        assert_eq!(["releases its volume", "that owner exists"].map(|words| said.contains(words)), warnings, "{said}");
    }
}

#[test]
fn an_unencrypted_object_does_not_return_among_encrypted_ones_unless_it_is_asked_for_c155() {
    let mut scene = Scene::new("undo-unencrypted");
    let [secret, pod] = ["/registry/secrets/shop/old", "/registry/pods/shop/web"];
    let removals = [secret, pod].map(|key| {
        scene.write(key, &named_object("plain"));
        scene.client.remove(key.as_bytes()).expect("removed");
        scene.client.history().expect("a status").revision
    });
    scene.write("/registry/secrets/other/new", "k8s:enc:aescbc:v1:key1:data");

    let objects = scene.objects_and_exit(&format!("undo {} {} --yes", removals[0], removals[1]), 4);
    assert_eq!(objects[0], json!({ "action": "skip", "key": secret, "why": "retired_encryption_key" }));
    let state = scene.state();
    assert!(state.contains_key(pod) && !state.contains_key(secret), "{state:?}");
    scene.run(&format!("undo {} --any-encryption-key --yes", removals[0]), 0);
    assert_eq!(scene.state()[secret], named_object("plain"));
}

#[test]
fn an_encryption_key_is_known_by_its_name_only_within_one_kubernetes_cluster_c155() {
    let [system, secret] = ["/registry/namespaces/kube-system", "/registry/secrets/shop/login"];
    let namespace = |uid: &str, labels: &str| {
        json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "uid": uid, "labels": labels } }).to_string()
    };
    let mut source = Scene::new("undo-foreign-source");
    source.write(system, &namespace("source", "old"));
    source.write(secret, "k8s:enc:aescbc:v1:key1:saved");
    source.run("snapshot save b.snap", 0);
    let mut scene = Scene::new("undo-foreign");
    std::fs::copy(source.cluster.dir.join("b.snap"), scene.cluster.dir.join("b.snap")).expect("copied");

    for (uid, option, is_written) in
        [("other", "", false), ("other", " --any-encryption-key", true), ("source", "", true)]
    {
        scene.write(system, &namespace(uid, "new"));
        scene.write(secret, "k8s:enc:aescbc:v1:key1:present");
        let said =
            scene.run(&format!("undo --key {secret} --from b.snap --yes{option}"), if is_written { 0 } else { 4 });
        assert_eq!(said.contains("another Kubernetes cluster"), !is_written, "{said}");
        assert_eq!(scene.state()[secret].ends_with("saved"), is_written, "{said}");
    }
}
