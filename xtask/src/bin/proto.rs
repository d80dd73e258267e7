//! Generates the messages and clients of the public API, which are committed so that users of the
//! SDK build no generator. With `--check`, fails if the committed code is stale.
//!
//! `cargo xtask proto` runs this program in the workspace's directory.

use std::error::Error;
use std::fs;

const SOURCES: &str = "proto/duramen/v1";
const COMMITTED: &str = "crates/duramen-proto/src/generated/duramen.v1.rs";
const HEADER: &str = "// Do not edit. Change proto/ and run `cargo xtask proto`.\n";

fn main() -> Result<(), Box<dyn Error>> {
    let code = generate()?;
    // Rewriting an unchanged file would rebuild most of the workspace.
    if fs::read_to_string(COMMITTED).is_ok_and(|committed| committed == code) {
        return Ok(());
    }
    if std::env::args().any(|argument| argument == "--check") {
        return Err(format!("{COMMITTED} is stale: run `cargo xtask proto`").into());
    }
    Ok(fs::write(COMMITTED, code)?)
}

fn generate() -> Result<String, Box<dyn Error>> {
    let paths = fs::read_dir(SOURCES)?.map(|entry| entry.map(|entry| entry.path()));
    let mut files = paths.collect::<Result<Vec<_>, _>>()?;
    files.retain(|file| file.extension().is_some_and(|extension| extension == "proto"));
    files.sort();
    let out = tempfile::tempdir()?;
    tonic_prost_build::configure()
        .bytes(".")
        // Handwritten, to limit the number of decoded records.
        .extern_path(".duramen.v1.RecordList", "crate::RecordList")
        // Few settlements have a reply, and a call has thousands of them.
        .boxed(".duramen.v1.Settlement.reply")
        .build_server(false)
        .build_transport(false)
        .out_dir(out.path())
        .compile_fds(protox::compile(&files, ["proto"])?)?;
    Ok(HEADER.to_owned() + &fs::read_to_string(out.path().join("duramen.v1.rs"))?)
}
