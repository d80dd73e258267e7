//! The `duramen` program, built under this name for the tests of this package.

use std::process::ExitCode;

/// The allocator of `duramen`, so that tests measure the memory that users see.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    duramen::main()
}
