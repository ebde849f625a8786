//! Tests `launchpad.sh`: how it parses services.config, and how it reports missing tools. Docker is
//! replaced by a script that prints its arguments.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

const COMPOSE: &str = "#!/bin/sh\necho \"$COMPOSE_FILE: $*\"\n";

/// A temporary project directory, with a `bin` directory that is the script's entire `PATH`.
struct Project(PathBuf);

impl Project {
    fn new(name: &str, docker: Option<&str>) -> Self {
        let path = std::env::temp_dir().join(format!("steadfast-{name}-{}", std::process::id()));
        let bin = path.join("bin");
        fs::create_dir_all(&bin).expect("create directory");
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../launchpad.sh");
        fs::copy(script, path.join("launchpad.sh")).expect("path exists");
        for tool in ["dirname", "sed", "tail", "tr"] {
            let candidates = ["/bin", "/usr/bin"].map(|candidate| Path::new(candidate).join(tool));
            let found = candidates
                .iter()
                .find(|candidate| candidate.exists())
                .expect("the tool is installed");
            symlink(found, bin.join(tool)).expect("create symlink");
        }
        if let Some(docker) = docker {
            fs::write(bin.join(docker), COMPOSE).expect("write file");
            let mode = fs::Permissions::from_mode(0o755);
            fs::set_permissions(bin.join(docker), mode).expect("path is writable");
        }
        Self(path)
    }

    /// Runs the script. Returns whether it succeeded, and its combined standard output and error.
    fn run(&self, config: impl AsRef<[u8]>) -> (bool, String) {
        fs::write(self.0.join("services.config"), config).expect("write file");
        let mut command = Command::new("/bin/sh");
        let command = command.arg(self.0.join("launchpad.sh")).arg("run-local");
        let result = command.env("PATH", self.0.join("bin")).output().expect("run /bin/sh");
        let text = [result.stdout, result.stderr].concat();
        (result.status.success(), String::from_utf8_lossy(&text).trim().to_owned())
    }
}

impl Drop for Project {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Unambiguous spellings are accepted. Other values get an error that lists the valid ones.
#[test]
fn services_config_is_parsed_leniently() {
    let project = Project::new("launchpad", Some("docker"));
    let one = "docker-compose.redis.yml: compose up --detach";
    let three = "docker-compose.cluster.yml: compose up --detach";
    for (config, expected) in [
        ("# ENABLE_REDIS=false\nENABLE_REDIS=true\n", one),
        ("ENABLE_REDIS=True\r\nOTHER=1\r\n", one),
        ("ENABLE_REDIS = \"TRUE\" # one node", one),
        ("  ENABLE_REDIS='yes'\n", one),
        ("ENABLE_REDIS=Cluster\n", three),
        ("\u{feff}enable_redis=true", one),
        ("# ours\rENABLE_REDIS=true\r", one),
        ("export\tENABLE_REDIS=true\t# größer\n", one),
        ("ENABLE_REDDIS=true\n", "ignoring line 1"),
        ("ENABLE_REDIS=false\n", "enables no service"),
        ("ENABLE_REDIS=\n", "enables no service"),
        ("# nothing here\n", "enables no service"),
    ] {
        let (success, output) = project.run(config);
        assert!(success && output.contains(expected), "{config:?}: {output}");
    }
    for config in ["ENABLE_REDIS=ture\n", "ENABLE_REDIS=truecluster\n"] {
        let (success, output) = project.run(config);
        assert!(!success && output.contains("It can be true"), "{config:?}: {output}");
    }
    let utf16 = "\u{feff}# größer\r\nENABLE_REDIS=cluster\r\n".encode_utf16();
    let (success, output) = project.run(utf16.flat_map(u16::to_le_bytes).collect::<Vec<_>>());
    assert!(success && output.contains(three), "{output}");
    let (success, output) = project.run("\nENABLE_REDIS true\n");
    assert!(!success && output.contains("line 2 is not of the form"), "{output}");
}

#[test]
fn cluster_does_not_start_empty_beside_the_data_of_the_single_node() {
    let project = Project::new("volumes", Some("docker"));
    for (volumes, starts) in [("data", false), ("data data_2", true), ("", true)] {
        let has_volume = format!(
            "[ $1 = volume ] || {{ echo \"$*\"; exit; }}\nfor it in {volumes}; do [ $3 != ai-launchpad_redis_$it ] || exit 0; done; exit 1"
        );
        fs::write(project.0.join("bin/docker"), format!("#!/bin/sh\n{has_volume}")).expect("write");
        let (success, output) = project.run("ENABLE_REDIS=cluster");
        assert_eq!((success, output.contains("up --detach")), (starts, starts), "{output}");
        assert_eq!(output.contains("Grow to three nodes"), !starts, "{output}");
    }
}

#[test]
fn compose_v1_works_and_missing_compose_is_reported() {
    let (success, output) =
        Project::new("compose-1", Some("docker-compose")).run("ENABLE_REDIS=true");
    assert_eq!(
        (success, &*output),
        (true, "docker-compose.redis.yml: --compatibility up --detach")
    );
    let (success, output) = Project::new("compose-0", None).run("ENABLE_REDIS=true");
    assert!(!success && output.contains("Install Docker Desktop"), "{output}");
}
