//! The inputs that wait for a replica's state machine.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use millrace_replication::partition::{Effect, Input};

/// Serializes the inputs, although carrying out an effect can produce further ones.
///
/// **Invariant:** the queue is empty unless a call is draining it.
#[derive(Default)]
pub(super) struct InputQueue {
    inputs: RefCell<VecDeque<Input>>,
    /// The buffer for the effects of one input, which is kept for its capacity.
    effects: Cell<Vec<Effect>>,
    is_draining: Cell<bool>,
}

impl InputQueue {
    /// Queues an input. If no outer call is draining the queue, the caller must do so: it gets the
    /// buffer for the effects, and returns that to [`Self::finish`].
    #[must_use]
    pub(super) fn push(&self, input: Input) -> Option<Vec<Effect>> {
        debug_assert!(
            self.is_draining() || self.inputs.borrow().is_empty(),
            "no input is left behind"
        );
        self.inputs.borrow_mut().push_back(input);
        (!self.is_draining.replace(true)).then(|| self.effects.take())
    }

    /// Queues an input that results from the current one.
    pub(super) fn push_follow_up(&self, input: Input) {
        debug_assert!(self.is_draining(), "an outer call handles the input");
        self.inputs.borrow_mut().push_back(input);
    }

    pub(super) fn pop(&self) -> Option<Input> {
        self.inputs.borrow_mut().pop_front()
    }

    pub(super) fn finish(&self, effects: Vec<Effect>) {
        debug_assert!(
            effects.is_empty() && self.inputs.borrow().is_empty(),
            "all inputs and their effects were handled"
        );
        self.effects.set(effects);
        self.is_draining.set(false);
    }

    pub(super) fn is_draining(&self) -> bool {
        self.is_draining.get()
    }
}
