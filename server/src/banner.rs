//! What a person reads first when a node starts: what it is, where clients reach it, what is durable, and what to mind.

use steadfast_core::commands::REDIS_VERSION;
use steadfast_replication::storage::Fsync;

use crate::config::Config;

/// Logs it: a few lines.
pub(crate) fn greet(config: &Config) {
    what_it_is(config).iter().for_each(|line| tracing::info!("{line}"));
    to_mind(config).iter().for_each(|line| tracing::warn!("{line}"));
}

fn what_it_is(config: &Config) -> [String; 3] {
    let kind = match config.members.len() {
        0 if config.persistence.is_off() => "one node without persistence".to_owned(),
        0 => "one durable node".to_owned(),
        _ => format!("node {} of a cluster", config.node_id),
    };
    let durable = match config.appendfsync {
        _ if config.persistence.is_off() => {
            "none, unless a client asks for an RDB file with SAVE or BGSAVE"
        }
        Fsync::Always if config.members.len() > 1 || config.join => {
            "a write is answered when it is on the disks of most nodes"
        }
        Fsync::Always => "a write is answered when it is on the disk",
        Fsync::EverySecond => {
            "a write is answered before it is on the disk, and is there within a second"
        }
        Fsync::No => {
            "a write is answered before it is on the disk, and is there when the system likes"
        }
    };
    let watched = match config.metrics_port {
        0 => String::new(),
        port => format!("; figures and health by HTTP on {}, port {port}", config.metrics_bind),
    };
    [
        format!(
            "Steadfast {} for clients of Redis {REDIS_VERSION}: {kind}, process {}",
            env!("CARGO_PKG_VERSION"),
            std::process::id()
        ),
        format!("data in {}: {durable}", config.dir),
        format!("clients on {}{watched}", config.describe_listeners()),
    ]
}

fn to_mind(config: &Config) -> Vec<String> {
    let mut lines = Vec::new();
    let is_own = |(host, _): (&str, bool)| {
        host == "localhost" || host.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback())
    };
    if config.is_requirepass_overridden() {
        lines.push("requirepass is ignored, as in Redis: the ACL file or a `user default` line sets the passwords of that user".to_owned());
    }
    if config.users.is_default_open() && !config.hosts().all(is_own) {
        lines.push(if config.protected_mode {
            "there is no password, so clients on other machines are refused: set one (--requirepass, or REDIS_PASSWORD in its environment), \
             or say --protected-mode no"
                .to_owned()
        } else {
            format!(
                "there is no password: whoever reaches port {} reads and writes everything",
                config.port
            )
        });
    }
    if config.persistence.is_off() {
        lines.push(
            "persistence is off (--save \"\" --appendonly no): the data are only in memory, and a restart loses all of them, including locks"
                .to_owned(),
        );
    } else if config.persistence.is_asked_to_be_off() {
        lines.push(format!(
            "--save \"\" --appendonly no does not switch persistence off in a cluster: this node stays durable and writes its log to {}, \
             because a member that forgot its votes and entries could make the others lose acknowledged writes",
            config.dir
        ));
    } else if config.appendfsync != Fsync::Always {
        lines.push("a loss of power takes the last writes, though they were answered: --appendfsync always keeps them".to_owned());
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Who listens to others without a password is told what follows; who does not is told nothing.
    #[test]
    fn what_to_mind() {
        let minds = |line: &str| {
            let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
            let started = Config::start(&words, &|_| None).expect("it starts");
            to_mind(&started.config).join("\n")
        };
        assert_eq!(minds(""), "");
        assert_eq!(minds("--bind 127.0.0.1 -::1"), "");
        assert_eq!(minds("--bind * --requirepass x"), "");
        assert!(minds("--bind *").contains("are refused"));
        assert!(minds("--bind * --protected-mode no").contains("reads and writes everything"));
        assert!(minds("--appendfsync no").contains("loss of power"));
    }
}
