//! Translates etcd's flags for its log.

use raftkv::logging::{Form, Output, Rotation, Sink};
use serde::Deserialize;

use super::{Translation, go};
use crate::{ConfigError, LogSinks, limits};

/// The part of `--log-rotation-config-json` that raftkv has. As in etcd, 0 stands for the default.
#[derive(Default, Deserialize)]
#[serde(default)]
struct RotationJson {
    /// In MiB.
    maxsize: u64,
    maxbackups: usize,
    compress: bool,
}

impl Translation<'_> {
    pub(super) fn logging(&mut self) -> Result<(), ConfigError> {
        let given = self.given;
        let level = given.parsed("log-level", |level| match level.to_ascii_lowercase().as_str() {
            level @ ("debug" | "info" | "warn" | "error") => Ok(level.to_owned()),
            "dpanic" | "panic" | "fatal" => Ok("error".to_owned()),
            _ => Err("it must be debug, info, warn, error, panic or fatal".to_owned()),
        })?;
        let is_debug = given.is_on("debug")?;
        self.settings.log = if is_debug { Some("debug".to_owned()) } else { level };
        self.note("log", if is_debug { "debug" } else { "log-level" });
        let form = given.parsed("log-format", |format| match format {
            "json" => Ok(Form::Json),
            "console" => Ok(Form::Pattern),
            _ => Err("it must be json or console".to_owned()),
        })?;
        let parse = |json: &str| serde_json::from_str::<RotationJson>(json).map_err(|error| error.to_string());
        let rotation = given.parsed("log-rotation-config-json", parse)?.unwrap_or_default();
        let rotation = given.is_on("enable-log-rotation")?.then_some(rotation);
        let mut sinks: Vec<Sink> = Vec::new();
        for output in given.get("log-outputs").map_or_else(|| go::phrases("default"), super::given::Value::phrases) {
            let sink = Sink { form: form.unwrap_or_default(), ..sink(&output, rotation.as_ref()) };
            if !sinks.contains(&sink) {
                sinks.push(sink);
            }
        }
        self.settings.log_sinks = (!sinks.is_empty() && sinks != [Sink::console()]).then_some(LogSinks(sinks));
        self.note("log-sinks", "log-outputs");
        Ok(())
    }
}

fn sink(output: &str, json: Option<&RotationJson>) -> Sink {
    if matches!(output, "default" | "stderr" | "stdout" | "systemd/journal") {
        return Sink::console();
    }
    let mut sink = Sink::file(output.into());
    if let (Output::File { rotation, keep, compress, .. }, Some(json)) = (&mut sink.output, json) {
        let mib = if json.maxsize == 0 { 100 } else { json.maxsize };
        *rotation = Rotation::Size(mib.saturating_mul(1 << 20).min(limits::LOG_ROTATE_BYTES.max));
        *keep = if json.maxbackups == 0 { usize::MAX } else { json.maxbackups }.min(limits::LOG_FILES_KEPT_MAX);
        *compress = json.compress;
    }
    sink
}
