//! A cluster whose nodes run builds for different platforms. `.ci/full platforms` supplies the
//! builds.

use std::env;

use redis::{Client, Connection, Value};
use steadfast_core::txn::Handler;
use steadfast_generate::{Argv, GeneratorRng, Step, lua_program, step};

use crate::three_nodes::Cluster;

const ROUNDS: usize = 200;
/// Not a multiple of any SIMD width, so that the remainder of a vector is covered too.
const DIMENSIONS: usize = 67;
const METRICS: [&str; 3] = ["L2", "IP", "COSINE"];

/// Sends commands to one node, and compares the replies of all nodes to reads.
struct Clients {
    connections: Vec<Connection>,
    first_node: Client,
}

impl Clients {
    fn call(&mut self, node: usize, argv: &[Vec<u8>]) -> Value {
        let connection = &mut self.connections[node];
        let request = redis::Cmd::new().arg(argv).get_packed_command();
        connection.send_packed_command(&request).expect("the node is running");
        connection.recv_response().expect("the node is running")
    }

    fn write(&mut self, argv: &[Vec<u8>]) {
        self.call(0, argv).extract_error().expect("the command is valid");
    }

    fn compare(&mut self, argv: &[Vec<u8>]) -> Value {
        let expected = self.call(0, argv).extract_error().expect("the command is valid");
        for node in 1..self.connections.len() {
            assert_eq!(self.call(node, argv), expected, "node {}", node + 1);
        }
        expected
    }

    /// Runs a script and appends its result to a key, so that the result is part of the digest.
    /// Returns `false` if the script failed.
    fn store_result(&mut self, script: &str, arguments: &[Vec<u8>]) -> bool {
        let script = format!(
            "local result = {{pcall(function() {script}\nend)}} \
             redis.call('APPEND', 'results', redis.sha1hex(cmsgpack.pack(result))) \
             return result[1]"
        );
        let argv = [&["EVAL".into(), script.into()], arguments].concat();
        let reply = self.call(0, &argv);
        // The node closes the connection of a script that has reached a limit.
        if matches!(reply, Value::ServerError(_)) {
            self.connections[0] = self.first_node.get_connection().expect("the node is running");
        }
        matches!(reply, Value::Int(_))
    }

    /// Returns whether the step was a read that succeeded.
    fn run_step(&mut self, step: Step) -> bool {
        match step {
            Step::Advance(_) => {}
            // Only one node would run a plain read.
            Step::Command(_, call) if matches!(call.spec.handler, Handler::Read(_)) => {
                return self.store_result(
                    "return redis.call(unpack(ARGV))",
                    &[split("0"), call.argv].concat(),
                );
            }
            Step::Command(_, call) => drop(self.call(0, &call.argv)),
            Step::Exec(_, calls) => {
                self.write(&split("MULTI"));
                calls.iter().for_each(|call| drop(self.call(0, &call.argv)));
                self.call(0, &split("EXEC"));
            }
        }
        false
    }
}

fn split(line: &str) -> Argv {
    line.split(' ').map(Vec::from).collect()
}

/// Returns a number between `-bound` and `bound` that uses all bits of the mantissa.
fn random_float(rng: &mut GeneratorRng<'_>, bound: f64) -> f64 {
    rng.next_u64() as i64 as f64 / i64::MAX as f64 * bound
}

fn compare_geo(clients: &mut Clients, rng: &mut GeneratorRng<'_>, round: usize) {
    let [member, center] =
        [(); 2].map(|()| format!("{} {}", random_float(rng, 180.0), random_float(rng, 85.0)));
    clients.write(&split(&format!("GEOADD places {member} {round}")));
    let area = rng.choose(&["BYRADIUS 9000 km", "BYBOX 9000 7000 mi"]);
    let search = format!("places FROMLONLAT {center} {area} ASC");
    clients.write(&split(&format!("GEOSEARCHSTORE near:{round} {search} STOREDIST")));
    clients.compare(&split(&format!("GEOSEARCH {search} WITHCOORD WITHDIST")));
}

fn compare_documents(clients: &mut Clients, rng: &mut GeneratorRng<'_>, round: usize) {
    // The products of the smallest and the largest components underflow and overflow.
    let bound = [1.0, 1.0, 1e-25, 1e25][rng.below(4)];
    let [stored, query] =
        [(); 2].map(|()| [(); DIMENSIONS].map(|()| random_float(rng, bound) as f32));
    let text: Vec<_> = (0..=rng.below(9)).map(|_| rng.choose(&["red", "dogs", "Straße"])).collect();
    let document =
        serde_json::json!({ "v": stored[..], "n": random_float(rng, bound), "t": text.join(",") });
    clients.write(&split(&format!("JSON.SET doc:{round} $ {document}")));
    clients.write(&split(&format!("JSON.NUMINCRBY doc:{round} $.n {}", random_float(rng, bound))));
    clients.compare(&split(&format!("JSON.GET doc:{round}")));
    for index in METRICS {
        let mut argv =
            split(&format!("FT.SEARCH {index} RETURN 1 d SORTBY d DIALECT 2 PARAMS 2 q"));
        argv.insert(2, "*=>[KNN 10 @v $q AS d]".into());
        argv.push(query.map(f32::to_le_bytes).concat());
        let Value::Array(found) = clients.compare(&argv) else { panic!("expected an array") };
        assert_eq!(found[0], Value::Int(10.min(round as i64 + 1)));
    }
    for scorer in ["BM25", "TFIDF", "DISMAX"] {
        for query in ["red|dog|straße", "(red)=>{$weight:-0}|(red)=>{$weight:-0}"] {
            clients.compare(&split(&format!(
                "FT.SEARCH L2 {query} NOCONTENT WITHSCORES SCORER {scorer}"
            )));
        }
    }
    clients.compare(&split("FT.AGGREGATE L2 * GROUPBY 0 REDUCE AVG 1 @n"));
}

#[test]
#[ignore = "needs the builds that STEADFAST_MUSL and STEADFAST_ARM64 name"]
fn long_nodes_of_different_platforms_have_equal_digests() {
    let mut cluster = Cluster::start(&["--script-instructions-max", "3000000"]);
    cluster.nodes.iter().for_each(|node| drop(node.client()));
    for (node, variable) in cluster.nodes[1..].iter_mut().zip(["STEADFAST_MUSL", "STEADFAST_ARM64"])
    {
        node.replace_program(env::var_os(variable).expect(variable).into());
    }
    let connections =
        cluster.nodes.iter().zip(["x86_64", "x86_64", "aarch64"]).map(|(node, machine)| {
            drop(node.client());
            assert!(node.info("os").is_some_and(|os| os.ends_with(machine)), "expected {machine}");
            Client::open(("127.0.0.1", node.port))?.get_connection()
        });
    let mut clients = Clients {
        connections: connections.collect::<Result<_, _>>().expect("the nodes are ready"),
        first_node: Client::open(("127.0.0.1", cluster.nodes[0].port)).expect("a valid address"),
    };
    // A diverged node repairs itself, so equal digests alone would prove nothing.
    let assert_never_diverged = |round| {
        cluster.assert_equal();
        for node in &cluster.nodes {
            assert_eq!(node.info("raft_divergences").as_deref(), Some("0"), "round {round}");
        }
    };
    let mut counter = 0_u64;
    let mut source = || {
        counter += 1;
        steadfast_base::xxh3::xxh3_64(&counter.to_le_bytes())
    };
    let rng = &mut GeneratorRng::unrestricted(&mut source);

    for metric in METRICS {
        clients.write(&split(&format!(
            "FT.CREATE {metric} ON JSON PREFIX 1 doc: SCHEMA $.t AS t TEXT $.n AS n NUMERIC \
             $.v AS v VECTOR FLAT 6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC {metric}"
        )));
    }
    for round in 0..ROUNDS {
        compare_geo(&mut clients, rng, round);
        compare_documents(&mut clients, rng, round);
    }
    assert_never_diverged(0);

    let (arguments, mut reads, mut programs) = (split("2 first second argument 12"), 0, 0);
    for round in 1..=ROUNDS {
        reads += (0..100).filter(|_| clients.run_step(step(rng))).count();
        programs += (0..10).filter(|_| clients.store_result(&lua_program(rng), &arguments)).count();
        assert_never_diverged(round);
    }
    assert!(reads > ROUNDS * 5, "only {reads} reads have succeeded");
    assert!(programs > ROUNDS * 5, "only {programs} programs have succeeded");
}
