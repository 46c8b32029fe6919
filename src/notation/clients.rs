//! The rate limits of clients, and selections of connections. Both are lists of `NAME=VALUE`.

use std::net::{IpAddr, SocketAddr};

use diagnostics::{Limit, Selection, Subject};
use protocol::users::is_name;

use super::list::{items, tight};
use super::{Notation, ParseError, Size, unquoted};

const EXAMPLE: &str = "write for example user=app,requests=1000 or address=10.0.0.7,bytes=10MiB";

/// Rate limits, or `none`. Each begins with `user=` or `address=`, and its rates follow.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Limits(pub Vec<Limit>);

impl Notation for Limits {
    const IS_LIST: bool = true;

    fn read(text: &str) -> Result<Self, ParseError> {
        let wrong = |why: String| ParseError::Shape(format!("{why}; {EXAMPLE}"));
        let text = unquoted(text);
        let text = tight(text, &['=']);
        // Each limit is paired with whether it has said what its rates are.
        let mut limits: Vec<(Limit, bool)> = Vec::new();
        for item in items(&text).into_iter().filter(|item| *item != "none") {
            let (name, value) = item.split_once('=').unwrap_or((item, ""));
            if let Some(subject) = subject(name, value).map_err(wrong)? {
                if limits.iter().any(|(limit, _)| limit.subject == subject) {
                    return Err(wrong(format!("`{item}` has two limits")));
                }
                limits.push((Limit { subject, requests_per_second: None, bytes_per_second: None }, false));
                continue;
            }
            let Some((limit, has_rates)) = limits.last_mut() else {
                return Err(wrong(format!("a limit begins with user= or address=, not with `{item}`")));
            };
            let value = value.strip_suffix("/s").unwrap_or(value);
            match name {
                "requests" => limit.requests_per_second = Some(rate(item, u32::read(value).map(u64::from))?),
                "bytes" => limit.bytes_per_second = Some(rate(item, Size::read(value).map(|size| size.0))?),
                _ if item == "unlimited" => {}
                _ => return Err(wrong(format!("`{item}` is none of requests=N, bytes=SIZE and unlimited"))),
            }
            *has_rates = true;
        }
        match limits.iter().find(|(_, has_rates)| !has_rates) {
            Some((limit, _)) => Err(wrong(format!("`{}` needs requests=N, bytes=SIZE or unlimited", limit.subject))),
            None => Ok(Limits(limits.into_iter().map(|(limit, _)| limit).collect())),
        }
    }

    fn show(&self) -> String {
        let show = |Limit { subject, requests_per_second, bytes_per_second }: &Limit| {
            let requests = requests_per_second.map(|rate| format!(",requests={rate}"));
            let bytes = bytes_per_second.map(|rate| format!(",bytes={}", Size(rate)));
            let rates: String = requests.into_iter().chain(bytes).collect();
            format!("{subject}{}", if rates.is_empty() { ",unlimited" } else { &rates })
        };
        if self.0.is_empty() {
            return "none".to_owned();
        }
        self.0.iter().map(show).collect::<Vec<_>>().join(",")
    }
}

/// Parses any of `id=NODE-NUMBER`, `user=NAME` and `address=HOST[:PORT]`.
pub fn selection(text: &str) -> Result<Selection, String> {
    let text = unquoted(text);
    let text = tight(text, &['=']);
    let mut selection = Selection::default();
    for item in items(&text) {
        match item.split_once('=') {
            Some(("id", id)) if selection.id.is_none() => {
                let wrong = |()| format!("`{id}` is not an id such as 0-96; `raftkv clients --each` lists the ids");
                selection.id = Some(id.parse().map_err(wrong)?);
            }
            Some(("user", name)) if selection.user.is_none() => selection.user = Some(user(name)?),
            Some(("address", address)) if selection.host.is_none() => {
                let with_port = address.parse::<SocketAddr>().ok();
                selection.port = with_port.map(|address| address.port());
                selection.host =
                    Some(with_port.map_or_else(|| host(address), |address| Ok(address.ip().to_canonical()))?);
            }
            _ => {
                return Err(format!(
                    "`{item}` is not expected; give each of id=ID, user=NAME and address=IP at most once"
                ));
            }
        }
    }
    Some(selection).filter(|selection| !selection.is_empty()).ok_or("give id=ID, user=NAME or address=IP".to_owned())
}

fn subject(name: &str, value: &str) -> Result<Option<Subject>, String> {
    let value = Some(value).filter(|value| *value != "*");
    Ok(match name {
        "user" => Some(Subject::User(value.map(user).transpose()?)),
        "address" => Some(Subject::Address(value.map(host).transpose()?)),
        _ => None,
    })
}

fn user(name: &str) -> Result<String, String> {
    is_name(name).then(|| name.to_owned()).ok_or_else(|| format!("`{name}` cannot be the name of a user"))
}

fn host(text: &str) -> Result<IpAddr, String> {
    let bare = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
    let host = bare.parse::<IpAddr>().map_err(|_| format!("`{text}` is not a single IP address"))?;
    Ok(host.to_canonical())
}

fn rate(item: &str, read: Result<u64, ParseError>) -> Result<u64, ParseError> {
    match read {
        Ok(0) | Err(ParseError::Range) => {
            Err(ParseError::Shape(format!("`{item}` is out of range; a rate is at least 1")))
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_read_in_the_forms_of_flags_files_and_commands() {
        let shown = "user=app,requests=1000,bytes=10MiB,address=10.0.0.7,unlimited,address=*,requests=5";
        for text in
            [shown, "user = app requests=1_000/s bytes=10M; address=::ffff:10.0.0.7 unlimited\r\naddress=* requests=5"]
        {
            assert_eq!(Limits::read(text).map(|limits| limits.show()), Ok(shown.to_owned()), "{text}");
        }
        assert_eq!(Limits::read(&Limits::default().show()), Ok(Limits::default()));
    }

    #[test]
    fn a_limit_that_would_not_do_what_it_seems_to_is_refused() {
        for (text, words) in [
            ("requests=5", "begins with user="),
            ("user=app", "needs requests=N"),
            ("user=app,address=10.0.0.7,requests=5", "`user=app` needs"),
            ("user=app,requests=0", "at least 1"),
            ("user=app,requests=1,000", "`000` is none of"),
            ("user=app,requests=1,user=app,bytes=1", "two limits"),
            ("address=10.0.0.0/8,requests=5", "not a single IP address"),
            ("address=10.0.0.7:80,requests=5", "not a single IP address"),
        ] {
            let Err(ParseError::Shape(why)) = Limits::read(text) else { panic!("{text} is read") };
            assert!(why.contains(words), "{text}: {why}");
        }
    }

    #[test]
    fn a_selection_names_some_connections_but_never_all() {
        let all = selection("id=1-96 user=app address=[::1]:5").expect("a selection");
        assert_eq!(diagnostics::Order::Close(all).to_string(), "clients close id=1-96 user=app address=[::1]:5");
        for text in ["", "app", "user=*", "user=a user=b", "id=96", "address=db1"] {
            assert!(selection(text).is_err(), "{text}");
        }
    }
}
