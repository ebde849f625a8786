//! Login sessions. A session holds credentials but no permissions: the node checks the credentials
//! again for every request. Expired sessions are removed when a request arrives, so the console
//! needs no timer.

use std::collections::VecDeque;
use std::fmt::Write;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use subtle::ConstantTimeEq;

const SESSIONS_MAX: usize = 64;
const IDLE_TIMEOUT: Duration = Duration::from_mins(30);
const LIFETIME_MAX: Duration = Duration::from_hours(12);

/// The arguments of `AUTH`.
pub(crate) struct Credentials {
    pub(crate) user: String,
    pub(crate) password: String,
}

/// One browser's login.
pub(crate) struct Session {
    /// The secret in the cookie.
    pub(crate) id: String,
    /// The secret that each form must send back.
    pub(crate) form_token: String,
    /// `None` if the node required no password.
    pub(crate) credentials: Option<Credentials>,
    /// The only address that may use this session.
    ip: IpAddr,
    created: Instant,
    state: Mutex<SessionState>,
}

/// The part of a session that requests change.
#[derive(Default)]
pub(crate) struct SessionState {
    /// The result of the last action, which the next page shows once.
    pub(crate) notice: Option<Result<String, String>>,
    /// When the Overview page was last shown.
    pub(crate) overview_shown: Option<Instant>,
    /// The input and the output of the prompt's recent commands, newest first.
    pub(crate) transcript: VecDeque<(String, String)>,
    /// Whether the user was allowed to stop a node when a node last answered that question.
    pub(crate) may_control: bool,
    /// Whether the session began with the console's token.
    pub(crate) has_token: bool,
}

impl Session {
    /// Creates a session that no cookie refers to until [`Sessions`] stores it.
    pub(crate) fn new(credentials: Option<Credentials>, ip: IpAddr, now: Instant) -> Arc<Self> {
        let (id, form_token, state) = (random_secret(), random_secret(), Mutex::default());
        Arc::new(Self { id, form_token, credentials, ip, created: now, state })
    }

    pub(crate) fn user(&self) -> &str {
        self.credentials.as_ref().map_or("default", |credentials| &credentials.user)
    }

    pub(crate) fn accepts_form(&self, token: &str) -> bool {
        is_same_secret(&self.form_token, token)
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, SessionState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// All sessions with the time of their last request, least recently used first.
#[derive(Default)]
pub(crate) struct Sessions(Mutex<Vec<(Instant, Arc<Session>)>>);

impl Sessions {
    /// Starts a session. At the limit, the user with the most sessions loses the oldest one, so
    /// that one user cannot log the others out.
    pub(crate) fn create(
        &self,
        credentials: Option<Credentials>,
        ip: IpAddr,
        now: Instant,
    ) -> Arc<Session> {
        let session = Session::new(credentials, ip, now);
        let mut all = self.live(now);
        if all.len() == SESSIONS_MAX {
            let count = |user: &str| all.iter().filter(|(_, it)| it.user() == user).count();
            let evicted = (0..all.len()).rev().max_by_key(|index| count(all[*index].1.user()));
            all.remove(evicted.expect("there are sessions"));
        }
        all.push((now, Arc::clone(&session)));
        session
    }

    pub(crate) fn find(&self, id: &str, ip: IpAddr, now: Instant) -> Option<Arc<Session>> {
        let mut all = self.live(now);
        let index = all.iter().position(|(_, it)| is_same_secret(&it.id, id) && it.ip == ip)?;
        let (_, session) = all.remove(index);
        all.push((now, Arc::clone(&session)));
        Some(session)
    }

    pub(crate) fn remove(&self, id: &str) {
        self.live(Instant::now()).retain(|(_, session)| !is_same_secret(&session.id, id));
    }

    fn live(&self, now: Instant) -> MutexGuard<'_, Vec<(Instant, Arc<Session>)>> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|(used, it)| now < *used + IDLE_TIMEOUT && now < it.created + LIFETIME_MAX);
        all
    }
}

pub(crate) fn is_same_secret(one: &str, other: &str) -> bool {
    one.as_bytes().ct_eq(other.as_bytes()).into()
}

/// Returns 192 random bits in hexadecimal.
pub fn random_secret() -> String {
    let mut bytes = [0; 24];
    getrandom::fill(&mut bytes).expect("the operating system provides random bytes");
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").expect("writing to a string does not fail");
        text
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const IP: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    #[test]
    fn many_logins_of_one_user_do_not_evict_another() {
        let (sessions, now) = (Sessions::default(), Instant::now());
        let credentials = Credentials { user: "ada".to_owned(), password: String::new() };
        let (ada, first) =
            (sessions.create(Some(credentials), IP, now), sessions.create(None, IP, now));
        (0..SESSIONS_MAX).for_each(|_| drop(sessions.create(None, IP, now)));
        assert_eq!(sessions.live(now).len(), SESSIONS_MAX);
        assert!(sessions.find(&ada.id, IP, now).is_some());
        assert!(sessions.find(&first.id, IP, now).is_none());
    }

    #[test]
    fn a_session_is_limited_to_its_address_and_lifetime() {
        let (sessions, start) = (Sessions::default(), Instant::now());
        let (idle, active) = (sessions.create(None, IP, start), sessions.create(None, IP, start));
        assert!(sessions.find(&active.id, [10, 0, 0, 1].into(), start).is_none());
        let mut now = start;
        while sessions.find(&active.id, IP, now).is_some() {
            now += IDLE_TIMEOUT / 2;
            assert!(now < start + IDLE_TIMEOUT || sessions.find(&idle.id, IP, now).is_none());
        }
        assert_eq!(now, start + LIFETIME_MAX);
    }
}
