//! Objects of Kubernetes that are compressed, or in an encoding that raftkv does not know (C-155, C-159).

use std::io::Read as _;

use client::Index;
use serde_json::{Value, json};

use super::{ACTIVE, Scene, TERMINATING};
use crate::diagnostics::report;
use crate::harness::{Cluster, Setup};

const NAMESPACE: &str = "/registry/namespaces/shop";
const SYSTEM_NAMESPACE: &str = "/registry/namespaces/kube-system";
const POD: &str = "/registry/pods/shop/web";

type Encoding = fn(&str) -> Vec<u8>;

/// A frame of an algorithm to come, a damaged frame, a damaged envelope, and a format without any sign of Kubernetes.
const UNKNOWN: [Encoding; 4] = [
    |text| frame(2, text.as_bytes()),
    |text| [&stored(text)[..], b" "].concat(),
    |text| [b"k8s\0", text.as_bytes()].concat(),
    |text| [b"\x28\xb5\x2f\xfd", text.as_bytes()].concat(),
];

fn frame(algorithm: u8, body: &[u8]) -> Vec<u8> {
    let head = [&b"\0k8s"[..], &[algorithm]].concat();
    let checksum = crc32c::crc32c(&[&head, body].concat());
    [&head, &checksum.to_le_bytes()[..], body].concat()
}

fn stored(text: &str) -> Vec<u8> {
    frame(0, text.as_bytes())
}

fn compressed(text: &str) -> Vec<u8> {
    let length = text.len();
    let mut body = vec![length as u8 | 0x80, (length >> 7) as u8 | 0x80, (length >> 14) as u8];
    let mut stream = flate2::read::DeflateEncoder::new(text.as_bytes(), flate2::Compression::fast());
    stream.read_to_end(&mut body).expect("in memory");
    frame(1, &body)
}

fn object(kind: &str, metadata: Value, data: Value) -> String {
    json!({ "apiVersion": "v1", "kind": kind, "metadata": metadata, "data": data }).to_string()
}

fn pod() -> String {
    object("Pod", json!({ "uid": "pod" }), json!("spec"))
}

fn marked_pod() -> String {
    object("Pod", json!({ "uid": "pod", "deletionTimestamp": "2027-01-31T14:05:12Z" }), json!("spec"))
}

impl Scene {
    fn write_bytes(&mut self, key: &str, value: &[u8]) -> Index {
        self.client.update(key.as_bytes(), value).expect("written").revision
    }

    fn remove(&mut self, key: &str) -> Index {
        self.client.remove(key.as_bytes()).expect("removed");
        self.client.history().expect("a status").revision
    }

    fn value(&mut self, key: &str) -> Option<Vec<u8>> {
        self.client.get(key.as_bytes()).expect("read").map(|entry| entry.value)
    }

    /// Creates the namespace and its pod, and deletes them. Each pair has a value before its mark, and with it.
    fn create_and_delete(&mut self, namespace: [&[u8]; 2], pod: [&[u8]; 2]) {
        for version in 0..2 {
            self.write_bytes(NAMESPACE, namespace[version]);
            self.write_bytes(POD, pod[version]);
        }
        self.remove(POD);
        self.remove(NAMESPACE);
    }
}

#[test]
fn a_compressed_object_returns_as_it_was_stored_before_its_mark_c155() {
    let mut scene = Scene::new("undo-compressed");
    let plain: Encoding = |text| text.into();
    // The mark itself can take an object over the size from which an API server compresses.
    let cases: [[Encoding; 2]; 4] = [[compressed; 2], [stored; 2], [plain, compressed], [compressed, plain]];
    for [before, after] in cases {
        scene.create_and_delete([&before(ACTIVE), &after(TERMINATING)], [&before(&pod()), &after(&marked_pod())]);
        assert!(scene.run("undo --namespace shop --yes", 0).contains("a Pod's containers start anew"));
        assert_eq!([scene.value(NAMESPACE), scene.value(POD)], [Some(before(ACTIVE)), Some(before(&pod()))]);
    }
}

#[test]
fn no_object_in_an_unknown_encoding_returns_from_a_deletion_in_which_it_was_written_c155() {
    let mut scene = Scene::new("undo-unknown");
    let namespace = [ACTIVE.as_bytes(), TERMINATING.as_bytes()];
    for unknown in UNKNOWN {
        for marked in [unknown(&marked_pod()), marked_pod().into_bytes()] {
            scene.create_and_delete(namespace, [&unknown(&pod()), &marked]);
            let objects = scene.objects_and_exit("undo --namespace shop --any-encryption-key --yes", 4);
            assert!(objects.contains(&json!({ "action": "skip", "key": POD, "why": "updated_in_deletion" })));
            assert_eq!(scene.value(POD), None);
        }
        scene.create_and_delete([&unknown(ACTIVE), &unknown("marked")], [pod().as_bytes(), marked_pod().as_bytes()]);
        assert!(scene.run("undo --namespace shop --yes", 2).contains("its deletion cannot be recognised"));
    }
}

#[test]
fn an_object_in_an_unknown_encoding_returns_only_beside_its_like_and_with_a_warning_c155() {
    let mut scene = Scene::new("undo-unknown-alone");
    let other = "/registry/pods/other/web";
    for unknown in UNKNOWN {
        scene.write_bytes(SYSTEM_NAMESPACE, ACTIVE.as_bytes());
        scene.write_bytes(other, &compressed(&pod()));
        scene.write_bytes(POD, &unknown(&pod()));
        let before = scene.client.history().expect("a status").revision;
        let removal = scene.remove(POD);
        for form in [format!("{removal}"), format!("--prefix /registry/pods --to {before}")] {
            let objects = scene.objects_and_exit(&format!("undo {form} --yes"), 4);
            assert_eq!(objects[0], json!({ "action": "skip", "key": POD, "why": "retired_encryption_key" }));
        }
        let warning = "deleted again if it was marked";
        assert!(scene.run(&format!("undo {removal} --any-encryption-key --dry-run"), 0).contains(warning));
        scene.write_bytes(SYSTEM_NAMESPACE, &unknown(ACTIVE));
        assert!(scene.run(&format!("undo {removal} --dry-run"), 0).contains(warning));
    }
}

#[test]
fn the_values_of_another_application_are_no_objects_even_under_the_default_root_c155() {
    let mut scene = Scene::new("undo-no-objects");
    let key = "/registry/services/shop/web";
    scene.write_bytes(key, b"\x28\xb5\x2f\xfd");
    let removal = scene.remove(key);
    assert!(!scene.run(&format!("undo {removal} --yes"), 0).contains("object"));
    assert!(scene.value(key).is_some());
}

#[test]
fn history_and_the_dashboard_show_a_compressed_object_and_hide_a_secret_in_any_frame_c159() {
    let mut scene = Scene::of(Cluster::start_with("history-compressed", 1, Setup::with_flags(&["--dashboard-data"])));
    scene.run("history on", 0);
    let secret = |password: &str| object("Secret", json!({}), json!({ "password": password }));
    let first = scene.write_bytes("login", &compressed(&secret("canary-1")));
    scene.write_bytes("login", &stored(&secret("canary-2")));
    let versions = scene.run("history show login", 0);
    assert!(versions.matches("password: (hidden)").count() == 2 && !versions.contains("canary"), "{versions}");
    let diff = scene.run(&format!("history diff --from {first} --show-secrets"), 0);
    assert!(diff.contains("-  password: canary-1\n+  password: canary-2"), "{diff}");
    assert!(scene.run("history show login -o json", 0).contains("has the data of a Secret"));

    let mut shown = |value: &[u8]| {
        scene.write_bytes("login", value);
        let in_dashboard = report(&scene.cluster, 0, "key?key=login")["object"]["value"].to_string();
        [scene.run("history show login --limit 1", 0), in_dashboard]
    };
    let cases = [
        (compressed(&secret("canary")), "password: (hidden)"),
        (UNKNOWN[0](&secret("canary")), "compressed with the unknown algorithm 2"),
        (UNKNOWN[1](&secret("canary")), "compressed and damaged"),
        (compressed(secret("canary").trim_end_matches('}')), "Secret"),
    ];
    for (value, words) in cases {
        for text in shown(&value) {
            assert!(text.contains(words) && !text.contains("canary"), "{text}");
        }
    }
    // A node does not decode so many fields, but it shows more than the compressed bytes.
    let [_, in_dashboard] = shown(&compressed(&object("Cart", json!({}), json!(vec![7; 10_000]))));
    assert!(in_dashboard.contains("7,7,7"), "{in_dashboard}");
}
