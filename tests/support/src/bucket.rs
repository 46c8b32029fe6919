//! A store like S3 in this process, with one bucket and the faults that a witness must survive.
//!
//! The store listens on loopback, takes the bucket from the path, and keeps connections alive. It checks no signature,
//! and accepts each key whose id begins with `test`.
#![allow(clippy::disallowed_methods, reason = "each connection has a thread")]

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// How long a write in [`Mode::Careless`] waits for a second one, between its check and its effect.
const CARELESS_GAP: Duration = Duration::from_millis(100);
/// A page of a listing is short, so that each test needs several.
const PAGE_NAMES: usize = 2;

/// The store stops when this is dropped.
pub struct FakeStore {
    address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    #[default]
    Works,
    /// Closes the connection of each request.
    Down,
    /// Neither carries out a request nor answers it, even after the mode has changed.
    Hangs,
    /// Answers 403 `AccessDenied`.
    Denies,
    /// Answers 403 `AccessDenied` to each write of a name that contains this text.
    DeniesWritesOf(&'static str),
    /// Refuses a write without `If-None-Match`, as a bucket's policy can.
    DemandsCondition,
    /// Stores nothing, but still answers 412 for an object that exists, as MinIO does on a full disk.
    Full,
    /// Overwrites an object despite `If-None-Match`.
    IgnoresCondition,
    /// Checks the condition and stores the object in two steps, so that two simultaneous writers both win.
    Careless,
    /// Answers 403 for a listing and for a missing object, as S3 does if the key may not list the bucket.
    LacksList,
    /// Carries out each request, and then closes its connection.
    LosesReplies,
    /// Closes the connection after a 412, as MinIO does. As over a slow link, the client notices that only when it has
    /// sent its next request.
    ClosesAfterRefusal,
    /// Answers 412 for an object that exists, but overwrites it.
    StoresRefusedWrites,
    /// Refuses a write without a checksum, as a bucket with object lock does.
    DemandsChecksums,
    RefusesChecksums,
    /// Admits one write or deletion a second for each name, as Cloudflare R2 does, and answers others with this status.
    LimitsWrites(u16),
    /// Answers with this status and error code. An empty code gives an empty body.
    Answers(u16, &'static str),
}

struct Shared {
    bucket: String,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    objects: BTreeMap<String, Vec<u8>>,
    mode: Mode,
    modes_of_keys: BTreeMap<String, Mode>,
    delay: Duration,
    version_id: Option<&'static str>,
    /// The name of each write that was stored.
    writes: Vec<String>,
    /// When [`Mode::LimitsWrites`] has last admitted a request for each name.
    admitted: BTreeMap<String, Instant>,
    requests: usize,
    connections: usize,
    /// The open connections, by their number.
    streams: BTreeMap<usize, TcpStream>,
    /// The name of the last write in [`Mode::Careless`] that waits for a second one.
    unstored: Option<String>,
    is_stopped: bool,
}

struct Request {
    method: String,
    path: String,
    /// The names are in lower case.
    headers: BTreeMap<String, String>,
    body: Vec<u8>,
}

/// A status and a body.
type Reply = (u16, Vec<u8>);

impl FakeStore {
    pub fn start(bucket: &str) -> FakeStore {
        FakeStore::start_on(TcpListener::bind("127.0.0.1:0").expect("loopback has a free port"), bucket)
    }

    pub fn start_on(listener: TcpListener, bucket: &str) -> FakeStore {
        let address = listener.local_addr().expect("it is bound");
        let shared = Arc::new(Shared { bucket: bucket.to_owned(), state: Mutex::default(), changed: Condvar::new() });
        let acceptor = Arc::clone(&shared);
        std::thread::spawn(move || acceptor.accept(&listener));
        FakeStore { address, shared }
    }

    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    /// The contents of the objects, by their whole names in the bucket.
    pub fn objects(&self) -> BTreeMap<String, Vec<u8>> {
        self.shared.state().objects.clone()
    }

    pub fn set_objects(&self, objects: BTreeMap<String, Vec<u8>>) {
        self.shared.state().objects = objects;
    }

    /// Deletes all objects.
    pub fn empty(&self) {
        self.shared.state().objects.clear();
    }

    /// Sets the mode for the keys that have none of their own.
    pub fn set_mode(&self, mode: Mode) {
        self.shared.state().mode = mode;
    }

    /// Sets the mode for one key. With [`Mode::Works`], the key follows [`FakeStore::set_mode`] again.
    pub fn set_mode_for_key(&self, access_key_id: &str, mode: Mode) {
        self.shared.state().modes_of_keys.insert(access_key_id.to_owned(), mode);
    }

    /// Delays each later request before it takes effect, which it does even if its client has given up.
    pub fn set_delay(&self, delay: Duration) {
        self.shared.state().delay = delay;
    }

    /// Names this version in each later reply, as a bucket with versioning does.
    pub fn set_version_id(&self, id: &'static str) {
        self.shared.state().version_id = Some(id);
    }

    /// The number of stored writes whose name ends with this text.
    pub fn writes_of(&self, end: &str) -> usize {
        self.shared.state().writes.iter().filter(|name| name.ends_with(end)).count()
    }

    /// The number of requests that have arrived.
    pub fn requests(&self) -> usize {
        self.shared.state().requests
    }

    /// The number of connections that have been accepted.
    pub fn connections(&self) -> usize {
        self.shared.state().connections
    }
}

impl Drop for FakeStore {
    fn drop(&mut self) {
        let mut state = self.shared.state();
        state.is_stopped = true;
        state.streams.values().for_each(|stream| drop(stream.shutdown(Shutdown::Both)));
        drop(state);
        self.shared.changed.notify_all();
        // This wakes the thread that accepts.
        let _ = TcpStream::connect(self.address);
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn accept(self: Arc<Self>, listener: &TcpListener) {
        for stream in listener.incoming().flatten() {
            let mut state = self.state();
            if state.is_stopped {
                return;
            }
            state.connections += 1;
            let number = state.connections;
            state.streams.insert(number, stream.try_clone().expect("a free descriptor"));
            let shared = Arc::clone(&self);
            std::thread::spawn(move || {
                // A client may close its connection at any time.
                let _ = shared.serve(&stream);
                shared.state().streams.remove(&number);
            });
        }
    }

    fn serve(&self, mut stream: &TcpStream) -> io::Result<()> {
        let mut reader = BufReader::new(stream);
        loop {
            let request = Request::read(&mut reader)?;
            let mut state = self.state();
            state.requests += 1;
            let own = state.modes_of_keys.get(request.key_id()).filter(|mode| **mode != Mode::Works);
            let mode = *own.unwrap_or(&state.mode);
            let delay = state.delay;
            drop(self.changed.wait_timeout_while(state, delay, |state| !state.is_stopped));
            let (status, body) = match mode {
                Mode::Down => return Ok(()),
                Mode::Hangs => return io::copy(&mut reader, &mut io::sink()).map(drop),
                _ => self.answer(&request, mode),
            };
            if mode == Mode::LosesReplies {
                return Ok(());
            }
            let mut head = format!("HTTP/1.1 {status} Fake\r\ncontent-length: {}\r\n", body.len());
            if matches!(mode, Mode::Answers(300..=400, _)) {
                head += &format!("x-amz-bucket-region: elsewhere\r\nlocation: {}\r\n", request.path);
            }
            if let Some(id) = self.state().version_id {
                head += &format!("x-amz-version-id: {id}\r\n");
            }
            stream.write_all(&[head.as_bytes(), b"\r\n", &body].concat())?;
            if (mode, status) == (Mode::ClosesAfterRefusal, 412) {
                return Request::read(&mut reader).map(drop);
            }
        }
    }

    fn answer(&self, request: &Request, mode: Mode) -> Reply {
        let (path, query) = request.path.split_once('?').unwrap_or((&request.path, ""));
        let path = decoded(path);
        let (bucket, name) = path.trim_start_matches('/').split_once('/').unwrap_or_default();
        if let (Mode::LimitsWrites(status), "PUT" | "DELETE") = (mode, request.method.as_str()) {
            let mut state = self.state();
            if state.admitted.get(name).is_some_and(|at| at.elapsed() < Duration::from_secs(1)) {
                return error(status, "SlowDown", "Reduce your rate of requests for this object.");
            }
            state.admitted.insert(name.to_owned(), Instant::now());
        }
        match (mode, request.method.as_str()) {
            (Mode::Answers(status, ""), _) => (status, Vec::new()),
            (Mode::Answers(status, code), _) => error(status, code, "The test wants this answer."),
            _ if !request.key_id().starts_with("test") => error(403, "InvalidAccessKeyId", "The key does not exist."),
            _ if bucket != self.bucket => error(404, "NoSuchBucket", "The bucket does not exist."),
            (Mode::Denies, _) => error(403, "AccessDenied", "Access Denied"),
            (Mode::DeniesWritesOf(part), "PUT") if name.contains(part) => error(403, "AccessDenied", "Access Denied"),
            (_, "PUT") => self.put(name, request, mode),
            (Mode::LacksList, "GET") if name.is_empty() => error(403, "AccessDenied", "Access Denied"),
            (_, "GET") if name.is_empty() => self.list(query),
            (_, "GET") => match self.state().objects.get(name) {
                Some(contents) => (200, contents.clone()),
                None if mode == Mode::LacksList => error(403, "AccessDenied", "Access Denied"),
                None => error(404, "NoSuchKey", "The object does not exist."),
            },
            (_, "DELETE") => {
                self.state().objects.remove(name);
                (204, Vec::new())
            }
            _ => error(405, "MethodNotAllowed", "The fake store lacks this method."),
        }
    }

    /// The token of a page is its first name.
    fn list(&self, query: &str) -> Reply {
        let parameter = |key| query.split('&').find_map(|pair| pair.strip_prefix(key)).map(decoded).unwrap_or_default();
        let prefix = parameter("prefix=");
        let state = self.state();
        let from_token = state.objects.range(parameter("continuation-token=")..);
        let mut selected = from_token.filter(|(name, _)| name.starts_with(&prefix));
        let mut page = String::new();
        for (name, contents) in selected.by_ref().take(PAGE_NAMES) {
            page += &format!("<Contents><Key>{name}</Key><Size>{}</Size></Contents>", contents.len());
        }
        page += &match selected.next() {
            Some((name, _)) => {
                format!("<IsTruncated>true</IsTruncated><NextContinuationToken>{name}</NextContinuationToken>")
            }
            None => "<IsTruncated>false</IsTruncated>".to_owned(),
        };
        (200, format!("<ListBucketResult>{page}</ListBucketResult>").into_bytes())
    }

    fn put(&self, name: &str, request: &Request, mode: Mode) -> Reply {
        match (mode, request.headers.contains_key("x-amz-checksum-sha256")) {
            (Mode::DemandsChecksums, false) => return error(400, "InvalidRequest", "Content-MD5 is required."),
            (Mode::RefusesChecksums, true) => return error(400, "InvalidArgument", "Unsupported checksum header."),
            _ => {}
        }
        let is_conditional = request.headers.get("if-none-match").is_some_and(|tag| tag == "*");
        if mode == Mode::DemandsCondition && !is_conditional {
            return error(403, "AccessDenied", "Access Denied");
        }
        let mut state = self.state();
        let is_refused = is_conditional && mode != Mode::IgnoresCondition && state.objects.contains_key(name);
        if mode == Mode::Full && !is_refused {
            return error(507, "XMinioStorageFull", "Storage backend has reached its minimum free drive threshold.");
        }
        if mode == Mode::Careless && !is_refused && state.unstored.take_if(|other| other == name).is_none() {
            state.unstored = Some(name.to_owned());
            let waited =
                self.changed.wait_timeout_while(state, CARELESS_GAP, |state| !state.objects.contains_key(name));
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
            state.unstored.take_if(|other| other == name);
        }
        if !is_refused || mode == Mode::StoresRefusedWrites {
            state.objects.insert(name.to_owned(), request.body.clone());
            state.writes.push(name.to_owned());
            self.changed.notify_all();
        }
        match is_refused {
            true => error(412, "PreconditionFailed", "The object exists."),
            false => (200, Vec::new()),
        }
    }
}

impl Request {
    fn read(reader: &mut impl BufRead) -> io::Result<Request> {
        let mut lines = reader.lines();
        let mut line = || lines.next().unwrap_or_else(|| Err(io::ErrorKind::UnexpectedEof.into()));
        let first = line()?;
        let [method, path, _] = Vec::from_iter(first.split(' '))[..] else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        let mut headers = BTreeMap::new();
        while let Some((name, value)) = line()?.split_once(':') {
            headers.insert(name.to_lowercase(), value.trim().to_owned());
        }
        let mut body = vec![0; headers.get("content-length").and_then(|bytes| bytes.parse().ok()).unwrap_or(0)];
        reader.read_exact(&mut body)?;
        Ok(Request { method: method.to_owned(), path: path.to_owned(), headers, body })
    }

    fn key_id(&self) -> &str {
        let scope = self.headers.get("authorization").and_then(|value| value.split_once("Credential="));
        scope.and_then(|(_, scope)| scope.split('/').next()).unwrap_or_default()
    }
}

fn error(status: u16, code: &str, message: &str) -> Reply {
    (status, format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>").into_bytes())
}

fn decoded(path: &str) -> String {
    percent_encoding::percent_decode_str(path).decode_utf8_lossy().into_owned()
}
