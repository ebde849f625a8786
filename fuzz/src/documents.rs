//! The fuzz targets for JSON documents, JSON paths and search queries. They send commands to a state
//! machine, because the parsers are private to it.

use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::{Stamp, UnixMillis};
use steadfast_core::entry::{self, BatchPart};
use steadfast_core::machine::control::{Capacity, Control};
use steadfast_core::machine::{ReadContext, ReadOutcome, StateMachine};
use steadfast_server::replica::sandbox::LuaSandbox;

use crate::NullSink;

const NOW: UnixMillis = UnixMillis(1_000);
const DOCUMENT: &[u8] =
    br#"{"t":"Running dogs","g":["a","b"],"n":1.5,"v":[1,0],"p":"1,2","o":{"n":[1,{"t":null}]}}"#;
const DEFINITION: &str = "FT.CREATE i ON JSON SCHEMA $.t AS t TEXT $.g[*] AS g TAG $.n AS n NUMERIC $.p AS p GEO \
    $.v AS v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC COSINE";
/// A path can select a node exponentially often, and the fuzzer's memory is limited.
const MEMORY_BYTES: u64 = 1_000_000;

/// A state machine with an index and one document, at the key `d`.
struct Fixture {
    machine: StateMachine,
    sandbox: LuaSandbox,
    sequence: u64,
}

impl Fixture {
    fn new() -> Self {
        let mut fixture =
            Self { machine: StateMachine::new(), sandbox: LuaSandbox::new(), sequence: 0 };
        fixture.apply(&entry::encode_register(1, 1, ""));
        let (capacity, mut batch) =
            (Capacity { bytes: MEMORY_BYTES, ..Capacity::default() }, Vec::new());
        Control::SetCapacity(capacity).push(&mut batch, 1, UnixMillis(u64::MAX));
        fixture.propose(&batch);
        fixture.write(&DEFINITION.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        fixture.write(&[b"JSON.SET", b"d", b"$", DOCUMENT]);
        fixture
    }

    fn apply(&mut self, op: &[u8]) {
        let (index, payload) =
            (self.machine.applied_index() + 1, entry::encode_entry(Stamp::new(NOW, 7), [op]));
        self.machine
            .apply(index, &payload, &mut self.sandbox, &mut NullSink)
            .expect("the entry is valid");
        assert_eq!(self.machine.statistics().contained_panics, 0, "a command panicked");
    }

    fn write(&mut self, argv: &[&[u8]]) {
        let mut batch = Vec::new();
        entry::push_command(&mut batch, 1, UnixMillis(u64::MAX), 0, argv);
        self.propose(&batch);
    }

    fn propose(&mut self, batch: &[u8]) {
        self.sequence += 1;
        self.apply(&entry::encode_proposal(1, 1, self.sequence, BatchPart::Whole, batch));
    }

    fn read(&self, argv: &[&[u8]]) -> Reply<'static> {
        let context = ReadContext { bytes_max: 16 << 20, ..ReadContext::unrestricted(0, NOW, 0) };
        let ReadOutcome::Reply(reply) = self.machine.read_as(&context, argv) else {
            panic!("nothing expires")
        };
        reply.into_owned()
    }

    /// Checks that the document is valid, and that printing it again gives the same text.
    fn check_document(&mut self) {
        let Reply::Bulk(text) = self.read(&[b"JSON.GET", b"d"]) else { return };
        self.write(&[b"JSON.SET", b"copy", b"$", &text]);
        let copy = self.read(&[b"JSON.GET", b"copy"]);
        assert!(
            text.len() > 100_000 || copy == Reply::Bulk(text),
            "the text of a document is not stable"
        );
    }
}

/// Checks that any text is either rejected, or stored and indexed as a valid document.
pub fn json_document(input: &[u8]) {
    let mut fixture = Fixture::new();
    fixture.write(&[b"JSON.MERGE", b"d", b"$", input]);
    fixture.write(&[b"JSON.SET", b"d", b"$.o", input]);
    fixture.read(&[b"JSON.GET", b"d", b"INDENT", b" ", b"$..*"]);
    fixture.check_document();
}

/// Checks that reading and writing at any path leaves a valid document.
pub fn json_path(input: &[u8]) {
    let mut fixture = Fixture::new();
    fixture.read(&[b"JSON.GET", b"d", input]);
    for [name, value] in
        [["JSON.ARRAPPEND", "[]"], ["JSON.NUMINCRBY", "1"], ["JSON.MERGE", "{\"n\":[null]}"]]
    {
        fixture.write(&[name.as_bytes(), b"d", input, value.as_bytes()]);
    }
    fixture.write(&[b"JSON.ARRPOP", b"d", input]);
    fixture.write(&[b"JSON.DEL", b"d", input]);
    fixture.check_document();
}

/// Checks that any query and any expression gets a reply.
pub fn search_query(input: &[u8]) {
    let fixture = Fixture::new();
    fixture.read(&[b"FT.SEARCH", b"i", input, b"WITHSCORES", b"PARAMS", b"2", b"p", b"10"]);
    fixture.read(&[
        b"FT.AGGREGATE",
        b"i",
        b"*",
        b"APPLY",
        input,
        b"AS",
        b"x",
        b"SORTBY",
        b"1",
        b"@x",
    ]);
}
