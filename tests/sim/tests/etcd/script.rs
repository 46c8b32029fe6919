//! Reads, plays and writes the steps of a transcript.

use std::collections::BTreeMap;
use std::fmt;

use serde_json::Value as Json;

use super::connection::{Connection, Received};
use super::servers::{Server, Socket};
use super::text::{self, Method};

#[derive(Default)]
pub struct Step {
    pub line: usize,
    /// The comments, empty lines and marks before the request.
    before: String,
    pub request: String,
    pub of_etcd: Vec<String>,
    pub of_raftkv: Vec<String>,
}

pub struct Player<S> {
    pub server: S,
    socket: Socket,
    connection: Connection,
    /// The open calls, by stream id.
    calls: BTreeMap<u32, Call>,
    /// The token of each user's last login.
    tokens: BTreeMap<String, Vec<u8>>,
    /// The member ids for which `$own` and `$added` stand: that of the server, and that of the last addition.
    own: u64,
    added: u64,
}

struct Call {
    /// The start of the call's lines: its name with a colon, or nothing.
    label: String,
    method: Method,
    /// The user who logs in with this call.
    login: Option<String>,
}

pub fn parse(transcript: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let mut before = String::new();
    for (line, text) in (1..).zip(transcript.lines()) {
        match (text.split_at_checked(2), steps.last_mut()) {
            (Some(("> ", request)), _) => {
                let before = std::mem::take(&mut before);
                steps.push(Step { line, before, request: request.to_owned(), ..Step::default() });
            }
            (Some((mark @ ("< " | "- " | "+ "), reply)), Some(step)) => {
                step.of_etcd.extend((mark != "+ ").then(|| reply.to_owned()));
                step.of_raftkv.extend((mark != "- ").then(|| reply.to_owned()));
            }
            _ => before += &format!("{text}\n"),
        }
    }
    assert!(before.is_empty() && !steps.is_empty(), "a transcript ends with a step");
    steps
}

impl Step {
    /// The row of "Differences" with which the step is marked.
    pub fn row(&self) -> Option<&str> {
        self.before.lines().find_map(|line| line.strip_prefix("differs: "))
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}> {}", self.before, self.request)?;
        let pairs = self.of_etcd.iter().zip(&self.of_raftkv);
        let first = pairs.take_while(|(etcd, raftkv)| etcd == raftkv).count();
        let pairs = self.of_etcd[first..].iter().rev().zip(self.of_raftkv[first..].iter().rev());
        let last = pairs.take_while(|(etcd, raftkv)| etcd == raftkv).count();
        let (start, of_etcd) = self.of_etcd.split_at(first);
        let (of_etcd, end) = of_etcd.split_at(of_etcd.len() - last);
        let of_raftkv = &self.of_raftkv[first..self.of_raftkv.len() - last];
        for (mark, replies) in [('<', start), ('-', of_etcd), ('+', of_raftkv), ('<', end)] {
            replies.iter().try_for_each(|reply| writeln!(f, "{mark} {reply}"))?;
        }
        Ok(())
    }
}

impl<S: Server> Player<S> {
    pub fn new(mut server: S) -> Player<S> {
        let socket = server.connect();
        let (calls, tokens) = Default::default();
        Player { server, socket, connection: Connection::new(), calls, tokens, own: 0, added: 0 }
    }

    /// Plays one step, and returns the replies that follow it.
    pub fn play(&mut self, request: &str) -> Vec<String> {
        let mut replies = Vec::new();
        match request.splitn(4, ' ').collect::<Vec<_>>()[..] {
            ["wait", seconds] => self.server.wait(seconds.parse().expect("a number of seconds")),
            ["user", name, rights, prefix] => self.server.add_user(name, rights, prefix),
            ["password", name] => self.server.change_password(name),
            ["restrict"] => self.server.restrict(),
            ["GET" | "HEAD" | "POST" | "OPTIONS", ..] => replies.push(self.ask_gateway(request)),
            _ => request.split(" & ").for_each(|call| self.call(call)),
        }
        let mut received = self.connection.exchange(&mut self.server, self.socket);
        // The order of replies is defined only within a call, and within one watch.
        received.sort_by_key(|(stream, received)| (*stream, self.watch_id(*stream, received)));
        replies.extend(received.into_iter().filter_map(|(stream, received)| self.describe(stream, received)));
        replies
    }

    fn call(&mut self, request: &str) {
        let (label, request) = match request.split_once(": ") {
            Some((name, rest)) if name.chars().all(char::is_alphanumeric) => (format!("{name}: "), rest),
            _ => (String::new(), request),
        };
        let open = self.calls.iter().find(|(_, call)| !label.is_empty() && call.label == label);
        let Some((&stream, call)) = open else { return self.open(label, request) };
        match request {
            "close" => self.connection.close(stream),
            "reset" => {
                self.connection.reset(stream);
                self.calls.remove(&stream);
            }
            _ => self.connection.send(stream, &text::encode(call.method.request, request, &self.server)),
        }
    }

    fn open(&mut self, label: String, request: &str) {
        let (option, request) =
            request.strip_prefix('(').and_then(|rest| rest.split_once(") ")).unwrap_or(("", request));
        let header = match option {
            "" => None,
            "hasleader" => Some(("hasleader", &b"true"[..])),
            _ if option.starts_with(char::is_numeric) => Some(("grpc-timeout", option.as_bytes())),
            user => Some(("token", self.tokens.get(user).map_or(user.as_bytes(), Vec::as_slice))),
        };
        let (name, fields) = request.split_once(' ').unwrap_or((request, ""));
        let method = Method::named(name);
        let ids = [("$own", self.own), ("$added", self.added)];
        let fields = ids
            .iter()
            .fold(fields.to_owned(), |fields, (name, id)| fields.replace(name, &id.cast_signed().to_string()));
        let message = text::encode(method.request, &fields, &self.server);
        let stream = self.connection.open(method.path, header);
        self.connection.send(stream, &message);
        if !method.takes_stream {
            self.connection.close(stream);
        }
        let login = (name == "Auth/Authenticate").then(|| String::from_utf8(message.nested(1).0).expect("a name"));
        self.calls.insert(stream, Call { label, method, login });
    }

    fn watch_id(&self, stream: u32, received: &Received) -> u64 {
        match (received, self.calls.get(&stream)) {
            (Received::Message(reply), Some(call)) if call.method.reply == "WatchResponse" => reply.number(2),
            _ => u64::MAX,
        }
    }

    fn describe(&mut self, stream: u32, received: Received) -> Option<String> {
        let Call { label, method, login } = self.calls.get(&stream)?;
        let line = match received {
            Received::Message(reply) => {
                if method.reply == "MemberAddResponse" {
                    self.own = reply.nested(1).number(2);
                    self.added = reply.nested(2).number(1);
                }
                self.tokens.extend(login.clone().map(|user| (user, reply.nested(2).0)));
                return Some(format!("{label}{}", text::show(method.reply, &reply, &self.server)));
            }
            Received::Status(0, _) => (!label.is_empty()).then(|| format!("{label}end")),
            Received::Status(code, text) => Some(format!("{label}error {code} {text}")),
        };
        self.calls.remove(&stream);
        line
    }

    /// Makes an HTTP/1.1 request on a new connection. Returns the status and the body.
    fn ask_gateway(&mut self, request: &str) -> String {
        let mut words = request.splitn(3, ' ');
        let [method, path, body] = [(); 3].map(|()| words.next().unwrap_or_default());
        let request =
            format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        let socket = self.server.connect();
        let first = self.server.exchange(socket, request.as_bytes());
        // Every request gets a response, so silence before it only means that the server is slow.
        let later = std::iter::repeat_with(|| self.server.exchange(socket, &[])).take(50);
        let response = std::iter::once(first).chain(later).find(|bytes| !bytes.is_empty()).expect("a response");
        let response = String::from_utf8(response).expect("text");
        let (head, body) = response.split_once("\r\n\r\n").expect("a whole head");
        let status = head.split(' ').nth(1).expect("a status line");
        // The lines with the sizes of chunks have no JSON.
        let documents: Vec<Json> = body.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
        let documents = documents.into_iter().filter(Json::is_object);
        let shown: Vec<String> = documents.map(|json| text::normalise(json, &self.server).to_string()).collect();
        let body = match body {
            _ if !shown.is_empty() => shown.join(" "),
            _ if path == "/metrics" && method == "GET" => String::new(),
            text => text.trim().replace('\n', " "),
        };
        format!("{status} {body}").trim_end().to_owned()
    }
}
