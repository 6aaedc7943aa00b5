//! Logging settings.
use std::path::Path;

use super::error::ConfigError;
use super::settings::{LogFormat, LogLevel, LogOutput, LogRotation, LogSettings};
use super::sources::Sources;
use super::values;

/// The size in MiB that etcd's rotation uses for a `maxsize` of 0.
const MAXSIZE_DEFAULT: u64 = 100;

/// The contents of `--log-rotation-config-json`, with etcd's key names in lower case.
#[derive(serde::Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Rotation {
    maxsize: u64,
    maxage: u32,
    maxbackups: usize,
    localtime: bool,
    compress: bool,
}

impl Default for Rotation {
    fn default() -> Rotation {
        Rotation { maxsize: MAXSIZE_DEFAULT, maxage: 0, maxbackups: 0, localtime: false, compress: false }
    }
}

pub(super) fn settings(sources: &Sources, called_etcd: bool) -> Result<LogSettings, ConfigError> {
    let level = match sources.text("log-level").as_deref() {
        Some("debug") => LogLevel::Debug,
        Some("warn") => LogLevel::Warn,
        Some("error" | "dpanic" | "panic" | "fatal") => LogLevel::Error,
        None if sources.is_on("debug") => LogLevel::Debug,
        _ => LogLevel::Info,
    };

    let format = match sources.text("log-format").as_deref() {
        Some("json") => Some(LogFormat::Json),
        Some("console") => Some(LogFormat::Console),
        _ => called_etcd.then_some(LogFormat::Json),
    };
    let outputs = outputs(sources);
    let rotation = rotation(sources, &outputs)?;
    Ok(LogSettings { level, format, outputs, rotation })
}

fn outputs(sources: &Sources) -> Vec<LogOutput> {
    let names = values::list(&sources.text("log-outputs").unwrap_or_default());
    let mut outputs: Vec<LogOutput> = Vec::new();
    for name in if names.is_empty() { vec!["default".to_owned()] } else { names } {
        let output = match name.as_str() {
            "default" | "stderr" | "systemd/journal" => LogOutput::Stderr,
            "stdout" => LogOutput::Stdout,
            path => LogOutput::File(Path::new(path).to_owned()),
        };
        if !outputs.contains(&output) {
            outputs.push(output);
        }
    }
    outputs
}

/// Parses the keys case-insensitively, as etcd does: `maxSize` is `maxsize`. A misspelt key is an error, because the
/// intended limit would not apply and the log could fill the disk.
fn read_rotation(json: &str) -> serde_json::Result<Rotation> {
    let given: serde_json::Map<String, serde_json::Value> = serde_json::from_str(json)?;
    let lower_case = given.into_iter().map(|(name, value)| (name.to_lowercase(), value)).collect();
    serde_json::from_value(serde_json::Value::Object(lower_case))
}

/// Only one file can be rotated, as in etcd.
fn rotation(sources: &Sources, outputs: &[LogOutput]) -> Result<Option<LogRotation>, ConfigError> {
    if !sources.is_on("enable-log-rotation") {
        return Ok(None);
    }

    let files = outputs.iter().filter(|output| matches!(output, LogOutput::File(_))).count();
    if files != 1 {
        let why =
            format!("--enable-log-rotation requires exactly one file in --log-outputs, which has {files}");
        return Err(ConfigError::Contradiction(why));
    }

    let given = match sources.get("log-rotation-config-json") {
        None => Rotation::default(),
        Some(given) => read_rotation(&given.text).map_err(|error| {
            let wanted = format!(
                r#"a JSON object like {{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}}: {error}"#
            );
            values::bad(given, wanted)
        })?,
    };

    let megabytes = if given.maxsize == 0 { MAXSIZE_DEFAULT } else { given.maxsize };
    Ok(Some(LogRotation {
        bytes_max: megabytes.saturating_mul(1 << 20),
        days_max: given.maxage,
        backups_max: given.maxbackups,
        local_time: given.localtime,
        compress: given.compress,
    }))
}
