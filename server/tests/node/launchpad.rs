//! The launchpad script: what it starts follows from services.config, however people write there, and what is missing is named. In the
//! place of Docker stands a script that says what it was asked.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

const COMPOSE: &str = "#!/bin/sh\necho \"$COMPOSE_FILE: $*\"\n";

/// A project of its own, and the only programs that its script finds.
struct Project(PathBuf);

impl Project {
    fn new(name: &str, docker: Option<&str>) -> Self {
        let path = std::env::temp_dir().join(format!("steadfast-{name}-{}", std::process::id()));
        let bin = path.join("bin");
        fs::create_dir_all(&bin).expect("there is room");
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../launchpad.sh");
        fs::copy(script, path.join("launchpad.sh")).expect("it is there");
        for tool in ["dirname", "sed", "tail", "tr"] {
            let places = ["/bin", "/usr/bin"].map(|place| Path::new(place).join(tool));
            let found = places.iter().find(|place| place.exists()).expect("every system has it");
            symlink(found, bin.join(tool)).expect("the directory is ours");
        }
        if let Some(docker) = docker {
            fs::write(bin.join(docker), COMPOSE).expect("there is room");
            let mode = fs::Permissions::from_mode(0o755);
            fs::set_permissions(bin.join(docker), mode).expect("it is ours");
        }
        Self(path)
    }

    /// What the script says, on whichever way, and whether it was content.
    fn run(&self, config: &str) -> (bool, String) {
        fs::write(self.0.join("services.config"), config).expect("there is room");
        let mut command = Command::new("/bin/sh");
        let command = command.arg(self.0.join("launchpad.sh")).arg("run-local");
        let ended = command.env("PATH", self.0.join("bin")).output().expect("there is a shell");
        let said = [ended.stdout, ended.stderr].concat();
        (ended.status.success(), String::from_utf8_lossy(&said).trim().to_owned())
    }
}

impl Drop for Project {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// What is clearly meant is done; what is not is refused, and says what can be written there.
#[test]
fn what_is_meant_is_started() {
    let project = Project::new("launchpad", Some("docker"));
    let one = "docker-compose.redis.yml: compose up --detach";
    let three = "docker-compose.cluster.yml: compose up --detach";
    for (config, started) in [
        ("# ENABLE_REDIS=false\nENABLE_REDIS=true\n", one),
        ("ENABLE_REDIS=True\r\nOTHER=1\r\n", one),
        ("ENABLE_REDIS = \"TRUE\" # one node", one),
        ("  ENABLE_REDIS='yes'\n", one),
        ("ENABLE_REDIS=Cluster\n", three),
        ("ENABLE_REDIS=false\n", "enables nothing"),
        ("ENABLE_REDIS=\n", "enables nothing"),
        ("# nothing here\n", "enables nothing"),
    ] {
        let (is_content, said) = project.run(config);
        assert!(is_content && said.contains(started), "{config:?}: {said}");
    }
    for config in ["ENABLE_REDIS=ture\n", "ENABLE_REDIS=truecluster\n"] {
        let (is_content, said) = project.run(config);
        assert!(!is_content && said.contains("It can be true"), "{config:?}: {said}");
    }
}

/// Version 1 of Compose will do; where there is none the script says what to install.
#[test]
fn compose_is_found_or_named() {
    let (is_content, said) =
        Project::new("compose-1", Some("docker-compose")).run("ENABLE_REDIS=true");
    assert_eq!(
        (is_content, &*said),
        (true, "docker-compose.redis.yml: --compatibility up --detach")
    );
    let (is_content, said) = Project::new("compose-0", None).run("ENABLE_REDIS=true");
    assert!(!is_content && said.contains("Install Docker Desktop"), "{said}");
}
