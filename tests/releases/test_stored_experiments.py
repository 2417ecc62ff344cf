"""A release's queue, offered script, personal tensors and parents go on after an upgrade."""

from contextlib import ExitStack

import pytest

from learner.sandbox.confinement import not_prevented
from tests.releases.programs import RELEASES, source_of
from tests.releases.test_studies import prefix_of
from tests.system.desk import LIMIT_S, Desk, by_owner
from tests.system.test_personal import exported, run  # noqa: F401
from tests.system.waiting import wait_until

pytestmark = [
    pytest.mark.posix,
    pytest.mark.parametrize(
        "commit", [release.commit for release in RELEASES if release.protocol >= 26]
    ),
]

ALONE = {"evaluate_every": 1, "min_peers": 1, "start_wait_s": 0}
# While the file "hold" exists in the test's folder, a run with `holds` stands still in round 3.
HOLDING = """\
    while config["holds"] and peer.round == 3 and os.path.exists({!r}):
        time.sleep(0.05)
"""


class ReleasedDesk(Desk):
    """Its daemons and commands are those of a release, until `upgrade`."""

    def __init__(self, folder, stack, monkeypatch, commit):
        super().__init__(folder, stack, monkeypatch)
        self._commit = commit
        self._hold = folder / "hold"

    def give_script(self, name):
        super().give_script(name)
        self._hold.touch()
        pause = '    time.sleep(config["pause_s"])\n'
        self.edit(name, "train.py", pause, HOLDING.format(str(self._hold)))
        self.edit(name, "train.py", "pause_s=0.0", "holds=False")

    def start(self, name, script="", *flags):
        prefix = prefix_of(self._commit) if self._commit else ()
        return super().start(name, script, *flags, prefix=prefix)

    def _type(self, name, program, words, code):
        with self._monkeypatch.context() as patch:
            if self._commit:
                patch.setenv("PYTHONPATH", str(source_of(self._commit)))
            return super()._type(name, program, words, code)

    def upgrade(self):
        """Stop all daemons within the held run, and start today's without any flag."""
        for name in self.peers:
            self.until_round(2, name, holds=True)
        for peer in self.peers.values():
            peer.ask_to_end()
        for peer in self.peers.values():
            peer.end()
        self._hold.unlink()
        self._commit = None
        return [self.start(name) for name in self.peers]


@pytest.fixture
def desk(tmp_path_factory, monkeypatch, commit):
    with ExitStack() as stack:
        consortium = ReleasedDesk(tmp_path_factory.mktemp("d"), stack, monkeypatch, commit)
        consortium.give_script("alice")
        consortium.start("alice")
        yield consortium


def weights_of(desk):
    return {number: row["metrics"]["w"] for number, row in desk.runs().items()}


def resumed_rounds(peer):
    return [event["data"]["round"] for event in peer.events("train.resumed")]


def test_a_queue_goes_on_with_the_code_and_the_values_of_its_entries(desk):
    desk.submit(training=ALONE)
    desk.run("--queue")
    desk.run("--queue", "--set", "lr=0.25", "--set", "holds=True")
    desk.run("--queue", "--set", "lr=1.0")
    desk.edit("alice", "train.py", '+= config["lr"]', '+= 3 * config["lr"]')
    desk.run("--queue", "--set", "lr=0.5")
    desk.ctl("alice", "job", "queue", "--cancel", "3")
    desk.edit("alice", "parts/loading.py", "def target_in", "def renamed")

    (alice,) = desk.upgrade()
    assert desk.until_queue_ends() == ["finished", "finished", "cancelled", "finished"]
    assert weights_of(desk) == {1: 5.0, 2: 10.0, 3: 60.0}
    assert resumed_rounds(alice) == [2]


@pytest.mark.skipif(bool(not_prevented()), reason="this system cannot confine processes")
def test_an_approved_script_goes_on_and_another_text_waits_for_its_approval(desk):
    bob = desk.start("bob", "{offer}")
    desk.submit()
    desk.run("--queue", "--offer", "--set", "holds=True")
    desk.approve("bob")
    desk.until_round(2, "bob", holds=True)
    code = bob.call("job.show")["job"]["experiment"]["script"]

    _, bob = desk.upgrade()
    finished = desk.until_finished(1, "alice", "bob")
    assert (finished["metrics"]["w"], by_owner(finished, "rounds")["bob"]) == (5.0, 4)
    assert bob.call("job.show")["job"]["experiment"]["script"] == code

    desk.edit("alice", "train.py", '+= config["lr"]', '+= 3 * config["lr"]')
    desk.run("--queue", "--offer")
    desk.until_status("bob", "offers a script")


def test_a_run_with_a_parent_goes_on_and_keeps_its_parent(desk):
    desk.submit(training=ALONE)
    desk.run()
    desk.run("--from", "1", "--set", "lr=0.25")
    desk.run("--queue", "--from", "1", "--best", "--set", "lr=0.5", "--set", "holds=True")
    parent = desk.runs()[1]["run"]

    (alice,) = desk.upgrade()
    wait_until(lambda: desk.queue()[0]["state"] == "finished", LIMIT_S, "the third run")
    assert resumed_rounds(alice) == [2]
    assert "no step was taken" in desk.run("--from", "1", "--set", "lr=0.25")
    desk.run("--from", "2", "--set", "lr=1.0")
    assert weights_of(desk) == {1: 5.0, 2: 15.0, 3: 22.5, 4: 55.0}
    assert [desk.runs()[number]["parent"] for number in (2, 3)] == [
        {"run": parent, "number": 1, "is_best": is_best} for is_best in (False, True)
    ]


def test_personal_tensors_return_with_those_of_the_best_model(run, monkeypatch, commit):  # noqa: F811
    with monkeypatch.context() as patch:
        patch.setenv("PYTHONPATH", str(source_of(commit)))
        assert run(stop=5).returncode == 3
    done = run()
    assert done.stdout.split() == ["6.0", "60.0", "2.0", "20.0"], done.stderr
    assert exported("--personal", "--best")["1.bias"] == 20
