//! Places at which a simulation may let time pass, and aim a fault: too narrow to be hit by chance.

/// What takes no time here may take some in a simulated world, which learns that somebody has come to the place of this name. On any other
/// runtime it is nothing.
#[cfg_attr(
    not(feature = "simulated"),
    allow(unused_variables, clippy::unused_async, reason = "it is nothing then")
)]
pub async fn hitch(name: &'static str) {
    #[cfg(feature = "simulated")]
    if let Some(time) = crate::simulated::hitch(name) {
        crate::sleep(time).await;
    }
}
