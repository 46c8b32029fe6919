//! A connection to an etcd port whose methods wait for their replies.

use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use front::etcd::messages::{AuthenticateRequest, AuthenticateResponse};
use mio::{Events, Poll, Token};

use super::{Endpoints, Link};
use crate::dialect::grpc::{path, Method, Received, Status};

pub(crate) struct Caller {
    poll: Poll,
    events: Events,
    /// The tag of a call is its number in a pipeline.
    link: Link<u64>,
    token: Option<String>,
    /// How long the server may stay silent.
    timeout: Duration,
}

impl Caller {
    /// Connects as the client with this number, and logs in if there is a user.
    pub(crate) fn connect(endpoints: &Endpoints, client: usize) -> io::Result<Caller> {
        let address = endpoints.address(client);
        let connect = || {
            let poll = Poll::new()?;
            let link = Link::dial(&endpoints.dialer, address, Token(0), poll.registry())?;
            let events = Events::with_capacity(1);
            let mut caller = Caller { poll, events, link, token: None, timeout: endpoints.timeout };
            while !caller.link.channel.is_open() {
                caller.exchange(|_, _| {})?;
            }
            caller.timeout = endpoints.call_timeout();
            caller.log_in(endpoints.dialer.access())?;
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

    /// The token of the login.
    pub(crate) fn token(&self) -> Option<&str> {
        self.token.as_deref()
    }

    pub(crate) fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }

    /// Makes one call and returns what `read` finds in its reply.
    pub(crate) fn call<R>(
        &mut self,
        path: &str,
        mut encode: impl FnMut(&mut Vec<u8>),
        mut read: impl FnMut(&[u8]) -> Result<R, Status>,
    ) -> io::Result<R> {
        let mut found = None;
        let take = |_, reply: Result<&[u8], Status>| read(reply?).map(|result| found = Some(result));
        self.pipeline(path, 0..1, 1, |_, out| encode(out), take)?;
        found.ok_or_else(|| io::Error::other(format!("{path} ended without a reply")))
    }

    /// Makes a call for each number, with up to `depth` in flight, and passes their replies or failures to `take`. Once
    /// `take` fails, no further call begins. The calls in flight are waited for, so that none takes effect later.
    pub(crate) fn pipeline(
        &mut self,
        path: &str,
        mut numbers: impl Iterator<Item = u64>,
        depth: usize,
        mut encode: impl FnMut(u64, &mut Vec<u8>),
        mut take: impl FnMut(u64, Result<&[u8], Status>) -> Result<(), Status>,
    ) -> io::Result<()> {
        let method = Method::new(path, self.token());
        let mut failure = None;
        let mut in_flight = 0;
        let mut is_exhausted = false;
        loop {
            while failure.is_none() && !is_exhausted && in_flight < depth && self.link.channel.takes_calls() {
                match numbers.next() {
                    Some(number) => {
                        self.link.call(&method, number, |out| encode(number, out));
                        in_flight += 1;
                    }
                    None => is_exhausted = true,
                }
            }
            if in_flight == 0 && (is_exhausted || failure.is_some()) {
                return failure.map_or(Ok(()), |status| Err(io::Error::other(status)));
            }
            self.exchange(|number, received| {
                let taken = match received {
                    Received::Message(reply) => take(*number, Ok(reply)),
                    Received::End(result) => {
                        in_flight -= 1;
                        result.or_else(|status| take(*number, Err(status)))
                    }
                };
                failure = failure.take().or(taken.err());
            })?;
        }
    }

    /// Begins a streaming call with a message for each number. The connection is of no use for other calls afterwards.
    pub(crate) fn stream(
        &mut self,
        path: &str,
        numbers: impl Iterator<Item = u64>,
        mut encode: impl FnMut(u64, &mut Vec<u8>),
    ) {
        let stream = self.link.open(&Method::new(path, self.token()), 0);
        numbers.for_each(|number| self.link.send(stream, |out| encode(number, out)));
    }

    /// Waits for input, and passes any messages of the streaming call to `read`.
    pub(crate) fn receive(&mut self, mut read: impl FnMut(&[u8]) -> Result<(), Status>) -> io::Result<()> {
        let mut failure = None;
        self.exchange(|_, received| {
            let result = match received {
                Received::Message(message) => read(message),
                Received::End(result) => result.and(Err(Status::local("the server has ended the call"))),
            };
            failure = failure.take().or(result.err());
        })?;
        failure.map_or(Ok(()), |status| Err(io::Error::other(status)))
    }

    fn log_in(&mut self, access: &client::Access) -> io::Result<()> {
        if access.user().is_none() {
            return Ok(());
        }
        match self.call(path::AUTHENTICATE, |out| Caller::put_login(access, out), Caller::token_in) {
            Ok(token) => self.token = Some(token),
            // etcd's own client also goes on without a token if the cluster has no authentication.
            Err(error) if status_of(&error).is_some_and(|status| status.code == Status::FAILED_PRECONDITION) => {}
            Err(error) if status_of(&error).is_some() => {
                return Err(io::Error::new(ErrorKind::PermissionDenied, error))
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Appends the request of a login.
    pub(crate) fn put_login(access: &client::Access, out: &mut Vec<u8>) {
        let password = String::from_utf8_lossy(access.password().unwrap_or_default());
        AuthenticateRequest::write(out).name(access.user().unwrap_or_default()).password(&password);
    }

    /// Reads the reply to a login.
    pub(crate) fn token_in(reply: &[u8]) -> Result<String, Status> {
        /// A longer token would not fit into the one frame of a call's headers.
        const TOKEN_BYTES_MAX: usize = 8 * 1024;
        let token = AuthenticateResponse::decode(reply)?.token;
        let usable = std::str::from_utf8(token).ok().filter(|token| token.len() <= TOKEN_BYTES_MAX);
        usable.map(str::to_owned).ok_or_else(|| Status::local("the token of the login is invalid"))
    }

    /// Sends all output, waits for the socket, and delivers what arrives.
    fn exchange(&mut self, deliver: impl FnMut(&mut u64, Received<'_>)) -> io::Result<()> {
        self.link.flush()?;
        let deadline = Instant::now() + self.timeout;
        while !self.link.is_readable() {
            let Some(left) = deadline.checked_duration_since(Instant::now()) else {
                let seconds = self.timeout.as_secs_f64();
                return Err(io::Error::new(ErrorKind::TimedOut, format!("no answer within {seconds} s")));
            };
            match self.poll.poll(&mut self.events, Some(left)) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                polled => polled?,
            }
            self.events.iter().for_each(|event| self.link.notice(event));
            self.link.flush()?;
        }
        self.link.read()?;
        self.link.deliver(deliver)
    }
}

/// Returns the status with which a call failed, or `None` if the error is that of the connection.
pub(crate) fn status_of(error: &io::Error) -> Option<&Status> {
    error.get_ref()?.downcast_ref()
}
