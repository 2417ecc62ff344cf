"""What the terminal shows of a script's own metrics."""

from cli.control.metrics import _script_table
from cli.control.script_metrics import final_line, rounds_with_metrics


def chosen(reported_by_round, limit):
    history = [{"round": n, "reported": reported_by_round.get(n)} for n in range(1, 61)]
    return [row["round"] for row in rounds_with_metrics(history, limit)]


def test_rounds_without_metrics_are_left_out_except_the_last():
    assert chosen({5: {"reward": 0.0}, 30: {"reward": None}}, 20) == [5, 30, 60]


def test_a_frequent_metric_does_not_displace_a_rare_one():
    rates = {number: {"lr": 0.1} for number in range(1, 61)}
    assert chosen(rates | {5: {"top1": 1}, 30: {"top1": 2}}, 4) == [5, 30, 59, 60]


def test_a_script_without_metrics_shows_its_last_rounds():
    assert chosen({}, 3) == [58, 59, 60]


def test_the_final_line_keeps_the_doubts_of_the_table():
    run = {"row": 2, "metrics": {"top1": 71.25}, "warnings": []}
    run["metrics"] |= {"eval_steps_per_second": 1291, "epoch": 0.9}
    assert final_line(run) == "run 2: top1 71.25"
    run |= {"missing": "bob is away", "earlier_metrics": {"top1": 3}, "warnings": ["Not saved."]}
    assert final_line(run) == "run 2 (incomplete): top1 71.25 (of an earlier round). Not saved."
    assert final_line(run | {"metrics": {}}) == ""


def test_a_reported_train_loss_has_another_title_than_the_rounds_mean():
    row = {"round": 1, "at": 0, "consensus_distance": None, "round_s": None, "bytes_sent": 0}
    row |= {"merged": True, "loss": 0.5, "reported": {"train_loss": 0.25}}
    titles, cells = (line.split() for line in _script_table([row]).splitlines())
    assert (titles[2:4], cells[2:4]) == (["reported.train_loss", "train_loss"], ["0.25", "0.5"])
