//! The `steadfast` binary. It only installs the allocator. The command line and the tools are in
//! `server/tools`, and the node is in `server`.

use std::process::ExitCode;

use steadfast_server::os::SpillingAllocator;

const _: () = assert!(
    !steadfast_base::canary::ENABLED,
    "the binary must not be built with injected bugs: only steadfast-sim may enable the \
     `canaries` feature"
);

#[global_allocator]
static ALLOCATOR: SpillingAllocator = SpillingAllocator::new();

fn main() -> ExitCode {
    steadfast_tools::run(&ALLOCATOR)
}
