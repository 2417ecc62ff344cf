"""How gossipctl names, compares and draws the runs of training scripts."""

import pytest

from cli.control import metric_plot, models, runs
from cli.control.metric_export import History
from cli.control.run_names import find_run, labels
from gossipd.client import ControlError


def described(row, name="", *, config=None, **more):
    run = f"{2 * (row or 50)}-0123456789abcdef"
    return {
        "run": run, "number": 2 * (row or 50), "at": None, "is_current": False, "is_finished": True,
        "warnings": [], "row": row, "name": name, "config": config or {}, "settings": {},
        "experiment": None, "repeat": 1, "versions": [run], "state": "finished", "round": 6,
        "metrics": {}, "records": 0, **more,
    }  # fmt: skip


RUNS = [
    described(1, "a", config={"lr": 0.1, "seed": 1}, experiment=1, metrics={"train_loss": 2.0}),
    described(2, "b", config={"lr": 0.1, "seed": 1}, experiment=1, warnings=["not seen"]),
    described(3, "a", config={"lr": 0.3, "seed": 1}, experiment=2, metrics={"dice": 0.51234}),
    described(4, "a", config={"lr": 0.3, "seed": 1}, experiment=3, repeat=2),
    described(5, "1", config={"lr": 0.3, "seed": 1}, is_finished=False, state="replaced"),
    described(None, "next", is_finished=False, state="no script"),
]


def test_the_table_has_what_differs_and_the_final_metrics():
    assert runs.runs({"runs": RUNS[::-1]}).splitlines() == [
        "RUN  EXPERIMENT  NAME   lr  REPEAT  STATE              TIME    dice  train_loss",
        "  1           1  a     0.1       1  finished              –       –           2",
        "  2           1  b     0.1       1  finished*             –       –           –",
        "  3           2  a     0.3       1  finished              –  0.5123           –",
        "  4           3  a     0.3       2  finished              –       –           –",
        "  5           –  1     0.3       1  replaced, round 6     –       –           –",
        "",
        "* run 2: not seen",
        "curves: gossipctl metrics RUN RUN --plot FILE.png",
        "model:  gossipctl model export FILE RUN",
        "",
        "the current run 'next' has not trained here yet (no script)",
    ]


def test_an_incomplete_run_and_the_owners_of_a_mean_are_named():
    def owner(name, dice=None, missing=""):
        metrics = {} if dice is None else {"dice": dice}
        return {"name": name, "metrics": metrics, "missing": missing}

    whole = [owner("ann", 0.5), owner("bob", 0.7), owner("cal", 0.3)]
    partial = [owner("cal", missing="it has left"), *whole[:2]]
    rows = [
        described(1, owners=whole, is_complete=True, missing="", mean_metrics={"dice": 0.5}),
        described(
            2,
            owners=partial,
            is_complete=False,
            missing="cal\x1b has left",
            last_complete_round=3,
            mean_metrics={"dice": 0.6},
        ),
    ]
    lines = runs.runs({"runs": rows[::-1]}).splitlines()
    assert lines[:3] == [
        "RUN  STATE                 OWNERS  TIME  MEAN OF   mean dice",
        "  1  finished              3 of 3     –  all 3           0.5",
        "  2  finished, incomplete  2 of 3     –  ann, bob        0.6",
    ]
    assert lines[4].startswith("run 2 is incomplete: cal\\x1b has left. The model of round 3")
    assert lines[4].endswith("gossipctl model export --last-complete FILE 2")


def test_an_owner_that_has_trained_more_alone_is_counted():
    ann = {"name": "ann", "metrics": {}, "missing": "but it has trained 27 more alone"}
    owners = [ann | {"extra_rounds": 27}, {"name": "bob", "metrics": {}, "missing": ""}]
    run = described(1, owners=owners, is_complete=False, missing="ann …", last_complete_round=None)
    assert "finished, incomplete  2 of 2" in runs.runs({"runs": [run]})


@pytest.mark.parametrize(("word", "place"), [("3", 2), ("b", 1), ("next", 5), (RUNS[3]["run"], 3)])
def test_a_number_a_name_or_an_id_means_a_run(word, place):
    assert find_run(RUNS, word) is RUNS[place]


@pytest.mark.parametrize("word", ["6", "100", "0", "None", "", "../x"])
def test_another_word_is_refused(word):
    with pytest.raises(ControlError, match="gossipctl job runs shows them"):
        find_run(RUNS, word)


def test_a_word_that_fits_several_runs_is_refused_with_them():
    with pytest.raises(ControlError) as refused:
        find_run(RUNS, "a")
    assert str(refused.value).splitlines()[1:] == [
        "1: a, lr=0.1 (2-0123456789abcdef)",
        "3: a, lr=0.3 (6-0123456789abcdef)",
        "4: a, lr=0.3, repeat 2 (8-0123456789abcdef)",
    ]
    with pytest.raises(ControlError, match="'1' fits 2 runs"):
        find_run(RUNS, "1")


def test_a_studys_run_has_the_number_of_its_list():
    study = [{"run": "3-0123456789abcdef", "number": 3}]
    assert find_run(study, "3") is study[0]


def test_a_config_key_is_not_taken_for_the_jobs_setting_of_that_name():
    pair = [
        described(n, config={"seed": value}, settings={"seed": n})
        for n, value in ((1, 1), (2, True))
    ]
    assert labels(pair) == ["1: seed=1, job.seed=1", "2: seed=True, job.seed=2"]


def test_deleted_runs_are_named_by_their_numbers():
    rows = {"a": 1, "b": 2, "c": 2, "d": 3, "e": 7}
    text = models.deleted({"deleted": [*rows, "f"], "rows": rows, "size_bytes": 2000})
    assert text.startswith("deleted the checkpoints of runs 1 to 3, 7, f: 2.0 kB freed")


def test_runs_are_drawn_with_their_labels_as_plain_text(tmp_path):
    pytest.importorskip("matplotlib")
    rounds = [{"round": n, "at": 0, "loss": 1 / n, "reported": {"$dice_$": n}} for n in (1, 2)]
    histories = [History("", "1: $\\x$\x1b", None, rounds), History("", "2: b", None, rounds[:1])]
    figure = metric_plot.draw(histories)
    assert [axes.get_title() for axes in figure.axes] == ["training loss", r"\$dice_\$"]
    assert [list(line.get_ydata()) for line in figure.axes[0].lines] == [[1, 0.5], [1]]
    assert [text.get_text() for text in figure.legends[0].texts] == [r"1: \$\x\$\x1b", "2: b"]
    metric_plot.write_picture(histories, tmp_path / "curves.png", ["$dice_$"])
    assert (tmp_path / "curves.png").read_bytes().startswith(b"\x89PNG")
    with pytest.raises(ControlError, match="no 'iou', but: loss"):
        metric_plot.draw(histories, ["iou"])


@pytest.mark.parametrize(("count", "metrics"), [(2, 1), (metric_plot.MAX_RUNS, 30)])
def test_a_large_config_leaves_the_picture_its_ordinary_size(count, metrics):
    pytest.importorskip("matplotlib")
    configs = [{f"key{key}": f"{'w' * 95}{row}" for key in range(48)} for row in range(count)]
    listed = [described(row, "n" * 64, config=config) for row, config in enumerate(configs, 1)]
    reported = {f"{'m' * 60}{number}": 1.0 for number in range(metrics)}
    rounds = [{"round": 1, "at": 0, "reported": reported}]
    figure = metric_plot.draw([History("", label, None, rounds) for label in labels(listed)])
    assert max(figure.get_size_inches()) < 18
    legend = [text.get_text() for text in figure.legends[0].texts]
    assert legend[1] == "2: nnnnnnnnnnn…nnnnnnnnnnnnn, key0=wwwwwwwww…wwwwwwwwwwww1, …"
    assert figure.get_suptitle().startswith("12 of 30 metrics") == (metrics == 30)


def test_a_trainers_logs_leave_the_table_narrow_and_its_titles_distinct():
    logged = {"grad_norm": 1.0, "learning_rate": 0.0, "entropy": 2.0, "num_tokens": 9e5}
    logged |= {"mean_token_accuracy": 0.5, "epoch": 1.0, "eval_runtime": 3.0, "rank": 7.0}
    scores = {"loss": 1.5, "rank": 7.0}
    rows = [
        described(
            row,
            config={"learning_rate": row / 10, "rank": row},
            metrics={**logged, **scores, "train_loss": 2.0},
            owners=[{"is_me": True, "metrics": scores}],
            earlier_metrics={"grad_norm": 3},
        )
        for row in (2, 1)
    ]
    lines = runs.runs({"runs": rows}).splitlines()
    assert lines[0] == (
        "RUN  learning_rate  rank  STATE     TIME  entropy  final rank  loss  train_loss"
    )
    assert lines[4] == "--json also has: mean_token_accuracy"


def test_columns_that_do_not_fit_form_a_second_table():
    scores = {"eval_accuracy": 0.5, "eval_loss": 1.5, "eval_perplexity": 4.5}
    run = described(
        1,
        at=1e9,
        metrics={**scores, "train_loss": 2.0},
        owners=[{"name": name, "metrics": scores, "missing": ""} for name in ("ann", "bob")],
        is_complete=True,
        mean_metrics=scores,
        best={"round": 4, "candidates": 6, "metric": "eval_loss", "score": 1.25},
    )
    lines = runs.runs({"runs": [run]}).splitlines()
    assert lines[0].split()[-4:] == [*scores, "train_loss"]
    assert [" ".join(line.split()) for line in lines[2:5]] == [
        "",
        "RUN MEAN OF mean eval_accuracy mean eval_loss mean eval_perplexity BEST ROUND CANDIDATES"
        " best eval_loss",
        "1 all 2 0.5 1.5 4.5 4 6 1.25",
    ]
