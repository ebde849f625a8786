//! CONFIG SET, whose settings are of two kinds: this node's own, and those that all nodes share as a part of the state
//! (`core/src/state/settings.rs`). The latter go through the log, and what one command says of both kinds holds as a whole or not at all:
//! it is looked at first, and this node's part follows once the log has applied the other. Where clients find this node is its own, and the
//! others hear of it in the same way.

use steadfast_core::acl::{Part, Users};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::spec::wrong_arity;
use steadfast_core::state::settings::{self, Settings};

use super::Context;
use crate::config::users::UNKNOWN_PASSWORD;
use crate::config::{Config, directives};
use crate::os::logging;
use crate::ports::ListenError;

/// The words of a command.
type Words = Vec<Vec<u8>>;

/// What a CONFIG SET makes of this node's settings, and the words of a command for the log that sets the others; none if there are none.
///
/// # Errors
/// Redis's own texts, if anything of it can't be done.
pub(crate) fn config_change(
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

/// Replaces the settings of this node.
///
/// # Errors
/// The listeners cannot use the new certificates or addresses. No setting was changed.
pub(super) fn configure(node: &mut Context<'_>, config: Config) -> Result<(), ListenError> {
    if let Err(error) = node.listeners.apply(node.front.env.config(), &config) {
        // Another program may have taken the new port while the log was committing the new address.
        let (old, new) = (node.config().announced(), config.announced());
        if old != new && node.machine().announced(node.replica.node_id()).unwrap_or("") == new {
            let words = ["CONFIG", "SET", "announced", &old].map(|word| word.as_bytes().to_vec());
            node.replica.propose_internal_until(UnixMillis(u64::MAX), 0, &words);
        }
        return Err(error);
    }
    if config.logs != node.config().logs {
        logging::follow(&config.logs);
    }
    node.front.stats.activity.configure(&config.watching);
    let before = node.front.env.replace_config(config);
    node.replica.follow_config(&node.front.env, &before);
    Ok(())
}

/// Redis's reply to the CONFIG SET in `argv`.
pub(super) fn listen_refusal(error: &ListenError, argv: &[&[u8]]) -> ReplyError {
    match error {
        ListenError::Tls(_) => {
            let mut names = argv.iter().skip(2).step_by(2).map(|it| it.to_ascii_lowercase());
            let name = names.find(|name| name.starts_with(b"tls-")).unwrap_or_default();
            let text = "Unable to update TLS configuration. Check server logs.";
            settings::refusal(&String::from_utf8_lossy(&name), text)
        }
        ListenError::Bind { setting: "bind", .. } => {
            settings::refusal("bind", "Failed to bind to specified addresses.")
        }
        ListenError::Bind { setting, .. } => {
            settings::refusal(setting, "Unable to listen on this port. Check server logs.")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ask(line: &str) -> Result<(usize, Option<String>), String> {
        let argv: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        match config_change(&Config::default(), &argv) {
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
