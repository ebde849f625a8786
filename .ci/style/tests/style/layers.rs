//! Enforces the layering inside each crate (see ARCHITECTURE.md). A top-level module may import
//! only from itself and from lower layers, which rules out import cycles. It must also contain all
//! inherent `impl` blocks of its types. Unit tests may import from any layer.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use super::{root, rust_files};

struct Crate {
    folder: &'static str,
    modules_max: usize,
    /// The top-level modules of each layer, lowest first.
    layers: &'static [&'static [&'static str]],
}

const CRATES: [Crate; 5] = [
    Crate {
        folder: "core",
        modules_max: 16,
        layers: &[
            &["base"],
            &["spec", "types", "level_1"],
            &["rdb", "acl", "script", "keyspace", "shard"],
            &["search"],
            &["state"],
            &["txn"],
            &["commands"],
            &["snapshot"],
            &["machine"],
        ],
    },
    Crate {
        folder: "replication",
        modules_max: 13,
        layers: &[
            &["ports", "histogram", "secret", "shell", "codec"],
            &["membership"],
            &["types"],
            &["wire"],
            &["node", "storage"],
            &["api", "transport"],
            &["driver"],
        ],
    },
    Crate {
        folder: "server",
        modules_max: 21,
        layers: &[
            &["errors", "resp", "lifecycle", "private_files"],
            &["redis_format"],
            &["config"],
            &["ports"],
            &["apply_tracker", "env"],
            &["client"],
            &["stats", "tracking", "shard"],
            &["frontend"],
            &["replica"],
            &["info"],
            &["commands"],
            &["event_loop"],
            &["http"],
            &["os"],
            &["run"],
        ],
    },
    Crate {
        folder: "server/ops",
        modules_max: 3,
        layers: &[&["history"], &["import"], &["start"]],
    },
    Crate {
        folder: "sim",
        modules_max: 18,
        layers: &[
            &["base"],
            &["ports", "trace"],
            &["history", "plan"],
            &["model"],
            &["check"],
            &["client"],
            &["workload"],
            &["scenario"],
            &["canary", "world"],
            &["view"],
            &["tool"],
        ],
    },
];

/// A library source file, without comments and unit tests.
struct Source {
    path: PathBuf,
    /// The names of the modules from the crate root to this file.
    module: Vec<String>,
    code: String,
}

impl Source {
    fn top_level(&self) -> &str {
        &self.module[0]
    }

    /// Returns the first segment after `prefix` in every path that starts with `prefix`, including
    /// paths in a `{…}` group.
    fn names_after(&self, prefix: &str) -> BTreeSet<&str> {
        let mut names = BTreeSet::new();
        for (at, _) in self.code.match_indices(prefix) {
            if self.code[..at].ends_with(|c| is_in_name(c) || c == ':') {
                continue;
            }
            let rest = &self.code[at + prefix.len()..];
            names.insert(first_name(rest));
            let mut depth = 0;
            for (at, character) in rest.char_indices() {
                depth += i32::from(character == '{') - i32::from(character == '}');
                match (depth, character) {
                    (..=0, _) => break,
                    (1, '{' | ',') => _ = names.insert(first_name(&rest[at + 1..])),
                    _ => {}
                }
            }
        }
        names.remove("");
        names
    }

    /// Returns the names that this file imports from the crate root.
    fn imports(&self) -> BTreeSet<&str> {
        let mut names =
            &self.names_after("crate::") | &self.names_after(&"super::".repeat(self.module.len()));
        names.remove("entry"); // `core` exports it from `core/base`, which is below every layer
        names
    }

    /// Returns the types for which this file has an inherent `impl` block.
    fn implemented_types(&self) -> impl Iterator<Item = &str> {
        let blocks = self.code.split("\nimpl").skip(1);
        let headers = blocks.filter_map(|block| block.split('{').next());
        let inherent =
            headers.filter(|header| !header.split_whitespace().any(|word| word == "for"));
        inherent.map(|header| {
            let mut depth = 0;
            let start = header.find(|character| {
                depth += i32::from(character == '<') - i32::from(character == '>');
                depth == 0 && is_in_name(character)
            });
            let path = header[start.unwrap_or(0)..].split(['<', ' ', '\n']).next();
            path.and_then(|path| path.rsplit("::").next()).expect("a split yields one part")
        })
    }

    fn declares(&self, name: &str) -> bool {
        ["struct ", "enum ", "type "].iter().any(|keyword| self.names_after(keyword).contains(name))
    }
}

fn is_in_name(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

fn first_name(text: &str) -> &str {
    text.trim_start().split(|c| !is_in_name(c)).next().expect("a split yields one part")
}

fn source(path: PathBuf, relative: &Path, text: &str) -> Source {
    let names = relative.with_extension("");
    let names = names.iter().map(|name| name.to_string_lossy().into_owned());
    let product = text.split("#[cfg(test)]\nmod tests {").next().expect("a split yields one part");
    let lines = product.lines().filter(|line| !line.trim_start().starts_with("//"));
    let code = lines.collect::<Vec<_>>().join("\n");
    Source { path, module: names.filter(|name| name != "mod").collect(), code }
}

fn sources(folder: &str) -> Vec<Source> {
    sources_in(&root().join(folder).join("src"))
}

fn sources_in(src: &Path) -> Vec<Source> {
    let sources = rust_files().into_iter().filter_map(|(path, text)| {
        let relative = path.strip_prefix(src).ok()?.to_owned();
        Some(source(path, &relative, &text))
    });
    let is_in_module =
        |source: &Source| source.module.first().is_some_and(|name| name != "lib" && name != "main");
    sources
        .filter(|source| is_in_module(source) && !source.module.contains(&"tests".into()))
        .collect()
}

fn assert_none(violations: &[String]) {
    assert!(violations.is_empty(), "{} violations:\n{}", violations.len(), violations.join("\n"));
}

#[test]
fn every_module_has_a_layer_and_a_line_in_the_architecture() {
    let architecture =
        fs::read_to_string(root().join("ARCHITECTURE.md")).expect("ARCHITECTURE.md exists");
    for Crate { folder, modules_max, layers } in CRATES {
        let sources = sources(folder);
        let present: BTreeSet<&str> = sources.iter().map(Source::top_level).collect();
        let listed: BTreeSet<&str> = layers.concat().into_iter().collect();
        assert_eq!(
            present, listed,
            "{folder}: the top-level modules differ from those that are assigned to a layer"
        );
        assert!(present.len() <= modules_max, "{folder} has too many top-level modules");
        for name in present {
            let is_described =
                ["/`", ".rs`"].iter().any(|end| architecture.contains(&format!("`{name}{end}")));
            assert!(is_described, "ARCHITECTURE.md does not describe {folder}/src/{name}");
        }
    }
}

fn upward_imports(sources: &[Source], layers: &[&[&str]]) -> Vec<String> {
    // Items in the crate root are treated as the highest layer.
    let layer = |name| layers.iter().position(|layer| layer.contains(&name)).unwrap_or(usize::MAX);
    let mut violations = Vec::new();
    for source in sources {
        let module = source.top_level();
        for name in source.imports() {
            if name != module && layer(name) >= layer(module) {
                violations.push(format!("{} imports `{name}`", source.path.display()));
            }
        }
    }
    violations
}

#[test]
fn modules_import_only_from_lower_layers() {
    assert_none(&CRATES.map(|it| upward_imports(&sources(it.folder), it.layers)).concat());
}

#[test]
fn tools_import_only_from_lower_layers() {
    let layers: &[&[&str]] = &[
        &["client"],
        &["paths", "progress", "signals"],
        &["bucket", "schedule"],
        &["cluster", "entrypoint", "offline", "redis_cli"],
        &["shard"],
        &["dev", "transfer"],
        &["args"],
    ];
    let sources = sources_in(&root().join("server/tools/src"));
    let present: BTreeSet<&str> = sources.iter().map(Source::top_level).collect();
    assert_eq!(present, layers.concat().into_iter().collect());
    assert_none(&upward_imports(&sources, layers));
}

#[test]
fn storage_imports_only_from_lower_layers() {
    let layers: &[&[&str]] = &[
        &["config", "error"],
        &["format"],
        &["read"],
        &["dir"],
        &["backup"],
        &["history"],
        &["writer"],
        &["recovery"],
        &["offline"],
        &["memory"],
    ];
    let mut sources = sources_in(&root().join("replication/src/storage"));
    for source in &mut sources {
        // Makes `storage` the root, and hides the other modules of the crate.
        let code = source.code.replace("crate::", "outside::");
        source.code = code.replace("outside::storage::", "crate::");
    }
    let present: BTreeSet<&str> = sources.iter().map(Source::top_level).collect();
    assert_eq!(present, layers.concat().into_iter().collect());
    assert_none(&upward_imports(&sources, layers));

    // Within a folder, the files can be removed in an order in which none imports a remaining one.
    let imports = |source: &Source, other: &Source| {
        let (folder, name) = (other.top_level(), other.module.get(1).map_or("", String::as_str));
        source.top_level() == folder
            && (source.names_after("super::").contains(name)
                || source.names_after(&format!("crate::{folder}::")).contains(name))
    };
    while let Some(at) = sources.iter().position(|it| !sources.iter().any(|to| imports(it, to))) {
        sources.swap_remove(at);
    }
    let cycle = sources.iter().map(|it| format!("{} depends on a cycle", it.path.display()));
    assert_none(&cycle.collect::<Vec<_>>());
}

#[test]
fn inherent_impl_blocks_stay_in_the_module_of_their_type() {
    let mut violations = Vec::new();
    for Crate { folder, .. } in CRATES {
        let sources = sources(folder);
        for source in &sources {
            let neighbors = || sources.iter().filter(|it| it.top_level() == source.top_level());
            for name in source.implemented_types() {
                if !neighbors().any(|neighbor| neighbor.declares(name)) {
                    violations.push(format!("{} has `impl {name}`", source.path.display()));
                }
            }
        }
    }
    assert_none(&violations);
}

/// The tests above would also pass if the parser found nothing, so this test verifies that it
/// recognizes imports and `impl` blocks.
#[test]
fn imports_and_impl_blocks_are_recognized() {
    let text = "use crate::{a::{x, y}, b};\nuse super::super::c::Z;\nuse super::near;\n// crate::comment\nfn f() { crate::d::g() }\n\
                impl<T: Into<u8>> other::Own<T> {}\nimpl Clone for Foreign {}\n#[cfg(test)]\nmod tests {\nuse crate::tested;\n}";
    let source = source(PathBuf::new(), Path::new("folder/file.rs"), text);
    assert_eq!(source.imports(), BTreeSet::from(["a", "b", "c", "d"]));
    assert_eq!(source.implemented_types().collect::<Vec<_>>(), ["Own"]);
}
