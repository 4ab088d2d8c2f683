//! Graceful Ctrl-C handling for long-running commands that can stop between steps.
//!
//! While a [`Watch`] exists, the first SIGINT only sets a flag and a second one terminates the process.
//! Without a `Watch`, SIGINT terminates the process immediately. The handlers are installed once and never
//! removed. If they cannot be installed, the default behaviour remains.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use crate::store::Exit;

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
        // If this fails, SIGINT still terminates the process.
        let _ = install(&flags, i32::from(Exit::Interrupted.code()));
        flags
    })
}

#[cfg(unix)]
fn install(flags: &Flags, code: i32) -> std::io::Result<()> {
    use signal_hook::consts::SIGINT;
    use signal_hook::flag::{register, register_conditional_shutdown};
    // The handlers run in registration order.
    register_conditional_shutdown(SIGINT, code, Arc::clone(&flags.is_final))?;
    register(SIGINT, Arc::clone(&flags.is_final))?;
    register(SIGINT, Arc::clone(&flags.came)).map(drop)
}

/// Listens for the console's event, because the C runtime only emulates SIGINT.
#[cfg(windows)]
fn install(flags: &Flags, code: i32) -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let mut events = runtime.block_on(async { tokio::signal::windows::ctrl_c() })?;
    let came = Arc::clone(&flags.came);
    let is_final = Arc::clone(&flags.is_final);
    let listen = move || {
        while runtime.block_on(events.recv()).is_some() {
            if is_final.swap(true, Ordering::SeqCst) {
                std::process::exit(code);
            }
            came.store(true, Ordering::SeqCst);
        }
    };
    std::thread::Builder::new().name("nokv-ctrl-c".to_owned()).spawn(listen).map(drop)
}

/// Catches the first SIGINT until dropped. Only one may exist at a time.
pub(crate) struct Watch(&'static Flags);

impl Watch {
    /// Starts catching SIGINT.
    pub(crate) fn start() -> Self {
        let flags = flags();
        flags.came.store(false, Ordering::SeqCst);
        flags.is_final.store(false, Ordering::SeqCst);
        Self(flags)
    }

    /// Returns whether SIGINT was received.
    pub(crate) fn is_interrupted(&self) -> bool {
        self.0.came.load(Ordering::Relaxed)
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.0.is_final.store(true, Ordering::SeqCst);
    }
}
