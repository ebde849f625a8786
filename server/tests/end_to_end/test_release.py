"""The files that `.ci/release build` has written to the directory `--release`, and the commands of docs/installation.md.

`.ci/full release` builds the files. It also runs test_document.py with their binaries, and test_containers.py with their image."""

import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path

import pytest

from harness import isolation, snippets
from harness.docker import removing_containers, shell
from harness.pages import PYTHON_PACKAGE_VERSION, ROOT, VERSION, commands
from harness.processes import wait_until

pytestmark = [pytest.mark.full, pytest.mark.release, pytest.mark.timeout(600)]

PREFIX = f"steadfast-{VERSION}"
WHEEL = f"steadfast_client-{PYTHON_PACKAGE_VERSION}-py3-none-any.whl"
EMULATORS = {"amd64": "", "arm64": "qemu-aarch64"}
REGISTRY = "localhost:5000"
# A phrase from the license of each component that Cargo does not know.
BINARY_LICENSES = {
    "lua": "Lua.org, PUC-Rio",
    "rust-std": "The Rust Standard Library is dual-licensed",
    "glibc": "GNU LESSER GENERAL PUBLIC LICENSE",
    "gcc": "GCC RUNTIME LIBRARY EXCEPTION",
}
IMAGE_LICENSES = BINARY_LICENSES | {"busybox": "BusyBox is an aggregate", "ca-certificates": "Mozilla Public License"}
VALIDATE_SBOM = """\
import sys
from cyclonedx.schema import SchemaVersion
from cyclonedx.validation.json import JsonStrictValidator
sys.exit(JsonStrictValidator(SchemaVersion.V1_5).validate_str(open(sys.argv[1]).read()))
"""


@pytest.fixture(autouse=True)
def files(pytestconfig, engine, tmp_path, monkeypatch):
    """Runs each test in a copy of the files, with an engine that has no image."""
    directory = pytestconfig.getoption("release") or pytest.fail("this test needs the release files: run `.ci/full release`")
    monkeypatch.chdir(shutil.copytree(directory, tmp_path / "files"))
    with removing_containers():
        yield
    shell("docker image prune --all --force")


@pytest.fixture
def registry(processes, tools, tmp_path):
    configuration, storage = tmp_path / "registry.yml", {"filesystem": {"rootdirectory": str(tmp_path / "registry")}}
    configuration.write_text(json.dumps({"version": "0.1", "storage": storage, "http": {"addr": REGISTRY}}))
    process = processes.start([tools / "registry/usr/bin/docker-registry", "serve", configuration])
    wait_until("the registry listens", lambda: "listening on" in process.log.read_text())


@pytest.fixture(params=EMULATORS)
def architecture(request):
    """Unpacks the archive of an architecture into `archive`, and its image into `image`."""
    name = f"{PREFIX}-linux-{request.param}"
    shell(f"tar xzf {name}.tar.gz && mv {name} archive && docker load --input {name}-image.tar.gz")
    shell(f"mkdir image && docker export $(docker create steadfast:{VERSION}) | tar x --directory image")
    return request.param


def follow(*headings, replacements=()):
    """Runs the commands of sections of the installation page, and returns their output."""
    script = "".join(block for heading in ("Choose and verify the files", *headings) for block in commands("installation.md", heading))
    for old, new in replacements:
        assert old in script
        script = script.replace(old, new)
    return shell(f"set -e\n{script}")


def wait_until_healthy(count):
    wait_until("the nodes are healthy", lambda: len(shell("docker ps --quiet --filter health=healthy").split()) == count)


def components(sbom):
    return json.loads(Path(sbom).read_text())["components"]


def test_every_file_is_present_and_has_a_checksum():
    endings = (".tar.gz", ".cdx.json", "-image.tar.gz", "-image.cdx.json", "-third-party-sources.tar.gz")
    expected = {f"{PREFIX}-linux-{architecture}{ending}" for architecture in EMULATORS for ending in endings}
    expected |= {f"{PREFIX}.tgz", f"{PREFIX}-compose.tar.gz", WHEEL}
    expected |= {path.name for path in Path().glob(f"{PREFIX}-macos-*")}  # only the workflow builds these
    assert set(os.listdir()) == expected | {"SHA256SUMS"}
    assert set(follow().splitlines()) == {f"{name}: OK" for name in expected}


def test_archive_and_image_have_the_same_static_binary(architecture):
    assert sorted(os.listdir("archive")) == ["CHANGELOG.md", "LICENSE", "THIRD-PARTY-LICENSES", "docs", "steadfast", "steadfast.service"]
    assert shell(f"docker image inspect --format '{{{{.Architecture}}}}' steadfast:{VERSION}") == architecture
    shell("cmp archive/steadfast image/usr/local/bin/steadfast")
    assert "INTERP" not in shell("readelf --program-headers archive/steadfast image/bin/busybox")
    assert shell(f"{EMULATORS[architecture]} archive/steadfast --version").endswith(f") {VERSION}")
    assert {*shell(f"{EMULATORS[architecture]} image/bin/busybox --list").split(), "busybox"} == set(os.listdir("image/bin"))


def test_sboms_are_valid_and_each_component_has_a_license(architecture, tools):
    for ending, text, phrases in (
        ("", shell("cat archive/THIRD-PARTY-LICENSES"), BINARY_LICENSES),
        ("-image", shell("busybox xzcat image/THIRD-PARTY-LICENSES.xz"), IMAGE_LICENSES),
    ):
        sbom = f"{PREFIX}-linux-{architecture}{ending}.cdx.json"
        subprocess.run([tools / "cyclonedx/bin/python", "-c", VALIDATE_SBOM, sbom], check=True)
        assert {re.sub(r"-\d.*", "", each["name"]) for each in components(sbom) if "pkg:cargo/" not in each["purl"]} == set(phrases)
        expected = [*phrases.values(), *(f"\n{each['name']} {each['version']} (" for each in components(sbom))]
        assert [phrase for phrase in expected if phrase not in text] == []


def test_sbom_matches_the_shipped_programs(architecture):
    listed = {f"{each['name']}-{each['version']}" for each in components(f"{PREFIX}-linux-{architecture}-image.cdx.json")}
    # Panic messages contain the paths of source files.
    linked = set(re.findall(r"index\.crates\.io-\w+/([^/]+)/", Path("archive/steadfast").read_text("latin-1")))
    assert len(linked) > 50 and linked <= listed
    assert not [name for name in listed if name.startswith(("turmoil", "proptest", "syn-"))]
    busybox = re.search(r"\(Debian (\S+?)(\+b\d+)?\)", shell(f"{EMULATORS[architecture]} image/bin/busybox --help"))[1]
    assert f"busybox-{busybox}" in listed


@pytest.mark.parametrize("name", [f"{PREFIX}-linux-{architecture}" for architecture in EMULATORS])
def test_sources_of_copyleft_components_are_complete(name):
    shell(f"tar xzf {name}-third-party-sources.tar.gz --strip-components 1")
    copyleft = [each for each in components(f"{name}-image.cdx.json") if re.fullmatch(r"L?GPL\S+", each["licenses"][0]["expression"])]
    assert {each["name"] for each in copyleft} == {"glibc", "busybox"}
    for each in copyleft:
        description = Path(f"{each['name']}_{each['version'].split(':')[-1]}.dsc").read_text()
        checksums = "".join(f"{digest}  {file}\n" for digest, file in re.findall(r"(?m)^ (\w{64}) \d+ (\S+)$", description))
        subprocess.run(["sha256sum", "--check"], input=checksums, text=True, check=True)


def test_binary_installs(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    assert follow("Install the binary", replacements=[("sudo ", ""), ("/usr/local/bin", str(tmp_path))]).endswith(f"steadfast {VERSION}")


def test_documented_samples_run_with_the_wheel_against_the_image(tmp_path):
    pip = f"{sys.executable} -m pip install --no-index --prefix {tmp_path}"
    follow("Install the Python client", "Load the image", "Start a node with launchpad", replacements=[("pip install", pip)])
    wait_until_healthy(1)
    isolation.resolve_redis_to(1)
    samples = (snippets.BASIC + snippets.RATE_LIMITING).replace("import redis", "import steadfast as redis")
    Path("program.py").write_text(f"{samples}\nprint(check_rate_limit(1, 1), check_rate_limit(1, 1), redis.__file__)")
    (packages,) = tmp_path.glob("lib/*/site-packages")
    assert shell(f"PYTHONPATH={packages} {sys.executable} program.py") == f"value\nTrue False {packages}/steadfast/__init__.py"


def test_wheel_has_the_whole_client_and_the_license():
    package = ROOT / "server/python-client/steadfast"
    expected = {f"steadfast/{path.name}": path for path in package.iterdir() if path.is_file()}
    expected[f"steadfast_client-{PYTHON_PACKAGE_VERSION}.dist-info/licenses/LICENSE"] = ROOT / "LICENSE"
    with zipfile.ZipFile(WHEEL) as wheel:
        assert [name for name, path in expected.items() if wheel.read(name) != path.read_bytes()] == []


def test_chart_renders_with_the_pushed_image(registry, tools):
    replacements = [("registry.example.com", REGISTRY), ("helm install", f"{tools}/chart/bin/helm template")]
    manifests = follow("Load the image", "Install the chart", replacements=replacements)
    assert "kind: StatefulSet" in manifests and f'image: "{REGISTRY}/steadfast:{VERSION}"' in manifests
    chart = ROOT / "deploy/helm/steadfast"
    with tarfile.open(f"{PREFIX}.tgz") as archive:
        assert set(archive.getnames()) >= {str(path.relative_to(chart.parent)) for path in chart.rglob("*") if path.is_file()}


@pytest.mark.parametrize(("arguments", "error"), [("v0.0.0 new", "the tag is v0.0.0"), (f"v{VERSION} new packages sparc", "'sparc'")])
def test_build_refuses_bad_arguments(arguments, error):
    assert error in shell(f"! {ROOT}/.ci/release build {arguments}")
    assert not Path("new").exists()


def test_publish_pushes_one_image_that_launchpad_can_pull(registry, tmp_path):
    """GitHub and macOS are out of reach, so `gh` only prints its arguments, and the archives for macOS are empty."""
    (tmp_path / "gh").symlink_to("/bin/echo")
    publish = f'PATH="{tmp_path}:$PATH" {ROOT}/.ci/release publish v{VERSION} . {REGISTRY}/steadfast'
    shell(f"rm --force {PREFIX}-macos-*")
    assert f"lacks {PREFIX}-macos-amd64.tar.gz" in shell(f"! {publish}")
    shell(f"touch {PREFIX}-macos-amd64.tar.gz {PREFIX}-macos-arm64.tar.gz")
    assert "do not match SHA256SUMS" in shell(f"! {publish}")
    shell(f"{ROOT}/.ci/release build v{VERSION} . packages")

    image, uploads = re.search(r"release create .*`(\S+@sha256:\w+)`\. (.*)", shell(publish)).groups()
    assert set(uploads.split()) == set(os.listdir())
    manifests = json.loads(shell(f"docker manifest inspect --insecure {image}"))["manifests"]
    assert {manifest["platform"]["architecture"] for manifest in manifests} == set(EMULATORS)

    shell(f"docker image prune --all --force && tar xzf {PREFIX}-compose.tar.gz --strip-components 1")
    Path("services.config").write_text(f"ENABLE_REDIS=cluster\nSTEADFAST_IMAGE={image}\n")
    shell("./launchpad.sh run-local")
    wait_until_healthy(3)
