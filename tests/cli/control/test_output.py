import json
import tomllib

import pytest

from cli.control import history, jobs, metrics, models, training
from cli.control.command import plain
from cli.control.members import addresses, topology
from cli.control.members import members as show_members
from cli.control.status import findings
from cli.control.status import status as show_status
from learner.job.reading import job_from_toml
from learner.job.settings import Job, Model
from learner.schema import as_table

ROW = {
    "at": 0.0, "round": 7, "loss": 0.5, "accuracy_before": 0.9, "accuracy_after": None,
    "consensus_distance": None, "spectral_gap": None, "staleness": None, "neighbours": 2,
    "missing": 0, "round_s": 0.25, "bytes_sent": 5200,
}  # fmt: skip

NO_GRUDGE = {"refused": {}, "suspicious": {}, "blocked": []}


def lines_of(text):
    """{first word(s): the rest} of aligned pairs."""
    return dict(line.split("  ", 1) for line in text.splitlines() if "  " in line)


def test_status_begins_with_how_it_goes(status):
    assert show_status(status).startswith("Training goes well.\n\npeer ")
    advised = status["headline"] | {"sentence": "Bob is away.", "advice": "Call him."}
    assert show_status(status | {"headline": advised}).startswith("Bob is away.\nCall him.\n\n")


def test_status_shows_peer_address_and_progress(status):
    shown = {key: value.strip() for key, value in lines_of(show_status(status)).items()}
    assert shown["peer"] == "aaaaaaaa (host)"
    assert shown["listens"] == "wss://127.0.0.1:7400"
    assert shown["role"] == "member, certified for 30 days"
    assert shown["links"] == "1"
    assert shown["round"] == "7 of 100"
    assert shown["checkpoints"] == "1.2 GB on disk (gossipctl model list)"
    assert shown["memory"] == "60.5 MB"
    assert shown["job"] == "digits (version 2, d1)"
    assert "checkpoint" not in shown
    later = status | {"train": status["train"] | {"earlier_rounds": 40}}
    assert "7 of 100 (after 40 of earlier runs)" in show_status(later)


def test_status_of_a_joiner_without_network_job_or_figures(status, train_status):
    nothing = {key: None for key in train_status}
    train = nothing | {"state": "idle", "reason": "there is no job yet", "rounds": 0, "samples": 0}
    train |= {"warnings": []}
    answer = status | {"network": "", "job": None, "rss_bytes": None, "neighbours": []}
    shown = lines_of(show_status(answer | {"train": train | {"checkpoint_error": ""}}))
    assert shown["network"].strip() == "none yet: joining"
    assert shown["training"].strip() == "idle (there is no job yet)"
    assert not {"job", "round", "accuracy", "loss", "memory"} & shown.keys()


def test_status_shows_the_speed_of_connections_that_carried_a_model(status):
    known = {"round_trip_s": 0.0213, "received_bytes_s": 2.5e6, "sent_bytes_s": None}
    unused = {"round_trip_s": 0.1, "received_bytes_s": None, "sent_bytes_s": None}
    shown = show_status(status | {"connections": {"b" * 52: known, "c" * 52: unused}})
    assert shown.splitlines()[-1].split() == ["bbbbbbbb", "21.3", "ms", "20", "Mbit/s"]
    assert "cccccccc" not in shown


def test_status_shows_the_notes_on_the_data(status):
    notes = ["2 files are not used: videos", "1 link is not used: a loop"]
    shown = show_status(status | {"train": status["train"] | {"data_notes": notes}}).splitlines()
    assert [line.split(None, 2)[2] for line in shown if line.startswith("data note")] == notes


def test_status_says_how_many_links_are_missing(status):
    answer = status | {"neighbours": ["a", "b"], "wanted": ["b", "c", "d"]}
    assert lines_of(show_status(answer))["links"].strip() == "2 (2 missing)"


def test_the_effect_of_mixing_is_shown_once_both_accuracies_are_known(status, train_status):
    train = train_status | {"last": {"round": 7, "text": "accuracy 93.4 %"}}
    assert "accuracy 90.0 % before, 93.4 % after" in show_status(status | {"train": train})
    joiner = train | {"accuracy_before": None}  # it has not trained yet
    shown = show_status(status | {"train": joiner})
    assert "round 7: accuracy 93.4 %" in shown
    assert "its mixing" not in shown


def test_a_failed_checkpoint_is_shown_in_capitals(status, train_status):
    train = train_status | {"checkpoint_error": "disk full", "checkpoint_round": 3}
    assert "FAILED: disk full" in show_status(status | {"train": train})
    train = train_status | {"checkpoint_round": 3}
    assert "round 3" in show_status(status | {"train": train})


def test_members_marks_this_peer(members):
    head, first, second = show_members(members).splitlines()
    assert head.split() == ["PEER", "NAME", "STATE", "LINK", "TRAINS", "ROLE", "CERTIFIED"]
    assert "host-a (this peer)" in first
    assert first.split()[-5:] == ["part", "1", "member", "30", "days"]
    assert second.split()[-4:] == ["yes", "member", "30", "days"]
    assert addresses(members).splitlines()[1].split()[-1] == "wss://127.0.0.1:1"


def test_members_says_who_runs_which_version(members):
    def versions(*told):
        answer = [m | {"version": version} for m, version in zip(members, told, strict=True)]
        return show_members(answer).splitlines()[4:]

    assert versions("0.2.0", "0.2.0") == ["gossipd 0.2.0: all members"]
    assert versions("0.2.0", "0.1.0") == ["gossipd 0.2.0: host-a", "gossipd 0.1.0: host-b"]
    assert versions("0.2.0", None) == ["gossipd 0.2.0: host-a", "version not known: host-b"]


def test_status_shows_the_version_of_the_daemon(status):
    assert lines_of(show_status(status | {"version": "3.1"}))["version"].strip() == "gossipd 3.1"


def test_members_shows_no_role_without_encryption_and_marks_expired_certificates(members):
    for member in members:
        member |= {"role": None, "expires_at": None}
    members[1] |= {"role": "issuer", "expires_at": 1.0}
    _, first, second = show_members(members).splitlines()
    assert first.split()[-3:] == ["1", "–", "–"]
    assert second.split()[-2:] == ["issuer", "EXPIRED"]


def test_a_founder_that_was_a_deputy_is_a_founder_only(members, status):
    """Earlier daemons say that it is both."""
    for role, shown in (("founder", "founder"), ("issuer", "issuer, deputy")):
        answer = {"role": role, "deputy": True}
        assert f" {shown}  " in show_members([members[0] | answer, members[1]])
        assert lines_of(show_status(status | answer))["role"].strip().startswith(f"{shown}, cert")


def test_status_shows_no_address_of_a_site_that_only_dials(status):
    shown = lines_of(show_status(status | {"listen": "wss://127.0.0.1:0"}))
    assert shown["listens"].strip() == "nowhere"


def test_status_warns_about_missing_encryption(status):
    plain = {"encrypted": False, "role": None, "certificate_expires_at": None}
    shown = lines_of(show_status(status | plain))
    words = "//127.0.0.1:7400  (PLAIN: neither encrypted nor authenticated)"
    assert shown["listens"].strip().endswith(words)
    assert "role" not in shown


def test_status_shows_a_revocation_and_what_to_do(status):
    shown = lines_of(show_status(status | {"revoked": "lost laptop"}))
    assert shown["role"].strip() == "REVOKED: lost laptop; to rejoin, use a new ticket"


def test_status_warns_about_a_wrong_clock(status):
    assert "clock" not in show_status(status)
    problem = "1 day, 0:00:00 behind the clocks of its neighbours: set it"
    shown = show_status(status | {"clock": {"ahead_s": -86400.0, "problem": problem}})
    assert f"WRONG: {problem}" in shown


def test_status_warns_about_an_expired_certificate(status):
    shown = lines_of(show_status(status | {"certificate_expires_at": 1.0}))
    assert shown["role"].strip() == "member, certificate EXPIRED"


def test_topology_leaves_out_missing_values(topology_answer):
    answer = topology_answer | {"connected": False, "diameter": None, "spectral_gap": None}
    shown = lines_of(topology(answer).partition("\n\n")[0])
    assert shown["connected"].strip() == "NO"
    assert shown["degree"].strip() == "1 to 2"
    assert not {"diameter", "spectral gap", "round"} & shown.keys()


def test_topology_shows_partners_and_weights(topology_answer):
    rows = [line.split() for line in topology(topology_answer).splitlines()[-3:]]
    assert rows == [["aaaaaaaa", "ann", "0.25"], ["cccccccc", "0.5"], ["(this", "peer)", "0.25"]]


def test_topology_shows_the_period(topology_answer):
    answer = topology_answer | {"period": 5, "period_gap": 1.0}
    shown = lines_of(topology(answer).partition("\n\n")[0])
    assert shown["round"].strip() == "4 (the graphs repeat after 5)"
    assert shown["gap of a period"].split() == ["1", "a", "round"]


def test_metrics_are_a_table_with_dashes():
    text = metrics.metrics({"history": [ROW, ROW | {"round": 8, "accuracy_after": 0.95}]})
    head, first, second = text.splitlines()
    assert head.split()[:3] == ["ROUND", "TIME", "LOSS"]
    assert first.split()[0] == "7"
    assert "–" in first
    assert "95.0 %" in second
    assert second.endswith("5.2 kB")
    assert metrics.metrics({"history": []}) == "no rounds yet"


def test_metrics_show_what_a_script_has_reported():
    text = metrics.metrics(
        {"history": [ROW, ROW | {"reported": {"perplexity": 3.14159, "lr": 0.1}}]}
    )
    head, first, second = text.splitlines()
    assert head.endswith("SENT  REPORTED")
    assert first.endswith("5.2 kB")
    assert second.endswith("perplexity 3.142, lr 0.1")


def test_train_status_lists_the_neighbours(train_status):
    neighbours = {"b" * 52: {"state": "training", "round": 6, "samples": 287}}
    text = training.status(train_status | {"neighbour_states": neighbours, "trust": NO_GRUDGE})
    assert text.splitlines()[-1].split() == ["bbbbbbbb", "training", "6", "287"]
    assert "NEIGHBOUR" not in training.status(
        train_status | {"neighbour_states": {}, "trust": NO_GRUDGE}
    )


@pytest.mark.parametrize(
    "job",
    [
        Job(),
        Job(name='quoted "and" \\ backslashed', model=Model("mlp", {"hidden": [8, 8]})),
        Job(model=Model("a.b:c", {"text": "two\nlines\x7f"})),
        Job(model=Model("a.b:c", {"x y": 1e-5, "on": True, "deep": {"er": ["z"]}})),
    ],
)
def test_a_shown_job_can_be_submitted_again(job):
    answer = {
        "version": 2,
        "digest": "d",
        "refused": "",
        "author": "abcdefghij" * 5,
        "job": json.loads(json.dumps(as_table(job))),
    }
    text = jobs.job(answer)
    assert text.startswith("# version 2, digest d, submitted by abcdefgh\n")
    assert job_from_toml(text, source="shown") == job


def test_a_job_that_is_not_trained_here_has_a_reason():
    answer = {
        "version": 2,
        "digest": "d",
        "refused": "not allowed",
        "author": None,
        "job": json.loads(json.dumps(as_table(Job()))),
    }
    assert "# NOT TRAINED HERE: not allowed" in jobs.job(answer)
    tomllib.loads(jobs.job(answer))


def test_without_a_job_the_output_suggests_to_submit_one():
    assert "gossipctl job submit" in jobs.job({"version": 0, "job": None})


def test_events_are_one_line_each():
    item = {"seq": 3, "at": 0.0, "kind": "link.up", "data": {"peer": "b" * 52, "gap": 0.123456}}
    text = history.events({"events": [item]})
    assert text.endswith("3  link.up            peer=bbbbbbbb gap=0.1235")
    assert history.events({"events": []}) == "no events"
    assert history.event(item | {"data": {}}).endswith("link.up")
    assert history.event(item | {"data": {"part": None, "round": 0}}).split()[3:] == ["round=0"]


def test_other_answers_have_one_line_per_field():
    assert plain({"stopping": True, "size_bytes": 3}).splitlines() == [
        "stopping    True",
        "size bytes  3",
    ]
    assert plain(3) == "3"


# Whom this peer trusts.

ADVICE = "3 neighbours tolerate 0 liars, not 1: …"


@pytest.mark.parametrize(
    ("robust", "shown"),
    [
        (
            {"rule": "nna", "liars": 1, "tolerated": 2, "advice": ""},
            "the job expects at most 1, this peer tolerates 2 (rule nna)",
        ),
        (
            {"rule": "median", "liars": 1, "tolerated": 0, "advice": ADVICE},
            "the job expects at most 1, this peer tolerates 0 (rule median)"
            f" – TOO FEW NEIGHBOURS: {ADVICE}",
        ),
        (
            {"rule": "mean", "liars": 0, "tolerated": 0, "advice": ""},
            "no protection: all neighbours are trusted (plain average)",
        ),
    ],
)
def test_topology_shows_how_many_malicious_neighbours_are_tolerated(topology_answer, robust, shown):
    text = topology(topology_answer | {"robust": robust})
    assert lines_of(text.partition("\n\n")[0])["liars"].strip() == shown


def test_topology_without_mixing_does_not_mention_malicious_neighbours(topology_answer):
    for changes in ({"robust": None}, {"graph": "overlay"}):
        text = topology(topology_answer | changes)
        assert "liars" not in text


def test_train_status_lists_problems_by_peer(train_status):
    a, b, c = ("a" * 52, "b" * 52, "c" * 52)
    trust = {
        "refused": {c: {"layout": 3, "not finite": 1}},
        "suspicious": {b: 27, c: 20},
        "blocked": [c, a],
    }
    text = training.status(train_status | {"neighbour_states": {}, "trust": trust})
    head, *rows = text.split("\n\n")[-1].splitlines()
    assert head.split() == ["PEER", "PROBLEMS"]
    assert [row.split(None, 1) for row in rows] == [
        ["aaaaaaaa", "blocked"],
        ["bbbbbbbb", "ignored by the rule for 27 rounds"],
        [
            "cccccccc",
            "3 refused: layout, 1 refused: not finite, ignored by the rule for 20 rounds, blocked",
        ],
    ]
    assert "PROBLEMS" not in training.status(
        train_status | {"neighbour_states": {}, "trust": NO_GRUDGE}
    )


def test_runs_are_listed_with_missing_values_as_dashes():
    unknown = {"run": "1-a", "name": "", "round": None, "saved_at": None, "size_bytes": 10}
    known = {"run": "2-b", "name": "x-rays", "round": 40, "saved_at": 0.0, "size_bytes": 1_500_000}
    runs = [known | {"in_force": True}, unknown | {"in_force": False}]
    lines = models.runs({"runs": runs, "size_bytes": 1_500_010}).splitlines()
    assert lines[0].split() == ["RUN", "JOB", "ROUND", "SAVED", "SIZE"]
    assert lines[1].startswith("2-b  x-rays     40  1970-01-01 ")
    assert lines[1].endswith("1.5 MB  current")
    assert lines[2].split() == ["1-a", "–", "–", "–", "10", "B"]
    assert lines[-2] == "1.5 MB in total"
    assert models.runs({"runs": [], "size_bytes": 0}) == "there are no checkpoints yet"


def test_both_status_commands_show_warnings_and_the_current_batch(status, train_status):
    train_status |= {"neighbour_states": {}, "trust": NO_GRUDGE}
    text = "ALONE: the last 30 rounds mixed with no other peer"
    for answer in (status["train"], train_status):
        answer |= {"warnings": [text], "step": 12, "steps": 5000}
    for shown in (show_status(status), training.status(train_status)):
        assert text in shown
        assert "7 of 100, batch 12 of 5000" in shown
    finished = {"state": "finished alone", "reason": text}
    assert training.status({**train_status, **finished}).count(text) == 1


def test_tables_fit_a_terminal_of_80_columns(members, status):
    long = {"name": "a-machine-with-a-long-name.example.org", "self": True, "state": "suspect"}
    row = ROW | {
        "round": 123456, "loss": 0.012345, "accuracy_before": 0.9876, "accuracy_after": 0.9876,
        "consensus_distance": 1.23e-05, "mixed": 12, "neighbours": 12, "round_s": 1234.5,
        "bytes_sent": 123_400_000,
    }  # fmt: skip
    connection = {"round_trip_s": 0.1234, "received_bytes_s": 125e6, "sent_bytes_s": 125e6}
    shown = [
        show_members([member | long for member in members]),
        metrics.metrics({"history": [row]}),
        show_status(status | {"connections": {"b" * 52: connection}}).rpartition("\n\n")[2],
    ]
    assert max(len(line) for text in shown for line in text.splitlines()) <= 80


def test_doctor_gives_a_remedy_for_each_problem():
    found = {"subject": "disk", "state": "problem", "found": "1 GB free", "remedy": "free some"}
    assert findings({"findings": [found]}).splitlines() == [
        "PROBLEM  disk: 1 GB free", "         free some",
    ]  # fmt: skip
