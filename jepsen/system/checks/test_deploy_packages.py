"""Builds the release archive and the Debian package from a binary, unpacks them, and runs a node from each with the packaged files.

Nothing is installed. The package's scripts run with mock commands, which record their arguments.
"""

import os
import re
import shlex
import subprocess
from pathlib import Path

from commands import DEPLOY, background, expect, expect_records, get, lines, produce, run
from harness import require, retry

CONFIGURATION, DATA = "/etc/klamm/server.properties", "/var/lib/klamm"
# On the scale of `systemd-analyze security`, where 100 is a service without any restriction.
EXPOSURE_MAX = 20


def setting(unit: Path, key: str) -> str:
    values: list[str] = re.findall(rf"^{key}=(.*)$", unit.read_text(), re.MULTILINE)
    expect(len(values) == 1, f"{unit} has {len(values)} {key} settings")
    return values[0]


def check_files(share: Path, zsh: str) -> None:
    names = ["man/man1/klamm.1.gz", "man/man1/klamm-serve.1.gz", "man/man1/klamm-topic.1.gz", "doc/klamm/docs/reference/config.md"]
    names += ["bash-completion/completions/klamm", f"zsh/{zsh}/_klamm", "fish/vendor_completions.d/klamm.fish", "klamm/alerts.yml"]
    for name in names:
        expect((share / name).is_file() and (share / name).stat().st_size > 0, f"{share / name} is missing or empty")
    run("bash", "-n", share / "bash-completion/completions/klamm")


def check_node(klamm: Path, unit: Path, sample: Path, folder: Path, port: int) -> None:
    """Formats, and runs the unit's command twice."""
    text = sample.read_text()
    expect(f"\nlog.dirs=/var/lib/{setting(unit, 'StateDirectory')}\n" in text, "the unit cannot write to log.dirs")
    for offset, original in enumerate((9092, 9093, 9644), 1):
        text = text.replace(f"127.0.0.1:{original}", f"127.0.0.1:{port + offset}")
    folder.mkdir()
    properties, bootstrap = folder / "server.properties", f"127.0.0.1:{port + 1}"
    properties.write_text(text.replace(DATA, str(folder / "data")))
    paths = {"/usr/bin/klamm": klamm, CONFIGURATION: properties}
    command = [paths.get(word, word) for word in shlex.split(setting(unit, "ExecStart"))]
    expect(command[0] == klamm, f"the unit starts {command[0]}")
    run(klamm, "format", "--strict", properties)
    run(klamm, "check", properties)
    for start in range(2):
        with background(command, folder / "node.log") as node:
            retry("waiting for /readyz", lambda: require(get(port + 3, "/readyz")[0] == 200, "the node is not ready"), 30)
            produce(klamm, bootstrap, lines(10 * start, 10))
            expect_records(klamm, bootstrap, lines(0, 10 * (start + 1)))
            node.terminate()
            expect(node.wait(60) == 0, f"the node exited with {node.returncode} on SIGTERM")


def check_unit(unit: Path, klamm: Path, folder: Path) -> None:
    copy = folder / unit.name
    copy.write_text(unit.read_text().replace("/usr/bin/klamm", str(klamm)))
    # An unknown key is only a warning, unless --recursive-errors is given.
    run("systemd-analyze", "verify", "--man=no", "--recursive-errors=no", copy)
    run("systemd-analyze", "security", "--offline=true", f"--threshold={EXPOSURE_MAX}", copy)


def check_scripts(control: Path, user: str, folder: Path) -> None:
    """Any command without a mock, such as rm, is not found."""
    mocks, log = folder / "mocks", folder / "commands"
    mocks.mkdir()
    for name in ("getent", "groupadd", "useradd", "install", "systemctl"):
        (mocks / name).write_text(f'#!/bin/sh\necho {name} "$@" >> "{log}"\n[ {name} != getent ] || [ -n "$HAS_USER" ]\n')
        (mocks / name).chmod(0o755)
    (folder / "systemd").mkdir()

    def commands(script: str, *arguments: str, has_user: bool = True) -> list[str]:
        expect(os.access(control / script, os.X_OK), f"{script} is not executable")
        text = (control / script).read_text().replace("/run/systemd/system", str(folder / "systemd"))
        expect(not re.search(r"/s?bin/(?!sh\b|nologin\b)", text), f"{script} would bypass the mocks")
        log.write_text("")
        env = {"PATH": str(mocks), "HAS_USER": "yes" if has_user else ""}
        done = subprocess.run(["/bin/sh", "-c", text, script, *arguments], env=env, capture_output=True, text=True)
        expect(done.returncode == 0 and not done.stderr, f"{script} {arguments[0]} failed: {done.stderr}")
        return [line for line in log.read_text().splitlines() if not line.startswith("getent")]

    reload = "systemctl daemon-reload"
    first = commands("postinst", "configure", "", has_user=False)
    expect(any(line.startswith("useradd") and line.endswith(f" {user}") for line in first), f"no user {user} is created: {first}")
    expect(f"install -d -o {user} -g {user} -m 750 {DATA}" in first, f"no data directory is created: {first}")
    upgrade = commands("prerm", "upgrade", "2") + commands("postrm", "upgrade", "2") + commands("postinst", "configure", "1")
    expect(upgrade == [reload], f"an upgrade runs {upgrade}")
    purge = commands("prerm", "remove") + commands("postrm", "remove") + commands("postrm", "purge")
    expect(purge == ["systemctl disable --now klamm.service", reload], f"a purge runs {purge}")


def check_archive(archive: Path, folder: Path, port: int) -> None:
    run("tar", "-C", folder, "-xzf", archive)
    root = folder / archive.name.removesuffix(".tar.gz")
    check_files(root / "share", "site-functions")
    check_node(root / "bin/klamm", root / "share/klamm/klamm.service", root / "share/klamm/server.properties", folder / "archive", port)


def check_deb(deb: Path, folder: Path, port: int) -> None:
    root = folder / "root"
    run("dpkg-deb", "--raw-extract", deb, root)
    klamm, unit = root / "usr/bin/klamm", root / "lib/systemd/system/klamm.service"
    check_files(root / "usr/share", "vendor-completions")
    expect("libc6" in run("dpkg-deb", "--field", deb, "Depends"), "the package does not depend on the C library")
    expect((root / "DEBIAN/conffiles").read_text().split() == [CONFIGURATION], "an upgrade would overwrite the configuration")
    expect(not (root / "var").exists(), "dpkg would own files in /var")
    check_scripts(root / "DEBIAN", setting(unit, "User"), folder)
    check_unit(unit, klamm, folder)
    check_node(klamm, unit, root / CONFIGURATION.lstrip("/"), folder / "deb", port)


def test_deploy_packages(klamm, folder, port):
    (folder / "bin").mkdir()
    (folder / "bin/klamm").symlink_to(klamm)
    archive, deb = map(Path, run(DEPLOY / "package", "--binaries", folder / "bin", "--out", folder / "dist").splitlines())
    check_archive(archive, folder, port)
    check_deb(deb, folder, port + 10)
    print(f"a node ran from {archive.name} and from {deb.name}")
