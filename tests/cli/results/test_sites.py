from cli.results.sites import sites


def test_the_table_of_sites_says_whose_figures_are_private():
    own = {"name": "south", "self": True, "records": 40, "figure": "accuracy", "shown": False,
           "alone": {"mean": 0.8, "error": 0.1}, "together": {"mean": 0.9, "error": 0.05},
           "at_home": None}  # fmt: skip
    text = sites({"sites": [own]})
    assert "south (this peer)" in text
    assert "90.0 ± 5.0 %" in text
    assert text.endswith("gossipctl sites --show")
    assert "--show" not in sites({"sites": [own | {"shown": True}]})
    assert sites({"sites": []}).endswith("gossipctl compare")
