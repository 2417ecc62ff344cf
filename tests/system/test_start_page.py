"""docs/no-code/table-on-several-machines.md, taken literally: three owners on three machines, each
a user of its own.

A machine is a network namespace. Only the installation is skipped: .ci/release tries it.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from cli.local.daemons import end_process
from tests.system.documents import ROOT, steps
from tests.system.namespaces import open_internet
from tests.system.waiting import wait_until
from tests.table_variants import Style, ward, written

PAGE = (ROOT / "docs" / "no-code" / "table-on-several-machines.md").read_text()
# Other users may not enter the folder in which Python is installed.
AS_USER = ("setpriv", "--clear-groups", "--inh-caps=+dac_read_search",
           "--ambient-caps=+dac_read_search")  # fmt: skip
LIMIT_S = 180.0  # from the first command to the first joint round
ASKED = "[y/l/N]"


class Owner:
    """Somebody with a machine, a home and a table, who types what the page shows."""

    def __init__(self, host, home, user, stack):
        self.home, self.log, self._stack = home, home / "terminal.log", stack
        self._prefix = (*host.prefix, *AS_USER, f"--reuid={user}", f"--regid={user}")
        programs = Path(sys.executable).parent
        self._environment = {
            "HOME": str(home), "BROWSER": "true", "LANG": "C.UTF-8", "PYTHONPATH": str(ROOT),
            "PATH": f"{programs}:{os.environ['PATH']}", "OMP_NUM_THREADS": "1",
        }  # fmt: skip
        os.chown(home, user, user)

    def type(self, step):
        """Run a command to its end, or a daemon until the test ends. Returns what it prints."""
        print(self.home.name, step, file=sys.stderr)
        if step.startswith("gossipd start"):
            return self._start(step)
        done = subprocess.run(
            [*self._prefix, "bash", "-c", step], cwd=self.home, env=self._environment, timeout=120,
            stdin=subprocess.DEVNULL, capture_output=True, text=True,
        )  # fmt: skip
        assert done.returncode == 0, f"{step}\n{done.stdout}\n{done.stderr}"
        return done.stdout

    def _start(self, step):
        """In a terminal of its own."""
        ours, theirs = os.openpty()
        process = subprocess.Popen(
            [*self._prefix, "bash", "-c", f"exec {step}"], cwd=self.home, env=self._environment,
            stdin=theirs, stdout=theirs, stderr=theirs, start_new_session=True,
        )  # fmt: skip
        os.close(theirs)
        self._stack.callback(os.close, ours)
        self._stack.callback(end_process, process)
        os.set_blocking(ours, False)
        self._terminal, self.said = ours, ""
        wait_until(lambda: "gossipd is running" in self.reads(), 30, step)
        return self.said

    def reads(self):
        """What the daemon's terminal shows."""
        with suppress(OSError):  # nothing new
            self.said += os.read(self._terminal, 65536).decode(errors="replace")
        return self.said

    def answers(self, text):
        wait_until(lambda: ASKED in self.reads(), 60, "a question")
        os.write(self._terminal, text.encode())

    def mixes(self):
        status = json.loads(self.type("gossipctl --json train status"))
        return bool(status["mixed"])


def sections():
    """The steps of each section, with who takes them."""
    for part in PAGE.split("\n## ")[1:]:
        heading = part.partition("\n")[0]
        yield heading, steps(part)


@pytest.mark.alone  # it has a time limit, and compare runs at the lowest priority
def test_three_owners_who_follow_the_page_train_together_within_three_minutes():
    with ExitStack() as stack:
        internet = stack.enter_context(open_internet())
        folder = Path(tempfile.mkdtemp(prefix="g"))
        stack.callback(shutil.rmtree, folder)
        folder.chmod(0o755)
        owners = []
        for number in range(3):
            (home := folder / "abc"[number]).mkdir()
            (home / "ward.csv").write_bytes(written(ward()[100 * number :][:100], Style())[1])
            owners.append(Owner(internet.public(), home, 4001 + number, stack))
        founder, *partners = owners
        todo = dict(sections())
        began, mail = time.monotonic(), ""
        for heading in (h for h in todo if "as the founder" in h):
            for step in todo[heading]:
                mail = founder.type(step)
        ticket = re.search(r"gossipd-ticket-\S+", mail)[0]
        (joining,) = (h for h in todo if "as an invited owner" in h)
        for partner in partners:
            for step in todo[joining]:
                partner.type(step.replace("TICKET", ticket))
            partner.answers("y\n")
        wait_until(lambda: all(owner.mixes() for owner in owners), LIMIT_S, "a joint round")
        took_s = time.monotonic() - began
        print(f"first joint round after {took_s:.0f} s")
        assert took_s < LIMIT_S
        for heading in ("Watch, on each machine", "Take the model home, on each machine"):
            for owner in owners:
                for step in todo[heading]:
                    owner.type(step)
        said = founder.type("gossipctl status")
        # About 20 held-out records may be too few to show that the model is good.
        verdict = "[.]|, but the model is not shown"
        assert re.match(f"Training (goes well|goes on|is finished)({verdict})", said), said
        code = "import gossipd; print(gossipd.load('ward.safetensors').classes)"
        assert "home" in partners[0].type(f'python -c "{code}"')
