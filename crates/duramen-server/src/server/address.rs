//! Checks the addresses in the configuration of a server.

use std::net::IpAddr;

use duramen_command::connect::split_address;
use duramen_command::error::CliError;

/// Disables a listener.
pub(super) const OFF: &str = "off";

pub(super) fn missing(name: &str, what: &str) -> CliError {
    let flag = name.replace('_', "-");
    let variable = name.to_uppercase();
    CliError::Usage(format!(
        "--{flag} is missing: {what} (or DURAMEN_{variable}, or {name} in the file of --config)"
    ))
}

pub(super) fn address<'a>(name: &str, text: &'a str) -> Result<(&'a str, u16), CliError> {
    split_address(text).filter(|(_, port)| *port > 0).ok_or_else(|| {
        let flag = name.replace('_', "-");
        CliError::Usage(format!("--{flag} {text:?} is not an address; use HOST:PORT"))
    })
}

/// Rejects addresses that other machines can reach, unless `may_expose` is set.
pub(super) fn check_reach(name: &str, text: &str, may_expose: bool) -> Result<(), CliError> {
    let (host, _) = address(name, text)?;
    if may_expose || is_loopback(host) {
        return Ok(());
    }
    Err(CliError::Usage(format!(
        "{text} can be reached from other machines, but security is not enforced: use --tls-dir \
         with --security enforce, listen on 127.0.0.1, or use --insecure in a private network"
    )))
}

pub(super) fn is_loopback(host: &str) -> bool {
    host == "localhost" || ip(host).is_some_and(|ip| ip.is_loopback())
}

pub(super) fn ip(host: &str) -> Option<IpAddr> {
    host.trim_start_matches('[').trim_end_matches(']').parse().ok()
}

/// Returns the address to advertise.
pub(super) fn advertised(
    name: &str,
    given: Option<String>,
    listen: &str,
) -> Result<String, CliError> {
    if let Some(given) = given {
        address(name, &given)?;
        return Ok(given);
    }
    let (host, _) = address(name, listen)?;
    if ip(host).is_some_and(|ip| ip.is_unspecified()) {
        let what = format!("{listen} means all addresses of this machine; choose one of them");
        return Err(missing(name, &what));
    }
    Ok(listen.to_owned())
}

/// Returns the address whose port is `step` after that of `listen`.
pub(super) fn port_after(listen: &str, step: u16) -> Result<String, CliError> {
    let (host, port) = address("listen", listen)?;
    match port.checked_add(step) {
        Some(port) => Ok(format!("{host}:{port}")),
        None => Err(CliError::Usage(format!(
            "there is no port {step} after {listen}; set --peer-listen, --http-listen and \
             --kafka-listen"
        ))),
    }
}
