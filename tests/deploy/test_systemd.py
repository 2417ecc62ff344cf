"""The unit, unchanged, under a real systemd.

systemd is process 1 of new namespaces, with a root folder and a control group of its own and no
network but loopback. It knows the journal's units and ours, so it sets up nothing of the machine.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from daemon.version import VERSION
from tests.deploy.installations import JOB, UNIT, Environment, make_root, run, wheel_of
from tests.system.waiting import wait_until

SYSTEMD = Path("/usr/lib/systemd/systemd")
NAMESPACES = ("--mount", "--pid", "--net", "--ipc", "--uts", "--cgroup", "--fork", "--kill-child")
# Arguments: the new root, then the folders that it borrows.
BOOT = f"""
root=$1; shift
mount --bind "$root" "$root"
for folder; do mount --bind --read-only "$folder" "$root$folder"; done
cd "$root"
mkdir proc sys dev host
mount -t proc proc proc
mount --bind --read-only proc/sys proc/sys
mount -t sysfs --read-only sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
for folder in dev run; do mount -t tmpfs -o mode=0755 tmpfs $folder; done
for device in null zero random urandom; do
    : > dev/$device
    mount --bind /dev/$device dev/$device
done
pivot_root . host
umount --lazy /host
mount --make-rshared /
exec env -i container=test SYSTEMD_UNIT_PATH=/etc/systemd/system \\
    setpriv --bounding-set=-sys_boot,-sys_module,-sys_time,-sys_rawio,-syslog,-audit_control \\
    {SYSTEMD} --system --unit=systemd-journald.service
"""
FILES = {
    "etc/machine-id": "5" * 32 + "\n",
    "etc/hosts": "127.0.0.1 localhost\n",
    "etc/nsswitch.conf": "passwd: files systemd\ngroup: files systemd\nhosts: files\n",
    "etc/systemd/journald.conf": "[Journal]\nStorage=volatile\nReadKMsg=no\nAudit=\n",
    "etc/systemd/system.conf": (
        "[Manager]\nDefaultEnvironment=OMP_NUM_THREADS=1 GOSSIPD_OVERLAY_MAP_PORT=false\n"
    ),
    "etc/systemd/system/sysinit.target": "[Unit]\n",
    "etc/systemd/system/multi-user.target": "[Unit]\n",
    "root/job.toml": JOB,
}


class Machine:
    """Runs commands as root beside this systemd."""

    def __init__(self, pid):
        self._enter = ("nsenter", "--all", "--root", "--wd", "--target", pid)

    def __call__(self, *command, check=True):
        path = "PATH=/opt/gossipd/bin:/usr/bin"
        return run(*self._enter, "env", "-i", path, *command, check=check)

    def ctl(self, *arguments, check=True):
        return self("gossipctl", "--data-dir", "/var/lib/gossipd", *arguments, check=check)

    def status(self):
        return json.loads(self.ctl("--json", "status"))

    def unit(self, name):
        return self("systemctl", "show", "--value", "--property", name, "gossipd").strip()


@pytest.fixture
def control_group():
    if os.geteuid() != 0 or not SYSTEMD.exists():
        pytest.skip("needs root and systemd")
    if refused := run("unshare", *NAMESPACES, "true", check=False):
        pytest.skip(f"needs namespaces: {refused}")
    mounts = run("findmnt", "--noheadings", "-t", "cgroup2", "-o", "TARGET", check=False).split()
    own = Path("/proc/self/cgroup").read_text().partition("0::")[2].strip()
    try:
        group = Path(mounts[0] + own) / f"gossipd-test-{os.getpid()}"
        group.mkdir()
    except (IndexError, OSError) as error:
        pytest.skip(f"needs a control group of version 2: {error}")
    yield group
    wait_until(lambda: "populated 0" in (group / "cgroup.events").read_text(), 10, "an empty group")
    for folder, _, _ in os.walk(group, topdown=False):
        os.rmdir(folder)


@pytest.fixture
def machine(control_group, tmp_path):
    """A machine on which gossipd and its unit are installed."""
    root = tmp_path / "root"
    borrowed = make_root(root)
    for name, text in FILES.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    for unit in (
        *UNIT.parent.glob("*.service"),
        *SYSTEMD.parent.glob("system/systemd-journald.s*"),
    ):
        shutil.copy(unit, root / "etc/systemd/system")
    environment = Environment(root / "opt/gossipd")
    environment.pip("install", "--no-deps", wheel_of())
    environment.lend_libraries()
    for program in environment.bin.glob("gossip*"):  # their first line names the interpreter
        program.write_text(program.read_text().replace(str(root), ""))

    join = f'echo $$ > "{control_group}/cgroup.procs" && exec "$@"'
    boot = ["sh", "-c", join, "-", "unshare", *NAMESPACES, "sh", "-ec", BOOT, "-", root, *borrowed]
    with subprocess.Popen(boot, stdin=subprocess.DEVNULL, stdout=sys.stderr) as outer:
        children = Path(f"/proc/{outer.pid}/task/{outer.pid}/children")

        def is_up():
            assert outer.poll() is None, "systemd did not start"
            pids = children.read_text().split()
            return bool(pids) and Path(f"/proc/{pids[0]}/root/run/systemd/private").exists()

        try:
            wait_until(is_up, 20, "systemd")
            yield Machine(children.read_text().split()[0])
        finally:
            outer.send_signal(signal.SIGKILL)  # the kernel then ends all processes inside


def test_the_service_trains_exchanges_files_with_its_owner_and_comes_back(machine):
    machine("gossipd", "init", "/etc/gossipd")
    started = machine("systemctl", "start", "gossipd", check=False)
    assert machine.unit("ActiveState") == "active", started + machine("journalctl", "-n", "30")
    first = machine.status()
    assert first["version"] == VERSION
    assert machine("stat", "--format=%u", f"/proc/{first['pid']}").strip() != "0"

    machine.ctl("job", "submit", "/root/job.toml")
    wait_until(lambda: machine.status()["train"]["state"].startswith("finished"), 60, "training")
    wait_until(lambda: "finished" in machine.unit("StatusText"), 30, "the unit's status")
    assert '"level"' in machine("journalctl", "--unit", "gossipd", "--output", "cat")

    # The service has a /tmp of its own, and can neither read nor write in /root.
    for folder in ("/tmp", "/root"):
        machine.ctl("model", "export", f"{folder}/model.safetensors")
        assert int(machine("stat", "--format=%s", f"{folder}/model.safetensors")) > 1000
        machine.ctl("report", "--output", f"{folder}/report.html")
        assert "alone" in machine("cat", f"{folder}/report.html")
    assert "model.safetensors" in machine.ctl("model", "import", "/tmp/model.safetensors")

    machine("systemctl", "reload", "gossipd")
    assert machine.status()["pid"] == first["pid"]
    machine("systemctl", "kill", "--kill-who=main", "--signal=KILL", "gossipd")
    wait_until(lambda: machine.unit("NRestarts") == "1", 20, "a restart")
    wait_until(lambda: machine.unit("ActiveState") == "active", 20, "the new daemon")
    assert machine.status()["peer"] == first["peer"]

    machine("systemctl", "stop", "gossipd")
    assert (machine.unit("Result"), machine.unit("ExecMainStatus")) == ("success", "0")


def test_the_relays_service_is_added_at_port_443_with_the_code_in_its_journal(machine):
    machine("gossipd", "init", "/etc/gossipd")
    machine("systemctl", "start", "gossipd", "gossipd-relay")

    def journal():
        return machine("journalctl", "--unit", "gossipd-relay", "--output", "cat")

    wait_until(lambda: "relay add" in journal(), 60, "a code")
    machine.ctl("relay", "add", journal().partition("relay add")[2].split()[0])
    assert "wss://127.0.0.1:443" in machine.ctl("relay")
