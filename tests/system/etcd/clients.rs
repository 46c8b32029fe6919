//! Minimal clients for the gateway and for gRPC. The latter leaves flow control to its test.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;

use serde_json::{Value, json};
use support::grpc::{self, DATA, Frame, Message};

use super::{LONG, b64, revision};
use crate::harness::Cluster;

pub(crate) struct Gateway {
    stream: BufReader<TcpStream>,
    /// Further header lines for every call.
    pub(super) headers: String,
}

impl Gateway {
    pub(crate) fn connect(cluster: &Cluster, node: usize) -> Gateway {
        Gateway::try_connect(cluster, node).expect("the port is open")
    }

    pub(super) fn try_connect(cluster: &Cluster, node: usize) -> Option<Gateway> {
        let stream = TcpStream::connect(cluster.ports.etcd(node)).ok()?;
        stream.set_read_timeout(Some(LONG)).and_then(|()| stream.set_nodelay(true)).expect("a socket");
        Some(Gateway { stream: BufReader::new(stream), headers: String::new() })
    }

    /// Sends a request, and returns the status and the body of its response.
    pub(super) fn raw(&mut self, line: &str, headers: &str, body: &str) -> (u16, String) {
        self.send_raw(line, headers, body);
        self.receive_raw()
    }

    pub(super) fn send(&mut self, path: &str, request: &Value) {
        self.send_raw(&format!("POST /v3/{path}"), &self.headers.clone(), &request.to_string());
    }

    /// Returns the next reply, or the message of an error.
    pub(super) fn receive(&mut self) -> Result<Value, String> {
        let (status, body) = self.receive_raw();
        let reply: Value = serde_json::from_str(&body).expect("JSON");
        (status == 200).then(|| reply.clone()).ok_or_else(|| reply["message"].as_str().expect("a message").to_owned())
    }

    pub(super) fn try_call(&mut self, path: &str, request: Value) -> Result<Value, String> {
        self.send(path, &request);
        self.receive()
    }

    #[track_caller]
    pub(crate) fn call(&mut self, path: &str, request: Value) -> Value {
        self.try_call(path, request).expect("the call succeeds")
    }

    /// Makes the later calls as this user.
    #[track_caller]
    pub(crate) fn log_in(&mut self, name: &str, password: &str) {
        let reply = self.call("auth/authenticate", json!({ "name": name, "password": password }));
        self.headers = format!("Authorization: {}\r\n", reply["token"].as_str().expect("a token"));
    }

    /// Returns the revision of the write.
    #[track_caller]
    pub(crate) fn put(&mut self, key: &str, value: &str) -> i64 {
        // base64 needs no escapes, and an unoptimised search for them takes a second in a large value.
        let request = format!(r#"{{"key":"{}","value":"{}"}}"#, b64(key), b64(value));
        self.send_raw("POST /v3/kv/put", &self.headers.clone(), &request);
        revision(&self.receive().expect("the put succeeds"))
    }

    /// Opens a stream and sends these requests on it.
    pub(super) fn stream(mut self, path: &str, requests: &[Value]) -> Gateway {
        let head = format!("POST /v3/{path} HTTP/1.1\r\nTransfer-Encoding: chunked\r\n{}\r\n", self.headers);
        self.stream.get_mut().write_all(head.as_bytes()).expect("sent");
        requests.iter().for_each(|request| self.send_chunk(&request.to_string()));
        if path == "election/observe" {
            self.send_chunk("");
        }
        while !self.line().is_empty() {}
        self
    }

    /// Makes a call with one request and a stream of replies. Returns the message if it fails before its first reply.
    pub(super) fn try_stream(mut self, path: &str, request: Value) -> Result<Gateway, String> {
        self.send(path, &request);
        if !self.stream.fill_buf().expect("a response").starts_with(b"HTTP/1.1 200") {
            return Err(self.receive().expect_err("an error"));
        }
        while !self.line().is_empty() {}
        Ok(self)
    }

    /// Sends a part of a stream's request. An empty part ends the request.
    pub(super) fn send_chunk(&mut self, text: &str) {
        self.stream.get_mut().write_all(format!("{:x}\r\n{text}\r\n", text.len()).as_bytes()).expect("sent");
    }

    /// Returns the next chunk of a stream, which must be one whole message.
    pub(super) fn chunk(&mut self) -> Value {
        let length = usize::from_str_radix(&self.line(), 16).expect("the size of a chunk");
        serde_json::from_str(&self.exactly(length + 2)).expect("JSON")
    }

    pub(super) fn result(&mut self) -> Value {
        let chunk = self.chunk();
        chunk.get("result").unwrap_or_else(|| panic!("{chunk}")).clone()
    }

    fn send_raw(&mut self, line: &str, headers: &str, body: &str) {
        let request = format!("{line} HTTP/1.1\r\nContent-Length: {}\r\n{headers}\r\n{body}", body.len());
        self.stream.get_mut().write_all(request.as_bytes()).expect("sent");
    }

    fn receive_raw(&mut self) -> (u16, String) {
        let status = self.line().split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status line");
        let headers: Vec<String> = std::iter::repeat_with(|| self.line()).take_while(|line| !line.is_empty()).collect();
        let length = headers.iter().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
        (status, self.exactly(length.expect("a length")))
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        assert!(self.stream.read_line(&mut line).expect("a line") > 0, "the server has closed the connection");
        line.trim_end().to_owned()
    }

    fn exactly(&mut self, length: usize) -> String {
        let mut bytes = vec![0; length];
        self.stream.read_exact(&mut bytes).expect("a body");
        String::from_utf8(bytes).expect("text")
    }
}

pub(super) struct Grpc(BufReader<TcpStream>);

impl Grpc {
    /// Connects with the default window of 64 KiB for each stream.
    pub(super) fn connect(cluster: &Cluster, node: usize) -> Grpc {
        let mut grpc = Grpc(Gateway::connect(cluster, node).stream);
        grpc.send(&grpc::greeting(65_535));
        grpc
    }

    pub(super) fn send(&mut self, frames: &[u8]) {
        self.0.get_mut().write_all(frames).expect("sent");
    }

    pub(super) fn grant(&mut self, stream: u32, bytes: u32) {
        self.send(&grpc::grant(stream, bytes));
    }

    /// Sends a request whose fields hold these bytes.
    pub(super) fn call(&mut self, stream: u32, path: &str, fields: &[(u64, &[u8])]) {
        let request =
            fields.iter().fold(Message::default(), |request, (field, bytes)| request.with_bytes(*field, bytes));
        self.send(&grpc::call(stream, path, &request));
    }

    pub(super) fn frame(&mut self) -> Frame {
        Frame::read(&mut self.0).expect("a frame")
    }

    /// Reads until `stream` ends. Adds the data of all streams to `received`, by stream, and returns the last frame.
    pub(super) fn finish(&mut self, stream: u32, received: &mut [Vec<u8>]) -> Frame {
        loop {
            let frame = self.frame();
            if frame.kind == DATA {
                received[frame.stream as usize].extend_from_slice(&frame.payload);
            }
            if frame.is_last && frame.stream == stream {
                return frame;
            }
        }
    }
}
