//! An independent Redis client, so that tests do not parse replies with the code that wrote them.

use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::Duration;

pub struct Resp(pub BufReader<TcpStream>);

impl Resp {
    pub fn connect(port: u16) -> Resp {
        Resp::try_connect(port).expect("the node listens")
    }

    pub fn try_connect(port: u16) -> io::Result<Resp> {
        let stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(Duration::from_secs(60)))?;
        Ok(Resp(BufReader::new(stream)))
    }

    pub fn ask(&mut self, command: &str) -> String {
        self.pipeline(&[command]).remove(0)
    }

    #[track_caller]
    pub fn check(&mut self, commands: &str, expected: &str) {
        assert_replies(&self.pipeline(&commands.split("; ").collect::<Vec<_>>()).join("; "), expected);
    }

    pub fn pipeline(&mut self, commands: &[&str]) -> Vec<String> {
        self.send(commands).expect("the connection is open");
        commands.iter().map(|_| self.reply().expect("a reply")).collect()
    }

    /// Sends the commands in one write. Arguments are separated by spaces.
    pub fn send(&mut self, commands: &[&str]) -> io::Result<()> {
        self.0.get_mut().write_all(&packet(commands))
    }

    pub fn reply(&mut self) -> io::Result<String> {
        reply(&mut self.0)
    }
}

pub fn packet(commands: &[&str]) -> Vec<u8> {
    commands
        .iter()
        .map(|command| encode(&command.split(' ').map(str::as_bytes).collect::<Vec<_>>()))
        .collect::<Vec<_>>()
        .concat()
}

pub fn encode(words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        bytes.extend([format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
    }
    bytes
}

/// Reads one reply and formats it on one line: `+OK`, `-ERR text`, `:7`, `text`, `nil` (RESP2), `_` (RESP3), `[a b]`, `{name value}`.
pub fn reply(input: &mut impl BufRead) -> io::Result<String> {
    let mut line = String::new();
    input.read_line(&mut line)?;
    let line = line.strip_suffix("\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
    let mut elements =
        |count| (0..count).map(|_| reply(input)).collect::<io::Result<Vec<_>>>().map(|all| all.join(" "));
    Ok(match (&line[..1], line[1..].parse::<usize>()) {
        ("+" | "-" | ":" | "_", _) => line.to_owned(),
        ("$" | "*", _) if &line[1..] == "-1" => "nil".to_owned(),
        ("*" | ">", Ok(count)) => format!("[{}]", elements(count)?),
        ("%", Ok(pairs)) => format!("{{{}}}", elements(2 * pairs)?),
        ("$" | "=", Ok(len)) => {
            let mut bytes = vec![0; len + 2];
            input.read_exact(&mut bytes)?;
            String::from_utf8_lossy(bytes.strip_suffix(b"\r\n").expect("the announced length")).into_owned()
        }
        _ => panic!("no RESP: {line}"),
    })
}

/// Asserts that the replies match `expected`, in which `...` matches any text.
#[track_caller]
pub fn assert_replies(replies: &str, expected: &str) {
    assert!(replies_match(replies, expected), "\n{replies:.2000}\nis not\n{expected}");
}

pub(crate) fn replies_match(replies: &str, expected: &str) -> bool {
    let pattern = expected.replace('[', "\\[").replace("...", "*");
    front::resp::glob::matches(pattern.as_bytes(), replies.as_bytes())
}
