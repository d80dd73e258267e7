//! The `duramen` program, built under this name for the tests of this package.

use std::process::ExitCode;

use duramen_env::SplitAllocator;
use mimalloc::MiMalloc;

/// The allocator of `duramen`, so that tests measure the memory that users see.
#[global_allocator]
static ALLOCATOR: SplitAllocator<MiMalloc> = SplitAllocator(MiMalloc);

fn main() -> ExitCode {
    duramen::main()
}
