//! `steadfast cluster status`: a table of the nodes, and whether the cluster is healthy. docs/membership.md says what that means.

use std::fmt::Write as _;

use super::look::{self, Report, Seen};
use crate::cli::ClusterArgs;

/// The table, with what there is to say of it; as an error if the cluster is not healthy.
pub(super) fn status(args: &ClusterArgs) -> Result<String, String> {
    let nodes = look::all(args)?;
    let table = table(&nodes);
    match judge(&nodes) {
        Ok(remark) if remark.is_empty() => Ok(table),
        Ok(remark) => Ok(format!("{table}{remark}\n")),
        Err(what_is_wrong) => Err(format!("{what_is_wrong}\n{table}")),
    }
}

fn table(nodes: &[Seen]) -> String {
    let newest = answers(nodes).map(|report| report.applied).max().unwrap_or(0);
    let mut table = format!(
        "{:<6}{:<28}{:<11}{:<8}{:<12}{:<9}digest\n",
        "node", "address", "role", "term", "applied", "behind"
    );
    for (node, said) in nodes {
        let (id, place) = (node.id, node.address());
        let line = match said {
            Ok(Report { role, term, applied, digest, .. }) => {
                let (behind, digest) = (newest - applied, digest.get(..8).unwrap_or(digest));
                format!("{id:<6}{place:<28}{role:<11}{term:<8}{applied:<12}{behind:<9}{digest}")
            }
            Err(why) => format!("{id:<6}{place:<28}does not answer: {why}"),
        };
        writeln!(table, "{line}").expect("a string takes everything");
    }
    table
}

fn answers(nodes: &[Seen]) -> impl Iterator<Item = &Report> {
    nodes.iter().filter_map(|(_, said)| said.as_ref().ok())
}

/// A remark for people, if there is one, on a cluster that is healthy; what is wrong with one that is not.
fn judge(nodes: &[Seen]) -> Result<String, String> {
    let mut leaders: Vec<&Report> = answers(nodes).filter(|report| report.leads()).collect();
    leaders.sort_by_key(|report| report.term);
    if let [.., earlier, later] = leaders[..] {
        return Err(format!(
            "nodes {} and {} both say that they lead. Node {} does: its term {} is later than {}. Node {} has not heard of it: what it is \
             asked waits or is refused, and nothing acknowledged is lost. If it still says so in some seconds, mend the network between \
             them.",
            earlier.id, later.id, later.id, later.term, earlier.term, earlier.id
        ));
    }
    for one in answers(nodes) {
        let at = |report: &Report| (report.applied, report.release.clone());
        let differs = |other: &&Report| at(other) == at(one) && other.digest != one.digest;
        if let Some(other) = answers(nodes).find(differs) {
            return Err(format!(
                "nodes {} and {} have different states at entry {}: one of them is wrong. A diverged node stops serving and replaces \
                 its state by itself; until then trust neither, and see their logs.",
                one.id, other.id, one.applied
            ));
        }
    }
    if !leaders.is_empty() {
        return Ok(String::new());
    }
    match look::followed(nodes, None) {
        Some((node, why)) => Ok(look::out_of_reach(node, why)),
        None => Err(
            "nobody leads: writes and reads wait or are refused, and nothing acknowledged is lost. Start the nodes that do not answer, or \
             mend the network between them."
                .to_owned(),
        ),
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    /// A node that answers: its id, its term, whom it follows, and its state at entry 9.
    fn seen((id, term, leader, digest): (u64, u64, u64, &str)) -> Seen {
        let role = if leader == id { "leader" } else { "follower" }.to_owned();
        let digest = digest.to_owned();
        let report = Report { id, role, term, leader, applied: 9, digest, ..Report::default() };
        (look::Listed::at(id, "redis"), Ok(report))
    }

    fn silent(id: u64) -> Seen {
        (look::Listed::at(id, "redis"), Err(io::Error::other("no route")))
    }

    #[test]
    fn one_that_leads_is_healthy() {
        let followers = [(1, 4, 2, "a"), (2, 4, 2, "a")].map(seen);
        assert_eq!(judge(&followers), Ok(String::new()));
        let [one, two] = followers;
        assert_eq!(judge(&[one, two, silent(3)]), Ok(String::new()), "two of three serve");
    }

    /// The later term leads, in whichever order they stand.
    #[test]
    fn of_two_that_lead_the_later_one_is_named() {
        for nodes in [[(1, 4, 1, "a"), (2, 5, 2, "a")], [(1, 5, 1, "a"), (2, 4, 2, "a")]] {
            let later = if nodes[0].1 == 5 { 1 } else { 2 };
            let said = judge(&nodes.map(seen)).expect_err("one of them is cut off");
            let verdict = format!("Node {later} does: its term 5 is later than 4");
            assert!(said.contains(&verdict), "{said}");
        }
    }

    /// Who can't be reached from here may lead all the same; who answers is believed before those who speak of it.
    #[test]
    fn a_leader_out_of_reach_is_known_by_the_others() {
        let said = judge(&[seen((1, 4, 3, "a")), seen((2, 5, 4, "a")), silent(3), silent(4)]);
        assert!(said.as_ref().is_ok_and(|it| it.starts_with("node 4 leads")), "{said:?}");
        assert!(said.is_ok_and(|it| it.contains("at redis:6379: no route")));
        let said = judge(&[seen((1, 4, 2, "a")), seen((2, 4, 0, "a")), silent(3)]);
        assert!(said.is_err_and(|it| it.starts_with("nobody leads")), "node 2 knows better");
    }

    #[test]
    fn different_states_are_not_healthy() {
        let said = judge(&[(1, 4, 1, "a"), (2, 4, 1, "b")].map(seen));
        assert!(said.is_err_and(|it| it.contains("different states at entry 9")));
    }
}
