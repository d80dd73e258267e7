//! Fuzz targets for the configuration.

use duramen_command::fuzz::text;
use duramen_env::fuzz::{Decoder, MemoryLimit};

use crate::server::read_config;

/// The fuzz targets.
pub const DECODERS: &[Decoder] = &[Decoder {
    name: "server-config",
    run: |bytes| text(bytes, read_config),
    seeds: || vec![CONFIG.as_bytes().to_vec()],
    seal: None,
    memory: MemoryLimit::MESSAGES,
}];

const CONFIG: &str = r#"id = 1
dir = "/var/lib/duramen"
listen = "127.0.0.1:7650"
http_listen = "off"
seed = ["127.0.0.1:7650", "127.0.0.1:7660"]
disk_reserve_bytes = 268435456
group_assignor = "range"
log = "info"
log_format = "json"
"#;
