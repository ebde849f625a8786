//! Builds a node's settings from the command line and the config file. Later values override
//! earlier ones.

use steadfast_core::acl::Users;

use super::cluster_secret::CLUSTER_SECRET;
use super::directive::{Directive, find, leading_name, most_similar};
use super::environment::{
    SETTINGS_VARIABLE, doubt_about_password, environment_password, flags_in, is_extra_flag,
    with_extra_flags,
};
use super::error::{ConfigError, ValidationError, ValueError};
use super::file::{self, ConfigLine};
use super::secret::Secret;
use super::sources::{DirectiveCollector, absolute};
use super::{Config, ConfigSources, cluster_secret, fsync};

/// A smaller `maxmemory`, in bytes, would let a missing unit on one member empty the whole cache.
const MEMBER_MAXMEMORY_MIN: u64 = 100_000;

/// The result of loading the configuration.
#[derive(Debug)]
pub struct LoadedConfig {
    /// The settings.
    pub config: Config,
    /// One-sentence messages to log, for example about ignored settings.
    pub notes: Vec<String>,
    /// The text read from standard input. It is passed on to the background process, because
    /// standard input can be read only once.
    pub stdin: Secret,
}

impl Config {
    /// Loads the settings from the arguments of `steadfast server` or `redis-server`.
    /// `environment` returns the value of a variable, such as `REDIS_ARGS` or `REDIS_PASSWORD`.
    ///
    /// # Errors
    /// A file cannot be read, or a setting is unknown, invalid or conflicts with another.
    pub fn load(
        arguments: &[String],
        environment: &dyn Fn(&str) -> Option<String>,
    ) -> Result<LoadedConfig, ConfigError> {
        Self::load_with_stdin(arguments, environment, None)
    }

    /// Loads the settings. If `saved_stdin` is given, it is used in place of standard input.
    pub(super) fn load_with_stdin(
        arguments: &[String],
        environment: &dyn Fn(&str) -> Option<String>,
        saved_stdin: Option<String>,
    ) -> Result<LoadedConfig, ConfigError> {
        let (file, flags) = file::arguments(arguments)?;
        let flags = with_extra_flags(flags, file.as_deref(), environment)?;
        let is_password_flag = flags.iter().any(|line| line.name == "requirepass");
        let defaults = flags_in(SETTINGS_VARIABLE, None, environment)?;
        let mut collector = DirectiveCollector::with_defaults(defaults, saved_stdin);
        file.iter().try_for_each(|path| collector.read(path, 0))?;
        collector.add(flags, 0)?;
        let mut sources = ConfigSources::default();
        collector.lines().iter().for_each(|line| sources.add_line(line));
        let (lines, stdin) = collector.finish();
        let (mut config, mut notes) = (Self { file, ..Self::default() }, Vec::new());
        let has = |name: &str| lines.iter().any(|line| line.name == name);
        for (line, directive) in lines.iter().zip(directives_of(&lines)?) {
            let note = directive.apply_at_startup(&mut config, &line.args);
            notes.extend(note.map_err(|source| invalid(line, directive, source))?);
        }
        let environment_password = if config.requirepass.is_empty() {
            config.requirepass = environment_password(environment)?;
            notes.extend(doubt_about_password(&config.requirepass, environment));
            config.requirepass.clone()
        } else {
            environment_password(environment).unwrap_or_default()
        };
        if !lines.iter().any(|line| line.name == "requirepass" && is_extra_flag(line)) {
            sources.add_passwords(&Users::from_password(environment_password.reveal().as_bytes()));
        }
        let has_password = has("requirepass") || !config.requirepass.is_empty();
        config.dir = absolute(config.dir.as_ref()); // backup scripts read it with CONFIG GET
        notes.extend(fsync::adopt(&mut config));
        // If encrypted replication was requested, peers must not use plain text.
        if config.ignored_values.get("tls-replication").is_some_and(|value| value.reveal() == "yes")
        {
            config.tls.cluster |= !config.members.is_empty() && !has("tls-cluster");
        }
        if !config.members.is_empty() && !has("node-id") {
            return Err(ValidationError::ClusterWithoutNodeId.into());
        }
        if config.members.is_empty() && config.node_id != 1 {
            return Err(ValidationError::NodeIdWithoutCluster.into());
        }
        let maxmemory = config.replicated_settings().maxmemory();
        if !config.members.is_empty() && (1..MEMBER_MAXMEMORY_MIN).contains(&maxmemory) {
            return Err(ValidationError::MaxmemoryTooSmall(maxmemory).into());
        }
        config.persistence.decide(!config.members.is_empty());
        config.cluster_secret = cluster_secret::read(
            &CLUSTER_SECRET,
            &config.cluster_secret_file,
            environment,
            &mut notes,
        )?;
        super::shard::complete(&mut config, environment, &mut notes)?;
        config.sources = ConfigSources {
            arguments: arguments.iter().map(|arg| arg.as_str().into()).collect(),
            stdin: stdin.as_str().into(),
            password: has_password.then(|| config.requirepass.clone()),
            is_password_flag,
            environment_password,
            ..sources
        };
        config.read_users()?;
        config.validate()?;
        Ok(LoadedConfig { config, notes, stdin: stdin.into() })
    }
}

/// Returns the setting of each line, or an error that lists all unknown ones.
fn directives_of(lines: &[ConfigLine]) -> Result<Vec<&'static Directive>, ConfigError> {
    let errors: Vec<_> = lines.iter().filter(|it| find(&it.name).is_none()).map(unknown).collect();
    if errors.is_empty() {
        Ok(lines.iter().filter_map(|line| find(&line.name)).collect())
    } else {
        Err(ConfigError::Several(errors))
    }
}

/// Returns the error for an unknown setting. It does not quote the name, which is a secret if the
/// file is a password file.
fn unknown(line: &ConfigLine) -> ConfigError {
    let (location, name) = (line.location.clone(), leading_name(&line.name));
    match most_similar(name) {
        _ if line.name == "sentinel" => ConfigError::Sentinel(location),
        Some(known) if known == name => ConfigError::MissingSpace { location, name: known },
        Some(suggestion) => ConfigError::MisspelledSetting { location, suggestion },
        None => ConfigError::UnknownSetting(location),
    }
}

fn invalid(line: &ConfigLine, directive: &Directive, source: ValueError) -> ConfigError {
    let location = line.location.clone();
    if line.is_from_file {
        ConfigError::FileValue { location, name: directive.name, source }
    } else {
        ConfigError::Value { location, value: directive.redact(&line.args.join(" ")), source }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn start(line: &str) -> Result<LoadedConfig, ConfigError> {
        let args: Vec<String> = line.split(' ').map(str::to_owned).collect();
        Config::load(&args, &|name| (name == "REDIS_PASSWORD").then(|| "secret".to_owned()))
    }

    #[test]
    fn command_line_overrides_environment_flags() {
        let start = |flags: &'static str, line: &[&str]| {
            let args: Vec<String> = line.iter().map(|arg| (*arg).to_owned()).collect();
            let environment = |name: &str| (name == SETTINGS_VARIABLE).then(|| flags.to_owned());
            Config::load(&args, &environment).map(|loaded| loaded.config)
        };
        let image = "--bind * -::* --protected-mode no --dir /data";
        let config = start(image, &["--dir", "/other"]).expect("the settings are valid");
        assert_eq!(
            (&*config.bind, config.protected_mode, &*config.dir),
            ("* -::*", false, "/other")
        );
        for (flags, expected) in [
            ("--port x", "STEADFAST_SETTINGS: --port x: argument couldn't be parsed"),
            ("redis.conf", "STEADFAST_SETTINGS: a setting must begin with --"),
        ] {
            let message = start(flags, &[]).expect_err(flags).to_string();
            assert!(message.contains(expected), "{message}");
        }
    }

    /// A typical Redis command line results in a durable node that keeps the `save` rules.
    #[test]
    fn accepts_redis_server_flags() {
        let line = "--appendonly yes --maxmemory 256mb --maxmemory-policy allkeys-lru --save 900 1 --save 300 10";
        let LoadedConfig { config, notes, .. } = start(line).expect("the settings are valid");
        let save =
            config.matching(&steadfast_core::state::settings::Settings::default(), &[b"save"]);
        assert_eq!(save, [("save", "900 1 300 10".to_owned())]);
        assert!(notes.is_empty() && !config.persistence.is_off(), "{notes:?}");
    }

    #[test]
    fn errors_include_their_location() {
        for (line, expected) in [
            ("--nonsense 1", "--nonsense: unknown setting. `steadfast server --help`"),
            ("--maxmemroy 1", "--maxmemroy: unknown setting. Did you mean `maxmemory`?"),
            ("--node_id 1", "--node_id: unknown setting. Did you mean `node-id`?"),
            ("--port x", "--port x: argument couldn't be parsed into an integer"),
            ("--port", "--port : wrong number of arguments"),
            ("--replicaof redis 6379", "cannot replicate from Redis"),
            ("--tls-cluster yes", "needs --tls-cert-file"),
            ("--node-id 2", "--node-id needs --cluster"),
            ("--node-id 0", "--node-id 0: argument must be a number from 1 to 4294967295, or"),
            ("--node-id redis-0", "or the word `hostname`"),
            ("--peer-bind redis-0", "--peer-bind redis-0: argument must be one IP address"),
            ("--cluster 1=a:1", "--cluster needs --node-id"),
            ("/nowhere/redis.conf", "cannot read the config file /nowhere/redis.conf"),
        ] {
            let message = start(line).expect_err(line).to_string();
            assert!(message.contains(expected), "{line}: {message}");
        }
    }

    /// Files may include other files, but not themselves.
    #[test]
    fn later_settings_override_files_and_includes() {
        let dir = std::env::temp_dir().join(format!("steadfast-conf-{}", std::process::id()));
        fs::create_dir_all(&dir).expect("the directory is created");
        let path = |name: &str| dir.join(name).display().to_string();
        let (outer, inner, recursive) =
            (path("outer.conf"), path("inner.conf"), path("endless.conf"));
        fs::write(&inner, "port 7001\nmaxclients 7\n").expect("the file is written");
        fs::write(&outer, format!("port 7000\ninclude \"{inner}\"\n"))
            .expect("the file is written");
        fs::write(&recursive, format!("include \"{recursive}\"\n")).expect("the file is written");
        let loaded = start(&format!("{outer} --maxclients 8")).map(|started| started.config);
        let recursive_result = start(&recursive).map(|_| ());
        fs::remove_dir_all(&dir).expect("the directory is removed");
        let config = loaded.expect("the settings are valid");
        assert_eq!((config.port, config.maxclients), (7001, 8));
        assert!(
            recursive_result
                .expect_err("the file includes itself")
                .to_string()
                .contains("include loop")
        );
    }
}
