//! Tests of the released options: their names, their defaults and the order of their sources.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::Duration;

use clap::Parser;
use duramen_command::global_args::GlobalArgs;

use super::*;

/// Each option with two values, as they are written in the file. `insecure` has its own test.
const OPTIONS: [(&str, [&str; 2]); 55] = [
    ("id", ["11", "22"]),
    ("dir", ["'one'", "'22'"]),
    ("listen", ADDRESSES),
    ("peer_listen", ADDRESSES),
    ("http_listen", ADDRESSES),
    ("schema_registry", BOOLEANS),
    ("kafka_listen", ADDRESSES),
    ("advertise", ADDRESSES),
    ("advertise_peer", ADDRESSES),
    ("advertise_http", ADDRESSES),
    ("advertise_kafka", ADDRESSES),
    ("seed", ["['a:11']", "['b:22']"]),
    ("rack", ["'true'", "'22'"]),
    ("memory", ["1110000000", "2220000000"]),
    ("disk_reserve_bytes", NUMBERS),
    ("direct_writes", BOOLEANS),
    ("balance_bytes_per_second", NUMBERS),
    ("compaction_bytes_per_second", NUMBERS),
    ("group_assignor", ["'range'", "'uniform'"]),
    ("group_initial_delay_ms", NUMBERS),
    ("group_retention_days", NUMBERS),
    ("auto_create_topics", BOOLEANS),
    ("default_partitions", NUMBERS),
    ("stop_wait", ["'11s'", "'22s'"]),
    ("tier", TEXTS),
    ("tier_interval", ["'11s'", "'22s'"]),
    ("tier_object_bytes", NUMBERS),
    ("tier_grace", ["'11s'", "'22s'"]),
    ("tier_cache_bytes", NUMBERS),
    ("tier_upload_rate", NUMBERS),
    ("log", ["'warn'", "'info,a=debug'"]),
    ("log_format", ["'json'", "'text'"]),
    ("pubsub_listen", ADDRESSES),
    ("push_hosts", ["['one']", "['two']"]),
    ("sqs_listen", ADDRESSES),
    ("amqp_listen", ADDRESSES),
    ("exclusive_queue_bytes", NUMBERS),
    ("azure_listen", ADDRESSES),
    ("external_listen", ADDRESSES),
    ("external_advertise", ADDRESSES),
    ("kafka_external_listen", ADDRESSES),
    ("kafka_external_advertise", ADDRESSES),
    ("tls_dir", TEXTS),
    ("security", ["'permissive'", "'enforce'"]),
    ("certificate_name", ["['dns:one']", "['email:two']"]),
    ("connections_per_address", NUMBERS),
    ("connections_per_user", NUMBERS),
    ("client_memory_bytes", ["111000000", "222000000"]),
    ("connection_memory_bytes", ["1100000", "2200000"]),
    ("jwks", TEXTS),
    ("jwt_issuer", TEXTS),
    ("jwt_audience", TEXTS),
    ("jwt_name_claim", TEXTS),
    ("http_access", ["'off'", "'local'"]),
    ("http_hosts", ["['one']", "['two']"]),
];
const ADDRESSES: [&str; 2] = ["'127.0.0.1:11'", "'127.0.0.1:22'"];
const BOOLEANS: [&str; 2] = ["true", "false"];
const NUMBERS: [&str; 2] = ["11", "22"];
const TEXTS: [&str; 2] = ["'one'", "'-two=2'"];

const REQUIRED: &str = "id = 1\ndir = 'data'\nseed = ['a:1']\n";

/// The options without which some others are rejected or have no effect.
const PREREQUISITES: &str = "tls_dir = 'a'\njwks = 'b'\njwt_issuer = 'c'\njwt_audience = 'd'
external_listen = '127.0.0.1:1'\nkafka_external_listen = '127.0.0.1:2'\ntier = 'e'\n";

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    server: ServerArgs,
    #[command(flatten)]
    global: GlobalArgs,
}

/// Configures a server with flags, variables and the text of a file.
pub(super) fn resolve(
    flags: &[&str],
    variables: &[(&str, &str)],
    file: &str,
) -> Result<ServerConfig, String> {
    let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
    std::fs::write(&path, file).unwrap();
    let start = ["duramen", "--config", path.to_str().unwrap()];
    let line = Line::try_parse_from(start.iter().chain(flags)).map_err(|it| it.to_string())?;
    let read = |name: &str| variables.iter().find(|it| it.0 == name).map(|it| it.1.into());
    let log = LogOptions { filter: line.global.log, format: line.global.log_format };
    line.server.resolve(log, read).map_err(|error| error.to_string())
}

/// Returns the value that an option has in the end, in lower case.
fn effect(config: &ServerConfig, key: &str) -> String {
    let (security, external) = (&config.security, &config.external);
    let jwks = security.jwks.as_ref();
    let protocol = config.protocols.iter().find(|it| key.starts_with(it.0.name()));
    let value: &dyn Debug = match key {
        "id" => &config.id,
        "dir" => &config.dir,
        "listen" => &config.listen,
        "peer_listen" => &config.peer_listen,
        "http_listen" => &config.http_listen,
        "schema_registry" => &config.schema_registry,
        "kafka_listen" => &config.kafka_listen,
        "advertise" => &config.advertise,
        "advertise_peer" => &config.advertise_peer,
        "advertise_http" => &config.advertise_http,
        "advertise_kafka" => &config.advertise_kafka,
        "seed" => &config.seeds,
        "memory" => &config.memory.bytes(),
        "rack" => &config.rack,
        "disk_reserve_bytes" => &config.disk_reserve_bytes,
        "direct_writes" => &config.direct_writes,
        "balance_bytes_per_second" => &config.balance_bytes_per_second,
        "compaction_bytes_per_second" => &config.compaction_bytes_per_second,
        "group_assignor" => &config.group_assignor.name(),
        "group_initial_delay_ms" => &config.group_initial_delay.as_millis(),
        "group_retention_days" => &(config.group_retention.as_secs() / (24 * 60 * 60)),
        "auto_create_topics" => &config.auto_create_topics,
        "default_partitions" => &config.default_partitions,
        "stop_wait" => &config.stop_wait,
        "tier" => &config.tier.as_ref().map(|it| &it.location),
        "tier_interval" => &config.tier.as_ref().map(|it| &it.interval),
        "tier_object_bytes" => &config.tier.as_ref().map(|it| &it.object_bytes),
        "tier_grace" => &config.tier.as_ref().map(|it| &it.grace),
        "tier_cache_bytes" => &config.tier.as_ref().map(|it| &it.cache_bytes),
        "tier_upload_rate" => &config.tier.as_ref().map(|it| &it.upload_rate),
        "log" => &config.log.filter,
        "log_format" => &config.log.format,
        "pubsub_listen" | "sqs_listen" | "amqp_listen" | "azure_listen" => &protocol,
        "push_hosts" => &config.push_hosts,
        "exclusive_queue_bytes" => &config.amqp.exclusive_bytes,
        "external_listen" => &external.listen,
        "external_advertise" => &external.advertised.client,
        "kafka_external_listen" => &external.kafka_listen,
        "kafka_external_advertise" => &external.advertised.kafka,
        "tls_dir" => &security.tls_dir,
        "security" => &security.mode,
        "certificate_name" => &security.name_rules,
        "connections_per_address" => &security.connections_per_address,
        "connections_per_user" => &security.connections_per_user,
        "client_memory_bytes" => &security.memory.node_bytes,
        "connection_memory_bytes" => &security.memory.connection_bytes,
        "jwks" => &jwks.map(|it| &it.source),
        "jwt_issuer" => &jwks.map(|it| &it.expected.issuer),
        "jwt_audience" => &jwks.map(|it| &it.expected.audience),
        "jwt_name_claim" => &jwks.map(|it| &it.expected.name_claim),
        "http_access" => &config.console.access,
        "http_hosts" => &config.console.hosts,
        _ => panic!("{key}"),
    };
    format!("{value:?}").to_lowercase()
}

/// Converts a value of the file to that of a flag or a variable.
fn plain(value: &str) -> &str {
    value.trim_matches(['[', ']', '\''])
}

fn variable(key: &str) -> String {
    format!("DURAMEN_{}", key.to_uppercase())
}

/// Returns the effect of an option that has these values as a flag, a variable and in the file.
fn layered(key: &str, [flag, in_variable, in_file]: [Option<&str>; 3]) -> String {
    let mut file: toml::Table = format!("{REQUIRED}{PREREQUISITES}").parse().unwrap();
    file.extend(
        in_file.iter().flat_map(|it| format!("{key} = {it}").parse::<toml::Table>().unwrap()),
    );
    let flag = flag.map(|value| format!("--{}={}", key.replace('_', "-"), plain(value)));
    let name = variable(key);
    let variable = in_variable.map(|value| (name.as_str(), plain(value)));
    let config = resolve(flag.as_deref().as_slice(), variable.as_slice(), &file.to_string());
    effect(&config.unwrap(), key)
}

#[test]
fn flags_override_variables_and_variables_override_the_file() {
    for (key, [first, second]) in OPTIONS {
        for (winner, loser) in [(first, second), (second, first)] {
            let expected = plain(winner).rsplit(':').next().unwrap();
            let (winner, loser) = (Some(winner), Some(loser));
            for sources in [
                [winner, None, None],
                [None, winner, None],
                [None, None, winner],
                [winner, loser, None],
                [winner, None, loser],
                [None, winner, loser],
                [None, Some(""), winner],
            ] {
                let found = layered(key, sources);
                assert!(found.contains(expected), "{key} {sources:?}: {found}");
                assert_eq!(found, layered(key, [None, None, winner]), "{key} {sources:?}");
            }
        }
    }
}

#[test]
fn every_variable_is_listed() {
    let keys = OPTIONS.iter().map(|(key, _)| *key).chain(["insecure", "config"]);
    let mut expected: Vec<String> = keys.map(variable).collect();
    let mut listed: Vec<String> = variables().collect();
    expected.sort();
    listed.sort();
    assert_eq!(listed, expected);
}

#[test]
fn defaults_are_the_released_ones() {
    let config = resolve(&["--memory=2GiB"], &[], REQUIRED).unwrap();
    let defaults = BTreeMap::from([
        ("memory", "2147483648"),
        ("id", "1"),
        ("dir", r#""data""#),
        ("seed", r#"["a:1"]"#),
        ("listen", r#""127.0.0.1:7650""#),
        ("peer_listen", r#""127.0.0.1:7652""#),
        ("http_listen", r#"some("127.0.0.1:7651")"#),
        ("schema_registry", "true"),
        ("kafka_listen", r#"some("127.0.0.1:9092")"#),
        ("advertise", r#""127.0.0.1:7650""#),
        ("advertise_peer", r#""127.0.0.1:7652""#),
        ("advertise_http", r#""127.0.0.1:7651""#),
        ("advertise_kafka", r#""127.0.0.1:9092""#),
        ("rack", r#""""#),
        ("disk_reserve_bytes", "268435456"),
        ("direct_writes", "true"),
        ("balance_bytes_per_second", "67108864"),
        ("compaction_bytes_per_second", "134217728"),
        ("group_assignor", r#""uniform""#),
        ("group_initial_delay_ms", "3000"),
        ("group_retention_days", "100"),
        ("auto_create_topics", "false"),
        ("default_partitions", "1"),
        ("stop_wait", "30s"),
        ("external_advertise", r#""""#),
        ("kafka_external_advertise", r#""""#),
        ("security", "off"),
        ("certificate_name", r#"namerules([rule { kind: commonname, pattern: "*", user: none }])"#),
        ("connections_per_address", "0"),
        ("connections_per_user", "0"),
        ("client_memory_bytes", "134217728"),
        ("exclusive_queue_bytes", "268435456"),
        ("connection_memory_bytes", "8388608"),
        ("push_hosts", "pushhosts([])"),
        ("http_access", "local"),
        ("http_hosts", r#"["127.0.0.1", "127.0.0.1"]"#),
    ]);
    for (key, _) in OPTIONS {
        assert_eq!(effect(&config, key), defaults.get(key).copied().unwrap_or("none"), "{key}");
    }
    for (key, secured) in [
        ("security", "enforce"),
        ("connections_per_address", "1000"),
        ("connections_per_user", "10000"),
        ("jwt_name_claim", r#"some("sub")"#),
        ("http_access", "all"),
    ] {
        assert_eq!(layered(key, [None; 3]), secured, "{key}");
    }
}

#[test]
fn insecure_has_the_same_sources_as_the_others() {
    let is_insecure = |flags: &[&str], variable: &str, line: &str| {
        let file = format!("{REQUIRED}listen = 'oak:1'\n{line}");
        let outcome = resolve(flags, &[("DURAMEN_INSECURE", variable)], &file);
        outcome.inspect_err(|error| assert!(error.contains("use --insecure"), "{error}")).is_ok()
    };
    assert!(!is_insecure(&[], "", ""));
    assert!(is_insecure(&[], "", "insecure = true"));
    assert!(is_insecure(&["--insecure"], "no", ""));
    assert!(!is_insecure(&["--insecure", "false"], "yes", "insecure = true"));
    for (yes, no) in [("1", "0"), ("true", "false"), ("yes", "no")] {
        assert!(is_insecure(&[], yes, "insecure = false"));
        assert!(!is_insecure(&[], no, "insecure = true"));
    }
}

#[test]
fn flag_without_a_value_is_true() {
    for key in ["schema_registry", "direct_writes", "auto_create_topics"] {
        let flag = format!("--{}", key.replace('_', "-"));
        let config = resolve(&[&flag], &[], &format!("{REQUIRED}{key} = false")).unwrap();
        assert_eq!(effect(&config, key), "true", "{key}");
    }
}

#[test]
fn lists_are_split_and_replace_each_other() {
    let with = |key: &str, flags: &[&str], text: &str| {
        let file = format!("{REQUIRED}{PREREQUISITES}http_hosts = ['x,y']");
        effect(&resolve(flags, &[(&variable(key), text)], &file).unwrap(), key)
    };
    assert_eq!(with("seed", &[], "b:1, c:2"), r#"["b:1", "c:2"]"#);
    let flags = ["--seed", "d:1,e:2", "--seed", "f:3"];
    assert_eq!(with("seed", &flags, "b:1"), r#"["d:1", "e:2", "f:3"]"#);
    assert!(with("http_hosts", &[], "").starts_with(r#"["x,y", "127"#));
    assert!(with("http_hosts", &[], " a,, b").starts_with(r#"["a", "", "b", "127"#));
    assert!(with("http_hosts", &["--http-hosts=a,b"], "c").starts_with(r#"["a", "b", "127"#));
    let rules = |flags, text| with("certificate_name", flags, text).matches("pattern").count();
    assert_eq!(rules(&[], "cn:a, cn:b,cn:c"), 3);
    assert_eq!(rules(&["--certificate-name=cn:a,b", "--certificate-name=cn:c"], ""), 2);
}

#[test]
fn variables_accept_more_than_the_file() {
    let with = |key, text| layered(key, [None, Some(text), None]);
    assert_eq!(with("security", "Permissive"), "permissive");
    assert_eq!(with("log_format", "JSON"), "some(json)");
    assert_eq!(with("disk_reserve_bytes", "18446744073709551615"), u64::MAX.to_string());
    assert_eq!(with("default_partitions", "5000000000"), u32::MAX.to_string());
    assert_eq!(with("rack", " a, b "), r#"" a, b ""#);
}

#[test]
fn group_retention_of_zero_is_unlimited() {
    let config = resolve(&["--group-retention-days=0"], &[], REQUIRED).unwrap();
    assert_eq!(config.group_retention, Duration::MAX);
}

#[cfg(unix)]
#[test]
fn directory_need_not_be_unicode() {
    use std::os::unix::ffi::OsStrExt as _;
    let dir = std::ffi::OsStr::from_bytes(b"\xff");
    let flags = ["duramen", "--id=1", "--seed=a:1", "--dir"].map(AsRef::as_ref);
    let line = Line::parse_from(flags.into_iter().chain([dir]));
    assert_eq!(line.server.resolve(LogOptions::default(), |_| None).unwrap().dir, dir);
}

#[test]
fn invalid_variable_is_named_even_if_a_flag_overrides_it() {
    for (name, text, rule) in [
        ("DURAMEN_ID", "one", "an integer"),
        ("DURAMEN_ID", "-1", "an integer"),
        ("DURAMEN_DEFAULT_PARTITIONS", " 1", "an integer"),
        ("DURAMEN_CONNECTIONS_PER_USER", "1k", "an integer"),
        ("DURAMEN_INSECURE", "on", "true or false"),
        ("DURAMEN_DIRECT_WRITES", "TRUE", "true or false"),
        ("DURAMEN_LOG_FORMAT", "xml", "text or json"),
        ("DURAMEN_SECURITY", "on", "off, permissive or enforce"),
    ] {
        let error = resolve(&["--id=1"], &[(name, text)], REQUIRED).unwrap_err();
        assert_eq!(error, format!("{name} must be {rule}"));
    }
}

#[test]
fn invalid_line_of_the_file_is_named() {
    for (line, expected) in [
        ("lisen = 'a:1'", "unknown field `lisen`, expected one of `id`, `dir`, `listen`"),
        ("config = 'a'", "unknown field `config`"),
        ("exit_with_stdin = true", "unknown field `exit_with_stdin`"),
        ("peer-listen = 'a:1'", "unknown field `peer-listen`"),
        ("rack = 1", "in `rack`"),
        ("insecure = 'true'", "in `insecure`"),
        ("default_partitions = -1", "in `default_partitions`"),
        ("security = 'OFF'", "in `security`"),
        ("http_hosts = 'a'", "in `http_hosts`"),
        ("sqs_listen = 1", "in `sqs_listen`"),
        ("rack = ", "line 4"),
        ("stop_wait = 'soon'", r#"--stop-wait "soon" is not a duration"#),
        ("group_assignor = 'best'", r#"unknown --group-assignor "best"; use uniform or range"#),
        ("http_access = 'some'", "http_access must be local, all or off"),
        ("amqp_listen = 'a'", r#"--amqp-listen "a" is not an address"#),
        ("certificate_name = []", "need --tls-dir"),
    ] {
        let error = resolve(&[], &[], &format!("{REQUIRED}{line}")).unwrap_err();
        assert!(error.contains(expected), "{line}: {error}");
    }
}
