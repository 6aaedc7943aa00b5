//! Remembers a certificate's lifetime for its renewal. The certificate itself does not show the lifetime, because it is
//! valid from 1970, for boards without a clock.
use std::path::Path;
use std::time::Duration;

use x509_cert::Certificate;
use x509_cert::der::Decode;

use crate::cli::report::Failure;

/// PEM allows text before a certificate.
const NOTE: &str = "Lifetime: ";
/// Anything longer was issued with the default of ten years.
const CHOSEN_MAX: Duration = Duration::from_secs(9 * 365 * 86_400);

pub(super) fn noted_in(pem: &str, ttl: Option<Duration>) -> String {
    ttl.map_or_else(|| pem.to_owned(), |ttl| format!("{NOTE}{}\n{pem}", humantime::format_duration(ttl)))
}

/// Returns the lifetime of the certificate in a file; `None` for the default.
pub(super) fn of(path: &Path, der: &[u8]) -> Result<Option<Duration>, Failure> {
    let text = String::from_utf8_lossy(&std::fs::read(path)?).into_owned();
    if let Some(noted) =
        text.lines().find_map(|line| humantime::parse_duration(line.strip_prefix(NOTE)?).ok())
    {
        return Ok(Some(noted));
    }

    // Earlier versions wrote no note. If the file was copied since, this errs on the short side.
    let ends = Certificate::from_der(der)?.tbs_certificate().validity().not_after.to_system_time();
    let lifetime = ends.duration_since(path.metadata()?.modified()?).map_err(|_| {
        Failure::new(format!("the lifetime of {} is unknown: choose one with --ttl", path.display()))
    })?;
    Ok((lifetime < CHOSEN_MAX).then_some(Duration::from_secs(lifetime.as_secs() + 1)))
}
