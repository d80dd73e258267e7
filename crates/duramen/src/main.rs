//! The `duramen` program.

use std::process::ExitCode;

use duramen_env::SplitAllocator;
use mimalloc::MiMalloc;

/// Every batch allocates large buffers. Allocators that return each of them to the system cause
/// page faults for every batch.
#[global_allocator]
static ALLOCATOR: SplitAllocator<MiMalloc> = SplitAllocator(MiMalloc);

fn main() -> ExitCode {
    duramen::main()
}
