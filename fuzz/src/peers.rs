//! The fuzz target for the bytes that a node reads from an unauthenticated peer.

use steadfast_replication::membership::Member;
use steadfast_replication::membership::bootstrap::PeerClaim;
use steadfast_replication::secret::ClusterSecret;
use steadfast_replication::transport::auth::{self, AuthOutcome, Bootstrap, Challenge};
use steadfast_replication::transport::{InitialList, frame};

const KEY: [u8; 32] = [0xAB; 32];

/// Returns the challenge of a node that is bootstrapping a two-node cluster.
fn bootstrap_challenge(from: u64, to: u64, has_secret: bool) -> Challenge {
    let members = [1, 2].map(|id| Member { id, host: format!("node-{id}"), port: 7000 });
    let secret_hash = if has_secret { vec![1; 32] } else { Vec::new() };
    let bootstrap = Some(Bootstrap { list: InitialList::new(&members, false), secret_hash });
    Challenge { from, to, nonce: vec![from as u8; 32].into(), bootstrap, ..Challenge::default() }
}

/// Checks that no input can authenticate a peer, make a member send its secret, or put a control
/// character into a message.
///
/// The first input byte is the length of the peer's first frame. The bytes after that frame form
/// the second frame.
pub fn peer_handshake(input: &[u8]) {
    let (length, bodies) = input.split_first().unwrap_or((&0, input));
    let (first, second) = bodies.split_at(usize::from(*length).min(bodies.len()));
    let mut framed = Vec::new();
    frame::encode(&mut framed, first);
    frame::encode(&mut framed, second);

    let secret = ClusterSecret::parse(&"ab".repeat(KEY.len())).expect("the secret is valid");
    let member = Challenge { in_cluster: true, bootstrap: None, ..bootstrap_challenge(1, 2, true) };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.expect("failed to build the runtime").block_on(async {
        for local in [member, bootstrap_challenge(1, 2, false), bootstrap_challenge(1, 2, true)] {
            for (bytes, dials) in [(&framed[..], true), (&framed[..], false), (input, false)] {
                let mut sent = Vec::new();
                let mut stream = tokio::io::join(bytes, &mut sent);
                let outcome = if dials {
                    auth::dial(&mut stream, &local, &secret).await
                } else {
                    auth::accept(&mut stream, |_| (local.clone(), secret.clone())).await
                };
                if let Ok(AuthOutcome::Unproven { claim: PeerClaim::OtherList(text), .. }) =
                    &outcome
                {
                    assert!(!text.contains(char::is_control), "{text:?}");
                }
                assert!(!matches!(outcome, Ok(AuthOutcome::Proven)));
                let may_share =
                    dials && local.bootstrap.as_ref().is_some_and(Bootstrap::has_secret);
                assert!(may_share || !sent.windows(KEY.len()).any(|bytes| bytes == KEY));
            }
        }
    });
}

/// Returns seed inputs. Each is a well-formed challenge followed by a proof with an incorrect MAC.
pub(crate) fn examples() -> Vec<Vec<u8>> {
    let proof = [&[0xAA, 0x06, 32][..], &[7; 32]].concat();
    let example = |has_secret| {
        let challenge = bootstrap_challenge(2, 1, has_secret).to_bytes();
        [&[challenge.len() as u8][..], &challenge, &proof].concat()
    };
    vec![example(false), example(true)]
}
