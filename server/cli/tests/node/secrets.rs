//! Other users of the machine cannot read the data, and cannot find a password in the process list,
//! in error messages or on disk.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;

use crate::certificates::{Identity, authority};
use crate::harness::{
    Node, TempDir, free_port, next_reply, query, startup_error, steadfast, wait_for, wait_for_log,
};
use crate::history::files_with;
use crate::logins::{log_in, run};

fn mode(path: &Path) -> u32 {
    fs::metadata(path).expect("the file exists").permissions().mode() & 0o7777
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).expect("the test owns the file");
}

/// The server's title shows only its address, and a tool hides arguments that contain a password.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
fn process_title_contains_no_password() {
    let title =
        |id: u32| fs::read_to_string(format!("/proc/{id}/cmdline")).expect("the process runs");
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &["--requirepass", "hunter2", "--masterauth", "hunter3"]);
    log_in(&node, "hunter2");
    let expected = format!("{}\x00127.0.0.1:{}", env!("CARGO_BIN_EXE_steadfast"), node.port);
    assert_eq!(title(node.process_id()).trim_end_matches('\0'), expected);

    let mut tool =
        steadfast(&["cli", "-p", &node.port.to_string(), "-a", "hunter2", "BLPOP", "list", "0"]);
    let mut tool = tool.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("the tool runs");
    wait_for("the tool hides its arguments", || title(tool.id()).contains("hidden").then_some(()));
    assert!(!title(tool.id()).contains("hunter"));
    drop(node);
    tool.wait().expect("the tool exits when its connection closes");
}

/// A configuration error on a line that contains a password is reported without the password.
#[test]
fn startup_errors_contain_no_password() {
    let dir = TempDir::new();
    let file = dir.path().join("redis.conf").display().to_string();
    for text in [
        "requirepass=hunter2",
        "requirepass two hunter2",
        "appendonly yes requirepass hunter2",
        "user bob on hunter2",
        "user bob on >two hunter2",
        "user bob (>hunter2)",
        "rename-command nope hunter2",
        "hunter2",
        "requirepasshunter2",
        "port 1\\nrequirepass hunter2",
        "save hunter2",
        "user bob on +@all>hunter2",
        "user >hunter2 +nope",
    ] {
        fs::write(&file, text).expect("the directory is writable");
        let error = startup_error(&["server", &file]);
        assert!(!error.contains("hunter2"), "{error}");
    }
    for text in
        ["hunter2", "user bob\ton\thunter2", "user bob on +@all>hunter2", "user bob # >hunter2"]
    {
        fs::write(&file, text).expect("the directory is writable");
        let error = startup_error(&["server", "--aclfile", &file]);
        assert!(error.contains("redis.conf:1") && !error.contains("hunter2"), "{error}");
    }
}

/// Asserts that `output` contains `expected`, and no part of the key in `pem` as letters or numbers.
fn assert_hides_key(pem: &str, output: &str, expected: &str) {
    assert!(output.contains(expected), "no `{expected}` in: {output}");
    let output = output.replace(' ', "");
    let line = pem.lines().nth(2).expect("the key has several lines");
    for part in line.as_bytes().as_chunks::<8>().0 {
        let numbers = format!("{part:?}").replace([' ', '[', ']'], "");
        let letters = String::from_utf8_lossy(part);
        assert!(!output.contains(&numbers) && !output.contains(&*letters), "{output}");
    }
}

fn identity_and_key() -> (Identity, String) {
    let authority = authority();
    let identity = Identity::new("127.0.0.1", &authority, &authority);
    let pem = fs::read_to_string(&identity.settings.key).expect("the key exists");
    (identity, pem)
}

/// The server and the tools name the file and its defect, whichever flag a damaged key is given to.
#[test]
fn startup_errors_contain_no_key() {
    let ((identity, pem), dir) = (identity_and_key(), TempDir::new());
    let (file, port) = (dir.path().join("damaged.pem").display().to_string(), free_port());
    let (data, port) = (dir.path().join("data").display().to_string(), port.to_string());
    let server = [&["server", "--dir", &data, "--tls-port", &port], &identity.flags()[..]].concat();
    let node = Node::start(&dir.path().join("plain"), &[]);
    drop(node.client());
    let (plain_port, files) = (node.port.to_string(), &identity.settings);
    let cli = ["cli", "-p", &plain_port, "--tls"];
    let commands = [
        [&server[..], &["--tls-key-file", &file]].concat(),
        [&server[..], &["--tls-cert-file", &file]].concat(),
        [&server[..], &["--tls-ca-cert-file", &file]].concat(),
        [&cli[..], &["--cacert", &file, "PING"]].concat(),
        [&cli[..], &["--insecure", "--cert", &files.certificate, "--key", &file, "PING"]].concat(),
    ];
    for (text, expected) in [
        (pem.replace('\n', " "), "damaged.pem: the line ends are missing in line 1"),
        (pem.replace('\n', ""), "damaged.pem: the line ends are missing in line 1"),
        (format!("\n{pem:?}"), "damaged.pem: the line ends are missing in line 2"),
        (pem.replace('\n', "\\n"), "damaged.pem: the line ends are missing in line 1"),
        (pem.replace("-----END", "END"), "damaged.pem: a block has no matching END line"),
        (pem.replacen("KEY-----\n", "KEY-----\n?", 1), "damaged.pem: a block is not valid Base64"),
    ] {
        fs::write(&file, text).expect("the directory is writable");
        commands.iter().for_each(|it| assert_hides_key(&pem, &startup_error(it), expected));
    }
    for flag in ["--tls-key-file", "--cluster-secret-file", "--aclfile"] {
        let error = startup_error(&[&server[..], &[flag, &pem]].concat());
        assert_hides_key(&pem, &error, "looks like the contents of a file");
    }
}

#[test]
fn running_node_reports_a_damaged_key_without_its_contents() {
    let ((identity, pem), dir) = (identity_and_key(), TempDir::new());
    let (log, port) = (dir.path().join("output").display().to_string(), free_port().to_string());
    let flags = [&["--logfile", &log, "--tls-port", &port], &identity.flags()[..]].concat();
    let node = Node::start(&dir.path().join("data"), &flags);
    let (mut client, expected) = (node.client(), "the line ends are missing");
    fs::write(&identity.settings.key, pem.replace('\n', " ")).expect("the file is writable");
    wait_for_log(&log, "failed to reload");
    let reply = query(&mut client, &format!("CONFIG SET tls-cert-file {}", identity.settings.key));
    assert_hides_key(&pem, &reply, "Unable to update TLS configuration");
    let status = steadfast(&["status", "-p", &node.port.to_string()]).output().expect("it runs");
    for output in [
        wait_for_log(&log, "cannot use --tls-cert-file"),
        String::from_utf8_lossy(&status.stdout).into_owned(),
        query(&mut client, "INFO"),
    ] {
        assert_hides_key(&pem, &output, expected);
    }
}

/// New and existing data directories become private, but a shared directory keeps its mode. The
/// files are always private and contain no password.
#[test]
fn the_data_directory_is_private() {
    for (before, has_socket, expected) in [
        (None, false, 0o700),
        (Some(0o755), false, 0o700),
        (Some(0o755), true, 0o711),
        (Some(0o1777), false, 0o1777),
    ] {
        let parent = TempDir::new();
        let dir = parent.path().join("data");
        if let Some(before) = before {
            fs::create_dir(&dir).expect("the directory is writable");
            set_mode(&dir, before);
        }
        let socket =
            if has_socket { dir.join("socket").display().to_string() } else { String::new() };
        let mut node = Node::start(&dir, &["--requirepass", "hunter2", "--unixsocket", &socket]);
        let mut client = log_in(&node, "hunter2");
        run(&mut client, "CONFIG SET requirepass hunter3");
        run(&mut client, "SAVE");
        node.kill();
        assert_eq!(mode(&dir), expected);
        let paths =
            fs::read_dir(&dir).expect("the directory exists").flatten().map(|entry| entry.path());
        for path in paths.filter(|path| path.is_file()) {
            assert_eq!(mode(&path), 0o600, "{}", path.display());
            let bytes = fs::read(&path).expect("the file is readable");
            assert!(!bytes.windows(6).any(|part| part == b"hunter"), "{}", path.display());
        }
    }
}

/// CONFIG REWRITE and ACL SAVE keep the permissions of their files. CONFIG REWRITE does not persist
/// `--reapply-config`.
#[test]
fn saved_files_keep_their_permissions() {
    let dir = TempDir::new();
    let (config, users) = (dir.path().join("redis.conf"), dir.path().join("users.acl"));
    for (path, mode) in [(&config, 0o600), (&users, 0o640)] {
        fs::write(path, "").expect("the directory is writable");
        set_mode(path, mode);
    }
    let flags = ["--aclfile", "users.acl", "--reapply-config"];
    let node = Node::start_with_file(Some(&config), dir.path(), &flags);
    let mut client = log_in(&node, "");
    for line in ["CONFIG SET requirepass secret", "CONFIG REWRITE", "ACL SAVE"] {
        run(&mut client, line);
    }
    assert_eq!((mode(&config), mode(&users)), (0o600, 0o640));
    let text = fs::read_to_string(&config).expect("the file was rewritten");
    assert!(text.contains("requirepass secret") && !text.contains("reapply-config"), "{text}");
}

/// The tools that write an RDB file make it private, even if an interrupted run has left a
/// world-readable temporary file.
#[test]
fn backups_and_exports_are_private() {
    let (dir, out) = (TempDir::new(), TempDir::new());
    let check = |name: &str, before: &[&str], after: &[&str]| {
        let (file, part) = (out.path().join(name), out.path().join(format!("{name}.part")));
        fs::write(&part, "").expect("the directory is writable");
        set_mode(&part, 0o666);
        let output = steadfast(before).arg(&file).args(after).output().expect("the tool runs");
        assert!(output.status.success(), "{output:?}");
        assert_eq!(mode(&file), 0o600, "{name}");
    };
    let mut node = Node::start(dir.path(), &[]);
    run(&mut log_in(&node, ""), "SET key value");
    let port = node.port.to_string();
    check("backup.rdb", &["backup"], &["--port", &port]);
    check("cli.rdb", &["cli", "-p", &port, "--rdb"], &[]);
    node.kill();
    check("export.rdb", &["export"], &["--dir", &dir.path().display().to_string()]);
}

#[test]
fn passwords_in_rejected_and_wrapped_commands_are_not_recorded() {
    let dir = TempDir::new();
    let log = dir.path().join("output").display().to_string();
    let flags = ["--slowlog-log-slower-than", "0", "--logfile", &log, "--loglevel", "debug"];
    let node = Node::start(dir.path(), &flags);
    let (mut client, mut monitor) = (node.client(), node.client());
    run(&mut monitor, "MONITOR");
    let lines = [
        "ACL SETUSER app on hunter2",
        "ACL SETUSER app #hunter2",
        "ACL SETUSER app <hunter2",
        "ACL SETUSER app (+get >hunter2)",
        "ACL SETUSER app (+get >hunter2",
        "ACL SETUSR app >hunter2",
        "CONFIG SET requirepas hunter2",
        "CONFIG SET timeout requirepass hunter2",
        "CONFIG SET requirepass two hunter2",
        "AUTH app hunter2",
        "AUTH app hunter2 more",
        "HELLO AUTH app hunter2",
        "HELLO 2 app hunter2",
        "MIGRATE host 1 key 0 1 AUTH hunter2",
    ];
    let wrappers = [
        "",
        "ONCE s N ",
        "ONCE s ",
        "FENCED k 1 ",
        "FENCED k ",
        "FENCED k 1 FENCED k 1 ",
        "ACL DRYRUN default ",
        "COMMAND GETKEYS ",
    ];
    for (number, line) in lines.iter().enumerate() {
        for wrapper in wrappers {
            let line = wrapper.replace(" N ", &format!(" {number} ")) + line;
            for command in [&line, "MULTI", &line, "EXEC"] {
                query(&mut client, command);
            }
            for report in ["SLOWLOG GET", "ACL LOG"] {
                assert!(!query(&mut client, report).contains("hunter2"), "{report}: {line}");
            }
        }
    }
    run(&mut client, "SET last finished");
    let mut shown = String::new();
    while !shown.contains("finished") {
        shown = next_reply(&mut monitor);
        assert!(!shown.contains("hunter2"), "{shown}");
    }
    assert_eq!(files_with(dir.path(), "hunter2"), [""; 0]);
}

#[test]
fn secret_in_place_of_a_path_is_hidden() {
    let (dir, secret) = (TempDir::new(), "/x9SEKRETq0vB7mC3dL8wH2tY5nK1rF6jP4aZ0uE9iQ=");
    let (dir, key) =
        (dir.path().display().to_string(), "--cacert=-----BEGIN PRIVATE KEY----- SEKRET");
    let member = ["--node-id", "1", "--cluster", "1=127.0.0.1:1", "--cluster-secret-file", secret];
    let server = [&["server", "--dir", &dir][..], &member].concat();
    let backup = ["backup", &format!("{dir}/backup.rdb"), "--tls", key, "--port"];
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("bind");
    let port = listener.local_addr().expect("it is bound").port().to_string();
    for arguments in [server, [&backup[..], &[&port]].concat()] {
        let error = startup_error(&arguments);
        assert!(error.contains("hidden") && !error.contains("SEKRET"), "{error}");
    }
}

#[test]
fn a_new_member_needs_a_secret_for_a_peer_port_that_other_machines_can_reach() {
    let (dir, member) = (TempDir::new(), format!("1=127.0.0.1:{}", free_port()));
    let flags = ["--node-id", "1", "--cluster", &member, "--peer-bind", "0.0.0.0"];
    let (path, port) = (dir.path().display().to_string(), free_port().to_string());
    let error = startup_error(&[&["server", "--dir", &path, "--port", &port], &flags[..]].concat());
    assert!(error.contains("--cluster-secret-file"), "{error}");
    // A node that has served has a cluster already.
    assert_eq!(query(&mut Node::start(dir.path(), &[]).client(), "SET key kept"), "OK");
    assert_eq!(query(&mut Node::start(dir.path(), &flags).client(), "GET key"), "kept");
}
