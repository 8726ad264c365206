//! How a log's writer works, and whether another task waits for it to stop.

/// The state of a log's writes. The journal is used only while they are running.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum PauseState {
    #[default]
    Running,
    /// The writer stops once the log's files have everything that was given to the journal.
    Pausing,
    /// The writer has stopped between two writes, and still holds the device gate.
    Parked,
}

#[derive(Default)]
pub(crate) struct WriteMode {
    /// See [`crate::Log::stream_writes`].
    is_streaming: bool,
    /// See [`crate::Log::set_bulk_writes`].
    is_bulk: bool,
    /// See [`crate::Log::set_catching_up`].
    is_catching_up: bool,
    pause: PauseState,
    /// The tasks that wait for the writer to finish. Meanwhile, only one frame may be pending.
    drain_requests: u32,
}

impl WriteMode {
    pub(crate) const fn set_streaming(&mut self, is_streaming: bool) {
        self.is_streaming = is_streaming;
    }

    pub(crate) const fn set_bulk(&mut self, is_bulk: bool) {
        self.is_bulk = is_bulk;
    }

    pub(crate) const fn set_catching_up(&mut self, is_catching_up: bool) {
        self.is_catching_up = is_catching_up;
    }

    pub(crate) const fn begin_pause(&mut self) {
        self.pause = PauseState::Pausing;
    }

    pub(crate) fn park(&mut self) {
        assert!(!self.is_running(), "the writer parks only for a pause");
        self.pause = PauseState::Parked;
    }

    pub(crate) const fn resume(&mut self) {
        self.pause = PauseState::Running;
    }

    pub(crate) const fn begin_drain(&mut self) {
        self.drain_requests += 1;
    }

    pub(crate) fn end_drain(&mut self) {
        assert!(self.is_draining(), "a drain request ends once");
        self.drain_requests -= 1;
    }

    pub(crate) const fn is_streaming(&self) -> bool {
        self.is_streaming
    }

    pub(crate) const fn is_bulk(&self) -> bool {
        self.is_bulk
    }

    pub(crate) const fn is_catching_up(&self) -> bool {
        self.is_catching_up
    }

    pub(crate) fn is_running(&self) -> bool {
        self.pause == PauseState::Running
    }

    pub(crate) fn is_parked(&self) -> bool {
        self.pause == PauseState::Parked
    }

    pub(super) const fn is_draining(&self) -> bool {
        self.drain_requests > 0
    }
}
