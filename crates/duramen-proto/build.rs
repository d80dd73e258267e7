//! Generates the code that only a node needs, without protoc: protox parses the files of `proto/`,
//! and tonic-prost-build generates the code. The SDK's code is in `src/generated`.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=build.rs");
    #[cfg(feature = "server")]
    server::generate()?;
    Ok(())
}

#[cfg(feature = "server")]
mod server {
    use std::error::Error;
    use std::path::{Path, PathBuf};

    use protox::prost_reflect::prost::Message as _;

    pub(crate) fn generate() -> Result<(), Box<dyn Error>> {
        let root = PathBuf::from(std::env::var("CARGO_MANIFEST_DIR")?).join("../../proto");
        println!("cargo:rerun-if-changed={}", root.display());
        let mut files = Vec::new();
        collect(&root, &mut files)?;
        files.sort();
        let descriptors = protox::compile(&files, [&root])?;

        // The reflection service describes only the public API.
        let mut public = descriptors.clone();
        public.file.retain(|file| file.package() == "duramen.v1");
        let out = PathBuf::from(std::env::var("OUT_DIR")?);
        std::fs::write(out.join("public.bin"), public.encode_to_vec())?;

        let generator = tonic_prost_build::configure()
            .bytes(".")
            .extern_path(".duramen.v1", "crate::v1")
            .build_transport(false);
        generator.clone().compile_fds(descriptors)?;
        // Replaces the file of the public API with one that has only the servers.
        generator.build_client(false).compile_fds(public)?;
        Ok(())
    }

    fn collect(dir: &Path, files: &mut Vec<PathBuf>) -> std::io::Result<()> {
        for entry in std::fs::read_dir(dir)? {
            let path = entry?.path();
            if path.is_dir() {
                collect(&path, files)?;
            } else if path.extension().is_some_and(|extension| extension == "proto") {
                files.push(path);
            }
        }
        Ok(())
    }
}
