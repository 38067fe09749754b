"""The image of our workflows has each program that the scripts of CI and the tests call, or a script installs it."""

import re
from collections.abc import Iterator

import parts
import pytest
from commands import ROOT

SHELL = """
break case cd command continue disown do done echo elif else esac eval exec exit export fi for hash if kill local mapfile
declare printf pwd read return set shift test then trap type ulimit umask unset until wait while
"""

BASE_IMAGE = """
apt-cache apt-config apt-get as awk basename bash c++ cat cc chmod chown chroot cksum cmp comm cp curl cut date dd df diff
dirname dpkg dpkg-deb dpkg-query du env false find findmnt flock gcc git grep gzip head hostname id install ldd ln ls make mkdir
mkfs.ext4 mknod mktemp mount mountpoint mv nohup nsenter objcopy openssl patch pidof pip pivot_root python python3 readlink
realpath renice rm rmdir sed seq setpriv setsid sh sleep sort stat tac tail tar tee timeout touch tr true truncate umount uname
uniq unshare wc xargs xz
"""
"""Programs of the image `python`: Debian's required packages, and those of `buildpack-deps`."""

PROVIDERS = {
    ".github/Dockerfile": {
        "--from=golang:1.27-": "go",
        "--from=node:26-": "node",
        "--from=rust:1.100-": "cargo",
        "--from=maven:3.10-eclipse-temurin-25": "java mvn",
        "--from=mambaorg/micromamba": "micromamba",
        " iproute2 ": "ip",
        " openssh-client ": "ssh ssh-keygen",
    },
    ".ci/install": {
        "from_conda actionlint": "actionlint",
        "openssh>=": "sshd",
        "debian mmdebstrap slirp4netns": "mmdebstrap slirp4netns",
        "extras=test": "pytest sunder",
        ",lint,": "deptry lint-imports pyright ruff",
    },
    ".ci/docker-engine": {"+=(docker.io)": "containerd ctr docker dockerd", "+=(iptables)": "iptables"},
    ".ci/kubernetes": {"kubernetes-node=": "kube-proxy kubelet", "kubernetes-client=": "kubectl"},
}
"""For each file, the text that installs some programs."""

COMMAND = re.compile(
    r"(?:^|[;|]|&&|(?<![(=])\((?!\()|\{ )\s*(?:(?:!|if|elif|then|else|do|while|until|exec)\s+|\w+=[^\s(]*[ ]+)*"
    r"([a-z][\w.+-]*)(?=[ ;\n])",
    re.MULTILINE,
)
CALL = re.compile(r"""(?:shutil\.which\(|subprocess\.\w+\(\s*\[)"([a-z][\w.+-]*)["]""")


def list_commands(script: str) -> set[str]:
    """Returns the first words of a script's commands, without its own functions and those of the shell."""
    code = re.sub(r"(?s)<<'?([A-Z]+)'?(.*?\n).*?\n *\1\n", r"\2", script).replace("\\\n", " ")
    code = re.sub(r"(?m)^ *#.*| # .*", "", code)
    code = re.sub(
        r"""'[^'\n]*'|(?<!\S)"(?:(?!\$\()[^"\n])*"|\w+\+?=\([^)]*\)|(?m:^ *[\w |*-]+\)(?= |$))""", "_", code
    )
    return set(COMMAND.findall(code)) - {*SHELL.split(), *re.findall(r"(\w+)\(\) [{(]", script)}


def list_calls() -> Iterator[tuple[str, str]]:
    """Yields each program that CI or the night calls, with its caller."""
    for file in sorted((ROOT / ".ci").iterdir()):
        if file.is_file() and (text := file.read_text()).startswith("#!/usr/bin/env bash"):
            yield from ((program, file.name) for program in list_commands(text))
    for part in (*parts.RUN, *parts.NIGHT):
        yield from ((program, part.name) for program in list_commands("\n".join([*part.commands, ""])))
    for file in (*(ROOT / "tests").rglob("*.py"), *(ROOT / ".ci").glob("*.py")):
        if "benchmarks" not in file.parts:  # no workflow runs them
            yield from ((program, file.name) for program in CALL.findall(file.read_text()))


def test_each_program_is_in_the_image_or_gets_installed() -> None:
    there = {*BASE_IMAGE.split()}
    for file, providers in PROVIDERS.items():
        text = (ROOT / file).read_text()
        there.update(
            program for sign, programs in providers.items() if sign in text for program in programs.split()
        )
    assert {each for each in list_calls() if each[0] not in there} == set()


def test_the_image_has_the_python_of_the_project() -> None:
    version = (ROOT / ".python-version").read_text().strip()
    assert f"\nFROM python:{version}-" in (ROOT / ".github/Dockerfile").read_text()


@pytest.mark.parametrize(
    ("script", "programs"),
    [
        ('from_cargo() { DEBUG=false cargo install "$1"; }\nfrom_cargo x\n', "cargo"),
        ('if ! zig build; then (cd "$(go env GOPATH)" && npm ci); fi # then gdb it\n', "go npm zig"),
        ("cat <<END | jq .\nno program\nEND\n", "cat jq"),
    ],
)
def test_the_programs_of_a_script_are_found(script: str, programs: str) -> None:
    assert sorted(list_commands(script)) == programs.split()
