"""A partner checks its table with the ticket, before it joins: `data check --join`."""

import os
import subprocess
import sys

import msgspec
import pytest

from gossipd.client import REFUSED, UNREACHABLE, USAGE, ControlError
from gossipd_study.commands.invited_job import invited_job
from overlay.enrolment.tickets import read_ticket, write_ticket
from tests.system.swarm import open_swarm
from tests.system.waiting import wait_until

COLUMNS = {
    "age": {"kind": "number", "typical": 60, "spread": 10},
    "died": {"kind": "yes/no", "predict": True},
}


@pytest.fixture
def swarm(tmp_path_factory):
    with open_swarm(tmp_path_factory.mktemp("i")) as swarm:
        yield swarm


def refusal(ticket, name=""):
    with pytest.raises(ControlError) as refused:
        invited_job(ticket, name)
    return refused.value.exit_code, str(refused.value)


def only_at(ticket, *addresses):
    return write_ticket(msgspec.structs.replace(read_ticket(ticket), addresses=addresses))


@pytest.mark.parametrize("text", ["", "wss://192.0.2.7:7400", "gossipd-ticket-secret"])
def test_what_is_no_ticket_is_refused_and_not_quoted(text):
    code, words = refusal(text)
    assert (code, "ticket" in words, "secret" in words) == (USAGE, True, False)


def test_a_partner_checks_its_table_and_then_joins_with_the_same_ticket(
    swarm, tmp_path, tmp_path_factory
):
    founder = swarm.start("founder", "--no-learner")
    ticket = founder.call("network.invite")["ticket"]
    assert "no job yet" in refusal(ticket)[1]
    ran = tmp_path / "ran"
    model = {"name": "net.py:Net", "code": f"open({str(ran)!r}, 'w')\nclass Net: ...\n"}
    founder.call("job.submit", job={"name": "heart", "model": model, "data": {"columns": COLUMNS}})

    home = tmp_path_factory.mktemp("h")  # short enough for the path of a socket
    rows = "".join(f"{40 + row},{'yes' if row % 3 else 'no'}\n" for row in range(40))
    (home / "ward.csv").write_text(f"Alter,died\n{rows}")
    (home / "own.toml").write_text('[data.names]\nage = "Alter"\n')

    def check(*flags):
        variables = {k: v for k, v in os.environ.items() if not k.startswith("XDG_")}
        return subprocess.run(
            [sys.executable, "-m", "cli.gossipd", "data", "check", str(home / "ward.csv"), *flags],
            input=f"Dear partner, {ticket} is yours.",
            env={**variables, "HOME": str(home)},
            capture_output=True,
            text=True,
        )

    wrong, right = check("--join", ticket), check("--join", "-", "--config", home / "own.toml")
    assert (wrong.returncode, "age" in wrong.stdout) == (1, True), wrong
    assert (right.returncode, "fits the job: 40 samples" in right.stdout) == (0, True), right
    # Only the fingerprint of the code that was shown is kept, for a later confirmation.
    files = [path for path in home.rglob("*") if path.is_file() and path.parent.name != "shown"]
    assert sorted(path.name for path in files) == ["own.toml", "ward.csv"]
    assert not ran.exists()

    (unused,) = founder.call("network.tickets")
    assert (unused["used"], len(founder.call("overlay.members"))) == ([], 1)
    sent = founder.call("privacy.sent")["sent"]
    assert {(row["name"], row["what"]) for row in sent} == {(f"ticket {unused['id'][:8]}", "job")}
    events = founder.call("events.list", since=0)["events"]
    assert [e["data"]["name"] for e in events if e["kind"] == "invitation.previewed"] == [
        "heart"
    ] * 2

    member = swarm.start("member", "--no-learner", "--join", ticket)
    code, words = refusal(ticket)
    assert (code, "the ticket was used already" in words) == (REFUSED, True)

    # An added job with attached columns, through a member that did not make the ticket.
    wide = {f"gene {number}": COLUMNS["age"] for number in range(2000)} | COLUMNS
    founder.call("job.add", job={"name": "genes", "data": {"columns": wide}})
    wait_until(lambda: len(member.call("job.list")["jobs"]) == 2, 30, "both jobs")
    second = only_at(founder.call("network.invite")["ticket"], member.address)
    job, others = invited_job(second, "genes")
    assert (set(job.data.columns), others) == (set(wide), ("heart",))
    assert invited_job(second, "")[0].name == "heart"
    assert refusal(second, "lungs")[1].endswith("choose with --job: heart, genes")
    founder.call("network.cancel", ticket=second)
    assert "the ticket was cancelled" in refusal(second)[1]
    swarm.kill([founder])
    assert "is not online" in refusal(second)[1]
    assert refusal(only_at(second, founder.address))[0] == UNREACHABLE
