//! Requests to stop a server: SIGINT and SIGTERM, or the console events of Windows.

#[cfg(unix)]
pub(crate) use unix::Signals;
#[cfg(windows)]
pub(crate) use windows::Signals;

#[cfg(unix)]
use self::unix as system;
#[cfg(windows)]
use self::windows as system;
use crate::store::{Failure, Result};

/// Catches requests to stop from now on. Keep the result until the database is closed.
pub(crate) fn catch() -> Result<Signals> {
    system::catch().map_err(|error| Failure::new(error.to_string(), "signals", "try again"))
}

/// Runs `serve`, whose receiver gets a message at the first request to stop.
#[cfg(feature = "redis")]
pub(crate) fn until_stop<T>(
    signals: &mut Signals,
    serve: impl FnOnce(tokio::sync::oneshot::Receiver<()>) -> T,
) -> T {
    let (stop, stopped) = tokio::sync::oneshot::channel();
    let (wait, cancel) = system::watch(signals);
    std::thread::scope(|scope| {
        scope.spawn(move || {
            if wait() {
                // The send fails if the server has already stopped.
                let _ = stop.send(());
            }
        });
        let served = serve(stopped);
        cancel();
        served
    })
}

#[cfg(unix)]
mod unix {
    use signal_hook::consts::{SIGINT, SIGTERM};
    pub(crate) use signal_hook::iterator::Signals;

    pub(crate) fn catch() -> std::io::Result<Signals> {
        Signals::new([SIGINT, SIGTERM])
    }

    /// Returns a function that waits for a request, and one that makes it return false.
    #[cfg(feature = "redis")]
    pub(crate) fn watch(signals: &mut Signals) -> (impl FnOnce() -> bool + Send, impl FnOnce()) {
        let handle = signals.handle();
        (|| signals.forever().next().is_some(), move || handle.close())
    }
}

#[cfg(windows)]
mod windows {
    use std::task::Poll;

    use tokio::runtime::{Builder, Runtime};
    use tokio::signal::windows::{
        CtrlBreak, CtrlC, CtrlClose, CtrlShutdown, ctrl_break, ctrl_c, ctrl_close, ctrl_shutdown,
    };

    /// Ctrl-C, Ctrl-Break, the closing of the console and the system's shutdown.
    ///
    /// Windows ends the process as soon as the handler of the last two returns. Tokio's handler never
    /// returns, which leaves the server the system's timeout to close its database.
    pub(crate) struct Signals(Runtime, (CtrlC, CtrlBreak, CtrlClose, CtrlShutdown));

    pub(crate) fn catch() -> std::io::Result<Signals> {
        let runtime = Builder::new_current_thread().build()?;
        let entered = runtime.enter();
        let events = (ctrl_c()?, ctrl_break()?, ctrl_close()?, ctrl_shutdown()?);
        drop(entered);
        Ok(Signals(runtime, events))
    }

    /// Returns a function that waits for a request, and one that makes it return false.
    pub(crate) fn watch(signals: &mut Signals) -> (impl FnOnce() -> bool + Send, impl FnOnce()) {
        let (mut cancel, keep_waiting) = tokio::sync::oneshot::channel::<()>();
        let Signals(runtime, events) = signals;
        let request = std::future::poll_fn(move |context| {
            let is_requested = events.0.poll_recv(context).is_ready()
                || events.1.poll_recv(context).is_ready()
                || events.2.poll_recv(context).is_ready()
                || events.3.poll_recv(context).is_ready();
            if is_requested { Poll::Ready(true) } else { cancel.poll_closed(context).map(|()| false) }
        });
        (|| runtime.block_on(request), || drop(keep_waiting))
    }
}
