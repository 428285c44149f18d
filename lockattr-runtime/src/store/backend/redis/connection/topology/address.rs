//! Builds and formats server addresses.

use redis::ConnectionAddr;

/// Returns a TCP address for `host` and `port` that keeps the TLS settings of `address`.
pub(super) fn with_host_and_port(address: &ConnectionAddr, host: String, port: u16) -> ConnectionAddr {
    match address {
        ConnectionAddr::TcpTls { insecure, tls_params, .. } => {
            ConnectionAddr::TcpTls { host, port, insecure: *insecure, tls_params: tls_params.clone() }
        }
        _ => ConnectionAddr::Tcp(host, port),
    }
}

/// Joins addresses for use in a message.
pub(super) fn join_for_display<T: ToString>(addresses: impl IntoIterator<Item = T>) -> String {
    addresses.into_iter().map(|address| address.to_string()).collect::<Vec<_>>().join(" and ")
}

/// The hostnames among these addresses, if they use TLS.
pub(super) fn tls_hostnames<'a>(addresses: impl IntoIterator<Item = &'a ConnectionAddr>) -> Vec<String> {
    let name = |address: &ConnectionAddr| match address {
        ConnectionAddr::TcpTls { host, .. } if host.parse::<std::net::IpAddr>().is_err() => {
            Some(host.clone())
        }
        _ => None,
    };
    addresses.into_iter().filter_map(name).collect()
}

/// Formats addresses as the comma-separated host list of a URL, with IPv6 addresses in brackets.
pub(super) fn url_host_list<'a>(addresses: impl IntoIterator<Item = &'a ConnectionAddr>) -> String {
    let host = |address: &ConnectionAddr| match address {
        ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. } if host.contains(':') => {
            format!("[{host}]:{port}")
        }
        _ => address.to_string(),
    };
    addresses.into_iter().map(host).collect::<Vec<_>>().join(",")
}
