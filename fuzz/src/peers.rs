//! The fuzz target for the bytes that a node reads from a peer before it is authenticated.

use steadfast_replication::membership::Member;
use steadfast_replication::membership::bootstrap::Claim;
use steadfast_replication::secret::ClusterSecret;
use steadfast_replication::transport::auth::{self, Bootstrap, Challenge, Outcome};
use steadfast_replication::transport::{InitialList, frame};

const KEY: [u8; 32] = [0xAB; 32];

/// The challenge of one of two forming nodes.
fn forming(from: u64, to: u64, has_secret: bool) -> Challenge {
    let members = [1, 2].map(|id| Member { id, host: format!("node-{id}"), port: 7000 });
    let secret_hash = if has_secret { vec![1; 32] } else { Vec::new() };
    let bootstrap = Some(Bootstrap { list: InitialList::new(&members, false), secret_hash });
    Challenge { from, to, nonce: vec![from as u8; 32].into(), bootstrap, ..Challenge::default() }
}

/// No bytes authenticate a peer, make a member send its secret, or put a control character into a message. The first byte of the input is
/// the length of the peer's first frame, and the rest is its second one.
pub fn peer_handshake(input: &[u8]) {
    let (length, bodies) = input.split_first().unwrap_or((&0, input));
    let (first, second) = bodies.split_at(usize::from(*length).min(bodies.len()));
    let mut framed = Vec::new();
    frame::encode(&mut framed, first);
    frame::encode(&mut framed, second);

    let secret = ClusterSecret::parse(&"ab".repeat(KEY.len())).expect("it is one value");
    let member = Challenge { in_cluster: true, bootstrap: None, ..forming(1, 2, true) };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.expect("the system has room").block_on(async {
        for own in [member, forming(1, 2, false), forming(1, 2, true)] {
            for (bytes, dials) in [(&framed[..], true), (&framed[..], false), (input, false)] {
                let mut sent = Vec::new();
                let mut stream = tokio::io::join(bytes, &mut sent);
                let outcome = if dials {
                    auth::dial(&mut stream, &own, &secret).await
                } else {
                    auth::accept(&mut stream, |_| (own.clone(), secret.clone())).await
                };
                if let Ok(Outcome::Unproven { claim: Claim::OtherList(text), .. }) = &outcome {
                    assert!(!text.contains(char::is_control), "{text:?}");
                }
                assert!(!matches!(outcome, Ok(Outcome::Proven)));
                let may_share = dials && own.bootstrap.as_ref().is_some_and(Bootstrap::has_secret);
                assert!(may_share || !sent.windows(KEY.len()).any(|bytes| bytes == KEY));
            }
        }
    });
}

/// Well-formed challenges, each followed by a proof with one wrong MAC.
pub(crate) fn examples() -> Vec<Vec<u8>> {
    let proof = [&[0xAA, 0x06, 32][..], &[7; 32]].concat();
    let example = |has_secret| {
        let challenge = forming(2, 1, has_secret).to_bytes();
        [&[challenge.len() as u8][..], &challenge, &proof].concat()
    };
    vec![example(false), example(true)]
}
