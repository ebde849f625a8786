//! The setting `node-id`: a number, or the word `hostname`. The latter lets all pods of a
//! Kubernetes `StatefulSet` share one command line.

use super::Config;
use super::error::ValueError;

/// Sets the node id from a number, or from the name of this host if `text` is `hostname`.
pub(super) fn set(config: &mut Config, text: &str) -> Result<(), ValueError> {
    let id = if text.eq_ignore_ascii_case("hostname") {
        from_host_name(&rustix::system::uname().nodename().to_string_lossy())?
    } else {
        text.parse().ok().filter(|id| *id > 0).ok_or(ValueError::Invalid(
            "argument must be a number from 1 to 4294967295, or the word `hostname`",
        ))?
    };
    config.node_id = u64::from(id);
    Ok(())
}

/// Returns the ordinal at the end of the name's first label, plus one. Ordinals start at 0, which
/// Raft reserves for "no node".
fn from_host_name(name: &str) -> Result<u32, ValueError> {
    let label = name.split_once('.').map_or(name, |(label, _)| label);
    let ordinal = label.rsplit_once('-').and_then(|(_, ordinal)| ordinal.parse::<u32>().ok());
    let id = ordinal.and_then(|ordinal| ordinal.checked_add(1));
    id.ok_or_else(|| ValueError::HostName(name.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_is_the_ordinal_plus_one() {
        for (name, id) in [
            ("redis-0", 1),
            ("cache-7-steadfast-12", 13),
            ("redis-2.redis-headless.team-5.svc", 3),
            ("redis-4294967294", u32::MAX),
        ] {
            assert_eq!(from_host_name(name), Ok(id), "{name}");
        }
    }

    #[test]
    fn name_without_an_ordinal_is_rejected() {
        for name in ["", "7", "redis", "redis0", "redis-", "web-5d9c", "a.b-1", "redis-4294967295"]
        {
            assert_eq!(from_host_name(name), Err(ValueError::HostName(name.to_owned())));
        }
    }
}
