//! Graceful Ctrl-C handling for long-running commands that can stop between steps.
//!
//! While a [`Watch`] exists, the first SIGINT only sets a flag and a second one terminates the process. Without a
//! `Watch`, SIGINT terminates the process immediately. The handlers are installed once and never removed. If they
//! cannot be installed, the default behaviour remains.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use signal_hook::consts::SIGINT;
use signal_hook::flag::{register, register_conditional_shutdown};

use super::store::Exit;

/// State shared with the signal handlers.
struct Flags {
    /// SIGINT was received.
    came: Arc<AtomicBool>,
    /// The next SIGINT ends the process.
    is_final: Arc<AtomicBool>,
}

static FLAGS: OnceLock<Flags> = OnceLock::new();

fn flags() -> &'static Flags {
    FLAGS.get_or_init(|| {
        let flags = Flags { came: Arc::default(), is_final: Arc::new(AtomicBool::new(true)) };
        let code = i32::from(Exit::Interrupted.code());
        // The handlers run in registration order. If a registration fails, SIGINT still terminates the process.
        let _ = register_conditional_shutdown(SIGINT, code, Arc::clone(&flags.is_final))
            .and_then(|_| register(SIGINT, Arc::clone(&flags.is_final)))
            .and_then(|_| register(SIGINT, Arc::clone(&flags.came)));
        flags
    })
}

/// Catches the first SIGINT until dropped. Only one may exist at a time.
pub(super) struct Watch(&'static Flags);

impl Watch {
    /// Starts catching SIGINT.
    pub(super) fn start() -> Self {
        let flags = flags();
        flags.came.store(false, Ordering::SeqCst);
        flags.is_final.store(false, Ordering::SeqCst);
        Self(flags)
    }

    /// Returns whether SIGINT was received.
    pub(super) fn is_interrupted(&self) -> bool {
        self.0.came.load(Ordering::Relaxed)
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.0.is_final.store(true, Ordering::SeqCst);
    }
}
