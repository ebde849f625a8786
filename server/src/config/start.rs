//! From a command line, and the file that it may name, to a node's settings. What is said later holds.

use super::directive::{is_secret, named};
use super::error::{ConfigError, ValidationError};
use super::file::{self, Line};
use super::secret::Secret;
use super::sources::{Collector, absolute};
use super::{Config, Sources};

/// The variable that has flags for where neither a file nor the command line says anything.
const SETTINGS: &str = "STEADFAST_SETTINGS";

/// What a command line comes to.
#[derive(Debug)]
pub struct Started {
    /// The settings.
    pub config: Config,
    /// What was set and has no effect, for the log: a sentence each.
    pub notes: Vec<String>,
    /// The settings that were read from standard input, for a background process that cannot read them again.
    pub stdin: Secret,
}

impl Config {
    /// The settings that the words behind `steadfast server`, or redis-server, make. Where they say nothing, the environment does:
    /// `STEADFAST_SETTINGS` has flags, `REDIS_PASSWORD` a password.
    ///
    /// # Errors
    /// A file cannot be read, or a setting is unknown, invalid or contradicts another.
    pub fn start(
        arguments: &[String],
        environment: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Started, ConfigError> {
        Self::start_with_stdin(arguments, environment, None)
    }

    /// Like `start`, but uses `saved_stdin`, if given, instead of reading standard input.
    pub(super) fn start_with_stdin(
        arguments: &[String],
        environment: &dyn Fn(&str) -> Option<String>,
        saved_stdin: Option<String>,
    ) -> Result<Started, ConfigError> {
        let (file, given) = file::arguments(arguments)?;
        let is_password_flag = given.iter().any(|line| line.name == "requirepass");
        let defaults = of_environment(&environment(SETTINGS).unwrap_or_default())?;
        let mut collector = Collector::with_defaults(defaults, saved_stdin);
        file.iter().try_for_each(|path| collector.read(path, 0))?;
        collector.add(given, 0)?;
        let (lines, stdin) = collector.finish();
        let (mut config, mut notes) = (Self { file, ..Self::default() }, Vec::new());
        let has = |name: &str| lines.iter().any(|line| line.name == name);
        let is_named = has("node-id");
        let environment_password = Secret::from(environment("REDIS_PASSWORD").unwrap_or_default());
        let has_password = has("requirepass") || !environment_password.is_empty();
        config.requirepass = environment_password.clone();
        for line in &lines {
            let Line { place, name, words } = line;
            let directive = named(name).ok_or_else(|| unknown(place, name))?;
            let note = directive.start(&mut config, words).map_err(|source| {
                let value = directive.form.quote(&before_secret(words).join(" ")).to_owned();
                ConfigError::Value { place: place.clone(), value, source }
            });
            notes.extend(note?);
        }
        config.dir = absolute(config.dir.as_ref()); // backup scripts read it with CONFIG GET
        notes.extend(config.adopt_appendfsync());
        // Replication that was to be encrypted must not run in plain text.
        if config.idle.get("tls-replication").is_some_and(|value| value.reveal() == "yes") {
            config.tls.cluster |= !config.members.is_empty() && !has("tls-cluster");
        }
        if !config.members.is_empty() && !is_named {
            return Err(ValidationError::ClusterWithoutNodeId.into());
        }
        if config.members.is_empty() && config.node_id != 1 {
            return Err(ValidationError::NodeIdWithoutCluster.into());
        }
        config.persistence.decide(!config.members.is_empty());
        notes.extend(config.read_cluster_secret(environment)?);
        config.sources = Sources {
            arguments: arguments.iter().map(|word| word.as_str().into()).collect(),
            stdin: stdin.as_str().into(),
            password: has_password.then(|| config.requirepass.clone()),
            is_password_flag,
            environment_password,
            ..Sources::default()
        };
        config.read_users()?;
        config.validate()?;
        Ok(Started { config, notes, stdin: stdin.into() })
    }
}

fn unknown(place: &str, name: &str) -> ConfigError {
    if name == "sentinel" {
        return ConfigError::Sentinel(place.to_owned());
    }
    let name = leading_name(name).to_owned(); // the rest of `requirepass=x` is a secret
    ConfigError::UnknownSetting { place: place.to_owned(), name }
}

/// The first characters of a word, as far as they can be the name of a setting.
fn leading_name(word: &str) -> &str {
    let end = word.find(|c: char| !c.is_ascii_alphanumeric() && c != '-' && c != '_');
    &word[..end.unwrap_or(word.len())]
}

/// The arguments of a setting that an error may quote. A mistyped flag, as in `--port 1 -requirepass x`, counts among them with its value.
fn before_secret(words: &[String]) -> &[String] {
    let names_secret =
        |word: &String| is_secret(leading_name(word.trim_start_matches('-')).as_bytes());
    &words[..words.iter().position(names_secret).unwrap_or(words.len())]
}

/// What the environment says, as flags: the image has what differs in a container there.
fn of_environment(text: &str) -> Result<Vec<Line>, ConfigError> {
    let words: Vec<String> = text.split_whitespace().map(str::to_owned).collect();
    let found = match file::arguments(&words)? {
        (None, found) => found,
        (Some(word), _) => return Err(file::not_a_flag(format!("{SETTINGS}: `{word}`"))),
    };
    let named = |line: Line| Line { place: format!("{SETTINGS}: {}", line.place), ..line };
    Ok(found.into_iter().map(named).collect())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn start(line: &str) -> Result<Started, ConfigError> {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        Config::start(&words, &|name| (name == "REDIS_PASSWORD").then(|| "secret".to_owned()))
    }

    /// A password of the environment counts where nothing else is said; an empty one is none.
    #[test]
    fn passwords_come_from_the_environment() {
        let password = |line: &str| start(line).expect(line).config.requirepass.reveal().to_owned();
        assert_eq!(password("--port 1"), "secret");
        assert_eq!(password("--requirepass other"), "other");
        assert_eq!(password("--requirepass "), "");
    }

    /// Flags of the environment give way to those of the command line, and are named where they are wrong.
    #[test]
    fn settings_come_from_the_environment() {
        let start = |flags: &'static str, line: &[&str]| {
            let words: Vec<String> = line.iter().map(|word| (*word).to_owned()).collect();
            let environment = |name: &str| (name == SETTINGS).then(|| flags.to_owned());
            Config::start(&words, &environment).map(|started| started.config)
        };
        let image = "--bind * -::* --protected-mode no --dir /data";
        let config = start(image, &["--dir", "/other"]).expect("it starts");
        assert_eq!(
            (&*config.bind, config.protected_mode, &*config.dir),
            ("* -::*", false, "/other")
        );
        for (flags, why) in [
            ("--port x", "STEADFAST_SETTINGS: --port x: argument couldn't be parsed"),
            ("redis.conf", "STEADFAST_SETTINGS: `redis.conf`: a setting begins with --"),
        ] {
            let said = start(flags, &[]).expect_err(flags).to_string();
            assert!(said.contains(why), "{said}");
        }
    }

    /// The document's command starts a durable node with its `save` rules.
    #[test]
    fn what_is_said_for_redis_is_taken() {
        let line = "--appendonly yes --maxmemory 256mb --maxmemory-policy allkeys-lru --save 900 1 --save 300 10";
        let Started { config, notes, .. } = start(line).expect("it starts");
        let save =
            config.matching(&steadfast_core::state::settings::Settings::default(), &[b"save"]);
        assert_eq!(save, [("save", "900 1 300 10".to_owned())]);
        assert!(notes.is_empty() && !config.persistence.is_off(), "{notes:?}");
    }

    /// What is wrong is named with its place.
    #[test]
    fn mistakes_have_their_place() {
        for (line, why) in [
            ("--nonsense 1", "--nonsense: there is no setting `nonsense`"),
            ("--port x", "--port x: argument couldn't be parsed into an integer"),
            ("--port", "--port : wrong number of arguments"),
            ("--replicaof redis 6379", "a node follows no Redis"),
            ("--tls-cluster yes", "needs --tls-cert-file"),
            ("--node-id 2", "--node-id needs --cluster"),
            ("--cluster 1=a:1", "--cluster needs --node-id"),
            ("/nowhere/redis.conf", "cannot read the settings in /nowhere/redis.conf"),
        ] {
            let said = start(line).expect_err(line).to_string();
            assert!(said.contains(why), "{line}: {said}");
        }
    }

    /// Later words hold, whether a file or the command line says them; files may include others, but not themselves.
    #[test]
    fn files_come_first() {
        let folder = std::env::temp_dir().join(format!("steadfast-conf-{}", std::process::id()));
        fs::create_dir_all(&folder).expect("there is room");
        let path = |name: &str| folder.join(name).display().to_string();
        let (outer, inner, endless) =
            (path("outer.conf"), path("inner.conf"), path("endless.conf"));
        fs::write(&inner, "port 7001\nmaxclients 7\n").expect("there is room");
        fs::write(&outer, format!("port 7000\ninclude \"{inner}\"\n")).expect("there is room");
        fs::write(&endless, format!("include \"{endless}\"\n")).expect("there is room");
        let started = start(&format!("{outer} --maxclients 8")).map(|started| started.config);
        let again = start(&endless).map(|_| ());
        fs::remove_dir_all(&folder).expect("it is there");
        let config = started.expect("it starts");
        assert_eq!((config.port, config.maxclients), (7001, 8));
        assert!(again.expect_err("it has no end").to_string().contains("include each other"));
    }
}
