//! `steadfast prefixes`: adds up what the members of one Raft group report about the prefixes of their keys.

use std::io;
use std::process::ExitCode;
use std::time::Duration;

use indicatif::HumanBytes;
use steadfast_server::config::parse_address;
use steadfast_status::{Contact, PrefixRow, UsageReply};

use super::discovery::{connect, probe_all, query_text, shard_name};
use crate::client::args::NodeArgs;
use crate::progress::{exit_code, print_notice, print_result, table};

const HOT_KEYS_MAX: usize = 10;

pub(crate) fn run(args: &NodeArgs, is_json: bool) -> ExitCode {
    exit_code(
        collect(args)
            .map(|usage| print_result(if is_json { usage.to_json() } else { describe(&usage) })),
    )
}

fn collect(args: &NodeArgs) -> Result<UsageReply, String> {
    let (mut sum, mut failures) = (None::<UsageReply>, Vec::new());
    for probe in probe_all(args).map_err(|error| error.to_string())? {
        let address =
            parse_address(&probe.address).filter(|_| matches!(probe.contact, Contact::Replied(_)));
        let reply = address.ok_or_else(|| io::Error::other("it does not respond")).and_then(
            |(host, port)| {
                let text = query_text(&mut connect(args, &host, port)?, &["INSPECT", "USAGE"])?;
                UsageReply::from_json(text.as_bytes())
                    .ok_or_else(|| io::Error::other("unexpected reply"))
            },
        );
        match reply {
            Ok(reply) => sum.get_or_insert_default().merge(reply),
            Err(error) => failures.push(format!("node {} at {}: {error}", probe.id, probe.address)),
        }
    }
    let sum = sum.ok_or_else(|| format!("no node has sent a report: {}", failures.join("; ")))?;
    for failure in failures {
        print_notice(format_args!("the report lacks the reads of {failure}"));
    }
    if let Some(shard) = shard_name(args) {
        print_notice(format_args!("the report covers only shard {shard}"));
    }
    Ok(sum)
}

fn describe(usage: &UsageReply) -> String {
    let cells = |row: &PrefixRow| {
        let [keys, hits, misses, evictions] =
            [row.keys, row.hits, row.misses, row.evictions].map(|it| it.to_string());
        let (memory, ratio) =
            (HumanBytes(row.bytes).to_string(), row.hit_ratio().unwrap_or_else(|| "-".to_owned()));
        [format!("{}*", row.prefix), keys, memory, hits, misses, ratio, evictions]
    };
    let header = ["prefix", "keys", "memory", "hits", "misses", "hit ratio", "evictions"];
    let prefixes = table(header, usage.prefixes.iter().chain([&usage.total]).map(cells));
    let hottest = usage.hottest.iter().take(HOT_KEYS_MAX);
    let hottest = table(
        ["hottest key", "db", "reads"],
        hottest.map(|it| [it.name.clone(), it.db.to_string(), it.reads.to_string()]),
    );
    let time = humantime::format_duration(Duration::from_secs(usage.milliseconds.div_ceil(1000)));
    format!(
        "{prefixes}\n\n{hottest}\n\nReads and evictions are those of the last {time}. Large numbers are estimates."
    )
}
