//! The cluster secret: impostors, a generated secret through crashes and lost disks, and rotation.

use std::time::Duration;

use bytes::Bytes;
use steadfast_replication::driver::ReplicationConfig;
use steadfast_replication::membership::Goal;
use steadfast_replication::ports::Net as _;
use steadfast_replication::secret::ClusterSecret;
use steadfast_replication::storage::memory::{Failure, MemoryDisk};
use steadfast_replication::storage::{self, NodeMeta};
use steadfast_replication::transport::auth::{self, Bootstrap, Challenge, Outcome};
use steadfast_replication::transport::frame::{self, GREETING_BYTES_MAX};
use steadfast_replication::transport::{Hello, InitialList};
use tokio::time::sleep;

use crate::members::{add, is_listed};
use crate::world::{MemoryNet, Running, THREE, Wire, config, run, start_three, wait_for};

const TIMEOUT: Duration = Duration::from_secs(5);

/// Settings with these values as the secret, or with none configured for an empty text.
pub(crate) fn with_secret(id: u64, members: &[u64], values: &str) -> ReplicationConfig {
    let secret = ClusterSecret::parse(values).unwrap_or_default();
    ReplicationConfig { secret, ..config(id, members) }
}

async fn start(net: &MemoryNet, id: u64, values: &str, disk: MemoryDisk) -> Running {
    Running::start(net, with_secret(id, &THREE, values), disk).await.expect("it opens")
}

/// Three nodes that have generated their secret.
async fn generated(net: &MemoryNet) -> Vec<Running> {
    let mut nodes = Vec::new();
    for id in THREE {
        nodes.push(start(net, id, "", MemoryDisk::default()).await);
    }
    all_serve(&nodes).await;
    nodes
}

pub(crate) async fn all_serve(nodes: &[Running]) {
    let is_linked = |node: &Running| {
        nodes.iter().all(|other| other.id == node.id || node.status.is_connected(other.id))
    };
    let serve = || nodes.iter().all(|node| node.is_registered() && is_linked(node));
    wait_for("all nodes are linked and registered", serve).await;
}

async fn restart(net: &MemoryNet, nodes: &mut Vec<Running>, at: usize, values: &str) {
    let node = nodes.remove(at);
    let (id, disk) = (node.id, node.stop().await);
    nodes.insert(at, start(net, id, values, disk).await);
}

pub(crate) fn stored(node: &Running) -> NodeMeta {
    storage::identity(&node.disk).expect("it is whole").expect("it is there")
}

/// The first frame of a node that says it is `from`.
pub(crate) fn challenge(from: u64, to: u64) -> Challenge {
    Challenge { from, to, nonce: Bytes::from_static(b"nonce"), ..Challenge::default() }
}

async fn read(wire: &mut Wire) -> Option<Bytes> {
    frame::read(wire, GREETING_BYTES_MAX, TIMEOUT).await.ok()
}

async fn write(wire: &mut Wire, body: &[u8]) {
    let _ = frame::write(wire, body, TIMEOUT).await; // the node may have closed the stream
}

/// Passes frames between a dialer and a listener in turns, the two challenges through `alter`. Returns all frames that they sent.
async fn relay(
    dialer: &mut Wire,
    listener: &mut Wire,
    alter: impl Fn(Challenge) -> Challenge,
) -> Vec<Bytes> {
    let (mut from, mut to, mut seen) = (dialer, listener, Vec::new());
    while seen.len() < 6
        && let Some(mut body) = read(from).await
    {
        seen.push(body.clone());
        if seen.len() <= 2 {
            body = alter(Challenge::from_bytes(body).expect("a challenge")).to_bytes().into();
        }
        write(to, &body).await;
        std::mem::swap(&mut from, &mut to);
    }
    seen
}

/// Asserts that no frame has a storage id or the secret of these nodes.
fn assert_reveals_nothing(frames: &[Bytes], metas: &[NodeMeta]) {
    let bytes = frames.concat();
    let hex: String =
        bytes.iter().flat_map(|byte| format!("{byte:02x}").into_bytes()).map(char::from).collect();
    for meta in metas {
        assert!(!bytes.windows(16).any(|window| window == meta.storage_id.to_le_bytes()));
        assert!(!hex.contains(meta.secret.reveal().trim()));
    }
}

/// A process at a stopped member's address echoes a member's frames, or relays them to a live member with and without changed ids.
#[test]
fn an_impostor_that_reflects_or_relays_learns_nothing() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = generated(&net).await;
        let metas: Vec<NodeMeta> = nodes.iter().map(stored).collect();
        let disk = nodes.remove(2).stop().await;
        let own = net.of(3);
        let mut listener = own.bind("", 3).await.expect("the member has stopped");
        let mut longest = 0;
        for round in 0..24 {
            let (mut wire, _) = own.accept(&mut listener).await.expect("members call");
            let mut seen = Vec::new();
            if round % 3 == 0 {
                while let Some(body) = read(&mut wire).await {
                    let first = Challenge::from_bytes(body.clone()).filter(|_| seen.is_empty());
                    let swapped = first.map(|it| Challenge { from: it.to, to: it.from, ..it });
                    write(&mut wire, &swapped.map_or_else(|| body.to_vec(), |it| it.to_bytes()))
                        .await;
                    seen.push(body);
                }
                assert!(seen.len() <= 2, "a member went on after its own proof came back");
            } else {
                let target: u16 = 1 + round % 2;
                let mut other = own.connect("", target).await.expect("it listens");
                let pose = |it: Challenge| match it.to {
                    _ if round % 3 == 1 => it,
                    3 => Challenge { from: 3, to: target.into(), ..it },
                    _ => it,
                };
                let caller = std::cell::Cell::new(0);
                let alter = |it: Challenge| match caller.replace(it.from) {
                    0 => pose(it),
                    caller => Challenge { from: 3, to: caller, ..it },
                };
                seen = relay(&mut wire, &mut other, alter).await;
                assert!(seen.len() <= 4, "a member sent its hello to the impostor");
            }
            longest = longest.max(seen.len());
            assert_reveals_nothing(&seen, &metas);
            assert!(nodes.iter().all(|node| !node.status.is_connected(3)));
        }
        assert_eq!(longest, 4, "the relay got as far as the proofs");
        drop(listener);
        nodes.push(start(&net, 3, "", disk).await);
        all_serve(&nodes).await;
    });
}

/// A whole recorded handshake does not open a second stream, although the hello in it has the right storage id.
#[test]
fn a_recorded_handshake_cannot_be_replayed() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = start_three(&net).await;
        let disk = nodes.remove(2).stop().await;
        let mut tap = net.bind("", 9).await.expect("the port is free");
        let mut through_tap = config(3, &THREE);
        through_tap.members[0].port = 9;
        let three = Running::start(&net, through_tap, disk).await.expect("it opens");
        let (mut wire, _) = net.accept(&mut tap).await.expect("node 3 calls");
        let mut one = net.connect("", 1).await.expect("it listens");
        let recorded = relay(&mut wire, &mut one, |unchanged| unchanged).await;
        assert!(Hello::from_bytes(recorded[4].clone()).is_some_and(|it| it.storage().is_some()));
        drop(three.stop().await);

        let mut again = net.connect("", 1).await.expect("it listens");
        let mut answers = Vec::new();
        for body in recorded.iter().step_by(2) {
            write(&mut again, body).await;
            answers.extend(read(&mut again).await);
        }
        assert!(
            answers.len() == 2 && answers[1].is_empty(),
            "no proof and no welcome: {answers:?}"
        );
    });
}

/// Neither a member of a formed cluster nor a forming node with a configured secret gives the secret to a peer that asks for it.
#[test]
fn only_a_generated_secret_is_shared_and_only_while_forming() {
    for is_formed in [true, false] {
        run(async {
            let net = MemoryNet::new();
            let _nodes = if is_formed {
                let mut nodes = generated(&net).await;
                drop(nodes.remove(2).stop().await);
                nodes
            } else {
                vec![start(&net, 1, "configured", MemoryDisk::default()).await]
            };
            let mut listener = net.bind("", 3).await.expect("the port is free");
            let list = InitialList::new(&config(3, &THREE).members, true);
            let bootstrap = Some(Bootstrap { list, secret_hash: Vec::new() });
            let ask = |peer: &Challenge| {
                assert_eq!(peer.bootstrap, None);
                (Challenge { bootstrap, ..challenge(3, peer.from) }, ClusterSecret::default())
            };
            let (mut wire, _) = net.accept(&mut listener).await.expect("a node calls");
            let outcome = auth::accept(&mut wire, ask).await.expect("the node answers");
            assert!(matches!(outcome, Outcome::Unproven { .. }), "{outcome:?}");
            assert_eq!(read(&mut wire).await, None);
        });
    }
}

/// A caller that poses as a listed node can neither plant its secret in a forming node nor fetch the generated one.
#[test]
fn a_caller_neither_plants_nor_fetches_a_secret() {
    run(async {
        let net = MemoryNet::new();
        let call = async |from: u64, to: u16, secret: &ClusterSecret| {
            let list = InitialList::new(&config(from, &THREE).members, true);
            let bootstrap = Some(Bootstrap { list, secret_hash: secret.hash() });
            let own = Challenge { bootstrap, ..challenge(from, to.into()) };
            let (mut near, mut far) = tokio::io::duplex(1 << 16);
            let mut wire = net.connect("", to).await.expect("it listens");
            // Records what the node sends, of which `dial` returns only a summary.
            let record = async {
                let mut frames = Vec::new();
                for _ in 0..2 {
                    let sent = frame::read(&mut far, GREETING_BYTES_MAX, TIMEOUT).await;
                    write(&mut wire, &sent.expect("the caller sends two frames")).await;
                    let answer = read(&mut wire).await.expect("the node answers");
                    frame::write(&mut far, &answer, TIMEOUT).await.expect("the caller reads");
                    frames.push(answer);
                }
                frames
            };
            let (outcome, frames) = tokio::join!(auth::dial(&mut near, &own, secret), record);
            assert!(matches!(outcome, Ok(Outcome::Unproven { .. })), "{outcome:?}");
            sleep(TIMEOUT).await;
            frames
        };
        let planted = ClusterSecret::parse("planted").expect("it is one value");
        let two = start(&net, 2, "", MemoryDisk::default()).await;
        sleep(TIMEOUT).await;
        // The second call finds the hash that the first one has shown.
        for _ in 0..2 {
            call(1, 2, &planted).await;
            assert!(stored(&two).secret.is_empty());
        }

        // Node 1 generates the secret once it takes node 3 to be waiting for it.
        let one = start(&net, 1, "", MemoryDisk::default()).await;
        sleep(TIMEOUT).await;
        call(3, 1, &ClusterSecret::default()).await;
        wait_for("node 2 has the secret", || !stored(&two).secret.is_empty()).await;
        assert_reveals_nothing(&call(3, 1, &ClusterSecret::default()).await, &[stored(&one)]);

        let nodes = [one, two, start(&net, 3, "", MemoryDisk::default()).await];
        all_serve(&nodes).await;
        assert!(nodes.iter().all(|node| stored(node).secret != planted));
    });
}

/// One node loses its power at each disk operation of the formation in turn. Then all lose it, and they still share one secret.
#[test]
fn a_generated_secret_survives_a_crash_during_formation() {
    for victim in 0..3 {
        let survives = |operation: &u64| {
            run(async {
                let net = MemoryNet::new();
                let mut nodes = Vec::new();
                for id in THREE {
                    nodes.push(start(&net, id, "", MemoryDisk::default()).await);
                }
                let disk = &nodes[victim].disk;
                disk.fail_at(disk.operations() + operation, Failure::Crash);
                wait_for("it crashes", || nodes[victim].seen.borrow().end.is_some()).await;
                sleep(TIMEOUT).await; // the others get as far as they can
                let (mut restarted, mut had_formed) = (Vec::new(), false);
                let mut disks = Vec::new();
                for node in nodes {
                    disks.push(node.crash().await);
                }
                for (id, disk) in THREE.into_iter().zip(disks) {
                    let meta = storage::identity(&disk).expect("it is whole").expect("it is there");
                    had_formed |= id == THREE[victim] && !meta.formation.is_empty();
                    restarted.push(start(&net, id, "", disk).await);
                }
                all_serve(&restarted).await;
                let secrets: Vec<_> = restarted.iter().map(|node| stored(node).secret).collect();
                assert!(!secrets[0].is_empty() && secrets.iter().all(|it| *it == secrets[0]));
                had_formed
            })
        };
        let formed_after = (1..40).find(survives).expect("formation takes fewer operations");
        assert!(formed_after > 8, "the secret and the record are two writes: {formed_after}");
    }
}

/// A member that lost its disk has lost the generated secret too. It says what to do, and is not given the secret.
#[test]
fn a_wiped_member_does_not_get_the_generated_secret() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = generated(&net).await;
        drop(nodes.remove(0).stop().await);
        let wiped = start(&net, 1, "", MemoryDisk::default().drawing(77)).await;
        wait_for("it says why", || wiped.status.waiting().contains("cluster replace")).await;
        sleep(TIMEOUT * 4).await;
        assert!(stored(&wiped).secret.is_empty() && wiped.status.term() == 0);
    });
}

/// A node that began alone grows by a node that is given its secret. Without its disk it then begins no second cluster, although it can no
/// longer verify the member that calls; if it has begun one while cut off, it stops.
#[test]
fn a_single_node_grows_with_its_generated_secret() {
    run(async {
        let net = MemoryNet::new();
        let alone = async |disk| Running::start(&net, with_secret(1, &[1], ""), disk).await;
        let joining = async |values: &str, disk| {
            let config = ReplicationConfig { joins: true, ..with_secret(2, &[2], values) };
            Running::start(&net, config, disk).await.expect("it opens")
        };
        let one = alone(MemoryDisk::default()).await.expect("it opens");
        wait_for("it is registered", || one.is_registered()).await;
        let two = joining("", MemoryDisk::default()).await;
        wait_for("it asks for the secret", || two.status.waiting().contains("cluster secret DIR"))
            .await;
        add(&one, 2, Goal::Voter);
        wait_for("it is refused", || !one.status.change_refusals().is_empty()).await;
        assert!(one.status.change_refusals()[0].1.contains("--cluster-secret-file"));
        assert!(!is_listed(&one, 2));

        let two = joining(&stored(&one).secret.reveal(), two.crash().await).await;
        add(&one, 2, Goal::Voter);
        wait_for("it is registered", || two.is_registered()).await;
        let two = joining("", two.crash().await).await;
        wait_for("it has kept the secret", || two.is_registered()).await;

        drop(one.crash().await);
        let wiped = alone(MemoryDisk::default().drawing(77)).await.expect("it opens");
        wait_for("it says why", || wiped.status.waiting().contains("another disk")).await;
        net.cut(1, 2);
        sleep(TIMEOUT * 4).await;
        assert!(!wiped.is_leader());

        drop(wiped.crash().await);
        let wiped = alone(MemoryDisk::default().drawing(78)).await.expect("it opens");
        wait_for("it begins a cluster", || wiped.is_leader()).await;
        net.heal();
        wait_for("it stops", || wiped.seen.borrow().end.is_some()).await;
    });
}

/// Two rolling restarts move a cluster from its generated secret to a configured one with all links up, and revoke the old one.
#[test]
fn a_secret_is_rotated_by_two_rolling_restarts() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = generated(&net).await;
        let old = stored(&nodes[0]).secret.reveal();
        // The last round shows that the stored secret is the new one.
        for values in [&format!("new secret\n{old}"), "new secret", ""] {
            for at in 0..3 {
                restart(&net, &mut nodes, at, values).await;
                all_serve(&nodes).await;
            }
        }
        restart(&net, &mut nodes, 2, &old).await;
        sleep(TIMEOUT * 4).await;
        assert!(!nodes[2].is_registered() && !nodes[0].status.is_connected(3));
        // A secret that no peer has accepted has not replaced the stored one.
        restart(&net, &mut nodes, 2, "").await;
        all_serve(&nodes).await;
    });
}

/// The member without a majority names the secret as the cause. Those with a majority do not, and neither does it once its links are up.
#[test]
fn a_member_with_a_wrong_secret_says_so() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = generated(&net).await;
        let right = stored(&nodes[0]).secret.reveal();
        restart(&net, &mut nodes, 2, "other").await;
        let says_why =
            || nodes[2].status.waiting().contains("node 1 and node 2 rejected its cluster secret");
        wait_for("it says why", says_why).await;
        sleep(TIMEOUT).await;
        assert!(nodes[2].status.waiting().contains("--cluster-secret-file"));
        assert!(nodes[..2].iter().all(|node| node.status.waiting().is_empty()));
        for at in 0..2 {
            restart(&net, &mut nodes, at, &format!("other\n{right}")).await;
        }
        all_serve(&nodes).await;
        net.cut(3, 1);
        net.cut(3, 2);
        let is_cut_off = || !nodes[2].status.is_connected(1) && !nodes[2].status.is_connected(2);
        wait_for("its links are down", is_cut_off).await;
        assert_eq!(nodes[2].status.waiting(), "");
    });
}

/// Nothing forms while only some nodes have a configured secret, and no id is used up by that.
#[test]
fn nodes_with_different_secrets_form_no_cluster() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = Vec::new();
        for (id, values) in THREE.into_iter().zip(["", "", "configured"]) {
            nodes.push(start(&net, id, values, MemoryDisk::default()).await);
        }
        let says_why = |node: &Running| node.status.waiting().contains("same cluster secret");
        wait_for("all say why", || nodes.iter().all(says_why)).await;
        assert!(nodes.iter().all(|node| stored(node).formation.is_empty()));
        restart(&net, &mut nodes, 2, "").await;
        all_serve(&nodes).await;
    });
}

/// Calls node 1 without the secret, as a member of a cluster that lists it.
async fn claim_membership(net: &MemoryNet) {
    let mut wire = net.connect("", 1).await.expect("it listens");
    let claim = Challenge { in_cluster: true, lists_receiver: true, ..challenge(2, 1) };
    let outcome = auth::dial(&mut wire, &claim, &ClusterSecret::default()).await;
    assert!(matches!(outcome, Ok(Outcome::Unproven { .. })), "{outcome:?}");
}

/// The caller may be an old member that does not know the configured secret, so the node waits also after the calls have ended.
#[test]
fn an_unproven_claim_keeps_a_lone_node_from_beginning_a_cluster() {
    run(async {
        let net = MemoryNet::new();
        let config = with_secret(1, &[1], "configured");
        let one = Running::start(&net, config, MemoryDisk::default()).await.expect("it opens");
        wait_for("it listens", || one.status.waiting().contains("listens")).await;
        claim_membership(&net).await;
        sleep(TIMEOUT * 4).await;
        assert!(stored(&one).formation.is_empty());
    });
}

/// An old member may call at any time. Only a node with a configured secret can tell it from an impostor, and goes on.
#[test]
fn a_late_unproven_claim_stops_a_lone_node_unless_its_secret_is_configured() {
    for values in ["", "configured"] {
        run(async {
            let net = MemoryNet::new();
            let config = with_secret(1, &[1], values);
            let one = Running::start(&net, config, MemoryDisk::default()).await.expect("it opens");
            wait_for("it begins a cluster", || one.is_leader()).await;
            sleep(Duration::from_secs(700)).await;
            claim_membership(&net).await;
            sleep(TIMEOUT).await;
            assert_eq!(one.seen.borrow().end.is_some(), values.is_empty());
            assert_eq!(stored(&one).barred.is_some(), values.is_empty());
        });
    }
}
