//! What the server commands of an attempt change outside its transaction. Later commands of the same `MULTI`
//! must see those changes, so they are made at once, and undone unless the attempt commits.

use std::rc::Rc;
use std::sync::Arc;

use crate::acl::User;
use crate::server::clients::client::ClientRef;
use crate::server::clients::watching::Rewatched;
use crate::server::remote::Event;
use crate::server::state::State;

/// Who a client was logged in as.
enum Login {
    Nobody,
    /// The user's name. Its rights may change meanwhile, and then the new ones apply.
    User(String),
}

/// See the module.
#[derive(Default)]
pub struct Staged {
    /// The texts of the function libraries before the first server command; `None` if none has run.
    libraries: Option<Vec<Arc<[u8]>>>,
    /// The client's login before a command changed it.
    login: Option<Login>,
    /// How a flush or a swap affects watched keys once it commits.
    pub(crate) rewatched: Rewatched,
}

impl Staged {
    /// Runs a server command, and saves what it may change.
    pub(crate) fn around<T>(
        &mut self,
        state: &mut State,
        client: &ClientRef,
        command: impl FnOnce(&mut Self, &mut State) -> T,
    ) -> T {
        self.libraries.get_or_insert_with(|| state.scripts.libraries.texts());
        let user = client.borrow().user.clone();

        let result = command(self, state);

        let has_same_user = user.as_ref().map(Rc::as_ptr) == client.borrow().user.as_ref().map(Rc::as_ptr);
        if !has_same_user && self.login.is_none() {
            self.login = Some(user.map_or(Login::Nobody, |user| Login::User(user.name.clone())));
        }
        result
    }

    pub(super) fn is_empty(&self) -> bool {
        self.libraries.is_none() && self.login.is_none() && self.rewatched.is_empty()
    }

    /// Makes the changes final.
    #[inline]
    pub(super) fn keep(&mut self, state: &mut State) {
        if self.libraries.take().is_some() {
            state.scripts.libraries.is_changed = false;
        }
        self.login = None;
    }

    /// Undoes the changes that other clients could see: functions, and on a gateway scripts, users and
    /// settings.
    pub(super) fn undo_shared(&mut self, state: &mut State) {
        let Some(libraries) = self.libraries.take() else { return };
        if state.scripts.libraries.is_changed {
            state.scripts.libraries.replace_all(&libraries);
        }
        state.scripts.cache.unstage();
        state.notify_remote(Event::Unstaged);
    }

    /// Undoes all changes.
    pub(super) fn undo(&mut self, state: &mut State, client: &ClientRef) {
        // ORDER: the login is looked up among the users that remain after this.
        self.undo_shared(state);
        self.rewatched.clear();

        let Some(login) = self.login.take() else { return };
        let mut client = client.borrow_mut();
        if client.close.is_none() {
            client.user = match login {
                Login::Nobody => None,
                Login::User(name) => Some(
                    state.access.acl.get(&name).cloned().unwrap_or_else(|| Rc::new(User::nothing(&name))),
                ),
            };
        }
    }
}
