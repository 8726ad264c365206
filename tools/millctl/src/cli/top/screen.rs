//! A full-screen terminal display that restores the terminal on exit.

use std::io::{self, IsTerminal as _, Write as _};

use console::{Key, Term};
use tokio::sync::mpsc;

use crate::cli::exit::Failure;

/// Escape sequences that switch to the alternate screen and hide the cursor, and that undo this.
const ENTER: &str = "\x1b[?1049h\x1b[?25l";
const LEAVE: &str = "\x1b[?25h\x1b[?1049l";

/// Escape sequences that move to the top left, clear the rest of the line, and clear the rest of
/// the screen.
const HOME: &str = "\x1b[H";
const CLEAR_LINE_END: &str = "\x1b[K";
const CLEAR_SCREEN_END: &str = "\x1b[J";

/// The terminal's alternate screen and key input. Dropping it restores the terminal.
pub(super) struct Screen {
    term: Term,
    keys: mpsc::Receiver<KeyAction>,
}

/// The action for a key press.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyAction {
    /// Quit the program.
    Quit,
}

impl Screen {
    /// Takes over the terminal. Returns `None` if standard output is not one.
    pub(super) fn open() -> Option<Self> {
        if !io::stdout().is_terminal() {
            return None;
        }
        let (key_sender, keys) = mpsc::channel(1);
        let input = Term::stdout();
        // The thread ends with the quit key or with the process.
        std::thread::spawn(move || {
            while let Ok(key) = input.read_key() {
                if matches!(key, Key::Char('q' | 'Q') | Key::Escape) {
                    // The receiver may already be gone.
                    let _ = key_sender.blocking_send(KeyAction::Quit);
                    return;
                }
            }
        });
        let screen = Self {
            term: Term::stdout(),
            keys,
        };
        screen.put(ENTER).ok()?;
        Some(screen)
    }

    /// Returns the terminal's width in characters.
    pub(super) fn width(&self) -> usize {
        usize::from(self.term.size().1)
    }

    /// Draws text, clipped to the terminal's size.
    pub(super) fn show(&mut self, text: &str) -> Result<(), Failure> {
        let (height, width) = self.term.size();
        let (height, width) = (usize::from(height), usize::from(width));
        let mut frame = String::from(HOME);
        for line in text.lines().take(height.saturating_sub(1)) {
            frame.extend(line.chars().take(width));
            frame.push_str(CLEAR_LINE_END);
            frame.push_str("\r\n");
        }
        frame.push_str(CLEAR_SCREEN_END);
        self.put(&frame)
            .map_err(|error| Failure::from_stdout(&error))
    }

    /// Waits for a recognized key.
    pub(super) async fn next_key(&mut self) -> KeyAction {
        match self.keys.recv().await {
            Some(key) => key,
            // Without keyboard input, Ctrl-C still works.
            None => std::future::pending().await,
        }
    }

    fn put(&self, text: &str) -> io::Result<()> {
        let mut out = io::stdout().lock();
        out.write_all(text.as_bytes())?;
        out.flush()
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // Ignore the error if the terminal is gone.
        let _ = self.put(LEAVE);
    }
}
