//! Resolves times against a node whose clock is wrong.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use clap::Parser;
use client::{Client, Effect, Index, Reason, Settings, Status};
use notation::Point;
use protocol::format::{Hello, HelloReply};
use protocol::frame;
use protocol::reply::{Reply, ReplyBody, ReplyHeader};
use protocol::request::Request;
use protocol::timeline::RevisionAt;

use crate::args::Globals;

/// The overview of a cluster whose leader's clock shows a day in 2023.
const OVERVIEW: &str = r#"{"nodes":[{"role":"leader","term":1,"details":{"now_ms":1700000000000}}]}"#;

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    globals: Globals,
}

/// Answers as a node that has made one revision in each second.
fn serve(mut stream: TcpStream) -> std::io::Result<()> {
    let mut input = Vec::new();
    let mut is_greeted = false;
    loop {
        let mut byte = [0];
        stream.read_exact(&mut byte)?;
        input.extend(byte);
        let Some((frame, _)) = frame::split(&input, 1 << 20).expect("a frame") else { continue };
        let mut out = Vec::new();
        if is_greeted {
            let incoming = Request::decode(&frame).expect("a request");
            let body = match incoming.request {
                Request::RevisionAt { time } => {
                    ReplyBody::RevisionAt(RevisionAt::Found { revision: Index(time), time })
                }
                _ => ReplyBody::Message(OVERVIEW),
            };
            let request = incoming.header.request;
            let header = ReplyHeader {
                request,
                status: Status::Ok,
                reason: Reason::None,
                effect: Effect::None,
                revision: Index(1),
            };
            Reply { header, leader: None, body, trailer: &[] }.encode(&mut out);
        } else {
            HelloReply::Accepted(Hello { cluster: protocol::ClusterId(1), ..Hello::client() }).encode(&mut out);
            is_greeted = true;
        }
        input.clear();
        stream.write_all(&out)?;
    }
}

#[test]
fn the_clocks_are_compared_although_the_first_endpoint_is_down_c153() {
    let [down, up] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port"));
    let endpoints = [&down, &up].map(|listener| listener.local_addr().expect("an address").to_string());
    std::thread::spawn(move || down.incoming().for_each(drop));
    std::thread::spawn(move || serve(up.accept()?.0));

    let mut client = Client::new(Settings::new(endpoints.to_vec())).expect("a client");
    let globals = Line::parse_from(["raftkv"]).globals;
    let point = Point::Time { seconds: 1_700_000_000, has_fraction: false, typed: "@1700000000".to_owned() };
    let result = super::resolve_for_change(&mut client, &globals, &point);
    assert_eq!(result.map_err(|report| report.name), Err("AMBIGUOUS_TIME".to_owned()));
}
