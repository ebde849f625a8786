//! What this node's clients may do: they are asked before a command is taken on, and again when it runs later. Who they are is their
//! session's business; what that allows is part of the state (`core/src/acl`). Beside it stands `requirepass`, a setting of the node, as a
//! further password of the user `default`.

use std::borrow::Cow;
use std::net::Ipv4Addr;
use std::rc::Rc;

use steadfast_core::acl::{
    Asked, Changed, Context, DEFAULT, Denial, Denied, User, Users, hash_of_password,
};
use steadfast_core::commands::{Flags, Renamed};
use steadfast_core::entry::{self, By};
use steadfast_core::error::ReplyError;
use steadfast_core::pubsub::{Kind, Subscriber};
use steadfast_replication::ports::Clock;

use crate::acl_log::{AclLog, Reason, Refused};
use crate::client::{Client, WaitingRead};
use crate::commands::{Found, InLog, LocalHandler, find};
use crate::config::Config;
use crate::refusal;
use crate::resp::Limits;
use crate::session::Session;
use crate::shell::Shell;

/// The words of a command.
type Words = Vec<Vec<u8>>;

/// Commands that change users: nothing runs behind them on their connection before they are answered.
const CHANGES_USERS: [&str; 4] = ["ACL|DELUSER", "ACL|LOAD", "ACL|SETUSER", "EXEC"];

/// Bytes of a request that is taken before it is known who the users are: as much as strangers may send later.
const EARLY_REQUEST_BYTES_MAX: usize = 160 << 10;

/// Bytes of a name that somebody claims to have, in the log of the process.
const NAME_BYTES_LOGGED: usize = 128;

/// The name of an ACL user; none stands for `default`.
pub(crate) type UserName = Option<Rc<[u8]>>;

/// A user as this node knows it: `default` has the password of `requirepass` here.
pub(crate) fn user_here<'a>(
    config: &Config,
    users: &'a Users,
    name: &[u8],
) -> Option<Cow<'a, User>> {
    let user = users.get(name)?;
    if name != DEFAULT || config.requirepass.is_empty() {
        return Some(Cow::Borrowed(user));
    }
    let hash = hash_of_password(config.requirepass.reveal().as_bytes());
    Some(Cow::Owned(User::clone(user).with_password(hash)))
}

/// Appends a request on behalf of a user, and with the names that commands have here.
fn encode_by(
    batch: &mut Vec<u8>,
    user: Option<&[u8]>,
    renamed: &[u8],
    encode: impl FnOnce(&mut Vec<u8>),
) {
    if user.is_none() && renamed.is_empty() {
        return encode(batch);
    }
    let by = By { user: user.unwrap_or(DEFAULT), renamed: Renamed(renamed) };
    entry::push_by(batch, by, encode);
}

impl Config {
    /// Appends a request to a batch as the user says it.
    pub(crate) fn encode_as(
        &self,
        batch: &mut Vec<u8>,
        user: &UserName,
        encode: impl FnOnce(&mut Vec<u8>),
    ) {
        if user.as_deref() == Some(By::NODE_ITSELF.user) {
            return entry::push_by(batch, By::NODE_ITSELF, encode);
        }
        encode_by(batch, user.as_deref(), &self.renamed, encode);
    }

    /// The user and the renamed commands that apply to the calls of a script that `user` runs on this node.
    pub(crate) fn by<'a>(&'a self, user: &'a UserName) -> By<'a> {
        match user.as_deref().unwrap_or(DEFAULT) {
            user if user == By::NODE_ITSELF.user => By::NODE_ITSELF,
            user => By { user, renamed: Renamed(&self.renamed) },
        }
    }

    /// The real name of what somebody calls so, if commands have other names here. One that there is no longer has a NUL behind it, at
    /// which errors end: no command is called so.
    pub(crate) fn real_name(&self, name: &[u8]) -> Option<Vec<u8>> {
        if self.renamed.is_empty() {
            return None;
        }
        let real = Renamed(&self.renamed).real(name);
        Some(real.map_or_else(|| [name, b"\0"].concat(), <[u8]>::to_vec))
    }
}

impl<C: Clock> Shell<C> {
    /// Whether everybody is `default` who connects, and may say so at once.
    pub(crate) fn is_open(&self) -> bool {
        self.config.requirepass.is_empty() && self.machine.users().is_default_open()
    }

    /// Whether it is known who the users are. While the log is read they are what they once were, and those of a new node are nobody's.
    pub(crate) const fn knows_users(&self) -> bool {
        self.serving
    }

    /// The same, as long as that is not known: nothing that this node was told, and has read until now, says otherwise.
    fn seems_open(&self) -> bool {
        self.is_open() && self.config.users.as_ref().is_none_or(Users::is_default_open)
    }

    /// Whether the client must still authenticate.
    pub(crate) fn is_stranger(&self, client: &Client) -> bool {
        !(client.session.borrow().authenticated || self.knows_users() && self.is_open())
    }

    /// How large its requests may be. Somebody who comes early may turn out to be a stranger, and is given no more room than one.
    pub(crate) fn limits_of(&self, is_stranger: bool) -> Limits {
        let limits = self.config.limits();
        if !is_stranger || self.knows_users() {
            return limits;
        }
        Limits {
            request_bytes_max: limits.request_bytes_max.min(EARLY_REQUEST_BYTES_MAX),
            ..limits
        }
    }

    /// Whether a client may run a command that has said no password, or said it to this node before that knew its users.
    ///
    /// # Errors
    /// It has to authenticate, or to wait until it is known whether it has to.
    pub(crate) fn let_in(&self, is_authenticated: bool, flags: Flags) -> Result<(), ReplyError> {
        let has_own = !self.config.requirepass.is_empty();
        match () {
            () if flags.has(Flags::NO_AUTH) => Ok(()),
            () if self.knows_users() && (is_authenticated || self.is_open()) => Ok(()),
            () if self.knows_users() || has_own && !is_authenticated => Err(refusal::no_auth()),
            // What administrators do takes a permission, and nobody knows yet who has it.
            () if flags.has(Flags::ADMIN) => Err(self.loading()),
            () if is_authenticated || self.seems_open() => Ok(()),
            () => Err(self.loading()),
        }
    }

    /// The real name of what a client calls so, if it has another one here.
    #[inline]
    pub(crate) fn real_name(&self, client: &Client, name: &[u8]) -> Option<Vec<u8>> {
        if client.id == entry::NODE_ITSELF {
            return None; // it brings commands that were renamed already
        }
        self.config.real_name(name)
    }

    /// It is known now who the users are: those who came before are greeted as all others. Who has said this node's own password is
    /// `default`, and goes if that one may not log in.
    pub(crate) fn greet_early(&self) {
        let is_open = self.is_open();
        let is_on = self.machine.users().get(DEFAULT).is_some_and(|user| user.is_on());
        for client in self.clients.values().filter(|client| client.id != entry::NODE_ITSELF) {
            let is_in = client.session.borrow().authenticated;
            if is_in && !is_on {
                expel(client);
            } else {
                client.session.borrow_mut().authenticated = is_in || is_open;
            }
        }
    }

    /// Whether commands of this user have to be looked at: those of an unrestricted `default` do not.
    pub(crate) fn is_guarded(&self, user: &UserName) -> bool {
        match user.as_deref() {
            None => !self.machine.users().is_default_free(),
            Some(user) => user != By::NODE_ITSELF.user,
        }
    }

    /// What the state is asked in the place of a command, if that can be now.
    ///
    /// # Errors
    /// It is refused here, or can't go into the log.
    pub(crate) fn words_for_log(&self, words: InLog, argv: &[&[u8]]) -> Result<Words, ReplyError> {
        self.check_state_health()?;
        if !self.serving {
            return Err(self.loading());
        }
        self.admit_write("ACL")?;
        words(&self.config, argv)
    }

    /// The same for a command of a transaction; none if it is answered here.
    pub(crate) fn logged_words(&self, argv: &[&[u8]]) -> Option<Words> {
        let Ok(Found::Local(spec)) = find(argv) else { return None };
        let LocalHandler::Logged(words) = spec.handler else { return None };
        self.words_for_log(words, argv).ok()
    }

    pub(crate) fn check(&self, name: &[u8], asked: &Asked<'_>) -> Result<(), Denied> {
        let user = self.machine.users().get(name);
        user.map_or(Err(Denied::Command), |user| user.check(asked))
    }

    /// Whether a client may run a command.
    ///
    /// # Errors
    /// Redis's text, by where the command stands. It is in the ACL log then.
    pub(crate) fn permit(
        &mut self,
        client: &Client,
        found: Found,
        argv: &[&[u8]],
        context: Context,
    ) -> Result<(), ReplyError> {
        let user = client.session.borrow().user.clone();
        let name = user.as_deref().unwrap_or(DEFAULT);
        let asked = found.asked(argv);
        let Err(denied) = self.check(name, &asked) else { return Ok(()) };
        if denied.is_logged() {
            let in_multi = client.session.borrow().multi.is_some();
            let context = if in_multi { Context::Multi } else { context };
            let (reason, object) = (Reason::Denied(denied), asked.object(denied));
            let line = self.line_of(&client.session.borrow());
            let refused = Refused { reason, context, object, user: name.to_vec(), client: line };
            self.note_refused(refused);
        }
        Err(match context {
            Context::Multi => Asked::refusal_in_exec(denied),
            _ => asked.refusal(name, denied),
        })
    }

    /// Whether a read that has waited may still run.
    pub(crate) fn still_permits(
        &self,
        read: &WaitingRead,
        argv: &[&[u8]],
    ) -> Result<(), ReplyError> {
        self.check_state_health()?;
        if !self.is_guarded(&read.user) {
            return Ok(());
        }
        let (name, found) = (read.user.as_deref().unwrap_or(DEFAULT), find(argv)?);
        let asked = found.asked(argv);
        self.check(name, &asked).map_err(|denied| asked.refusal(name, denied))
    }

    /// Logs a failed attempt to authenticate as `user`.
    pub(crate) fn refuse_password(&mut self, session: &Session, user: &[u8]) {
        let (client, now) = (self.line_of(session), self.log_time().0);
        log_wrong_password(&mut self.acl_log, &self.config, session, user, client, now);
    }

    pub(crate) fn note_refused(&mut self, refused: Refused) {
        let (now, length) = (self.log_time().0, self.config.acllog_max_len);
        self.acl_log.note(refused, now, length);
    }

    /// What the state machine has denied this node's clients.
    pub(crate) fn note_denials(&mut self, denials: Vec<Denial>) {
        for Denial { to, context, denied, object, user } in denials {
            let client = self.clients.get(&to.client);
            let client = client.map(|client| self.line_of(&client.session.borrow()));
            let (reason, client) = (Reason::Denied(denied), client.unwrap_or_default());
            self.note_refused(Refused { reason, context, object, user, client });
        }
    }

    /// Users have changed: the connections of those that are gone end, and of those that listen to what they may not hear any more.
    pub(crate) fn follow_users(&self, all: &[Changed]) {
        for Changed { name, before, now } in all {
            let is_narrower = now.as_ref().zip(before.as_ref());
            let is_narrower = is_narrower.is_some_and(|(now, before)| now.hears_less_than(before));
            if now.is_some() && !is_narrower {
                continue;
            }
            for client in self.clients.values() {
                let session = client.session.borrow();
                if session.user.as_deref().unwrap_or(DEFAULT) != &**name {
                    continue;
                }
                drop(session);
                if now.as_ref().is_none_or(|now| !self.may_listen(client, now)) {
                    expel(client);
                }
            }
        }
    }

    fn may_listen(&self, client: &Client, user: &User) -> bool {
        let who = Subscriber { node: self.origin.node, client: client.id };
        let may = |kind: Kind| {
            let names = self.machine.subscriptions_named(kind, who);
            names.iter().all(|name| user.hears(name, kind == Kind::Pattern))
        };
        Kind::ALL.into_iter().all(may)
    }

    fn line_of(&self, session: &Session) -> String {
        crate::commands::NodeFacts::client_line(self, session)
    }
}

/// Records a wrong password in the ACL log, and at most once a minute for each address in the log of this process. `client` describes the
/// connection.
pub(crate) fn log_wrong_password(
    acl_log: &mut AclLog,
    config: &Config,
    session: &Session,
    user: &[u8],
    client: String,
    now_ms: u64,
) {
    let context = if session.multi.is_some() { Context::Multi } else { Context::Toplevel };
    let object = session.last_command.into();
    let refused = Refused { reason: Reason::Auth, context, object, user: user.to_vec(), client };
    acl_log.note(refused, now_ms, config.acllog_max_len);
    let address = session.ends.client.ip();
    let address = address.unwrap_or_else(|| Ipv4Addr::LOCALHOST.into()); // by the Unix socket
    if let Some(times) = acl_log.note_stranger(address, now_ms) {
        let user = user.get(..NAME_BYTES_LOGGED).unwrap_or(user).escape_ascii();
        tracing::warn!(
            "a wrong password, or a user that can't log in: `{user}`, from {address} ({times} times since this was last said of it)"
        );
    }
}

/// Ends a connection. Whoever has asked for it is answered; others are told nothing more.
fn expel(client: &Client) {
    let mut session = client.session.borrow_mut();
    (session.authenticated, session.multi) = (false, None);
    let has_asked = CHANGES_USERS.contains(&session.last_command);
    drop(session);
    let mut line = client.line.borrow_mut();
    if has_asked {
        line.miss_messages();
    } else {
        line.abandon();
        line.wake();
    }
}
