//! CONFIG SET, whose settings are of two kinds: this node's own, and those that all nodes share as a part of the state
//! (`core/src/state/settings.rs`). The latter go through the log, and what one command says of both kinds holds as a whole or not at all:
//! it is looked at first, and this node's part follows once the log has applied the other. Where clients find this node is its own, and the
//! others hear of it in the same way.

use std::rc::Rc;

use steadfast_core::acl::{Part, Users};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry;
use steadfast_core::spec::wrong_arity;
use steadfast_core::state::settings::{self, Settings};
use steadfast_replication::ports::Clock;

use super::killed_user;
use crate::client::{Client, ExecPlan, Place, Planned};
use crate::config::users::UNKNOWN_PASSWORD;
use crate::config::{Config, directives};
use crate::event_loop::Shell;
use crate::event_loop::listeners::ListenError;
use crate::resp::Protocol;

/// The words of a command.
type Words = Vec<Vec<u8>>;

/// What a CONFIG SET makes of this node's settings, and the words of a command for the log that sets the others; none if there are none.
///
/// # Errors
/// Redis's own texts, if anything of it can't be done.
pub(crate) fn asked(
    config: &Config,
    argv: &[&[u8]],
) -> Result<(Config, Option<Words>), ReplyError> {
    let (head, words) = argv.split_at(argv.len().min(2));
    let (pairs, left) = words.as_chunks::<2>();
    if !left.is_empty() {
        return Err(wrong_arity("config|set"));
    }
    let (before, mut config, mut shared) = (config.announced(), config.clone(), head.to_vec());
    let (requirepass, mut password) = (Part::DefaultPasswords.name().as_bytes(), Vec::new());
    for (at, [name, value]) in pairs.iter().enumerate() {
        if pairs.iter().take(at).any(|[earlier, _]| earlier.eq_ignore_ascii_case(name)) {
            return Err(settings::refusal(&String::from_utf8_lossy(name), "duplicate parameter"));
        }
        let is_named = |alias: &str| alias.as_bytes().eq_ignore_ascii_case(name);
        let directive = directives().find(|directive| directive.names().any(is_named));
        let main_name = directive.map_or(*name, |directive| directive.name.as_bytes());
        match Settings::default().set(main_name, value) {
            None if !name.eq_ignore_ascii_case(requirepass) => config.set(name, value)?,
            None if *value == UNKNOWN_PASSWORD.as_bytes() => {}
            None => {
                config.set(name, value)?;
                Users::of_password(value).write(&mut password);
            }
            Some(outcome) => {
                outcome?;
                shared.extend([main_name, *value]);
            }
        }
    }
    if !password.is_empty() {
        shared.extend([requirepass, &password]);
    }
    let announced = config.announced();
    if announced != before {
        shared.extend([&b"announced"[..], announced.as_bytes()]);
    }
    let shared =
        (shared.len() > head.len()).then(|| shared.into_iter().map(<[u8]>::to_vec).collect());
    Ok((config, shared))
}

impl<C: Clock> Shell<C> {
    /// What a command of this node has to say in the log: CONFIG SET does, of settings that all nodes share, unless it is refused here, and
    /// so does CLIENT KILL of a user in a cluster.
    /// `config` is what those before it in a transaction will have made of this node's settings, if they change any.
    ///
    /// # Errors
    /// It can't go there now.
    pub(crate) fn shared_part(
        &self,
        config: &mut Option<Config>,
        argv: &[&[u8]],
    ) -> Result<Option<Words>, ReplyError> {
        if let Some(user) = killed_user(self.machine.users(), argv).filter(|_| !self.is_alone()) {
            self.check_state_health()?;
            self.admit_write("CLIENT|KILL")?;
            return Ok(Some(vec![b"CLIENT".to_vec(), b"KILL".to_vec(), user]));
        }
        let is_set = matches!(argv, [name, sub, ..]
            if name.eq_ignore_ascii_case(b"CONFIG") && sub.eq_ignore_ascii_case(b"SET"));
        let before = config.as_ref().unwrap_or(&self.config);
        let set = if is_set { asked(before, argv).ok() } else { None };
        let Some((after, shared)) = set else { return Ok(None) };
        if shared.is_some() && self.listeners.check(before, &after).is_err() {
            return Ok(None); // it is refused here
        }
        *config = Some(after);
        let Some(words) = shared else { return Ok(None) };
        self.check_state_health()?;
        if !self.serving {
            return Err(self.loading());
        }
        self.admit_write("CONFIG|SET")?;
        Ok(Some(words))
    }

    /// Gives the client listeners the addresses and certificates of `after`.
    ///
    /// # Errors
    /// They cannot be used, and the listeners stay as they were.
    pub(crate) fn reconfigure_listeners(&mut self, after: &Config) -> Result<(), ListenError> {
        let applied = self.listeners.apply(&self.config, after);
        let (old, new) = (self.config.announced(), after.announced());
        let in_log = self.machine.announced(self.origin.node).unwrap_or_default();
        // Another program may have taken the new port while the log was committing the new address.
        if applied.is_err() && old != new && in_log == new {
            let words = ["CONFIG", "SET", "announced", &old].map(|word| word.as_bytes().to_vec());
            self.say_until(UnixMillis(u64::MAX), 0, &words);
        }
        applied
    }

    /// CONFIG SET of settings that all nodes share, whose words for the log are `shared`.
    pub(crate) fn set_shared(
        &mut self,
        client: &Rc<Client>,
        protocol: Protocol,
        argv: &[&[u8]],
        shared: Words,
    ) {
        let own = argv.iter().map(|word| word.to_vec()).collect();
        let exec = ExecPlan { calls: vec![Planned::Behind(own)], answers_last: true };
        let (id, place) = (client.id, Place::Batched { protocol, exec: Some(Box::new(exec)) });
        self.submit(client, place, |batch, latest| {
            entry::push_transaction(batch, id, latest, &[], &[(0, shared)]);
        });
        client.line.borrow_mut().stalled = true; // what follows must see what it changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ask(line: &str) -> Result<(usize, Option<String>), String> {
        let argv: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        match asked(&Config::default(), &argv) {
            Ok((config, shared)) => Ok((config.maxclients, shared.map(|it| text(&it.join(&b' '))))),
            Err(error) => Err(text(error.text())),
        }
    }

    /// Each setting goes where it belongs, and one that is refused refuses all, whichever it is.
    #[test]
    fn settings_go_where_they_belong() {
        assert_eq!(ask("CONFIG SET maxclients 5"), Ok((5, None)));
        let mixed =
            ask("config set notify-keyspace-events KEA maxclients 5 script-instructions-max 9");
        let shared = "config set notify-keyspace-events KEA script-instructions-max 9";
        assert_eq!(mixed, Ok((5, Some(shared.to_owned()))));
        let announced = ask("CONFIG SET cluster-announce-ip a cluster-announce-port 7");
        assert_eq!(announced, Ok((10_000, Some("CONFIG SET announced a:7".to_owned()))));
        assert_eq!(
            ask("CONFIG SET replica-announce-port 7"),
            Ok((10_000, None)),
            "of no known host"
        );
        for (line, why) in [
            ("CONFIG SET announced a:7", "Unknown option"),
            ("CONFIG SET maxclients 5 notify-keyspace-events q", "Invalid event class character"),
            ("CONFIG SET notify-keyspace-events A maxclients q", "'maxclients'"),
            ("CONFIG SET notify-keyspace-events A nonsense q", "Unknown option"),
            ("CONFIG SET notify-keyspace-events A NOTIFY-keyspace-events A", "duplicate parameter"),
            ("CONFIG SET notify-keyspace-events A maxclients", "wrong number of arguments"),
        ] {
            assert!(ask(line).is_err_and(|error| error.contains(why)), "{line}");
        }
    }
}
