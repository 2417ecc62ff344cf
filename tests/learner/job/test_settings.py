import hashlib
import json

import pytest

from learner.job.algorithms import TRAITS, Traits, those
from learner.job.combinations import weakness
from learner.job.data_sources import check_source
from learner.job.reading import MAX_JOB_BYTES, job_from_json, job_from_table, job_from_toml
from learner.job.references import is_code_reference
from learner.job.settings import (
    ALGORITHMS,
    FEW_A_ROUND,
    RULES,
    TOPOLOGIES,
    Algorithm,
    Data,
    Job,
    Model,
    Optimizer,
    Partition,
    Robust,
    Training,
)
from learner.schema import SchemaError, as_table, declared


def problems(text):
    with pytest.raises(SchemaError) as caught:
        job_from_toml(text, source="job.toml")
    return [str(problem) for problem in caught.value.problems]


def test_the_default_job_is_read_back_from_json():
    job = Job()
    assert job_from_json(job.to_json(), source="x") == job


def test_a_job_with_options_is_read_back_from_json():
    job = Job(model=Model("mlp", {"hidden": [4, 5]}), partition=Partition("dirichlet", 6, 0.1))
    again = job_from_json(job.to_json(), source="x")
    assert (again, again.to_json()) == (job, job.to_json())


LONGER = Training(
    rounds=7, min_peers=2, evaluate_every=3, checkpoint_every=4, converged_change=0.1,
    converged_distance=0.2, converged_rounds=1, on_converged="stop", start="fresh",
)  # fmt: skip


@pytest.mark.parametrize(
    ("other", "same"),
    [
        (Job(name="again", training=LONGER, data=Data(download=True)), True),
        (Job(seed=2), False),
        (Job(training=Training(local_steps=11)), False),
        (Job(data=Data(holdout=0.3)), False),
        (Job(algorithm=Algorithm("dpsgd")), False),
    ],
)
def test_jobs_that_differ_only_in_duration_and_intervals_are_the_same_training(other, same):
    assert Job().is_same_training(other) is same
    assert other.is_same_training(Job()) is same


def test_toml_and_json_give_the_same_job():
    text = 'seed = 3\n[model]\nname = "cnn"\n[training]\nrounds = 7\n'
    table = {"seed": 3, "model": {"name": "cnn"}, "training": {"rounds": 7}}
    assert job_from_toml(text, source="x") == job_from_json(json.dumps(table), source="y")


def test_all_mistakes_of_a_job_are_reported_at_once():
    found = problems(
        'sead = 1\n[model]\nname = "mpl"\n[optimizer]\nlr = -1\nnesterov = true\nmomentum = 0\n'
        '[gossip]\ndegree = 5\n[data]\nsource = "folder:"\n'
    )
    keys = [text.split(": ")[1] for text in found]
    assert sorted(keys) == [
        "data.source", "gossip.degree", "model.name", "optimizer.lr", "optimizer.nesterov", "sead",
    ]  # fmt: skip


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("seed = [", "not valid TOML"),
        ("sead = 1", "did you mean 'seed'?"),
        ("[partition]\nparts = 0", "must be at least 1"),
        ("[model]\noptions = {when = 2024-01-01}", "cannot be written as JSON"),
    ],
)
def test_a_mistake_in_toml_is_explained(text, message):
    assert message in problems(text)[0]


@pytest.mark.parametrize("text", ["", "[", "[]", "3", '"x"', "[" * 100_00])
def test_json_that_is_not_an_object_is_refused(text):
    with pytest.raises(SchemaError):
        job_from_json(text, source="x")


def test_deeply_nested_options_are_refused_rather_than_crash():
    text = '{"model": {"options": {"a": ' + "[" * 900 + "]" * 900 + "}}}"
    with pytest.raises(SchemaError, match="options"):
        job_from_json(text, source="x")


def test_a_job_that_does_not_fit_one_control_message_is_refused():
    with pytest.raises(SchemaError, match="larger than"):
        job_from_json(" " * MAX_JOB_BYTES + "{}", source="x")
    with pytest.raises(SchemaError, match="larger than"):
        job_from_table({"model": {"options": {"x": "y" * MAX_JOB_BYTES}}}, source="x")


def test_local_names_are_the_code_and_the_paths_that_a_job_would_use():
    table = {"model": {"name": "my.nets:small"}, "data": {"source": "my.data:load"}}
    assert job_from_table(table, source="x").local_names() == ("my.nets:small", "my.data:load")
    assert job_from_table(table, source="x").local_names(own_data=True) == ("my.nets:small",)
    table = {"data": {"source": "folder:/data/scans"}}
    assert job_from_table(table, source="x").local_names() == ("folder:/data/scans",)
    fetched = Job(data=Data("mnist", download=True))
    assert fetched.local_names() == ("mnist-download",)
    assert fetched.local_names(own_data=True) == ()
    # A code reference in `learner.allow` can never allow the download.
    assert not is_code_reference("mnist-download")
    assert Job().local_names() == ()


@pytest.mark.parametrize(
    ("name", "expected"),
    [("a.b:c", True), ("mlp", False), ("torchvision:resnet18", False), ("folder:x", False)],
)
def test_is_code_reference(name, expected):
    assert is_code_reference(name) is expected


@pytest.mark.parametrize(
    ("source", "fine"),
    [
        ("digits", True), ("mnist", True), ("npz:/a.npz", True), ("folder:/b", True),
        ("a.b:c", True), ("npz:", False), ("cifar", False), ("npz", False),
    ],
)  # fmt: skip
def test_check_source(source, fine):
    assert (check_source(source) == "") is fine


# The algorithm.


LOCKSTEP = [name for name in ALGORITHMS if TRAITS[name].sync]


@pytest.mark.parametrize("name", LOCKSTEP)
def test_an_algorithm_can_be_given_by_its_name_only(name):
    short = job_from_toml(f'algorithm = "{name}"', source="x")
    long = job_from_toml(f'[algorithm]\nname = "{name}"', source="x")
    assert short == long == Job(algorithm=Algorithm(name))
    assert short.to_json() == long.to_json()
    assert job_from_json(short.to_json(), source="x") == short


def test_a_misspelt_algorithm_is_explained():
    (problem,) = problems('algorithm = "dspgd"')
    assert "algorithm.name" in problem
    assert "did you mean 'dpsgd'?" in problem


@pytest.mark.parametrize("value", ["3", "true", '["gt"]'])
def test_an_algorithm_that_is_neither_name_nor_table_is_refused(value):
    (problem,) = problems(f"algorithm = {value}")
    assert "algorithm" in problem


def test_the_defaults_are_the_documented_ones():
    assert Job().algorithm.name == "qg-dsgdm"
    chosen = Algorithm()
    assert (chosen.mu, chosen.beta1, chosen.beta2, chosen.cap) == (0.1, 0.9, 0.999, 1e6)
    assert (chosen.epsilon, chosen.contraction, chosen.weighting) == (1e-8, 0, "equal")
    assert (chosen.outer_lr, chosen.outer_momentum, chosen.outer_pull) == (0.7, 0.5, 0.7)
    steps = Optimizer()
    assert (steps.name, steps.lr, steps.momentum, steps.nesterov) == ("sgd", 0.1, 0.9, False)
    assert (steps.schedule, steps.warmup_steps, steps.clip_norm) == ("constant", 0, 5.0)
    training = Job().training
    assert (training.shuffle, training.converged_change) == (True, 0)


@pytest.mark.parametrize("name", LOCKSTEP)
@pytest.mark.parametrize("optimizer", ["adam", "adamw"])
def test_adaptive_optimizers_need_an_algorithm_that_uses_the_optimizer(name, optimizer):
    text = f'algorithm = "{name}"\n[optimizer]\nname = "{optimizer}"'
    if not TRAITS[name].own_steps:
        assert job_from_toml(text, source="x").optimizer.name == optimizer
    else:
        (problem,) = problems(text)
        assert "optimizer.name" in problem
        assert f"{name} has its own update rule; write sgd" in problem


@pytest.mark.parametrize("name", sorted(set(LOCKSTEP) - {"consensus"}))
def test_the_model_values_needs_algorithm_consensus(name):
    values = '[model]\nname = "values"\n[data]\nsource = "none"'
    (problem,) = problems(f'algorithm = "{name}"\n{values}')
    assert 'set algorithm = "consensus"' in problem
    job_from_toml(f'algorithm = "consensus"\n{values}', source="x")


@pytest.mark.parametrize(
    "text",
    [
        'algorithm = "consensus"\n[model]\nname = "values"',
        '[data]\nsource = "none"',
        'algorithm = "consensus"\n[data]\nsource = "none"',
    ],
)
def test_only_the_model_values_can_have_no_data(text):
    (problem,) = problems(text)
    assert "data.source" in problem


def test_ad_psgd_needs_async_mode():
    (problem,) = problems('algorithm = "ad-psgd"')
    assert 'set training.mode = "async"' in problem


@pytest.mark.parametrize("name", ALGORITHMS)
def test_async_mode_needs_an_algorithm_without_a_sum_over_the_peers(name):
    text = f'algorithm = "{name}"\n[training]\nmode = "async"'
    if TRAITS[name].keeps_sum or name == "scaffold":
        (problem,) = problems(text)
        assert "training.mode" in problem
    else:
        assert job_from_toml(text, source="x").training.mode == "async"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('[algorithm]\nname = "gtadam"\nbeta1 = 1.0', "algorithm.beta1"),
        ('[algorithm]\nname = "gtadam"\nepsilon = 0', "algorithm.epsilon"),
        ("[algorithm]\ncontraction = 1", "algorithm.contraction"),
        ('[algorithm]\nweighting = "size"', "algorithm.weighting"),
        ('[optimizer]\nschedule = "cosinus"', "did you mean 'cosine'?"),
        ("[optimizer]\nwarmup_steps = -1", "at least 0"),
        ("[optimizer]\ndecay_steps = 0", "at least 1"),
        ('[training]\non_converged = "go"', "training.on_converged"),
        ("[training]\nconverged_rounds = 0", "at least 1"),
        ("[optimizer]\nnesterov = true\nmomentum = 0", "needs optimizer.momentum > 0"),
    ],
)
def test_an_invalid_value_is_explained(text, message):
    (problem,) = problems(text)
    assert message in problem


# Byzantine neighbours.


KRUM = {"name": "Krum", "parameters": {"f": 1}}
BEFORE = ({"name": "NNM", "parameters": {"f": 1}}, {"name": "Clipping", "parameters": {"c": 2.5}})


def test_robust_mixing_is_off_by_default():
    robust = Job().robust
    assert (robust.liars, robust.rule, robust.active) == (0, "nna", False)
    assert (robust.gamma, robust.kappa, robust.alpha) == (0.3, 1.0, 0.5)
    assert (robust.aggregator_info, robust.pre_agg_list) == ({}, ())


@pytest.mark.parametrize("rule", RULES)
def test_a_robust_rule_is_active_only_with_liars(rule):
    assert Robust(1, rule).active is (rule != "mean")
    assert Robust(0, rule).active is False


def test_a_robust_job_is_read_back_from_json():
    robust = Robust(2, "byzfl", 0.5, 2.0, 0.25, KRUM, BEFORE)
    job = Job(algorithm=Algorithm("dpsgd"), robust=robust)
    again = job_from_json(job.to_json(), source="x")
    assert again == job
    assert again.robust.pre_agg_list == BEFORE
    assert again.to_json() == job.to_json()
    for other in (Robust(2, "byzfl", 0.5, 2.0, 0.25, KRUM), Robust(1), Robust()):
        assert Job(algorithm=Algorithm("dpsgd"), robust=other).to_json() != job.to_json()


def test_a_robust_job_in_toml():
    text = (
        'algorithm = "dpsgd"\n[robust]\nliars = 1\nrule = "byzfl"\n'
        'aggregator_info = {name = "Krum", parameters = {f = 1}}\n'
        'pre_agg_list = [{name = "NNM", parameters = {f = 1}},'
        ' {name = "Clipping", parameters = {c = 2.5}}]\n'
    )
    expected = Robust(1, "byzfl", aggregator_info=KRUM, pre_agg_list=BEFORE)
    assert job_from_toml(text, source="x").robust == expected


def robust_job(name, robust):
    mode = 'mode = "async"' if not TRAITS[name].sync else 'mode = "sync"'
    return f'algorithm = "{name}"\n[training]\n{mode}\n[robust]\n{robust}\n'


@pytest.mark.parametrize("name", ALGORITHMS)
def test_liars_need_an_algorithm_with_the_trait_robust(name):
    text = robust_job(name, "liars = 1")
    if TRAITS[name].robust:
        assert job_from_toml(text, source="x").robust == Robust(1)
    else:
        (problem,) = problems(text)
        able = those(lambda traits: traits.robust)
        message = f"{name} goes with no rule but the weighted average"
        assert f"robust.rule: {message} (take one of {able}" in problem
        assert 'or robust.rule = "mean")' in problem
    for harmless in ("liars = 0", 'liars = 3\nrule = "mean"'):
        job_from_toml(robust_job(name, harmless), source="x")


def test_liars_exclude_weighting_by_quality():
    text = '[algorithm]\nname = "dpsgd"\nweighting = "quality"\n[robust]\n'
    (problem,) = problems(text + "liars = 1")
    assert "does not go with weighting by quality" in problem
    assert 'set algorithm.weighting = "equal"' in problem
    job_from_toml(text + "liars = 0", source="x")


@pytest.mark.parametrize("topology", TOPOLOGIES)
def test_liars_need_a_topology_with_enough_neighbours_per_round(topology):
    edges = 'edges = ["a b"]\n' if topology == "static" else ""
    text = f'[gossip]\ntopology = "{topology}"\n{edges}[robust]\n'
    if topology in FEW_A_ROUND:
        (problem,) = problems(text + "liars = 1")
        assert f"in {topology} a peer has too few neighbours per round to detect liars" in problem
        assert 'take topology = "expander" or "complete"' in problem
    else:
        job_from_toml(text + "liars = 1", source="x")
    job_from_toml(text + 'liars = 1\nrule = "mean"', source="x")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('rule = "byzfl"', 'aggregator_info: is required for rule byzfl (such as {name'),
        ('aggregator_info = {name = "Krumm"}', "aggregator_info: there is no 'Krumm'; did you"),
        ('aggregator_info = {name = "NNM"}', "aggregator_info: there is no 'NNM'; known:"),
        ('aggregator_info = {nam = "Krum"}', "unknown key 'nam'; did you mean 'name'?"),
        (
            'aggregator_info = {name = "Krum", parameters = {g = 1}}',
            "aggregator_info: Krum has no parameter 'g'",
        ),
        (
            'aggregator_info = {name = "Krum", parameters = {f = 1.5}}',
            "Krum's f must be a whole number, not 1.5",
        ),
        ('pre_agg_list = [{name = "NNN"}]', "pre_agg_list: there is no 'NNN'; did you mean 'NNM'"),
        ("pre_agg_list = [{}]", "pre_agg_list: has no name"),
        ('pre_agg_list = ["NNM"]', "robust.pre_agg_list"),
        ('rule = "nnna"', "did you mean 'nna'?"),
        ("liars = -1", "robust.liars: must be at least 0"),
        ("liars = 1.5", "robust.liars"),
        ("alpha = 1.5", "robust.alpha: must be at most 1"),
        ("kappa = -1", "robust.kappa: must be at least 0"),
        ("gama = 1", "did you mean 'gamma'?"),
    ],
)  # fmt: skip
def test_a_mistake_in_the_table_robust_is_explained(text, message):
    found = problems(f"[robust]\n{text}")
    assert message in found[0]


def test_all_mistakes_in_the_table_robust_are_reported_at_once():
    found = problems(
        '[algorithm]\nname = "gt"\n[gossip]\ntopology = "base-k"\n[robust]\nliars = 1\n'
        'rule = "byzfl"\npre_agg_list = [{name = "NNN"}, {name = "Clip"}]\n'
    )
    keys = [text.split(": ")[1] for text in found]
    assert keys == ["robust.rule", "robust.rule", "robust.aggregator_info", "robust", "robust"]


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"algorithm": "qg-dsgdm"}, True),
        ({"algorithm": "dpsgd"}, True),
        ({"algorithm": "gossip-nesterov"}, True),
        ({"algorithm": {"name": "consensus", "contraction": 0.9}}, False),
        ({"algorithm": "d2"}, False),
        ({"algorithm": "gt"}, False),
        ({"algorithm": {"name": "dpsgd", "weighting": "quality"}}, False),
        ({"robust": {"liars": 1}}, False),
        ({"robust": {"liars": 1, "rule": "mean"}}, True),
    ],
)
def test_which_jobs_exchange_models_over_several_rounds(changes, expected):
    assert job_from_table(changes, source="x").exchanges_over_rounds is expected


OWN = {
    "algorithm": {"name": "my:Algorithm", "traits": {"asynchronous": False}, "options": {"a": 1}},
    "gossip": {"topology": "my:graph", "options": {"b": 2}},
    "robust": {"rule": "my:rule", "options": {"c": 3}},
}


def test_the_traits_of_an_algorithm_from_outside_are_those_that_the_job_states():
    job = job_from_table(OWN, source="x")
    assert job.traits == Traits(asynchronous=False)
    assert job.local_names() == ("my:Algorithm", "my:graph", "my:rule")
    assert job.robust.active
    assert job.peers_needed == 1
    (problem,) = problems('algorithm = {name = "m:A", traits = {sync = false}}')
    assert 'set training.mode = "async"' in problem
    (problem,) = problems(
        'algorithm = {name = "m:A", traits = {robust = false}}\nrobust.rule="m:r"'
    )
    assert "m:A goes with no rule but the weighted average" in problem


def test_a_job_without_code_from_outside_reads_as_before_there_was_any():
    table = json.loads(Job().to_json())
    later = {"privacy", "study", "statistics", "experiment", "plan"}
    assert table.keys() == as_table(Job()).keys() - later
    for one in declared(Job):
        assert (one.key in (table.get(one.section, {}) if one.section else table)) != (
            one.since > 0
        )
    job = job_from_table(OWN, source="x")
    assert job_from_json(job.to_json(), source="x") == job


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('algorithm = "my.Mine"', "algorithm.name: 'my.Mine' is not possible (known: "),
        ('gossip.topology = "my.ring"', "(did you mean 'ring'? or write package.module:name)"),
        ("algorithm = {traits = {sync = true}}", "algorithm.traits: counts for package.module"),
        ("gossip.options = {k = 3}", "gossip.options: counts for package.module:name only"),
        ("robust.options = {k = 3}", "(leave it out: nna is built in)"),
        ('algorithm = {name = "m:A", traits = {robbust = true}}',
         "algorithm.traits.robbust: unknown key (did you mean 'robust'?)"),
        ('algorithm = {name = "m:A", traits = {robust = 1}}', "must be true or false, not 1"),
    ],
)  # fmt: skip
def test_a_mistake_about_code_from_outside_is_explained(text, message):
    (problem,) = problems(text)
    assert message in problem


def test_later_settings_are_in_a_jobs_text_only_if_they_are_set():
    """Peers of all versions compare the digests of these texts."""
    digest = hashlib.sha256(Job().to_json().encode()).hexdigest()
    assert digest[:16] == "ec0ab72098c958f4"
    job = Job(data=Data(target="value", augment=("flip",)), training=Training(precision="bf16"))
    assert job_from_json(job.to_json(), source="x") == job


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('data.target = "value"\npartition.kind = "dirichlet"', "take one of iid, contiguous"),
        ('data.augment = ["flap"]', "did you mean 'flip'?"),
        ('data.source = "csv:"', "csv: needs a path"),
        ('training.precision = "fp16"', "did you mean 'bf16'?"),
    ],
)
def test_a_mistake_about_data_and_precision_is_explained(text, message):
    (problem,) = problems(text)
    assert message in problem


@pytest.mark.parametrize(
    ("job", "reason"),
    [
        ('algorithm = "sgp"', "sgp needs whole messages: its masses belong to whole models"),
        ('algorithm = "gossip-learning"', "an age belongs to a whole model"),
        ('algorithm = "gt-nsgdm"', "each would always send the same part"),
        (
            'algorithm = {name = "consensus", contraction = 0.5}',
            "needs every round's whole message",
        ),
        ('training.mode = "async"', "neighbours are in different rounds"),
    ],
)
def test_fragments_are_refused_where_whole_models_are_needed(job, reason):
    (problem,) = problems(f"{job}\n[gossip]\nfragments = 4")
    assert problem.startswith("job.toml: gossip.fragments")
    assert reason in problem


def test_fragments_are_refused_with_topk():
    (problem,) = problems('[gossip]\nfragments = 4\nwire = "topk"')
    assert "topk sends the largest changes of whole models" in problem


@pytest.mark.parametrize("algorithm", ["dpsgd", "qg-dsgdm"])
def test_fragments_may_be_shortened_but_are_not_exchanged_over_several_rounds(algorithm):
    text = f'algorithm = "{algorithm}"\n[gossip]\nfragments = 4\nwire = "int8"'
    assert not job_from_toml(text, source="job.toml").exchanges_over_rounds


@pytest.mark.parametrize(
    ("text", "hint"),
    [
        ('training.mode = "async"', 'set training.mode = "sync"'),
        ('robust = {liars = 1, rule = "median"}', "the rule median gives none"),
        ('robust = {rule = "my_rule:nearest"}', "the rule my_rule:nearest gives none"),
        ('algorithm = "gt"', "take one of consensus, dgd"),
        ('algorithm = {name = "consensus", contraction = 0.5}', "leave it out"),
        ("gossip.fraction = 0.9", "gossip.fraction"),
    ],
)
def test_topk_is_refused_where_copies_make_no_sense(text, hint):
    (problem,) = problems(f'gossip.wire = "topk"\n{text}')
    assert hint in problem


@pytest.mark.parametrize("name", [name for name in ALGORITHMS if name != "ad-psgd"])
def test_short_messages_go_with_all_algorithms_that_mix_in_lockstep(name):
    model = "" if name != "consensus" else 'model.name = "linear"\n'
    text = f'algorithm = "{name}"\n{model}gossip.wire = "int8"'
    job = job_from_toml(text, source="x")
    assert job.gossip.wire == "int8"


def test_a_job_that_works_badly_says_so():
    robust = "robust.liars = 1\n[gossip]\n"
    assert "fragments with the rule nna" in weakness(
        job_from_toml(robust + "fragments = 4", source="")
    )
    assert "topk with the rule nna" in weakness(job_from_toml(robust + 'wire = "topk"', source=""))
    for text in (robust + 'wire = "int8"', "[gossip]\nfragments = 4", ""):
        assert weakness(job_from_toml(text, source="")) == ""
