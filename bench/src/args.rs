//! Command-line flags that describe a load, and their parsers.

use std::str::FromStr;
use std::time::Duration;

use generator::load::distribution::Spread;
use generator::load::workload::{Kind, Mix, ValueBytes};
use generator::load::{Concurrency, Load};
use notation::{Millis, Notation as _, ParseError};

/// Flags of a load. Without --rate the load is a closed loop: every connection keeps a fixed number of requests in
/// flight.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct LoadArgs {
    /// Number of connections
    #[arg(short, long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=16384), value_name = "N")]
    connections: u32,
    /// Requests in flight per connection
    #[arg(short, long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=65536), value_name = "N")]
    depth: u32,
    /// Total requests per second (open loop); latency is measured from each request's scheduled time
    #[arg(long, value_parser = parse_rate, conflicts_with = "depth", value_name = "N")]
    rate: Option<f64>,
    #[command(flatten)]
    shape: ShapeArgs,
}

/// Flags that all loads have in common.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct ShapeArgs {
    /// How long to measure, in seconds
    #[arg(long, default_value_t = 10.0, value_parser = parse_duration, value_name = "SECONDS")]
    pub(crate) duration: f64,
    /// How long to run the load before measuring, in seconds
    #[arg(long, default_value_t = 1.0, value_parser = parse_seconds, value_name = "SECONDS")]
    pub(crate) warm_up: f64,
    /// Number of runs; the report shows the median and the range
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1000), value_name = "N")]
    pub(crate) repeats: u32,
    /// Key size
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(16..=4096), value_name = "BYTES")]
    key_bytes: u32,
    /// Value size: a number, or a range such as 16..1024
    #[arg(long, default_value = "256", value_name = "BYTES")]
    value_bytes: ValueBytes,
    /// Number of keys that are updated and read
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..), value_name = "N")]
    keys: u64,
    /// Distribution of the requests over the keys [default: uniform]
    #[arg(long, hide_possible_values = false, value_name = "SPREAD")]
    spread: Option<Spread>,
    /// Threads of the load generator
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=64), value_name = "N")]
    threads: u32,
}

/// Flags of `raftkv bench mix`.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct MixArgs {
    /// Fraction of the requests that are reads; the rest are updates
    #[arg(long, value_parser = parse_part, conflicts_with = "ycsb", value_name = "PART", default_value_t = 0.5)]
    read: f64,
    /// A workload of the Yahoo! Cloud Serving Benchmark: a (half updates), b (5 % updates), c (only reads), d (5 % new
    /// keys, reads of the newest), e (scans, 5 % new keys), f (half read-modify-write)
    #[arg(long, value_name = "MIX")]
    ycsb: Option<Ycsb>,
    #[command(flatten)]
    load: LoadArgs,
}

/// The core workloads of YCSB.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Ycsb {
    A,
    B,
    C,
    D,
    E,
    F,
}

impl LoadArgs {
    pub(crate) fn load(&self, name: &str, mix: Mix) -> Load {
        let connections = self.connections;
        Load { connections, depth: self.depth, rate: self.rate, ..self.shape.load(name, mix) }
    }
}

impl ShapeArgs {
    /// Builds a load with one connection and one request in flight.
    pub(crate) fn load(&self, name: &str, mix: Mix) -> Load {
        Load {
            spread: self.spread.unwrap_or(Spread::Uniform),
            threads: self.threads,
            duration: Duration::from_secs_f64(self.duration),
            warm_up: Duration::from_secs_f64(self.warm_up),
            repeats: self.repeats,
            key_bytes: self.key_bytes as usize,
            value_bytes: self.value_bytes,
            keys: self.keys,
            ..Load::of(name, mix)
        }
    }
}

impl MixArgs {
    pub(crate) fn load(&self) -> Load {
        let Some(ycsb) = self.ycsb else {
            return self.load.load(&format!("mix, {:.0} % reads", self.read * 100.0), Mix::reads(self.read));
        };
        let (letter, mix, spread) = match ycsb {
            Ycsb::A => ('A', Mix::reads(0.5), Spread::Zipfian),
            Ycsb::B => ('B', Mix::reads(0.95), Spread::Zipfian),
            Ycsb::C => ('C', Mix::reads(1.0), Spread::Zipfian),
            Ycsb::D => ('D', Mix::of(&[(Kind::Read, 0.95), (Kind::Create, 0.05)]), Spread::Latest),
            Ycsb::E => ('E', Mix::of(&[(Kind::Scan, 0.95), (Kind::Create, 0.05)]), Spread::Zipfian),
            Ycsb::F => ('F', Mix::of(&[(Kind::Read, 0.5), (Kind::ReadThenUpdate, 0.5)]), Spread::Zipfian),
        };
        let load = self.load.load(&format!("YCSB {letter}"), mix);
        Load { spread: self.load.shape.spread.unwrap_or(spread), ..load }
    }
}

/// A load of a comparison as written on the command line, such as `put:64x16`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Shape {
    pub(crate) name: &'static str,
    pub(crate) mix: Mix,
    pub(crate) width: Concurrency,
}

impl FromStr for Shape {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, numbers) = text.split_once(':').unwrap_or((text, "1"));
        let (name, mix) = match name {
            "put" => ("put", Mix::only(Kind::Create)),
            "update" | "set" => ("update", Mix::only(Kind::Update)),
            "get" => ("get", Mix::only(Kind::Read)),
            "mix" => ("mix", Mix::reads(0.5)),
            other => return Err(format!("unknown load `{other}`; use put, update, get or mix")),
        };
        Ok(Shape { name, mix, width: numbers.parse()? })
    }
}

/// Returns the name that a value has on the command line.
pub(crate) fn name_of(value: &impl clap::ValueEnum) -> String {
    value.to_possible_value().expect("no value is skipped").get_name().to_owned()
}

/// Parses a finite number above 0.
pub(crate) fn parse_rate(text: &str) -> Result<f64, String> {
    let rate: f64 = text.parse().map_err(|_| format!("`{text}` is not a number"))?;
    let usable = rate.is_finite() && rate > 0.0;
    usable.then_some(rate).ok_or_else(|| "it must be above 0".to_owned())
}

/// Parses seconds, either bare (`0.5`) or with a unit (`500ms`, `2 min`).
pub(crate) fn parse_seconds(text: &str) -> Result<f64, String> {
    let seconds = match (text.parse(), Millis::read(text)) {
        (Ok(bare), _) => bare,
        (_, Ok(Millis(ms))) => ms as f64 / 1000.0,
        (_, Err(ParseError::Range)) => f64::INFINITY,
        (_, Err(ParseError::Shape(words))) => return Err(words),
    };
    (0.0..=86_400.0).contains(&seconds).then_some(seconds).ok_or_else(|| "it must be from 0 to 86400".to_owned())
}

/// Parses the duration of a measurement, which must be more than 0 seconds.
pub(crate) fn parse_duration(text: &str) -> Result<f64, String> {
    let seconds = parse_seconds(text)?;
    (seconds > 0.0).then_some(seconds).ok_or_else(|| "it must be more than 0".to_owned())
}

fn parse_part(text: &str) -> Result<f64, String> {
    let part: f64 = text.parse().map_err(|_| format!("`{text}` is not a number"))?;
    (0.0..=1.0).contains(&part).then_some(part).ok_or_else(|| "it must be from 0 to 1".to_owned())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        mix: MixArgs,
    }

    #[test]
    fn mix_flags_select_the_workload() {
        let load = |line: &str| Line::try_parse_from(line.split(' ')).map(|line| line.mix.load()).map_err(drop);
        let named = load("mix --ycsb d -c 4").expect("a load");
        assert_eq!((named.name.as_str(), named.spread, named.connections), ("YCSB D", Spread::Latest, 4));
        assert!(named.mix.asks(Kind::Create) && named.mix.needs_keys());
        let own = load("mix --read 0.95 --spread hot --value-bytes 16..64").expect("a load");
        assert_eq!((own.mix, own.spread, own.value_bytes.max), (Mix::reads(0.95), Spread::Hot, 64));
        for wrong in ["mix --read 2", "mix --ycsb g", "mix --rate 0", "mix --rate 5 -d 2", "mix --duration -1"] {
            assert!(load(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn seconds_may_have_a_unit() {
        for (text, seconds) in [("2", 2.0), ("0.5", 0.5), ("2s", 2.0), ("500ms", 0.5), ("1 min", 60.0)] {
            assert_eq!(parse_duration(text), Ok(seconds), "{text}");
        }
        for wrong in ["", "x", "-1", "inf", "nan", "0", "0s", "2 days"] {
            assert!(parse_duration(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn loads_parse_from_short_notation() {
        let shape: Shape = "put:64x16".parse().expect("a load");
        assert_eq!((shape.name, shape.width), ("put", Concurrency::new(64, 16)));
        let shape: Shape = "get".parse().expect("a load");
        assert_eq!((shape.mix, shape.width), (Mix::only(Kind::Read), Concurrency::new(1, 1)));
        assert_eq!("set:1".parse::<Shape>().expect("a load").name, "update");
        for wrong in ["scan:1", "put:0", "put:1x", "put:x", "put:1x1x1", ""] {
            assert!(wrong.parse::<Shape>().is_err(), "{wrong}");
        }
    }
}
