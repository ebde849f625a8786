//! Checks transactions for isolation anomalies with Elle's list-append method. The log is not used.
//!
//! Each token is appended once, so a read reveals the order of the appends. This yields
//! dependencies between transactions: write-write (ww), write-read (wr), read-write (rw) and real
//! time. A valid history has no dependency cycle.
//!
//! Only requests that consist of APPEND and GET on keys with the prefix `list:` are checked. A
//! request with an unknown outcome counts only if a read observed its append.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use crate::base::Violation;
use crate::history::value::{Argv, Value};
use crate::history::{ConnectionId, Operation, Outcome, Request};

/// The prefix of the keys that this checker covers.
pub const PREFIX: &[u8] = b"list:";
/// The last byte of each token.
pub const END: u8 = b';';

type Token = Vec<u8>;

/// One operation of a transaction on a key.
#[derive(Debug)]
enum MicroOp {
    Append(Token),
    Read(Vec<Token>),
}

/// The outcome of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TxnStatus {
    Committed,
    Unknown,
    Aborted,
}

#[derive(Debug)]
struct Transaction<'a> {
    operation: &'a Operation,
    ops: Vec<(&'a [u8], MicroOp)>,
    status: TxnStatus,
}

/// The reason why one transaction precedes another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Dependency {
    Ww,
    Wr,
    Rw,
    Time,
}

#[derive(Debug, Clone)]
struct Edge {
    to: usize,
    kind: Dependency,
    key: Vec<u8>,
}

/// Returns the anomalies among the transactions of a history.
pub fn check(operations: &[Operation]) -> Vec<Violation> {
    let transactions: Vec<Transaction<'_>> = operations.iter().filter_map(transaction).collect();
    let mut found = AnomalyFinder { transactions: &transactions, violations: Vec::new() };
    let writers = found.writers();
    let orders = found.orders(&writers);
    if found.violations.is_empty() {
        found.check_lost_appends(&orders);
    }
    if found.violations.is_empty() {
        let graph = DependencyGraph::of(&transactions, &orders, &writers);
        for component in graph.components() {
            let text = graph.classify(&component, &transactions);
            found.violations.push(Violation::new("transactions", text));
        }
    }
    found.violations
}

/// Converts an operation to a transaction, or returns `None` if this checker does not cover it.
fn transaction(operation: &Operation) -> Option<Transaction<'_>> {
    let calls = operation.request.calls();
    let is_list_op = |call: &Argv| {
        let name = call.first().map_or(&[][..], Vec::as_slice);
        let key = call.get(1).is_some_and(|key| key.starts_with(PREFIX));
        key && (name == b"APPEND" && call.len() == 3 || name == b"GET" && call.len() == 2)
    };
    if calls.is_empty() || !calls.iter().all(is_list_op) {
        return None;
    }
    let replies: &[Value] = match (&operation.request, operation.outcome.reply()) {
        (Request::Transaction(_), Some(Value::Array(replies))) => replies,
        (Request::Command(_), Some(reply)) => std::slice::from_ref(reply),
        _ => &[],
    };
    let status = match &operation.outcome {
        Outcome::Reply(Value::Nil | Value::Error(_)) if replies.is_empty() => TxnStatus::Aborted,
        Outcome::Reply(Value::Error(_)) | Outcome::NotApplied(_) => TxnStatus::Aborted,
        Outcome::Reply(_) => TxnStatus::Committed,
        Outcome::Unknown(_) => TxnStatus::Unknown,
    };
    let mut ops = Vec::new();
    for (at, call) in calls.iter().enumerate() {
        let Some(key) = call.get(1) else { continue };
        match (call.get(2), replies.get(at)) {
            (Some(token), _) => ops.push((key.as_slice(), MicroOp::Append(token.clone()))),
            (None, Some(Value::Bulk(text))) => ops.push((key, MicroOp::Read(tokens(text)))),
            (None, Some(Value::Nil)) => ops.push((key, MicroOp::Read(Vec::new()))),
            (None, _) => {}
        }
    }
    Some(Transaction { operation, ops, status })
}

fn tokens(text: &[u8]) -> Vec<Token> {
    text.split_inclusive(|byte| *byte == END).map(<[u8]>::to_vec).collect()
}

impl Transaction<'_> {
    fn appends(&self) -> impl Iterator<Item = (&[u8], &Token)> {
        self.ops.iter().filter_map(|(key, op)| match op {
            MicroOp::Append(token) => Some((*key, token)),
            MicroOp::Read(_) => None,
        })
    }

    /// Returns the external reads. A read is external if it is the transaction's first access to
    /// the key.
    fn reads(&self) -> Vec<(&[u8], &[Token])> {
        let mut touched = BTreeSet::new();
        let mut reads = Vec::new();
        for (key, op) in &self.ops {
            if touched.insert(*key)
                && let MicroOp::Read(list) = op
            {
                reads.push((*key, list.as_slice()));
            }
        }
        reads
    }
}

// Anomalies that can be detected from individual reads.

/// The transaction that appends each token.
type Writers = BTreeMap<Token, usize>;
/// The observed order of the appends to each key.
type Orders = BTreeMap<Vec<u8>, Vec<Token>>;

struct AnomalyFinder<'a> {
    transactions: &'a [Transaction<'a>],
    violations: Vec<Violation>,
}

impl AnomalyFinder<'_> {
    fn report(&mut self, name: &str, text: &str) {
        self.violations.push(Violation::new("transactions", format!("{name}: {text}")));
    }

    fn writers(&self) -> Writers {
        let all = self.transactions.iter().enumerate();
        all.flat_map(|(at, txn)| txn.appends().map(move |(_, token)| (token.clone(), at))).collect()
    }

    /// Derives the append order of each key, and checks that every read is a prefix of it.
    fn orders(&mut self, writers: &Writers) -> Orders {
        let mut orders = Orders::new();
        for (at, txn) in self.transactions.iter().enumerate() {
            for (key, op) in &txn.ops {
                let MicroOp::Read(list) = op else { continue };
                let order = orders.entry(key.to_vec()).or_default();
                let shorter = order.len().min(list.len());
                if order.get(..shorter) != list.get(..shorter) {
                    let text = format!(
                        "no append order is consistent with the other reads and {}",
                        txn.readable()
                    );
                    self.report("incompatible orders", &text);
                } else if list.len() > order.len() {
                    order.clone_from(list);
                }
                self.check_read(at, key, list, writers);
            }
            self.check_own_appends(txn);
        }
        orders
    }

    fn check_read(&mut self, at: usize, key: &[u8], list: &[Token], writers: &Writers) {
        let Some(txn) = self.transactions.get(at) else { return };
        let mut seen = BTreeSet::new();
        if let Some(twice) = list.iter().find(|token| !seen.insert(*token)) {
            let text = format!("{} appears twice: {}", twice.escape_ascii(), txn.readable());
            self.report("duplicate append", &text);
        }
        for token in list {
            let writer = writers.get(token).and_then(|writer| self.transactions.get(*writer));
            if writer.is_none_or(|writer| writer.status == TxnStatus::Aborted) {
                let text = format!(
                    "{} was read, but its append was rejected or never sent: {}",
                    token.escape_ascii(),
                    txn.readable()
                );
                self.report("G1a (aborted read)", &text);
            }
        }
        let Some(last) = list.last() else { return };
        let Some(writer) = writers.get(last).filter(|writer| **writer != at) else { return };
        let Some(writer) = self.transactions.get(*writer) else { return };
        let last_append = writer.appends().filter(|(other, _)| *other == key).last();
        if last_append.is_some_and(|(_, token)| token != last) {
            let text = format!("{} saw only part of {}", txn.readable(), writer.readable());
            self.report("G1b (intermediate read)", &text);
        }
    }

    /// Checks that each read ends with the transaction's own earlier appends.
    fn check_own_appends(&mut self, txn: &Transaction<'_>) {
        let mut own: BTreeMap<&[u8], Vec<&Token>> = BTreeMap::new();
        for (key, op) in &txn.ops {
            match op {
                MicroOp::Append(token) => own.entry(key).or_default().push(token),
                MicroOp::Read(list) => {
                    let own_appends = own.get(key).map_or(&[][..], Vec::as_slice);
                    let tail =
                        list.len().checked_sub(own_appends.len()).and_then(|at| list.get(at..));
                    if !tail.is_some_and(|tail| tail.iter().eq(own_appends.iter().copied())) {
                        let text = format!(
                            "the transaction does not see its own appends: {}",
                            txn.readable()
                        );
                        self.report("internal", &text);
                    }
                }
            }
        }
    }

    /// Reports acknowledged appends that are missing from a later read.
    fn check_lost_appends(&mut self, orders: &Orders) {
        let mut last_read: BTreeMap<&[u8], &Transaction<'_>> = BTreeMap::new();
        for txn in self.transactions {
            for (key, _) in txn.reads() {
                last_read.insert(key, txn); // in the order of invocation
            }
        }
        for txn in self.transactions.iter().filter(|one| one.status == TxnStatus::Committed) {
            for (key, token) in txn.appends() {
                let seen = orders.get(key).is_some_and(|order| order.contains(token));
                let Some(reader) = last_read.get(key).filter(|_| !seen) else { continue };
                let completed_at = txn.operation.returned.unwrap_or(Duration::MAX);
                if completed_at < reader.operation.invoked {
                    let text = format!("{} is not seen by {}", txn.readable(), reader.readable());
                    self.report("lost append", &text);
                }
            }
        }
    }
}

impl Transaction<'_> {
    fn readable(&self) -> String {
        self.operation.readable()
    }
}

// Dependency cycles.

/// Has one node per transaction, followed by one node per completion time. The time nodes form a
/// chain, so that real-time order can be represented with few edges.
struct DependencyGraph {
    edges: Vec<Vec<Edge>>,
    /// The number of transaction nodes.
    transactions: usize,
}

impl DependencyGraph {
    fn of(transactions: &[Transaction<'_>], orders: &Orders, writers: &Writers) -> Self {
        let count = transactions.len();
        let mut graph = Self { edges: vec![Vec::new(); count], transactions: count };
        // Acknowledged appends that no read observed are ordered after all observed appends.
        let mut unseen: BTreeMap<&[u8], Vec<usize>> = BTreeMap::new();
        for (at, txn) in transactions.iter().enumerate() {
            for (key, token) in txn.appends().filter(|_| txn.status == TxnStatus::Committed) {
                if !orders.get(key).is_some_and(|order| order.contains(token)) {
                    unseen.entry(key).or_default().push(at);
                }
            }
        }
        let unseen_writers = |key: &[u8]| unseen.get(key).map_or(&[][..], Vec::as_slice);
        for (key, order) in orders {
            let chain: Vec<usize> =
                order.iter().filter_map(|token| writers.get(token).copied()).collect();
            for pair in chain.windows(2) {
                if let [from, to] = pair {
                    graph.add(*from, *to, Dependency::Ww, key);
                }
            }
            if let Some(last) = chain.last() {
                unseen_writers(key)
                    .iter()
                    .for_each(|to| graph.add(*last, *to, Dependency::Ww, key));
            }
        }
        for (at, txn) in transactions.iter().enumerate() {
            for (key, list) in txn.reads() {
                if let Some(writer) = list.last().and_then(|token| writers.get(token)) {
                    graph.add(*writer, at, Dependency::Wr, key);
                }
                let next = orders.get(key).and_then(|order| order.get(list.len()));
                match next.and_then(|token| writers.get(token)) {
                    Some(writer) => graph.add(at, *writer, Dependency::Rw, key),
                    None => unseen_writers(key)
                        .iter()
                        .for_each(|to| graph.add(at, *to, Dependency::Rw, key)),
                }
            }
        }
        graph.add_time(transactions);
        graph
    }

    fn add(&mut self, from: usize, to: usize, kind: Dependency, key: &[u8]) {
        if let Some(edges) = self.edges.get_mut(from).filter(|_| from != to) {
            edges.push(Edge { to, kind, key: key.to_vec() });
        }
    }

    fn add_time(&mut self, transactions: &[Transaction<'_>]) {
        let completion = |(at, txn): (usize, &Transaction<'_>)| {
            Some((txn.operation.returned.filter(|_| txn.status == TxnStatus::Committed)?, at))
        };
        let mut ends: Vec<(Duration, usize)> =
            transactions.iter().enumerate().filter_map(completion).collect();
        ends.sort_unstable();
        for (moment, (_, at)) in ends.iter().enumerate() {
            let node = self.edges.len();
            self.edges.push(Vec::new());
            self.add(*at, node, Dependency::Time, b"");
            if moment > 0 {
                self.add(node - 1, node, Dependency::Time, b"");
            }
        }
        let mut last: BTreeMap<ConnectionId, usize> = BTreeMap::new();
        for (at, txn) in transactions.iter().enumerate() {
            let before = ends.partition_point(|(end, _)| *end < txn.operation.invoked);
            if before > 0 {
                self.add(self.transactions + before - 1, at, Dependency::Time, b"");
            }
            if txn.status == TxnStatus::Committed
                && let Some(earlier) = last.insert(txn.operation.connection, at)
            {
                self.add(earlier, at, Dependency::Time, b"");
            }
        }
    }

    /// Returns the strongly connected components with more than one node (Kosaraju's algorithm).
    fn components(&self) -> Vec<BTreeSet<usize>> {
        let count = self.edges.len();
        let forward: Vec<Vec<usize>> =
            self.edges.iter().map(|edges| edges.iter().map(|edge| edge.to).collect()).collect();
        let mut back = vec![Vec::new(); count];
        for (from, targets) in forward.iter().enumerate() {
            for to in targets {
                if let Some(sources) = back.get_mut(*to) {
                    sources.push(from);
                }
            }
        }
        let mut seen = vec![false; count];
        let mut finished = Vec::with_capacity(count);
        (0..count).for_each(|start| visit(start, &forward, &mut seen, &mut finished));
        let mut seen = vec![false; count];
        let mut components = Vec::new();
        for start in finished.into_iter().rev() {
            let mut component = Vec::new();
            visit(start, &back, &mut seen, &mut component);
            if component.len() > 1 {
                components.push(component.into_iter().collect());
            }
        }
        components
    }

    /// Returns the first anomaly class that matches a cycle in the component, with a description of
    /// that cycle.
    fn classify(&self, component: &BTreeSet<usize>, transactions: &[Transaction<'_>]) -> String {
        use Dependency::{Rw, Time, Wr, Ww};
        let classes: [(&str, Dependency, &[Dependency]); 8] = [
            ("G0 (write cycle)", Ww, &[Ww]),
            ("G1c (circular information flow)", Wr, &[Ww, Wr]),
            ("G-single (read skew)", Rw, &[Ww, Wr]),
            ("G2 (anti-dependency cycle)", Rw, &[Ww, Wr, Rw]),
            ("G0 in real time", Ww, &[Ww, Time]),
            ("G1c in real time", Wr, &[Ww, Wr, Time]),
            ("G-single in real time", Rw, &[Ww, Wr, Time]),
            ("G2 in real time", Rw, &[Ww, Wr, Rw, Time]),
        ];
        for (classify, first, rest) in classes {
            for from in component {
                let edges = self.edges.get(*from).map_or(&[][..], Vec::as_slice);
                for edge in edges.iter().filter(|edge| edge.kind == first) {
                    if let Some(path) = self.path(edge.to, *from, component, rest) {
                        return format!(
                            "{classify}: {}",
                            self.describe_cycle(*from, edge, path, transactions)
                        );
                    }
                }
            }
        }
        "a cycle".to_owned()
    }

    /// Returns the shortest path within a component that uses only these kinds of edges.
    fn path(
        &self,
        from: usize,
        to: usize,
        within: &BTreeSet<usize>,
        kinds: &[Dependency],
    ) -> Option<Vec<(usize, &Edge)>> {
        let mut predecessors: BTreeMap<usize, (usize, &Edge)> = BTreeMap::new();
        let mut queue = VecDeque::from([from]);
        while let Some(at) = queue.pop_front() {
            if at == to {
                let (mut path, mut at) = (Vec::new(), to);
                while at != from {
                    let (before, edge) = predecessors.get(&at)?;
                    path.push((*before, *edge));
                    at = *before;
                }
                path.reverse();
                return Some(path);
            }
            for edge in self.edges.get(at)?.iter().filter(|edge| kinds.contains(&edge.kind)) {
                if within.contains(&edge.to)
                    && edge.to != from
                    && !predecessors.contains_key(&edge.to)
                {
                    predecessors.insert(edge.to, (at, edge));
                    queue.push_back(edge.to);
                }
            }
        }
        None
    }

    /// Describes a cycle, omitting the time nodes.
    fn describe_cycle(
        &self,
        from: usize,
        first: &Edge,
        path: Vec<(usize, &Edge)>,
        transactions: &[Transaction<'_>],
    ) -> String {
        let steps = std::iter::once((from, first)).chain(path);
        let mut text = String::new();
        for (from, edge) in steps {
            let key = edge.key.escape_ascii();
            let reason = match edge.kind {
                Dependency::Ww => format!(" precedes (write-write on {key}) "),
                Dependency::Wr => format!(" precedes (write-read on {key}) "),
                Dependency::Rw => format!(" precedes (read-write on {key}) "),
                Dependency::Time => " precedes (real time or connection order) ".to_owned(),
            };
            if let Some(txn) = transactions.get(from).filter(|_| from < self.transactions) {
                text.push_str(&txn.readable());
                text.push_str(&reason);
            }
        }
        text + "the first transaction"
    }
}

/// Appends the unvisited nodes that are reachable from `start` to `finished`, in post-order.
fn visit(start: usize, edges: &[Vec<usize>], seen: &mut [bool], finished: &mut Vec<usize>) {
    let mut enter = |at: usize| seen.get_mut(at).is_some_and(|seen| !std::mem::replace(seen, true));
    if !enter(start) {
        return;
    }
    let mut stack = vec![(start, 0)];
    while let Some((at, next)) = stack.last_mut() {
        if let Some(to) = edges.get(*at).and_then(|edges| edges.get(*next)).copied() {
            *next += 1;
            if enter(to) {
                stack.push((to, 0));
            }
        } else {
            finished.push(*at);
            stack.pop();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Row<'a> = (u64, u64, u64, &'a str, Option<&'a [&'a str]>);

    /// Each row is `(client, invoked, returned, calls,
    /// reads)`. In `calls`, `+xa` appends token `a` to key `x`, and `?x` reads `x`. `reads` lists
    /// the tokens that each GET returned. `None` stands for an unknown outcome, and `!` for a
    /// rejection.
    fn first_anomaly(rows: &[Row<'_>]) -> Option<String> {
        let operations: Vec<Operation> = rows.iter().map(operation).collect();
        let found = check(&operations);
        found.first().map(|violation| {
            assert_eq!(violation.check, "transactions");
            violation.text.split(':').next().unwrap_or_default().to_owned()
        })
    }

    fn list(text: &str) -> Vec<u8> {
        text.bytes().flat_map(|byte| [byte, END]).collect()
    }

    fn operation(row: &Row<'_>) -> Operation {
        let (client, invoked, returned, calls, reads) = row;
        let key = |name: &str| [PREFIX, name.as_bytes()].concat();
        let calls: Vec<Argv> = calls
            .split(' ')
            .map(|call| match call.split_at(1) {
                ("+", rest) => {
                    let (name, token) = rest.split_at(1);
                    vec![b"APPEND".to_vec(), key(name), list(token)]
                }
                (_, rest) => vec![b"GET".to_vec(), key(rest)],
            })
            .collect();
        let outcome = match reads {
            None => Outcome::Unknown("?".into()),
            Some(["!"]) => Outcome::NotApplied("TRYAGAIN".into()),
            Some(reads) => {
                let mut reads = reads.iter();
                let replies = calls.iter().map(|call| match call.len() {
                    3 => Value::Int(1),
                    _ => Value::Bulk(list(reads.next().expect("a list for each GET"))),
                });
                Outcome::Reply(Value::Array(replies.collect()))
            }
        };
        Operation {
            client: format!("c{client}"),
            connection: ConnectionId { node: 1, incarnation: 1, client: *client },
            request: Request::Transaction(calls),
            invoked: Duration::from_millis(*invoked),
            applied_at_invocation: 0,
            returned: Some(Duration::from_millis(*returned)),
            applied_at_return: u64::MAX,
            outcome,
        }
    }

    /// The history has overlapping transactions and two unknown outcomes. A read observes one of
    /// the two.
    #[test]
    fn valid_history_has_no_anomaly() {
        let right = first_anomaly(&[
            (1, 0, 9, "+xa +ya", Some(&[])),
            (2, 1, 8, "?x ?y", Some(&["", ""])),
            (3, 2, 8, "?x +xb ?x", Some(&["a", "ab"])),
            (4, 3, 4, "+xc", None),
            (5, 3, 4, "+yd", None),
            (1, 20, 21, "?x ?y", Some(&["abc", "a"])),
            (2, 22, 23, "?x +ze", Some(&["abc"])),
        ]);
        assert_eq!(right, None);
    }

    #[test]
    fn read_anomalies_are_classified() {
        let refused = [(1, 0, 1, "+xa", Some(&["!"][..])), (2, 2, 3, "?x", Some(&["a"][..]))];
        assert_eq!(first_anomaly(&refused).as_deref(), Some("G1a (aborted read)"));
        let half = [(1, 0, 9, "+xa +xb", Some(&[][..])), (2, 2, 3, "?x", Some(&["a"][..]))];
        assert_eq!(first_anomaly(&half).as_deref(), Some("G1b (intermediate read)"));
        let twice = [(1, 0, 9, "+xa", Some(&[][..])), (2, 10, 11, "?x", Some(&["aa"][..]))];
        assert_eq!(first_anomaly(&twice).as_deref(), Some("duplicate append"));
        let lost = [(1, 0, 1, "+xa", Some(&[][..])), (2, 2, 3, "?x", Some(&[""][..]))];
        assert_eq!(first_anomaly(&lost).as_deref(), Some("lost append"));
        let blind = [(1, 0, 1, "+xa ?x", Some(&[""][..]))];
        assert_eq!(first_anomaly(&blind).as_deref(), Some("internal"));
        let orders = [
            (1, 0, 9, "+xa", Some(&[][..])),
            (2, 0, 9, "+xb", Some(&[][..])),
            (3, 10, 11, "?x", Some(&["ab"][..])),
            (4, 10, 11, "?x", Some(&["ba"][..])),
        ];
        assert_eq!(first_anomaly(&orders).as_deref(), Some("incompatible orders"));
    }

    #[test]
    fn cycles_are_classified() {
        let write_cycle = [
            (1, 0, 9, "+xa +ya", Some(&[][..])),
            (2, 0, 9, "+xb +yb", Some(&[][..])),
            (3, 0, 9, "?x", Some(&["ab"][..])),
            (4, 0, 9, "?y", Some(&["ba"][..])),
        ];
        assert_eq!(first_anomaly(&write_cycle).as_deref(), Some("G0 (write cycle)"));
        let flow = [(1, 0, 9, "+xa ?y", Some(&["b"][..])), (2, 0, 9, "+yb ?x", Some(&["a"][..]))];
        assert_eq!(first_anomaly(&flow).as_deref(), Some("G1c (circular information flow)"));
        let skew = [
            (1, 0, 9, "+xa +ya", Some(&[][..])),
            (2, 0, 9, "?x ?y", Some(&["a", ""][..])),
            (3, 0, 9, "?y", Some(&["a"][..])),
        ];
        assert_eq!(first_anomaly(&skew).as_deref(), Some("G-single (read skew)"));
        let write_skew = [
            (1, 0, 9, "?x +ya", Some(&[""][..])),
            (2, 0, 9, "?y +xb", Some(&[""][..])),
            (3, 0, 9, "?x ?y", Some(&["b", "a"][..])),
        ];
        assert_eq!(first_anomaly(&write_skew).as_deref(), Some("G2 (anti-dependency cycle)"));
        let stale = [
            (1, 0, 1, "+xa", Some(&[][..])),
            (2, 2, 3, "?x", Some(&[""][..])),
            (3, 4, 5, "?x", Some(&["a"][..])),
        ];
        assert_eq!(first_anomaly(&stale).as_deref(), Some("G-single in real time"));
        let late = [
            (1, 0, 1, "+xa", Some(&[][..])),
            (2, 2, 3, "+xb", Some(&[][..])),
            (3, 4, 5, "?x", Some(&["ba"][..])),
        ];
        assert_eq!(first_anomaly(&late).as_deref(), Some("G0 in real time"));
    }
}
