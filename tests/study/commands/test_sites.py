import pytest

from gossipd_study.commands.sites import sites


def test_the_table_of_sites_says_whose_figures_are_private():
    own = {"name": "south", "self": True, "records": 40, "round": 9, "figure": "accuracy",
           "shown": False,
           "alone": {"mean": 0.8, "error": 0.1}, "together": {"mean": 0.9, "error": 0.05},
           "at_home": None}  # fmt: skip
    text = sites({"sites": [own]})
    assert "south (this peer)" in text
    assert "90.0 ± 5.0 %" in text
    assert "* From an earlier version" in text
    assert text.endswith("gossipctl sites --show")
    assert "--show" not in sites({"sites": [own | {"shown": True}]})
    assert sites({"sites": []}).endswith("gossipctl compare")


@pytest.mark.parametrize(
    ("metric", "gain", "said"),
    [
        ("auroc", (0.1, 0.02, 0.18), "is better for the last joint model"),
        ("auroc", (0.1, -0.02, 0.22), "shows no clear difference"),
        ("mean_absolute_error", (0.1, 0.02, 0.18), "is worse for the last joint model"),
    ],
)
def test_the_total_says_what_it_is_and_whom_it_covers(metric, gain, said):
    figure = {"value": 0.8, "low": 0.7, "high": 0.88}
    main = dict.fromkeys(("constant", "alone", "last", "at_home"), figure)
    main |= {"metric": metric, "gain": dict(zip(figure, gain, strict=True))}
    site = {"self": False, "records": 40, "round": 9, "too_good": False, "main": main}
    total = {**main, "peers": ["a", "b"], "records": 80, "is_common": False, "rounds": [9]}
    known = [site | {"name": name, "peer": name} for name in "ab"]
    text = " ".join(sites({"sites": known, "total": total, "trainers": 4}).split())
    assert f"The total {said}" in text
    assert "total of 2 sites 80" in text
    assert "of all records pooled. It covers 2 of 4 sites, and says nothing about the" in text
    assert "too little time" not in text
    hurried = {"sites": [known[0] | {"main": main | {"gain": None}}]}
    assert "too little time" in " ".join(sites(hurried).split())
