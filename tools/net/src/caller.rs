//! A connection to an etcd port whose methods wait for their replies.

use std::io::{self, ErrorKind};
use std::time::Duration;

use etcd_wire::messages::{AuthenticateRequest, AuthenticateResponse, RangeRequest, RangeResponse};
use etcd_wire::messages::{ResponseHeader, StatusResponse};

use super::grpc::{Channel, Encoder, Method, Received, Status, path};
use super::{Endpoints, Input, ProtocolError, Sockets, nanos};

pub struct Caller {
    sockets: Sockets,
    /// The tag of a call is its number in a pipeline.
    channel: Channel<u64>,
    is_lost: bool,
    token: Option<String>,
    /// How long the server may stay silent.
    timeout: Duration,
}

/// The status that a member reports.
pub struct MemberStatus {
    pub id: u64,
    pub leads: bool,
    pub committed: u64,
    pub applied: u64,
    pub database_bytes: u64,
}

/// Takes the reply or the failure of the call with a number.
type Take<'a> = &'a mut dyn FnMut(u64, Result<&[u8], Status>) -> Result<(), Status>;
/// Passes input to the channel, and returns how many bytes that has consumed.
type Feed<'a> = &'a mut dyn FnMut(&mut Channel<u64>, Input<'_>) -> Result<usize, ProtocolError>;

impl Caller {
    /// Connects as the client with this number, and logs in if there is a user.
    pub fn connect(endpoints: &Endpoints, client: usize) -> io::Result<Caller> {
        let address = endpoints.address(client);
        let connect = || {
            let mut caller = Caller::dial(endpoints, client)?;
            caller.log_in(&endpoints.access)?;
            Ok(caller)
        };
        connect().map_err(|error: io::Error| {
            // A port of another protocol just closes the connection.
            let is_closed = matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset);
            let hint = if is_closed {
                "; give the etcd ports (7405 of `raftkv dev`) to --endpoints, and --tls-ca if it has TLS"
            } else {
                ""
            };
            io::Error::new(error.kind(), format!("{address}: {error}{hint}"))
        })
    }

    /// Connects as the client with this number, without a login.
    pub fn dial(endpoints: &Endpoints, client: usize) -> io::Result<Caller> {
        let mut sockets = Sockets::new(1)?;
        let channel = Channel::new(sockets.dial(0, endpoints, endpoints.address(client)));
        let mut caller = Caller { sockets, channel, is_lost: false, token: None, timeout: endpoints.timeout };
        while !caller.channel.is_open() {
            caller.receive(&mut |_| Ok(()))?;
        }
        caller.timeout = endpoints.call_timeout();
        Ok(caller)
    }

    /// The token of the login.
    pub fn token(&self) -> Option<&str> {
        self.token.as_deref()
    }

    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }

    /// Makes one call and returns what `read` finds in its reply.
    pub fn call<R>(&mut self, path: &str, encode: Encoder<'_>, read: fn(&[u8]) -> Result<R, Status>) -> io::Result<R> {
        let mut found = None;
        self.pipeline(path, &mut (0..1), 1, &mut |_, out| encode(out), &mut |_, reply| {
            found = Some(read(reply?)?);
            Ok(())
        })?;
        found.ok_or_else(|| io::Error::other(format!("{path} ended without a reply")))
    }

    /// Makes a call with an empty request, and passes each of its replies to `take`. If that fails, the call is
    /// abandoned, and the connection is of no further use.
    pub fn download(&mut self, path: &str, take: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        let method = Method::new(path, self.token());
        self.channel.call(&method, 0, self.sockets.out(0), &mut |_| {});
        let mut end = None;
        loop {
            let deliver = &mut |_: &mut u64, received: Received<'_>| match received {
                _ if end.is_some() => {}
                Received::Message(reply) => end = take(reply).err().map(Err),
                Received::End(result) => end = Some(result.map_err(io::Error::other)),
            };
            self.exchange(&mut |channel, input| channel.take_all(input.bytes, input.out, deliver))?;
            if let Some(result) = end {
                self.is_lost = self.channel.calls() > 0;
                return result;
            }
        }
    }

    /// Makes a streaming call with an empty request, and abandons it at its first reply. The call has this login, but a
    /// connection of its own, so that the further replies are dropped with that.
    pub fn await_first_reply(&self, endpoints: &Endpoints, path: &str) -> io::Result<()> {
        let mut own = Caller { token: self.token.clone(), timeout: self.timeout, ..Caller::dial(endpoints, 0)? };
        let mut has_reply = false;
        let ended = own.download(path, &mut |_| {
            has_reply = true;
            Err(ErrorKind::Interrupted.into())
        });
        match ended {
            _ if has_reply => Ok(()),
            Ok(()) => Err(io::Error::other(format!("{path} ended without a reply"))),
            Err(error) => Err(error),
        }
    }

    pub fn status(&mut self) -> io::Result<MemberStatus> {
        self.call(path::STATUS, &mut |_| {}, |reply| {
            let status = StatusResponse::decode(reply)?;
            let id = ResponseHeader::decode(status.header.unwrap_or_default())?.member_id;
            Ok(MemberStatus {
                id,
                leads: status.leader == id,
                committed: status.raft_index,
                applied: status.raft_applied_index,
                database_bytes: status.db_size.cast_unsigned(),
            })
        })
    }

    /// Counts the keys from `first` to `end` with a linearizable read. An empty `end` selects only `first`.
    pub fn count(&mut self, first: &[u8], end: &[u8]) -> io::Result<u64> {
        let encode = &mut |out: &mut Vec<u8>| {
            RangeRequest::write(out).key(first).range_end(end).count_only(true);
        };
        self.call(path::RANGE, encode, |reply| Ok(RangeResponse::decode(reply)?.count.cast_unsigned()))
    }

    /// Makes a call for each number, with up to `depth` in flight, and passes their replies or failures to `take`. Once
    /// `take` fails, no further call begins. The calls in flight are waited for, so that none takes effect later.
    pub fn pipeline(
        &mut self,
        path: &str,
        numbers: &mut dyn Iterator<Item = u64>,
        depth: usize,
        encode: &mut dyn FnMut(u64, &mut Vec<u8>),
        take: Take<'_>,
    ) -> io::Result<()> {
        let method = Method::new(path, self.token());
        let mut failure = None;
        let mut in_flight = 0;
        let mut is_exhausted = false;
        loop {
            while failure.is_none() && !is_exhausted && in_flight < depth && self.channel.takes_calls() {
                match numbers.next() {
                    Some(number) => {
                        self.channel.call(&method, number, self.sockets.out(0), &mut |out| encode(number, out));
                        in_flight += 1;
                    }
                    None => is_exhausted = true,
                }
            }
            if in_flight == 0 && (is_exhausted || failure.is_some()) {
                return failure.map_or(Ok(()), |status| Err(io::Error::other(status)));
            }
            let deliver = &mut |number: &mut u64, received: Received<'_>| {
                let taken = match received {
                    Received::Message(reply) => take(*number, Ok(reply)),
                    Received::End(result) => {
                        in_flight -= 1;
                        result.or_else(|status| take(*number, Err(status)))
                    }
                };
                failure = failure.take().or(taken.err());
            };
            self.exchange(&mut |channel, input| channel.take_all(input.bytes, input.out, deliver))?;
        }
    }

    /// Begins a streaming call with `count` messages. The connection is of no use for other calls afterwards.
    pub fn stream(&mut self, path: &str, count: u32, encode: &mut dyn FnMut(u32, &mut Vec<u8>)) {
        let method = Method::new(path, self.token());
        let out = self.sockets.out(0);
        let stream = self.channel.open(&method, 0, out);
        (0..count).for_each(|number| self.channel.send(stream, out, &mut |out| encode(number, out)));
    }

    /// Waits for input, and passes any messages of the streaming call to `read`.
    pub fn receive(&mut self, read: &mut dyn FnMut(&[u8]) -> Result<(), Status>) -> io::Result<()> {
        self.exchange(&mut |channel, input| channel.take_streamed(input.bytes, input.out, read))
    }

    /// Gets a new token, if there is a user.
    pub fn log_in(&mut self, access: &client::Access) -> io::Result<()> {
        self.token = None;
        if access.user().is_none() {
            return Ok(());
        }
        match self.call(path::AUTHENTICATE, &mut |out| Caller::put_login(access, out), Caller::token_in) {
            Ok(token) => self.token = Some(token),
            // etcd's own client also goes on without a token if the cluster has no authentication.
            Err(error) if status_of(&error).is_some_and(|status| status.code == Status::FAILED_PRECONDITION) => {}
            Err(error) if status_of(&error).is_some_and(Status::is_denial) => {
                return Err(io::Error::new(ErrorKind::PermissionDenied, error));
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Appends the request of a login.
    pub fn put_login(access: &client::Access, out: &mut Vec<u8>) {
        let password = String::from_utf8_lossy(access.password().unwrap_or_default());
        AuthenticateRequest::write(out).name(access.user().unwrap_or_default()).password(&password);
    }

    /// Reads the reply to a login.
    pub fn token_in(reply: &[u8]) -> Result<String, Status> {
        /// A longer token would not fit into the one frame of a call's headers.
        const TOKEN_BYTES_MAX: usize = 8 * 1024;
        let token = AuthenticateResponse::decode(reply)?.token;
        let usable = std::str::from_utf8(token).ok().filter(|token| token.len() <= TOKEN_BYTES_MAX);
        usable.map(str::to_owned).ok_or_else(|| Status::local("the token of the login is invalid"))
    }

    /// Sends all output, and waits until some input has arrived and been passed to `feed`.
    fn exchange(&mut self, feed: Feed<'_>) -> io::Result<()> {
        let deadline = self.sockets.now().saturating_add(nanos(self.timeout));
        let mut has_input = false;
        while !has_input {
            if self.is_lost {
                return Err(io::Error::new(ErrorKind::NotConnected, "the connection was lost"));
            }
            if self.sockets.now() >= deadline {
                let seconds = self.timeout.as_secs_f64();
                return Err(io::Error::new(ErrorKind::TimedOut, format!("no answer within {seconds} s")));
            }
            let mut lost = self.sockets.exchange(deadline, &mut |input| {
                has_input = true;
                Ok(feed(&mut self.channel, input)?)
            })?;
            if let Some((_, error)) = lost.pop() {
                self.is_lost = true;
                return Err(error);
            }
        }
        Ok(())
    }
}

/// Returns the status with which a call failed, or `None` if the error is that of the connection.
pub fn status_of(error: &io::Error) -> Option<&Status> {
    error.get_ref()?.downcast_ref()
}
