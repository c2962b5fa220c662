//! Sets up logging to standard error, as text or JSON.

use anyhow::{Result, anyhow};
use clap::{Args, ValueEnum};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

/// The format of log lines.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum LogFormat {
    /// Human-readable text
    Text,
    /// One JSON object per line
    Json,
}

#[derive(Debug, Args)]
pub(super) struct Logging {
    /// Log output format
    #[arg(long, value_name = "FORMAT", default_value = "text")]
    log_format: LogFormat,
    /// Log level: error, warn, info, debug or trace, or a filter such as klamm=debug [default:
    /// $RUST_LOG, or info]
    #[arg(long, value_name = "LEVEL", value_parser = filter)]
    log_level: Option<String>,
}

/// A misspelled level would be read as the name of a module, and turn off all other logging.
fn filter(text: &str) -> Result<String, &'static str> {
    let is_understood = |directive: &str| {
        directive.contains('=')
            || directive.starts_with("klamm")
            || directive.parse::<LevelFilter>().is_ok()
    };
    if !text.is_empty() && text.split(',').all(is_understood) {
        Ok(text.to_owned())
    } else {
        Err("expected error, warn, info, debug or trace, or a filter such as klamm=debug")
    }
}

impl Logging {
    /// Starts logging.
    pub(super) fn start(&self) -> Result<()> {
        self.start_with_default("info")
    }

    /// Starts logging, at level `default` unless the option or `RUST_LOG` sets one.
    pub(super) fn start_with_default(&self, default: &str) -> Result<()> {
        let filter = match &self.log_level {
            Some(level) => EnvFilter::try_new(level).map_err(|e| {
                anyhow!("`--log-level {level}`: {e}; want error, warn, info, debug or trace")
            })?,
            None => EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(default)),
        };
        klamm_sys::logging::start(filter, matches!(self.log_format, LogFormat::Json));
        Ok(())
    }
}
