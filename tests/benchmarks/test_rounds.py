"""What `benchmarks.rounds` decides from its figures, and the instruments that it measures with."""

import json
import subprocess
import sys
from contextlib import ExitStack
from dataclasses import replace

import pytest

from benchmarks.helpers.namespaces import NoNamespaces
from benchmarks.helpers.processes import tree_cpu_s
from benchmarks.rounds import __main__ as command
from benchmarks.rounds import cpu, secure, trips
from benchmarks.rounds.bare_tls import open_bare_tls
from benchmarks.rounds.line import FAR, NEAR, open_line
from benchmarks.rounds.network import job_of, skipped
from learner.job.reading import job_from_table

WAITS = {
    case: trips.Wait(case, 100.0, most, 100 * most, 9.0, ["bbr"], 600, 0)
    for case, most in (("4kB", 0.75), ("400kB", 2.0))
}
COSTS = {
    size: cpu.Cost(size, 30.0, 20.0, 10.0, 15.0, {rival: 30 / most}, {rival: most}, 240, 0, 300.0)
    for size, rival, most in ((1000, "flower", 1.5), (10**5, "flower", 2.0), (10**7, "tls", 1.25))
}


@pytest.fixture
def run(monkeypatch, capsys):
    """Runs the command on given figures; the others are at their bounds."""

    def run(*words, waits=(), costs=()):
        by_case = WAITS | {wait.case: wait for wait in waits}
        by_size = COSTS | {cost.parameters: cost for cost in costs}
        monkeypatch.setattr(trips, "measure", lambda case, *_: by_case[case])
        monkeypatch.setattr(cpu, "compare", lambda size, *_: by_size[size])
        return command.main(list(words)), capsys.readouterr().out

    monkeypatch.setattr(command, "interrupt_on_sigterm", lambda: None)
    monkeypatch.setattr(command, "program", lambda: "here")
    return run


def test_figures_at_their_bounds_hold(run):
    code, text = run()
    assert code == 0
    assert "MISSED" not in text


@pytest.mark.parametrize(
    ("worse", "row"),
    [
        ({"waits": [replace(WAITS["4kB"], trips=0.76)]}, "round trips, 4kB"),
        ({"waits": [replace(WAITS["400kB"], trips=2.01)]}, "round trips, 400kB"),
        ({"waits": [replace(WAITS["400kB"], skipped=1)]}, "skipped of 600 exchanges, 400kB"),
        ({"costs": [replace(COSTS[1000], ratios={"flower": 1.51})]}, "CPU time beside flower, 1,"),
        ({"costs": [replace(COSTS[10**5], ratios={"flower": 2.01})]}, "CPU time beside flower, 10"),
        ({"costs": [replace(COSTS[10**7], ratios={"tls": 1.26})]}, "CPU time beside tls, 10,"),
        ({"costs": [replace(COSTS[10**7], skipped=1)]}, "skipped of 240 exchanges, 10,"),
    ],
)
def test_each_missed_bound_is_named_and_fails_the_run(run, worse, row):
    code, text = run(**worse)
    (missed,) = (line for line in text.splitlines() if line.endswith("MISSED"))
    assert missed.startswith(row)
    assert code == 1


@pytest.mark.parametrize(("peak_mb", "lost", "code"), [(329, 2, 0), (331, 2, 1), (329, 3, 1)])
def test_memory_and_skips_are_held_against_an_earlier_run(run, tmp_path, peak_mb, lost, code):
    earlier = tmp_path / "earlier.json"
    earlier.write_text(run("--json", costs=[replace(COSTS[1000], skipped=1, exchanges=120)])[1])
    now = replace(COSTS[1000], peak_mb=peak_mb, skipped=lost)
    assert run("--against", str(earlier), costs=[now])[0] == code


@pytest.mark.parametrize(("part", "counts"), [("trips", [2, 0]), ("cpu", [0, 3])])
def test_a_part_runs_alone(run, part, counts):
    found = json.loads(run(part, "--json")[1])
    assert [len(found["trips"]), len(found["cpu"])] == counts


@pytest.mark.parametrize("words", [["--parameters", "1e5"], ["--wire", "bf16"], ["gloo"]])
def test_the_flags_of_the_comparison_with_gloo_choose_it(words):
    given = command.arguments(words)
    assert (given.part, given.pairs) == ("gloo", 10)


@pytest.mark.parametrize(
    "words", ["--pairs 0", "cpu --wire bf16", "secure --wire int8", "--against /no/such.json"]
)
def test_wrong_flags_are_refused_before_anything_starts(words, capsys):
    with pytest.raises(SystemExit, match="2"):
        command.arguments(words.split())
    assert words.split()[-2] in capsys.readouterr().err.splitlines()[-1]


@pytest.mark.parametrize(
    ("worse", "row"),
    [
        ({}, ""),
        ({"ratio": 1.51}, "time beside an ordinary round, 1,000,000"),
        ({"flower": secure.Times(14_900.0, 1.0)}, "time beside SecAgg+, 1,000,000"),
        ({"skipped": 1}, "skipped of 240 exchanges, 1,000,000"),
    ],
)
def test_secure_rounds_are_held_against_their_bounds(run, monkeypatch, worse, row):
    def compare(size, wire, *_, beside_flower):
        flower = secure.Times(15_000.0, 1.0) if beside_flower else None
        ours = secure.Times(150.0, 300.0), secure.Times(100.0, 200.0)
        found = secure.Comparison(size, wire, *ours, flower, 1.5, 240, 0)
        return replace(found, **worse) if size == 10**6 else found

    monkeypatch.setattr(secure, "compare", compare)
    code, text = run("secure")
    missed = [line[: len(row)] for line in text.splitlines() if line.endswith("MISSED")]
    assert (code, missed) == ((1, [row]) if row else (0, []))
    assert text.count("beside SecAgg+") == 1


def test_a_round_that_a_peer_has_left_out_counts_as_skipped():
    assert skipped([{"mixed": 3}, {"mixed": 3}, {"mixed": 2}], range(5, 6)) == 1 + 3


def test_settings_add_to_the_sections_of_the_job():
    job = job_from_table(job_of(1000, {"gossip": {"wire": "bf16"}}), source="test")
    assert (job.gossip.wire, job.gossip.topology) == ("bf16", "complete")


def test_bare_tls_carries_rounds_again_and_again():
    with open_bare_tls(10_000) as carry:
        assert carry(1) > 0
        assert carry(2) > 0


def test_the_cpu_time_of_a_child_that_has_ended_is_counted():
    spin = "import time\nwhile time.process_time() < 0.1: pass"
    words = ["sh", "-c", '"$0" -S -c "$1"; echo; read line', sys.executable, spin]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as shell:
        shell.stdout.readline()
        assert 0.07 < tree_cpu_s([shell.pid]) < 0.3


def test_tcp_needs_several_round_trips_for_400_kb_on_the_line():
    code = f"""
import socket, sys, threading, time
listener = socket.create_server(("{NEAR}", 7500))
near = socket.create_connection(("{FAR}", 7500))
far, began = listener.accept()[0], time.monotonic()
threading.Thread(target=near.sendall, args=(bytes(400_000),)).start()
print(len(far.recv(400_000, socket.MSG_WAITALL)), time.monotonic() - began, flush=True)
sys.stdin.read()
"""
    with ExitStack() as stack:
        try:
            line = stack.enter_context(open_line(0.05))
        except NoNamespaces as error:
            pytest.skip(str(error))
        words = [*line.prefix, sys.executable, "-c", code]
        ends = stack.enter_context(
            subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        )
        size, seconds = map(float, ends.stdout.readline().split())
        assert line.congestion_controls() == ["cubic"]
    assert size == 400_000
    assert seconds > 4 * 0.05
