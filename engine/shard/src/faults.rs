//! Fault injection for tests: fails the next N produce or fetch operations on a topic with a chosen
//! error.
//!
//! **Invariant:** only `millrace dev` can inject faults. Elsewhere the cost is one load of a flag
//! that is never written.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use millrace_model::ErrorCode;
use millrace_replication::Rejection;
use serde::{Deserialize, Serialize};

/// Maximum number of active faults.
const MAX_FAULTS: usize = 100;

static HAS_FAULTS: AtomicBool = AtomicBool::new(false);
static FAULTS: Mutex<Vec<Fault>> = Mutex::new(Vec::new());

/// The type of request that a fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FaultTarget {
    Produce,
    Fetch,
}

/// An active fault and its remaining count.
#[derive(Clone, Debug, Serialize)]
pub struct Fault {
    pub request: FaultTarget,
    pub topic: String,
    #[serde(serialize_with = "by_name")]
    pub error: ErrorCode,
    pub count: u32,
}

fn by_name<S: serde::Serializer>(code: &ErrorCode, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(code.name())
}

fn faults() -> MutexGuard<'static, Vec<Fault>> {
    FAULTS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Activates a fault, replacing any for the same request type and topic. Returns `false` if too
/// many faults are active.
pub fn inject(fault: Fault) -> bool {
    let mut active = faults();
    active.retain(|existing| (existing.request, &existing.topic) != (fault.request, &fault.topic));
    if fault.count > 0 {
        if active.len() == MAX_FAULTS {
            return false;
        }
        active.push(fault);
    }
    HAS_FAULTS.store(!active.is_empty(), Ordering::Relaxed);
    true
}

/// Returns the active faults.
pub fn active() -> Vec<Fault> {
    faults().clone()
}

/// Returns whether any fault is active.
pub fn is_any_active() -> bool {
    HAS_FAULTS.load(Ordering::Relaxed)
}

/// Triggers the active fault for this request type and topic, if there is one.
///
/// # Errors
/// The injected error.
#[inline]
pub fn trigger(request: FaultTarget, topic: &str) -> Result<(), Rejection> {
    match is_any_active() {
        false => Ok(()),
        true => trigger_one(request, topic),
    }
}

#[cold]
fn trigger_one(request: FaultTarget, topic: &str) -> Result<(), Rejection> {
    let mut active = faults();
    let mut candidates = active.iter_mut();
    let Some(fault) = candidates.find(|fault| fault.request == request && fault.topic == topic)
    else {
        return Ok(());
    };
    fault.count -= 1;
    let rejection = Rejection::new(fault.error, "this error was injected by a test");
    active.retain(|fault| fault.count > 0);
    HAS_FAULTS.store(!active.is_empty(), Ordering::Relaxed);
    Err(rejection)
}
