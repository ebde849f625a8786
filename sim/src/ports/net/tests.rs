//! Tests of stream faults, gates and taps on the simulated network.

use super::window::WINDOW_BYTES;
use super::*;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Mutex;
use std::time::Duration;
use steadfast_replication::transport::auth::Challenge;
use steadfast_replication::transport::frame;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use turmoil::{Builder, Sim};

const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Default)]
struct FrameLog(Mutex<Vec<(bool, u64, u64, usize)>>);

impl Tap for FrameLog {
    fn sent(&self, from: u64, to: u64, body: &[u8]) {
        self.0.lock().expect("the mutex is not poisoned").push((true, from, to, body.len()));
    }

    fn received(&self, from: u64, to: u64, body: &[u8]) {
        self.0.lock().expect("the mutex is not poisoned").push((false, from, to, body.len()));
    }
}

/// A network of two nodes that share one tap. The first node echoes every frame.
struct EchoNetwork {
    sim: Sim<'static>,
    environment: NodeEnvironment,
    frames: Arc<FrameLog>,
}

fn net(environment: &NodeEnvironment, node: u64) -> TurmoilNet {
    let base = NodeEnvironment { node, ..environment.clone() };
    TurmoilNet::new(
        Arc::new(Mutex::new(crate::check::persistence::PersistenceChecker::default())),
        None,
    )
    .with_environment(base)
}

fn echo_network(seed: u64) -> EchoNetwork {
    let mut builder = Builder::new();
    builder.rng_seed(seed).simulation_duration(TIMEOUT * 10);
    let mut sim = builder.tick_duration(Duration::from_millis(1)).build();
    let frames = Arc::new(FrameLog::default());
    let tap: Arc<dyn Tap> = Arc::<FrameLog>::clone(&frames);
    let environment =
        NodeEnvironment { seed, start: 1, tap: Some(tap), ..NodeEnvironment::default() };
    let first = environment.clone();
    sim.host("n1", move || {
        let net = net(&first, 1);
        async move {
            let mut listener = Listeners::bind(&net, "n1", PEER_PORT).await?;
            loop {
                let (mut stream, _) = net.accept(&mut listener).await?;
                while let Ok(body) = frame::read(&mut stream, 1 << 20, TIMEOUT).await {
                    if frame::write(&mut stream, &body, TIMEOUT).await.is_err() {
                        break;
                    }
                }
            }
        }
    });
    EchoNetwork { sim, environment, frames }
}

/// The tap sees each frame once when it is sent and once when it is received, with the correct node
/// ids.
#[test]
fn frames_survive_stream_faults() {
    for seed in 0..10 {
        let EchoNetwork { mut sim, environment, frames } = echo_network(seed);
        let mut rng = SimRng::new(seed, "conditions");
        let mean = Duration::from_millis(rng.between(1, 30));
        environment.conditions.set(StreamFaults {
            split: Some(rng.between(1, 500)),
            coalesce: rng.pick(&[Duration::ZERO, mean]),
            rate: Some(50_000),
            delay: rng.pick(&[Delay::Fixed(mean), Delay::Exponential(mean)]),
            ..StreamFaults::default()
        });
        let second = NodeEnvironment { gate: Gate::default(), ..environment };
        sim.client("n2", async move {
            let mut stream =
                net(&second, 2).connect("n1", (turmoil::lookup("n1"), PEER_PORT).into()).await?;
            let hello = Challenge { from: 2, to: 1, ..Challenge::default() }.to_bytes();
            for body in [hello, vec![7; 5000], Vec::new()] {
                frame::write(&mut stream, &body, TIMEOUT).await?;
                assert_eq!(frame::read(&mut stream, 1 << 20, TIMEOUT).await?, body);
            }
            Ok(())
        });
        sim.run().expect("all frames are echoed");
        let seen = frames.0.lock().expect("the mutex is not poisoned");
        for (sent, from, to) in [(true, 2, 1), (false, 2, 1), (true, 1, 2), (false, 1, 2)] {
            let matching = seen.iter().filter(|note| (note.0, note.1, note.2) == (sent, from, to));
            let lengths: Vec<usize> = matching.map(|note| note.3).collect();
            assert_eq!(lengths.get(1..), Some(&[5000, 0][..]), "sent {sent}, {from} to {to}");
        }
    }
}

#[test]
fn peer_sees_kill_and_reset_but_not_power_cut() {
    let seen = |end: &dyn Fn(&NodeEnvironment)| {
        let EchoNetwork { mut sim, environment, .. } = echo_network(1);
        let result = Rc::new(RefCell::new(String::new()));
        let (result_slot, second) = (Rc::clone(&result), NodeEnvironment::default());
        sim.client("n2", async move {
            let mut stream =
                net(&second, 2).connect("n1", (turmoil::lookup("n1"), PEER_PORT).into()).await?;
            let mut bytes = Vec::new();
            frame::encode(&mut bytes, &[7; 100]);
            stream.write_all(&bytes).await?;
            let mut reply = [0; 108];
            stream.read_exact(&mut reply).await?;
            sleep(Duration::from_secs(1)).await;
            stream.write_all(&bytes).await?;
            let next = timeout(Duration::from_secs(5), stream.read_exact(&mut reply)).await;
            *result_slot.borrow_mut() = next.map_or_else(
                |_| "nothing".to_owned(),
                |read| read.map_or_else(|error| format!("{:?}", error.kind()), |_| "more".into()),
            );
            Ok(())
        });
        while sim.elapsed() < Duration::from_millis(500) {
            sim.step().expect("no host fails");
        }
        end(&environment);
        while sim.elapsed() < Duration::from_millis(1500) {
            sim.step().expect("no host fails");
        }
        if environment.gate.is_closed() {
            sim.crash("n1");
        }
        sim.run().expect("the client finishes");
        result.take()
    };
    assert_eq!(seen(&|_| {}), "more");
    assert_eq!(seen(&|environment| environment.gate.cut_power()), "nothing");
    let ended = ["UnexpectedEof", "ConnectionReset"];
    assert!(ended.contains(&seen(&|environment| environment.gate.close()).as_str()));
    assert!(ended.contains(&seen(&|environment| environment.conditions.reset_next(130)).as_str()));
    let silent = StreamFaults { silent: true, ..StreamFaults::default() };
    assert_eq!(seen(&|environment| environment.conditions.set(silent)), "nothing");
}

/// A writer blocks once the window is full, continues as the client reads, and gets an error when
/// the client disconnects.
#[test]
fn slow_client_causes_backpressure() {
    let mut builder = Builder::new();
    let mut sim = builder.tick_duration(Duration::from_millis(1)).build();
    let written = Rc::new(Cell::new(0));
    let (counted, ended) = (Rc::clone(&written), Rc::new(Cell::new(false)));
    let ended_flag = Rc::clone(&ended);
    sim.host("n1", move || {
        let (net, counted, host_ended) =
            (net(&NodeEnvironment::default(), 1), Rc::clone(&counted), Rc::clone(&ended_flag));
        async move {
            let mut listener = Listeners::bind(&net, "n1", CLIENT_PORT).await?;
            let (mut stream, _) = net.accept(&mut listener).await?;
            while let Ok(count) = stream.write(&[7; 10_000]).await {
                counted.set(counted.get() + count);
                sleep(Duration::from_millis(1)).await;
            }
            host_ended.set(true);
            std::future::pending().await
        }
    });
    let seen = Rc::clone(&written);
    sim.client("clients", async move {
        let second = Duration::from_secs(1);
        let mut stream = ClientStream::connect(1).await?;
        sleep(second).await;
        assert_eq!(seen.get(), WINDOW_BYTES);
        stream.read_exact(&mut vec![0; 30_000]).await?;
        sleep(second).await;
        assert_eq!(seen.get(), WINDOW_BYTES + 30_000);
        drop(stream);
        sleep(second).await;
        Ok(())
    });
    sim.run().expect("the client finishes");
    assert!(ended.get(), "the blocked writer was woken with an error");
}
