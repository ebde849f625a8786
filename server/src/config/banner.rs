//! The startup log lines: the node's version, addresses and durability, and warnings about unsafe
//! settings.

use steadfast_core::commands::REDIS_VERSION;
use steadfast_replication::storage::Fsync;

use super::{Config, ConsoleAccess};

/// Logs the startup summary and any configuration warnings.
pub(crate) fn log_banner(config: &Config) {
    summary_lines(config).iter().for_each(|line| tracing::info!("{line}"));
    warning_lines(config).iter().for_each(|line| tracing::warn!("{line}"));
}

fn summary_lines(config: &Config) -> [String; 3] {
    let kind = match config.members.len() {
        0 if config.persistence.is_off() => "one node without persistence".to_owned(),
        0 => "one durable node".to_owned(),
        _ => format!("node {} of a cluster", config.node_id),
    };
    let durability = match config.appendfsync {
        _ if config.persistence.is_off() => {
            "none, unless a client asks for an RDB file with SAVE or BGSAVE"
        }
        Fsync::Always if config.members.len() > 1 || config.join => {
            "writes are acknowledged after a majority of nodes have synced them to disk"
        }
        Fsync::Always => "writes are acknowledged after they are synced to disk",
        Fsync::EverySecond => {
            "writes are acknowledged before they are synced to disk; a sync follows within a \
             second"
        }
        Fsync::No => {
            "writes are acknowledged before they are synced to disk; the operating system decides \
             when to sync"
        }
    };
    let metrics_endpoint = match config.metrics_port {
        0 => String::new(),
        port => {
            let console =
                if config.console.access == ConsoleAccess::No { "" } else { "web console, " };
            format!(
                "; {console}metrics and health checks over HTTP on {}, port {port}",
                config.metrics_bind
            )
        }
    };
    [
        format!(
            "Steadfast {} (compatible with Redis {REDIS_VERSION}): {kind}, pid {}",
            env!("CARGO_PKG_VERSION"),
            std::process::id()
        ),
        format!("data directory {}; durability: {durability}", config.dir),
        format!("clients on {}{metrics_endpoint}", config.describe_listeners()),
    ]
}

fn warning_lines(config: &Config) -> Vec<String> {
    let mut lines = Vec::new();
    if config.is_requirepass_overridden() {
        lines.push("requirepass is ignored, as in Redis: the ACL file or a `user default` line sets the passwords of that user".to_owned());
    }
    if config.users.is_default_open() && !config.hosts().all(|(host, _)| super::is_loopback(host)) {
        lines.push(if config.protected_mode {
            "no password is set, so clients on other machines are refused: set a password \
             (--requirepass or the REDIS_PASSWORD environment variable), or pass --protected-mode \
             no"
            .to_owned()
        } else {
            format!(
                "no password is set: any client that can reach port {} can read and write all data",
                config.port
            )
        });
    }
    if config.persistence.is_off() {
        lines.push(
            "persistence is off (--save \"\" --appendonly no): the data is only in memory, and a \
             restart loses all of it, including locks"
                .to_owned(),
        );
    } else if config.persistence.is_off_requested() {
        lines.push(format!(
            "--save \"\" --appendonly no does not switch persistence off in a cluster: this node stays durable and writes its log to {}, \
             because a member that forgot its votes and entries could make the others lose acknowledged writes",
            config.dir
        ));
    } else if config.appendfsync != Fsync::Always {
        lines.push(
            "a power failure can lose recently acknowledged writes: use --appendfsync always to \
             prevent this"
                .to_owned(),
        );
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_about_unsafe_settings() {
        let warnings = |line: &str| {
            let args: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
            let started = Config::load(&args, &|_| None).expect("the configuration is valid");
            warning_lines(&started.config).join("\n")
        };
        assert_eq!(warnings(""), "");
        assert_eq!(warnings("--bind 127.0.0.1 -::1"), "");
        assert_eq!(warnings("--bind * --requirepass x"), "");
        assert!(warnings("--bind *").contains("are refused"));
        assert!(warnings("--bind * --protected-mode no").contains("read and write all data"));
        assert!(warnings("--appendfsync no").contains("power failure"));
    }
}
