//! Generates the code for `proto/`, which is committed so that no build needs the generator. With
//! `--check`, fails if the committed code is stale.
//!
//! `cargo xtask proto` runs this program in the workspace's directory.

use std::error::Error;
use std::fs;
use std::path::Path;

use protox::prost_reflect::prost::Message as _;
use protox::prost_reflect::prost_types::FileDescriptorSet;
use tonic_prost_build::Builder;

const PUBLIC: &str = "duramen.v1";
const INTERNAL: &str = "duramen.internal.v1";
const COMMITTED: &str = "crates/duramen-proto/src/generated";
const HEADER: &str = "// Do not edit. Change proto/ and run `cargo xtask proto`.\n";

type Outcome<T> = Result<T, Box<dyn Error>>;

fn main() -> Outcome<()> {
    for (name, content) in generate_all()? {
        let path = Path::new(COMMITTED).join(name);
        // Rewriting an unchanged file would rebuild most of the workspace.
        if fs::read(&path).is_ok_and(|committed| committed == content) {
            continue;
        }
        if std::env::args().any(|argument| argument == "--check") {
            return Err(format!("{} is stale: run `cargo xtask proto`", path.display()).into());
        }
        fs::write(path, content)?;
    }
    Ok(())
}

/// Returns the name and content of each generated file.
fn generate_all() -> Outcome<[(&'static str, Vec<u8>); 4]> {
    let common = tonic_prost_build::configure().bytes(".").build_transport(false);
    let sdk = common
        .clone()
        // Handwritten, to limit the number of decoded records.
        .extern_path(".duramen.v1.RecordList", "crate::RecordList")
        // Few settlements have a reply, and a call has thousands of them.
        .boxed(".duramen.v1.Settlement.reply")
        .build_server(false);
    let node = common.extern_path(".duramen.v1", "crate::v1");
    Ok([
        ("duramen.v1.rs", generate(sdk, PUBLIC)?),
        ("duramen.v1.server.rs", generate(node.clone().build_client(false), PUBLIC)?),
        ("duramen.internal.v1.rs", generate(node, INTERNAL)?),
        ("duramen.v1.bin", parse(PUBLIC)?.encode_to_vec()),
    ])
}

fn generate(generator: Builder, package: &str) -> Outcome<Vec<u8>> {
    let out = tempfile::tempdir()?;
    generator.out_dir(out.path()).compile_fds(parse(package)?)?;
    let code = fs::read_to_string(out.path().join(format!("{package}.rs")))?;
    Ok([HEADER, &share_unary_code(&code)?].concat().into_bytes())
}

/// Leads the unary calls of clients and servers through the module `unary` of `duramen-proto`.
fn share_unary_code(code: &str) -> Outcome<String> {
    const CODEC: &str = "tonic_prost::ProstCodec::default()";
    const CALLS: [(&str, &str); 2] = [
        ("self.inner.unary(req, ", "crate::unary::call(&mut self.inner, req, "),
        ("grpc.unary(method, ", "grpc.unary(crate::unary::handler(method), "),
    ];
    if !code.contains(CODEC) {
        return Err("tonic generates a codec that `share_unary_code` does not know".into());
    }
    // Each method creates its codec, and then makes one call.
    let mut parts = code.split(CODEC);
    let mut shared = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match CALLS.iter().find(|(call, _)| part.contains(call)) {
            Some((call, ours)) => {
                shared.extend(["crate::unary::AnyCodec", &part.replace(call, ours)])
            }
            None if part.contains("streaming(") => shared.extend([CODEC, part]),
            None => {
                return Err("tonic generates a call that `share_unary_code` does not know".into());
            }
        }
    }
    Ok(shared)
}

/// Returns the descriptors of a package's files and of their imports.
fn parse(package: &str) -> Outcome<FileDescriptorSet> {
    let entries = fs::read_dir(Path::new("proto").join(package.replace('.', "/")))?;
    let paths = entries.map(|entry| entry.map(|entry| entry.path()));
    let mut files = paths.collect::<Result<Vec<_>, _>>()?;
    files.retain(|file| file.extension().is_some_and(|extension| extension == "proto"));
    files.sort();
    Ok(protox::compile(&files, ["proto"])?)
}
