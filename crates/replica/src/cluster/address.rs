//! Validates the member names and addresses that operators enter.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// Whether `name` is a valid node name. Node names are also used as directory names.
#[must_use]
pub fn is_node_name(name: &str) -> bool {
    (1..=63).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_')
}

/// Whether a new node may have this name. A name that consists only of digits could be mistaken for
/// a member ID. Existing nodes with such a name keep it.
#[must_use]
pub fn is_new_node_name(name: &str) -> bool {
    is_node_name(name) && !name.bytes().all(|byte| byte.is_ascii_digit())
}

/// Checks that `address` is `HOST:PORT`, and returns both.
pub fn check_address(address: &str) -> Result<(&str, u16), String> {
    let problem = || {
        format!(
            "`{address}` is not an address; write HOST:PORT, such as 10.0.0.1:7420, [::1]:7420 or kv1.example.org:7420"
        )
    };
    let (host, port) = address.rsplit_once(':').ok_or_else(problem)?;
    let port: u16 = port.parse().map_err(|_| problem())?;
    let bare_ipv6 = host.contains(':') && !(host.starts_with('[') && host.ends_with(']'));
    if host.is_empty() || bare_ipv6 || port == 0 || host.contains(char::is_whitespace) {
        return Err(problem());
    }
    Ok((host, port))
}

/// Like [`check_address`], but for a new member: rejects addresses that other machines cannot dial,
/// and suggests the address that was probably meant. Host names are not resolved. Loopback
/// addresses are accepted, for clusters on one machine.
pub fn check_new_address(address: &str) -> Result<(&str, u16), String> {
    check_dialable(address)?;
    check_address(address)
}

fn check_dialable(address: &str) -> Result<(), String> {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    if port.parse() == Ok(0_u16) {
        return Err(format!(
            "other nodes cannot connect to port 0 (`{address}`); write the node's own port, such as {host}:7420"
        ));
    }
    let Ok(socket) = address.parse::<SocketAddr>() else { return check_name(address, host) };
    let ip = socket.ip().to_canonical();
    let example = if socket.is_ipv4() { "10.0.0.1" } else { "[fd00::1]" };
    // All of 0.0.0.0/8 means "this host" (RFC 1122 §3.2.1.3).
    let is_this_host = matches!(ip, IpAddr::V4(ip) if ip.octets()[0] == 0);
    let problem = if ip.is_unspecified() || is_this_host {
        let loopback = if ip.is_ipv4() { "127.0.0.1" } else { "[::1]" };
        format!(
            "`{address}` is a wildcard address, which other machines cannot connect to; write the node's own address, such as {example}:{port}, or {loopback}:{port} if the whole cluster is on one machine"
        )
    } else if ip.is_multicast() || ip == Ipv4Addr::BROADCAST {
        format!(
            "`{address}` is a multicast or broadcast address, which does not identify a single node; write the node's own address, such as {example}:{port}"
        )
    } else if matches!(socket, SocketAddr::V6(v6) if v6.ip().is_unicast_link_local() && v6.scope_id() == 0) {
        format!(
            "`{address}` is link-local, so it may refer to a different machine on each network; write an address that is valid on all networks, such as {example}:{port}"
        )
    } else {
        return Ok(());
    };
    Err(problem)
}

/// Rejects wildcards and malformed IP addresses, which would fail to resolve as host names.
fn check_name(address: &str, host: &str) -> Result<(), String> {
    if host.contains('*') {
        return Err(format!(
            "`{address}`: `*` is a wildcard, which other machines cannot connect to; write the node's own address, such as 10.0.0.1:7420"
        ));
    }
    // Addresses appear in scripts and in commands that people copy into a shell.
    let is_foreign = |character: &char| !character.is_alphanumeric() && !"-_.".contains(*character);
    if !host.contains(':')
        && !host.starts_with('[')
        && let Some(character) = host.chars().find(is_foreign)
    {
        return Err(format!(
            "`{}` is not an address, because a host name cannot contain {character:?}; write HOST:PORT, such as kv1.example.org:7420",
            address.escape_debug()
        ));
    }
    // Resolvers read 10, 0x0 and 10.1 as addresses too.
    let is_number = |part: &str| {
        let hexadecimal = part.strip_prefix("0x").filter(|digits| digits.bytes().all(|byte| byte.is_ascii_hexdigit()));
        hexadecimal.is_some() || part.bytes().all(|byte| byte.is_ascii_digit())
    };
    let looks_like_ipv4 = host.split('.').all(is_number);
    let example = if host.starts_with('[') {
        "[fd00::1]:7420"
    } else if looks_like_ipv4 {
        "10.0.0.1:7420"
    } else {
        return Ok(());
    };
    Err(format!("`{address}` is not an IP address; write an address such as {example}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_need_a_host_and_a_port() {
        for good in ["127.0.0.1:1", "[::1]:7420", "a.example:65535"] {
            assert!(check_address(good).is_ok(), "{good}");
        }
        for bad in ["", "host", ":80", "host:", "host:0", "host:70000", "::1:80", "a b:80"] {
            assert!(check_address(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn names_and_addresses_of_one_machine_can_be_dialled() {
        let good =
            ["10.0.0.1:7420", "127.0.0.1:1", "[::1]:1", "[fd00::7]:1", "[fe80::1%2]:1", "kv1.example.:1", "kv-1:1"];
        for address in good {
            assert_eq!(check_new_address(address).map(|_| ()), Ok(()), "{address}");
        }
    }

    #[test]
    fn an_address_that_leads_to_no_node_is_refused_with_the_one_that_was_meant() {
        for (address, meant) in [
            ("0.0.0.0:7420", "127.0.0.1:7420"),
            ("[::]:7420", "[::1]:7420"),
            ("[::ffff:0.0.0.0]:7420", "127.0.0.1:7420"),
            ("10.0.0.1:0", "10.0.0.1:7420"),
            ("kv1:0", "kv1:7420"),
            ("224.0.0.1:99", "10.0.0.1:99"),
            ("255.255.255.255:99", "10.0.0.1:99"),
            ("[ff02::1]:99", "[fd00::1]:99"),
            ("[fe80::1]:99", "[fd00::1]:99"),
            ("10.0.0:99", "10.0.0.1:"),
            ("0.0.0.5:99", "127.0.0.1:99"),
            ("0:99", "10.0.0.1:"),
            ("0x0:99", "10.0.0.1:"),
            ("*:99", "10.0.0.1:"),
            ("10.0.0.256:99", "10.0.0.1:"),
            ("[10.0.0.1]:99", "[fd00::1]:"),
        ] {
            let problem = check_new_address(address).unwrap_err();
            assert!(problem.contains(meant) && problem.contains(address), "{address}: {problem}");
        }
    }
}
