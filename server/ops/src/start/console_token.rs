//! The token that a browser on another machine needs for the console if its user has no password.

use std::io::{self, Write};
use std::net::IpAddr;
use std::path::Path;

use steadfast_server::config::Config;
use steadfast_server::private_files::{create_private_file, rename_durably, with_suffix};

/// `launchpad` reads this file.
const FILE_NAME: &str = "console-token";

/// Returns the token in the data directory, which is created if necessary. Logs a link with it.
pub(super) fn load(config: &Config) -> String {
    let path = (!config.persistence.is_off()).then(|| Path::new(&config.dir).join(FILE_NAME));
    let stored = path.as_ref().and_then(|path| std::fs::read_to_string(path).ok());
    let token =
        stored.map(|it| it.trim().to_owned()).filter(|it| !it.is_empty()).unwrap_or_else(|| {
            let token = steadfast_console::random_secret();
            if let Some(Err(error)) = path.map(|path| store(&path, &token)) {
                tracing::warn!(
                    "cannot write {FILE_NAME}: {error}. The next start makes another token"
                );
            }
            token
        });
    let bound = config.metrics_hosts().find_map(|(host, _)| host.parse::<IpAddr>().ok());
    let ip = bound.filter(|ip| !ip.is_unspecified()).unwrap_or_else(|| [127, 0, 0, 1].into());
    let address = std::net::SocketAddr::new(ip, config.metrics_port);
    tracing::info!("web console: http://{address}/?token={token}");
    token
}

fn store(path: &Path, token: &str) -> io::Result<()> {
    let temporary = with_suffix(path, ".part");
    let mut file = create_private_file(&temporary)?;
    writeln!(file, "{token}")?;
    file.sync_all()?;
    rename_durably(&temporary, path)
}
