//! What this node's clients may do: they are asked before a command is taken on, and again when it runs later. Who they are is their
//! session's business; what that allows is part of the state (`core/src/acl`), and so is `requirepass`.

use std::net::Ipv4Addr;
use std::rc::Rc;

use steadfast_core::acl::{
    Asked, Changed, Context, DEFAULT, Denial, Denied, PasswordHash, User, Users,
};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry::aliases::Renamed;
use steadfast_core::entry::{self, By};
use steadfast_core::machine::StateMachine;
use steadfast_core::spec::Flags;
use steadfast_core::state::pubsub::{Kind, Subscriber};
use steadfast_replication::ports::Clock;

use super::Shell;
use crate::client::session::Session;
use crate::client::{Client, WaitingRead};
use crate::commands::{Found, InLog, LocalHandler, find};
use crate::config::Config;
use crate::errors;
use crate::resp::Limits;
use crate::stats::acl_log::{AclLog, Reason, Refused};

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

/// The password with which a client logged in, and when.
///
/// A node checks a password against the users that it has applied, and may lag behind a revocation that another node has acknowledged.
/// So a login is provisional until the node has applied an entry that is no older than the login. Until then the client's requests
/// carry the password for apply to check, and a revocation with an earlier stamp closes the connection.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Credential {
    /// The hash of the password. All zeroes if the client needed none.
    password: PasswordHash,
    /// The log time of the login.
    time: UnixMillis,
}

impl Credential {
    /// A login with a password.
    pub(crate) const fn new(password: PasswordHash, time: UnixMillis) -> Self {
        Self { password, time }
    }

    /// A login that needed no password.
    pub(crate) const fn anonymous(time: UnixMillis) -> Self {
        Self::new([0; 32], time)
    }

    /// The password, if the login is still provisional on a node whose last applied entry has this stamp time.
    pub(crate) fn provisional(&self, applied: UnixMillis) -> Option<&PasswordHash> {
        (applied < self.time).then_some(&self.password)
    }

    /// Whether the login would have failed if the node had already applied a change that made `user` at log time `changed`.
    fn was_revoked(&self, user: &User, changed: UnixMillis) -> bool {
        changed < self.time && !user.accepts(&self.password)
    }
}

/// The login under which a connection ran a command whose effect outlasts its next `AUTH`.
#[derive(Debug)]
pub(crate) struct PastLogin {
    user: UserName,
    credential: Credential,
    command: &'static [&'static [u8]],
    /// The log time at which the command ran.
    ran_at: UnixMillis,
}

impl PastLogin {
    /// The login under which `session` runs `command` at log time `now`.
    pub(crate) fn of(
        session: &Session,
        command: &'static [&'static [u8]],
        now: UnixMillis,
    ) -> Self {
        Self { user: session.user.clone(), credential: session.credential, command, ran_at: now }
    }

    /// Whether the login or the command would have failed if the node had already applied a change to the user `name` at log time
    /// `changed`. `now` is `None` for a deleted user. A later change does not end the command's effect, as in Redis.
    fn was_revoked(&self, name: &[u8], now: Option<&User>, changed: UnixMillis) -> bool {
        let permits = |user: &User| {
            find(self.command).is_ok_and(|found| user.check(&found.asked(self.command)).is_ok())
        };
        self.user.as_deref().unwrap_or(DEFAULT) == name
            && changed < self.ran_at
            && now.is_none_or(|user| self.credential.was_revoked(user, changed) || !permits(user))
    }
}

/// What applied entries have done to users, and so to their connections.
#[derive(Debug, Default)]
pub(crate) struct UserEvents {
    /// Changed users, each with the log time of the change.
    pub(crate) changed: Vec<(Changed, UnixMillis)>,
    /// Users that `CLIENT KILL USER` named at another node.
    pub(crate) disconnected: Vec<Vec<u8>>,
    /// Whether any node ran `ACL LOAD`.
    pub(crate) is_file_loaded: bool,
}

impl UserEvents {
    /// The changes that an installed snapshot brings. It does not say when they happened, so each gets the earliest possible time.
    pub(crate) fn between(before: &StateMachine, now: &StateMachine) -> Self {
        let changed = now.users().changes_since(before.users()).into_iter();
        let changed = changed.map(|changed| (changed, before.last_stamp().time)).collect();
        Self { changed, ..Self::default() }
    }
}

impl Config {
    /// Appends a request to a batch as the user says it. With a `password`, the request runs only if the user still accepts it.
    pub(crate) fn encode_as(
        &self,
        batch: &mut Vec<u8>,
        user: &UserName,
        password: Option<&PasswordHash>,
        encode: impl FnOnce(&mut Vec<u8>),
    ) {
        match password {
            Some(password) => entry::push_with_password(batch, self.by(user), password, encode),
            None if user.is_none() && self.renamed.is_empty() => encode(batch),
            None => entry::push_by(batch, self.by(user), encode),
        }
    }

    /// Whether a client that has not authenticated may count as `default`. Until the node serves, `users` may be outdated, so its flags
    /// and files must not ask for a password either.
    pub(crate) const fn seems_open(&self, users: &Users, is_serving: bool) -> bool {
        users.is_default_open() && (is_serving || self.users.is_default_open())
    }

    /// Whether `default` is certain to accept a password once this node serves. Otherwise another node may have revoked it.
    pub(crate) fn will_accept(&self, password: &PasswordHash) -> bool {
        let default = self.users.default_user();
        let is_forced = self.members.is_empty() || self.reapply_config;
        is_forced && default.is_on() && default.has_password(password)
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
    /// Whether every new connection is `default` without a password, as far as this node knows.
    pub(crate) const fn is_open(&self) -> bool {
        self.config.seems_open(self.machine.users(), self.knows_users())
    }

    /// Whether it is known who the users are. Until the start has ended they are what they once were.
    pub(crate) const fn knows_users(&self) -> bool {
        self.serving && self.importer.is_none()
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
    pub(crate) fn let_in(
        &self,
        is_served: bool,
        is_authenticated: bool,
        flags: Flags,
    ) -> Result<(), ReplyError> {
        match () {
            () if flags.contains(Flags::NO_AUTH) => Ok(()),
            () if is_served && (is_authenticated || self.is_open()) => Ok(()),
            () if is_served || !is_authenticated && !self.config.users.is_default_open() => {
                Err(errors::no_auth())
            }
            // What administrators do takes a permission, and nobody knows yet who has it.
            () if flags.contains(Flags::ADMIN) => Err(self.loading()),
            () if is_authenticated || self.is_open() => Ok(()),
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

    /// Treats the connections that were accepted during the start as new ones, now that the users are known. A client that has logged in
    /// stays, because only a password that the start was certain to apply was accepted.
    pub(crate) fn greet_early(&self) {
        if !self.is_open() {
            return;
        }
        for client in self.clients.values().filter(|client| client.id != entry::NODE_ITSELF) {
            let is_local = client.session.borrow().ends.client.is_local();
            if self.config.protected_mode && !is_local {
                expel(client);
            } else {
                client.session.borrow_mut().authenticated = true;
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
        for Denial { client, context, denied, object, user, .. } in denials {
            let client = self.clients.get(&client);
            let client = client.map(|client| self.line_of(&client.session.borrow()));
            let (reason, client) = (Reason::Denied(denied), client.unwrap_or_default());
            self.note_refused(Refused { reason, context, object, user, client });
        }
    }

    /// Closes the connections of deleted and killed users, of logins that a change has overtaken, and of subscribers that lost a channel.
    pub(crate) fn follow_users(&mut self, events: &UserEvents) {
        if !self.knows_users() {
            return; // these entries are older than any login
        }
        for (Changed { name, before, now }, time) in &events.changed {
            let is_narrower = now.as_ref().zip(before.as_ref());
            let is_narrower = is_narrower.is_some_and(|(now, before)| now.hears_less_than(before));
            let may_stay = |client: &Client, now: &User| {
                let session = client.session.borrow();
                let was_revoked =
                    session.authenticated && session.credential.was_revoked(now, *time);
                !was_revoked && (!is_narrower || self.may_listen(client, now))
            };
            let must_go = |client: &&Client| now.as_ref().is_none_or(|now| !may_stay(client, now));
            self.clients_of(name).filter(must_go).for_each(expel);
            if let Some(now) = now {
                self.drop_revoked_reads(name, now, *time);
            }
            self.drop_revoked_observers(name, now.as_deref(), *time);
        }
        events.disconnected.iter().flat_map(|name| self.clients_of(name)).for_each(expel);
        if events.is_file_loaded {
            self.note_files_synchronized(false);
        }
    }

    /// Closes the connections that have a waiting read from a login that a change to `user` has overtaken. A later command of a pipeline
    /// may have replaced that login, so the session does not tell.
    fn drop_revoked_reads(&self, name: &[u8], user: &User, changed: UnixMillis) {
        let is_revoked = |read: &WaitingRead| {
            read.user.as_deref().unwrap_or(DEFAULT) == name
                && read.credential.was_revoked(user, changed)
        };
        for client in self.clients.values() {
            let mut line = client.line.borrow_mut();
            if line.has_read(is_revoked) {
                line.abandon();
                line.wake();
            }
        }
    }

    /// Closes the connections that began `MONITOR` or tracking although an earlier change to the user `name` forbids it.
    fn drop_revoked_observers(&self, name: &[u8], now: Option<&User>, changed: UnixMillis) {
        for client in self.clients.values() {
            let session = client.session.borrow();
            let is_revoked = [&session.monitor_login, &session.tracking_login]
                .into_iter()
                .flatten()
                .any(|login| login.was_revoked(name, now, changed));
            drop(session);
            if is_revoked {
                expel(client);
            }
        }
    }

    fn clients_of<'a>(&'a self, name: &'a [u8]) -> impl Iterator<Item = &'a Client> {
        let clients = self.clients.values().map(|client| &**client);
        clients.filter(move |client| {
            client.session.borrow().user.as_deref().unwrap_or(DEFAULT) == name
        })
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
