//! CONFIG SET. A setting is either local to this node or replicated as part of the state
//! (`core/src/state/settings.rs`).
//!
//! A command that mixes both kinds is atomic. It is validated first, the replicated settings then
//! go through the log, and the local settings are applied last. The announced client address is a
//! local setting. The node logs a new one afterwards, so that the other nodes learn it.

use steadfast_core::acl::{AclPart, Users};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::machine::control::Control;
use steadfast_core::spec::wrong_arity;
use steadfast_core::state::settings::{self, Settings};

use super::Context;
use crate::config::users::UNKNOWN_PASSWORD;
use crate::config::{Config, directives};
use crate::ports::ListenError;

/// A command name and its arguments.
type Argv = Vec<Vec<u8>>;

/// Validates a CONFIG SET. Returns the new local configuration and, if any replicated setting
/// changes, the command to propose to the log.
///
/// # Errors
/// Returns Redis's error text if any name or value is invalid.
pub(crate) fn config_change(
    config: &Config,
    argv: &[&[u8]],
) -> Result<(Config, Option<Argv>), ReplyError> {
    let (head, args) = argv.split_at(argv.len().min(2));
    let (pairs, remainder) = args.as_chunks::<2>();
    if !remainder.is_empty() {
        return Err(wrong_arity("config|set"));
    }
    let (mut config, mut replicated) = (config.clone(), head.to_vec());
    let (requirepass, mut password) = (AclPart::DefaultPasswords.name().as_bytes(), Vec::new());
    for (at, [name, value]) in pairs.iter().enumerate() {
        if pairs.iter().take(at).any(|[earlier, _]| earlier.eq_ignore_ascii_case(name)) {
            return Err(settings::invalid_value_error(
                &String::from_utf8_lossy(name),
                "duplicate parameter",
            ));
        }
        let is_named = |alias: &str| alias.as_bytes().eq_ignore_ascii_case(name);
        let directive = directives().find(|directive| directive.names().any(is_named));
        let main_name = directive.map_or(*name, |directive| directive.name.as_bytes());
        match Settings::default().set(main_name, value) {
            None if !name.eq_ignore_ascii_case(requirepass) => config.set(name, value)?,
            None if *value == UNKNOWN_PASSWORD.as_bytes() => {}
            None => {
                config.set(name, value)?;
                Users::from_password(value).write(&mut password);
            }
            Some(outcome) => {
                outcome?;
                replicated.extend([main_name, *value]);
            }
        }
    }
    if !password.is_empty() {
        replicated.extend([requirepass, &password]);
    }
    let logged_argv = (replicated.len() > head.len())
        .then(|| replicated.into_iter().map(<[u8]>::to_vec).collect());
    Ok((config, logged_argv))
}

/// Replaces the settings of this node.
///
/// # Errors
/// Fails if the listeners cannot use the new certificates or addresses. In that case, no setting is
/// changed.
pub(super) fn configure(node: &mut Context<'_>, config: Config) -> Result<(), ListenError> {
    node.listeners.apply(node.front.env.config(), &config)?;
    let address = config.announced();
    if address != node.config().announced() {
        // It needs no deadline, because the node's next registration has an address too.
        node.replica.propose_control_until(UnixMillis(u64::MAX), &Control::Announce(address));
    }
    if config.logs != node.config().logs {
        node.front.env.process().configure_logging(&config.logs);
    }
    node.front.stats.activity.configure(&config.stats);
    let before = node.front.env.replace_config(config);
    node.replica.apply_config(&node.front.env, &before);
    Ok(())
}

/// Converts a listener error into Redis's reply to the CONFIG SET in `argv`.
pub(super) fn listen_error_reply(error: &ListenError, argv: &[&[u8]]) -> ReplyError {
    match error {
        ListenError::Tls(_) => {
            let mut names = argv.iter().skip(2).step_by(2).map(|it| it.to_ascii_lowercase());
            let name = names.find(|name| name.starts_with(b"tls-")).unwrap_or_default();
            let text = "Unable to update TLS configuration. Check server logs.";
            settings::invalid_value_error(&String::from_utf8_lossy(&name), text)
        }
        ListenError::Bind { setting: "bind", .. } => {
            settings::invalid_value_error("bind", "Failed to bind to specified addresses.")
        }
        ListenError::Bind { setting, .. } => settings::invalid_value_error(
            setting,
            "Unable to listen on this port. Check server logs.",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config_set(line: &str) -> Result<(usize, Option<String>), String> {
        let argv: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        match config_change(&Config::default(), &argv) {
            Ok((config, replicated)) => {
                Ok((config.maxclients, replicated.map(|it| text(&it.join(&b' ')))))
            }
            Err(error) => Err(text(error.text())),
        }
    }

    /// A single invalid setting, local or replicated, causes the whole command to be rejected.
    #[test]
    fn settings_are_split_into_local_and_replicated() {
        assert_eq!(config_set("CONFIG SET maxclients 5"), Ok((5, None)));
        let mixed = config_set(
            "config set notify-keyspace-events KEA maxclients 5 script-instructions-max 9",
        );
        let replicated = "config set notify-keyspace-events KEA script-instructions-max 9";
        assert_eq!(mixed, Ok((5, Some(replicated.to_owned()))));
        let announced = config_set("CONFIG SET cluster-announce-ip a cluster-announce-port 7");
        assert_eq!(announced, Ok((10_000, None)));
        for (line, expected_error) in [
            ("CONFIG SET maxclients 5 notify-keyspace-events q", "Invalid event class character"),
            ("CONFIG SET notify-keyspace-events A maxclients q", "'maxclients'"),
            ("CONFIG SET notify-keyspace-events A nonsense q", "Unknown option"),
            ("CONFIG SET notify-keyspace-events A NOTIFY-keyspace-events A", "duplicate parameter"),
            ("CONFIG SET notify-keyspace-events A maxclients", "wrong number of arguments"),
        ] {
            assert!(config_set(line).is_err_and(|error| error.contains(expected_error)), "{line}");
        }
    }
}
