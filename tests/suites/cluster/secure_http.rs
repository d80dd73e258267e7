//! The HTTP listener of a secured node.

use std::collections::BTreeSet;
use std::time::Duration;

use duramen_env::{Env, Net as _};
use duramen_net::tls::{ClientTls, TlsNet};
use duramen_tests::processes::Outcome;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// The status without a key, with a wrong one, without permission, and with it.
const ROUTES: [(&str, [u16; 4]); 7] = [
    ("/", [200; 4]),
    ("/v1/nodes", [401, 401, 403, 200]),
    ("/metrics", [401, 401, 403, 200]),
    ("/health/live", [200; 4]),
    ("/health/ready", [200; 4]),
    ("/subjects", [401, 401, 200, 200]),
    ("/unknown", [401, 401, 403, 404]),
];

/// Shorter than the time for which a silent connection stays open.
const PATIENCE: Duration = Duration::from_secs(8);

/// Requests every page while silent connections try to occupy the listener.
pub(crate) async fn check_routes(address: &str, ca: &[u8], denied: &str, allowed: &str) -> Outcome {
    let net =
        TlsNet::new(Env::real().net, ClientTls { ca: Some(ca), identity: None })?.without_http2();
    let _silent =
        futures::future::try_join_all((0..100).map(|_| TcpStream::connect(address))).await?;
    let get = async |path: &str, key: Option<&str>| -> Outcome<String> {
        let header = key.map(|key| format!("Authorization: Bearer {key}\r\n")).unwrap_or_default();
        let (mut connection, mut response) = (net.connect(address).await?, String::new());
        connection.write_all(format!("GET {path} HTTP/1.0\r\n{header}\r\n").as_bytes()).await?;
        connection.flush().await?;
        connection.read_to_string(&mut response).await?;
        Ok(response)
    };
    let mut listed = BTreeSet::from(["/v1/nodes", "/subjects", "/unknown"].map(str::to_owned));
    for (path, statuses) in ROUTES {
        for (key, status) in
            [None, Some("wrong"), Some(denied), Some(allowed)].into_iter().zip(statuses)
        {
            let response = tokio::time::timeout(PATIENCE, get(path, key)).await??;
            assert_eq!(
                response.split(' ').nth(1),
                Some(&*status.to_string()),
                "{path}: {response}"
            );
            assert_eq!(response.contains("www-authenticate: Bearer"), status == 401, "{path}");
            listed.extend(response.lines().filter(|line| line.starts_with('/')).map(str::to_owned));
        }
    }
    assert_eq!(listed, ROUTES.map(|(path, _)| path.to_owned()).into(), "every page needs a row");
    println!("HTTP: {} cells", ROUTES.len() * 4);
    Ok(())
}
