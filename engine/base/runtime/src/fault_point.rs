//! Named fault points at which a simulation can delay a task and inject a fault. They mark windows
//! too narrow to be hit by chance.

/// Marks a fault point. A simulation may delay the task here and is notified that it arrived. On
/// other runtimes this does nothing.
#[cfg_attr(
    not(feature = "simulated"),
    allow(
        unused_variables,
        clippy::unused_async,
        reason = "the function is a no-op without the simulator"
    )
)]
pub async fn fault_point(name: &'static str) {
    #[cfg(feature = "simulated")]
    if let Some(time) = crate::simulated::fault_point(name) {
        crate::sleep(time).await;
    }
}
