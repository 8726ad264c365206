//! `millrace`, the broker. See [`millrace_engine::process`].

#[cfg(not(feature = "system-allocator"))]
use millrace_engine::device_memory::DeviceMemory;

#[cfg(not(feature = "system-allocator"))]
#[global_allocator]
static ALLOCATOR: DeviceMemory = DeviceMemory;

fn main() -> std::process::ExitCode {
    millrace_engine::process::run(std::env::args_os(), millrace_macros::version!())
}
