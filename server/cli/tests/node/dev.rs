//! `steadfast dev`: the local cluster, the end of its processes, and the checks of its demo.

use std::fs::{self, File};
use std::io::Write;
use std::net::{TcpListener, UdpSocket};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::process::{Pid, Signal, kill_process};

use crate::harness::{Client, TempDir, query, startup_error, steadfast, wait_for};

/// Returns the first port of an unused block, and a UDP socket that reserves the block against
/// other tests. The blocks lie above the ports of `free_port`, and have room for two shards.
fn reserve_ports() -> (u16, UdpSocket) {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    let reserve = |first| Some((first, UdpSocket::bind(("127.0.0.1", first)).ok()?));
    // The nodes of a killed supervisor outlive its reservation, so the blocks are used in turn.
    let turn = NEXT.fetch_add(1, Ordering::Relaxed);
    (30_000..32_000)
        .step_by(80)
        .cycle()
        .skip(turn)
        .take(25)
        .find_map(reserve)
        .expect("a block of ports is free")
}

/// A running `steadfast dev`.
struct Dev {
    child: Child,
    port: u16,
    /// Holds the file `output`, and `tmp`, which is the process's temporary directory.
    files: TempDir,
    reservation: UdpSocket,
}

impl Dev {
    /// Starts the cluster and waits until it reports that it is ready.
    fn start(flags: &[&str]) -> Self {
        Self::start_on(reserve_ports(), flags)
    }

    fn start_on((port, reservation): (u16, UdpSocket), flags: &[&str]) -> Self {
        let files = TempDir::new();
        let output = File::create(files.path().join("output")).expect("create file");
        fs::create_dir(files.path().join("tmp")).expect("create directory");
        let mut command = steadfast(&[&["dev", "--port", &port.to_string()], flags].concat());
        command.env("TMPDIR", files.path().join("tmp")).env("REDIS_PASSWORD", "for-another-server");
        command
            .stdin(Stdio::piped())
            .stdout(output.try_clone().expect("clone file"))
            .stderr(output);
        let child = command.spawn().expect("spawn steadfast");
        let mut dev = Self { child, port, files, reservation };
        wait_for("the cluster is ready", || {
            assert!(dev.child.try_wait().expect("poll process").is_none(), "{}", dev.output());
            dev.output().contains("The cluster is ready").then_some(())
        });
        dev
    }

    /// Returns the complete lines of standard output and standard error.
    fn output(&self) -> String {
        let text = fs::read_to_string(self.files.path().join("output")).expect("read output");
        text[..text.rfind('\n').unwrap_or(0)].to_owned()
    }

    /// Types a command, and returns the first new line that contains `expected`.
    fn type_command(&mut self, command: &str, expected: &str) -> String {
        let before = self.output().len();
        writeln!(self.child.stdin.as_ref().expect("stdin is a pipe"), "{command}").expect("write");
        wait_for(expected, || {
            self.output()[before..].lines().find(|line| line.contains(expected)).map(str::to_owned)
        })
    }

    fn client(&self, id: u16) -> Client {
        Client::connect(self.port + id - 1).expect("the node listens")
    }

    /// Returns the IDs of all node processes that the output has named.
    fn node_pids(&self) -> Vec<String> {
        let output = self.output();
        let is_table_row = |line: &str| line.starts_with(|first: char| first.is_ascii_digit());
        let lines = output.lines().filter(|line| is_table_row(line) || line.contains("(pid "));
        lines
            .filter_map(|line| line.trim_end_matches(')').rsplit(' ').next())
            .map(str::to_owned)
            .collect()
    }

    /// Sends a signal, and returns the exit code.
    fn stop(&mut self, signal: Signal) -> Option<i32> {
        kill_process(Pid::from_child(&self.child), signal).expect("send signal");
        wait_for("the process exits", || self.child.try_wait().expect("poll process")).code()
    }

    /// Returns the latest counts that the demo has printed.
    fn counts(&self) -> Option<Counts> {
        let output = self.output();
        let line = output.lines().rfind(|line| line.starts_with("demo: "))?;
        let numbers = line.split([' ', ',', ')']).filter_map(|word| word.parse().ok());
        let [total, counter, lock, queue, lost, unexpected, ..] = numbers.collect::<Vec<u64>>()[..]
        else {
            panic!("unexpected line: {line}")
        };
        assert_eq!(total, counter + lock + queue);
        Some(Counts { writes: [counter, lock, queue], lost, unexpected })
    }

    fn wait_for_counts(&self, description: &str, condition: impl Fn(&Counts) -> bool) -> Counts {
        wait_for(description, || self.counts().filter(&condition))
    }

    /// Waits until every workload has had several writes acknowledged after this call began.
    fn wait_for_progress(&self) -> Counts {
        let reports = || self.output().matches("demo: ").count();
        let known = reports();
        let before = wait_for("a new report", || self.counts().filter(|_| reports() > known));
        self.wait_for_counts("all workloads make progress", |counts| {
            counts.writes.iter().zip(before.writes).all(|(now, before)| *now > before + 4)
        })
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[derive(Debug)]
struct Counts {
    /// The acknowledged writes of the counter, the lock and the queue.
    writes: [u64; 3],
    lost: u64,
    unexpected: u64,
}

/// Returns the first letter of the state of a process, or `None` if the process has ended.
fn process_state(pid: &str) -> Option<char> {
    let state = if Path::new("/proc/self/stat").exists() {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        stat.rsplit_once(") ")?.1.to_owned()
    } else {
        let output = Command::new("ps").args(["-o", "state=", "-p", pid]).output();
        String::from_utf8_lossy(&output.expect("run ps").stdout).into_owned()
    };
    state.trim().chars().next().filter(|state| *state != 'Z')
}

/// Starts three nodes and pauses one of them. Returns the process IDs of the nodes too.
fn start_with_paused_node() -> (Dev, Vec<String>) {
    let mut dev = Dev::start(&[]);
    let pids = dev.node_pids();
    assert_eq!(pids.iter().filter_map(|pid| process_state(pid)).count(), 3);
    dev.type_command("pause 2", "node 2 is paused");
    wait_for("the process is paused", || (process_state(&pids[1]) == Some('T')).then_some(()));
    (dev, pids)
}

#[test]
fn every_node_serves_once_the_addresses_are_printed() {
    let mut dev = Dev::start(&["--nodes", "5"]);
    for id in 1..=5 {
        assert_eq!(query(&mut dev.client(id), "INCR visits"), id.to_string());
        let port = dev.port + id - 1;
        let addresses = format!("127.0.0.1:{port}   http://127.0.0.1:{}", port + 10);
        assert!(dev.output().contains(&addresses), "{}", dev.output());
        let mut http = Client::connect(port + 10).expect("the HTTP port is open");
        http.send_raw(b"GET /metrics HTTP/1.0\r\n\r\n").expect("send request");
        assert!(http.receive_raw(12).expect("receive response").ends_with(b" 200"));
    }
    dev.type_command("kill 6", "there is no node 6");
    dev.type_command("explode 1", "`explode 1` is not a command");
    dev.type_command("kill 1", "node 1 is stopped");
    dev.type_command("pause 1", "Restart the node first");
    dev.client(2).send(&["SHUTDOWN"]).expect("send command");
    wait_for("the exit is reported", || dev.output().contains("node 2 is stopped").then_some(()));
}

#[test]
fn signals_stop_all_nodes_and_remove_the_data() {
    // Under `nohup`, a child would inherit that SIGHUP is ignored. It does not inherit a handler.
    signal_hook::flag::register(Signal::HUP.as_raw(), Arc::default()).expect("handle SIGHUP");
    for signal in [Signal::INT, Signal::TERM, Signal::HUP] {
        let (mut dev, pids) = start_with_paused_node();
        let temporary = dev.files.path().join("tmp");
        let entries = || fs::read_dir(&temporary).expect("list directory").count();
        assert_eq!(entries(), 1);
        assert_eq!(dev.stop(signal), Some(0), "{}", dev.output());
        assert_eq!(pids.iter().find_map(|pid| process_state(pid)), None);
        assert_eq!(entries(), 0);
    }
}

#[test]
fn nodes_do_not_outlive_a_killed_supervisor() {
    for has_paused_node in [false, true] {
        let mut dev = if has_paused_node { start_with_paused_node().0 } else { Dev::start(&[]) };
        dev.type_command("restart 3", "node 3 is running");
        assert_eq!(dev.stop(Signal::KILL), None);
        let pids = dev.node_pids();
        assert!(pids.len() >= 4, "{pids:?}");
        wait_for("all nodes end", || {
            pids.iter().all(|it| process_state(it).is_none()).then_some(())
        });
    }
}

#[test]
fn a_directory_keeps_the_data_for_the_next_run() {
    let parent = TempDir::new();
    let dir = parent.path().join("cluster").display().to_string();
    let mut first = Dev::start(&["--dir", &dir]);
    assert_eq!(query(&mut first.client(1), "SET kept yes"), "OK");

    let (port, _reservation) = reserve_ports();
    let port = port.to_string();
    let error = startup_error(&["dev", "--dir", &dir, "--port", &port]);
    assert!(error.contains("exited during startup") && error.contains(&dir), "{error}");
    assert_eq!(first.stop(Signal::INT), Some(0));
    let error = startup_error(&["dev", "--dir", &dir, "--port", &port, "--nodes", "5"]);
    assert!(error.contains("Pass --nodes 3"), "{error}");

    fs::remove_dir_all(Path::new(&dir).join("node3")).expect("remove directory"); // it rejoins
    let second = Dev::start(&["--dir", &dir]); // on other ports, because `first` holds its block
    assert_eq!(query(&mut second.client(3), "GET kept"), "yes");
}

#[test]
fn a_taken_port_is_named_in_the_error() {
    let (first, _reservation) = reserve_ports();
    // No other test uses the ninth peer port. A forked child can keep a listener open briefly.
    let _listener = TcpListener::bind(("127.0.0.1", first + 28)).expect("the port is free");
    let error = startup_error(&["dev", "--nodes", "9", "--port", &first.to_string()]);
    assert!(error.contains(&format!("port {}: ", first + 28)), "{error}");
    assert!(error.contains("--port"), "{error}");
}

#[test]
fn the_demo_loses_nothing_through_kills_and_pauses() {
    let mut dev = Dev::start(&["--demo"]);
    dev.wait_for_progress();
    for (fault, state, repair) in
        [("kill", "is stopped", "restart"), ("pause", "is paused", "resume")]
    {
        let line = dev.type_command(&format!("{fault} leader"), state);
        let id = line.split(' ').nth(1).expect("the line names the node");
        dev.wait_for_progress();
        dev.type_command(&format!("{repair} {id}"), "is running");
        dev.wait_for_progress();
    }
    dev.type_command("kill 1\nkill 2\nkill 3", "node 3 is stopped");
    dev.type_command("restart 1\nrestart 2\nrestart 3", "node 3 is running");
    dev.wait_for_progress();

    // The printed count is that of the real increments.
    let before = dev.wait_for_progress().writes[0];
    let stored: u64 = wait_for("node 1 serves", || {
        query(&mut Client::connect(dev.port).ok()?, "GET demo:counter").parse().ok()
    });
    assert_eq!(dev.stop(Signal::INT), Some(0), "{}", dev.output());
    let counts = dev.counts().expect("the final counts are printed");
    assert!((before..=counts.writes[0] + 1).contains(&stored), "{before} {stored} {counts:?}");
    assert_eq!((counts.lost, counts.unexpected), (0, 0));
}

#[test]
fn the_demo_notices_lost_and_repeated_writes() {
    let mut dev = Dev::start(&["--demo", "--nodes", "1"]);
    let mut client = dev.client(1);
    dev.wait_for_counts("the counter has grown", |counts| counts.writes[0] > 10);

    query(&mut client, "DECRBY demo:counter 7");
    assert_eq!(dev.wait_for_counts("the counter's loss", |counts| counts.lost > 0).lost, 7);
    assert_eq!(query(&mut client, "RPOP demo:queue 3").split(' ').count(), 3);
    assert_eq!(dev.wait_for_counts("the queue's loss", |counts| counts.lost > 7).lost, 10);
    wait_for("the lock is held", || (query(&mut client, "DEL demo:lock") == "1").then_some(()));
    assert_eq!(dev.wait_for_counts("the lock's loss", |counts| counts.lost > 10).lost, 11);
    let lost = 11 + query(&mut client, "RPOP demo:queue 1000").split(' ').count() as u64;
    let counts = dev.wait_for_progress();
    assert_eq!((counts.lost, counts.unexpected), (lost, 0));

    query(&mut client, "INCR demo:counter");
    dev.wait_for_counts("the repeated increment", |counts| counts.unexpected == 1);
    query(&mut client, "RPUSH demo:queue 1");
    dev.wait_for_counts("the repeated job", |counts| counts.unexpected == 2);
    assert_eq!(dev.wait_for_progress().lost, lost);
    assert_eq!(dev.stop(Signal::INT), Some(1));
    assert!(dev.output().contains("demo:queue delivered job 1 instead of"), "{}", dev.output());
}

#[test]
fn the_demo_stops_after_a_flush_and_reports_no_loss() {
    let mut dev = Dev::start(&["--demo", "--nodes", "1"]);
    dev.wait_for_progress();
    query(&mut dev.client(1), "FLUSHALL");
    wait_for("the demo stops", || dev.output().contains("a client has flushed").then_some(()));
    assert_eq!(dev.stop(Signal::INT), Some(0), "{}", dev.output());
}

#[test]
fn included_file_cannot_move_or_detach_a_node() {
    let dir = TempDir::new();
    let (file, data) = (dir.path().join("redis.conf"), dir.path().join("data"));
    let settings = format!("port 1\ndaemonize yes\ndir {}\nmaxclients 77\n", data.display());
    fs::write(&file, settings).expect("the directory is writable");
    let dev = Dev::start(&["--nodes", "1", "--", "--include", &file.to_string_lossy()]);
    assert_eq!(query(&mut dev.client(1), "CONFIG GET maxclients"), "[maxclients 77]");
    assert_eq!(query(&mut dev.client(1), "CONFIG GET daemonize"), "[daemonize no]");
    assert!(!data.exists());
}

#[test]
fn end_of_input_stops_a_cluster_that_never_becomes_ready() {
    let flags =
        ["dev", "--nodes", "1", "--port", "0", "--stop-at-eof", "--", "--bind", "127.0.0.2"];
    let mut dev = steadfast(&flags).stdin(Stdio::null()).spawn().expect("spawn steadfast");
    assert!(wait_for("the process exits", || dev.try_wait().expect("poll process")).success());
}

#[test]
fn server_flags_reach_the_nodes_unless_they_would_break_the_cluster() {
    let mut dev = Dev::start(&["--nodes", "1", "--", "--maxclients", "77"]);
    assert_eq!(query(&mut dev.client(1), "CONFIG GET maxclients"), "[maxclients 77]");
    dev.type_command("cut-off 1", "--faults");
    assert!(startup_error(&["dev", "--", "--PORT=7"]).contains("--port cannot be a server flag"));
    assert!(startup_error(&["dev", "--", "redis.conf"]).contains("--include"));
}

#[test]
fn shards_run_the_demo_and_continue_from_their_directory() {
    let dir = TempDir::new();
    let dir = dir.path().display().to_string();
    let mut first = Dev::start(&["--shards", "2", "--demo", "--dir", &dir]);
    let b_port = first.port + 40;
    // `foo` is in slot 12182.
    assert!(query(&mut first.client(1), "SET foo kept").starts_with("-MOVED 12182 "));
    assert_eq!(query(&mut first.client(41), "SET foo kept"), "OK");
    assert!(first.output().contains(&format!("http://127.0.0.1:{} (shard b)", b_port + 30)));
    first.wait_for_progress();
    let mut moved = steadfast(&["shard", "move", "0-8000", "--to", "b", "-p", &b_port.to_string()]);
    let moved = moved.output().expect("run steadfast");
    assert!(moved.status.success(), "{moved:?}");
    first.type_command("kill 1", "followed by a shard");
    first.type_command("kill b leader", "of shard b is stopped");
    first.wait_for_progress();
    assert_eq!(first.stop(Signal::INT), Some(0), "{}", first.output());

    let (port, _reservation) = reserve_ports();
    let error = startup_error(&["dev", "--dir", &dir, "--port", &port.to_string()]);
    assert!(error.contains("Pass --shards 2"), "{error}");
    let error =
        startup_error(&["dev", "--dir", &dir, "--port", &port.to_string(), "--shards", "2"]);
    assert!(error.contains(&format!("Pass --port {}", first.port)), "{error}");
    let ports = (first.port, first.reservation.try_clone().expect("clone socket"));
    let second = Dev::start_on(ports, &["--shards", "2", "--dir", &dir]);
    assert_eq!(query(&mut second.client(42), "GET foo"), "kept");
}
