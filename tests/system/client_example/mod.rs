//! The client crate's example program, against a real cluster.

#[allow(dead_code, reason = "its main is for people")]
mod reserve; // a link to the example

use client::{Client, Settings};

use crate::harness::Cluster;

#[test]
fn three_seats_are_reserved_once_each() {
    let cluster = Cluster::start("client-example", 1);
    let mut client = Client::new(Settings::new(vec![cluster.ports.client(0)])).expect("a client");
    let mut left = || reserve::reserve(&mut client).expect("the cluster serves");
    assert_eq!([left(), left(), left(), left()], [Some(2), Some(1), Some(0), None]);
}

/// A program that depends only on `raftkv-client` can name the types of all fields of an error.
#[test]
fn an_error_is_understood_with_the_client_crate_alone() {
    let cluster = Cluster::start("client-error", 1);
    let mut client = Client::new(Settings::new(vec![cluster.ports.client(0)])).expect("a client");
    let client::Error { status, reason, effect, cause, .. } = client.put(b"", b"value").expect_err("an empty key");
    assert_eq!((status, reason), (client::Status::BadRequest, client::Reason::EmptyKey));
    assert_eq!((effect, cause), (client::Effect::None, client::Cause::Answered));
}
