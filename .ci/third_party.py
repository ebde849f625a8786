"""Writes the CycloneDX SBOM and the third-party licenses of a binary or an image. Run it where they were built."""

import argparse
import html
import json
import re
import subprocess
import sys
from collections import defaultdict
from datetime import datetime, timezone
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote

LICENSE_FILE = re.compile(r"(^|/)(licen[cs]e|copying|copyright|notice)", re.IGNORECASE)
SOURCE_NOTICE = """
The complete source code of the components under the GPL and the LGPL is offered with this release, in the same place, as the file
whose name ends in third-party-sources.tar.gz. libgcc is exempt under the GCC Runtime Library Exception.
The source code of the CA certificates in the image is at https://snapshot.debian.org/package/ca-certificates/.

glibc is linked statically. To use a modified glibc, install it and run `cargo static -p steadfast` in the source code of this release.
"""


class Component(NamedTuple):
    name: str
    version: str
    purl: str
    license: str
    texts: list
    debian_source: str = ""  # set if the license requires us to offer the source code


def output(*command):
    return subprocess.check_output(command, encoding="utf-8").strip()


def read(path):
    return Path(path).read_text(encoding="utf-8").strip("\n")


def crate(package):
    name, version, directory = package["name"], package["version"], Path(package["manifest_path"]).parent
    expression = package["license"].replace("/", " OR ")
    files = sorted(path.relative_to(directory) for path in directory.rglob("*") if path.is_file())
    texts = [read(directory / file) for file in files if LICENSE_FILE.search(str(file)) and not str(file).startswith("test")]
    if not texts:
        # Only the appendix of this license names a copyright holder, so the rest of our copy will do.
        if "Apache-2.0" not in expression.split(" OR "):
            sys.exit(f"the crate {name} has no license file. Nothing was written. Add its license to {__file__}.")
        texts = [read("LICENSE").split("APPENDIX")[0].rstrip()]
    return Component(name, version, f"pkg:cargo/{name}@{quote(version)}", expression, texts)


def linked_crates(packages, triple):
    """Cargo.lock and `cargo metadata` also list the dependencies of tests, build scripts, macros and the other binaries."""
    tree = output("cargo", "tree", "--locked", "--package=steadfast", f"--target={triple}", "--edges=normal,no-proc-macro", "--prefix=none")
    linked = set(re.findall(r"(?m)^(\S+) v(\S+)", tree))
    return [crate(package) for package in packages if package["source"] and (package["name"], package["version"]) in linked]


def lua(package):
    (header,) = Path(package["manifest_path"]).parent.glob("lua-5.1.*/lua.h")
    version = header.parent.name.removeprefix("lua-")
    text = re.search(r"(?ms)^\* Copyright.*?(?=\n\*\*)", read(header))[0]
    return Component("lua", version, f"pkg:generic/lua@{version}", "MIT", [re.sub(r"(?m)^\* ?", "", text)])


def standard_library():
    version = output("rustc", "--version").split()[1]
    page = read(Path(output("rustc", "--print", "sysroot"), "share/doc/rust/COPYRIGHT-library.html"))
    text = re.sub(r"\n\s*\n", "\n\n", html.unescape(re.sub(r"<[^>]*>", "", page))).strip()
    return Component("rust-std", version, f"pkg:generic/rust-std@{version}", "MIT OR Apache-2.0", [text])


def debian_field(package, field):
    return output("dpkg-query", "--show", f"--showformat=${{{field}}}", package)


def debian(package, expression, version=None):
    """Describes the source package of an installed package, or another version of that source package."""
    name, version = debian_field(package, "source:Package"), version or debian_field(package, "source:Version")
    text = read(f"/usr/share/doc/{debian_field(package, 'Package')}/copyright")
    cited = sorted(set(re.findall(r"/usr/share/common-licenses/[\w.-]*\w", text)))
    purl = f"pkg:deb/debian/{name}@{quote(version, safe=':')}?arch=source&distro=debian-{read('/etc/debian_version')}"
    source = f"{name}={version}" if "GPL" in expression and "GCC-exception" not in expression else ""
    return Component(name, version, purl, expression, [text, *map(read, cited)], source)


def debian_components(triple, image):
    def package_of(library):
        path = Path(output(f"{triple.replace('-unknown', '')}-gcc", f"-print-file-name={library}")).resolve()
        return output("dpkg-query", "--search", path).split(": ")[0]

    libc = package_of("libc.a")
    yield debian(libc, "LGPL-2.1-or-later")
    yield debian(package_of("libgcc_eh.a"), "GPL-3.0-or-later WITH GCC-exception-3.1")
    if image:
        busybox = f"busybox-static:{debian_field(libc, 'Architecture')}"
        yield debian(busybox, "GPL-2.0-only")
        # BusyBox has its own static glibc, which may be older.
        yield debian(libc, "LGPL-2.1-or-later", re.search(r"glibc \(= (\S+)\)", debian_field(busybox, "Built-Using"))[1])
        yield debian("ca-certificates", "MPL-2.0")


def sbom(product, components):
    entries = [
        {"type": "library", "name": each.name, "version": each.version, "purl": each.purl, "licenses": [{"expression": each.license}]}
        for each in components
    ]
    metadata = {"timestamp": datetime.now(timezone.utc).isoformat(timespec="seconds"), "component": product}
    return {"bomFormat": "CycloneDX", "specVersion": "1.5", "version": 1, "metadata": metadata, "components": entries}


def licenses(components):
    """Lists each distinct text once, below the components that it applies to."""
    headings = defaultdict(set)
    for component in components:
        for text in component.texts:
            headings[text].add(f"{component.name} {component.version} ({component.license})")
    lines = ["Steadfast includes the third-party software below. Lua has been modified."]
    if any(component.debian_source for component in components):
        lines.append(SOURCE_NOTICE)
    for text, names in headings.items():
        lines += ["=" * 80, *sorted(names), "=" * 80, text, ""]
    return "\n".join(lines)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("triple", help="Rust's name of the platform")
    parser.add_argument("sbom", type=Path)
    parser.add_argument("licenses", type=Path)
    parser.add_argument("--image", action="store_true", help="include the other files of the image")
    parser.add_argument("--sources", type=Path, help="download the source code that we must offer into this directory")
    arguments = parser.parse_args()

    packages = json.loads(output("cargo", "metadata", "--locked", "--format-version=1", "--filter-platform", arguments.triple))["packages"]
    by_name = {package["name"]: package for package in packages}
    components = [*linked_crates(packages, arguments.triple), lua(by_name["lua-src"]), standard_library()]
    if "linux" in arguments.triple:
        components += {component.purl: component for component in debian_components(arguments.triple, arguments.image)}.values()
    for component in components:
        if arguments.sources and component.debian_source:
            download = ["apt-get", "source", "--download-only", "--only-source", component.debian_source]
            subprocess.run(download, cwd=arguments.sources, check=True)

    product = {"type": "container" if arguments.image else "application", "name": "steadfast", "version": by_name["steadfast"]["version"]}
    arguments.sbom.write_text(json.dumps(sbom(product, components), indent=2) + "\n")
    arguments.licenses.write_text(licenses(components), encoding="utf-8")


if __name__ == "__main__":
    main()
