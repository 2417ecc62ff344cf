import dataclasses
import hashlib
import json
from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from daemon.job.posting.board import JobBoard, JobRejected
from daemon.job.posting.posted_job import digest_of
from daemon.job.state.messages import MAX_VERSION, JobOffer, Proof
from gossipd.messages import NO_MESSAGE
from learner.job.settings import Algorithm, Data, Gossip, Job, Model, Robust
from learner.schema import as_table, settable

FOREIGN = Job(name="foreign", model=Model("zoo.models:build"))
JOBS = [Job(name=f"job {i}", seed=i) for i in range(4)]


def digest(job):
    return digest_of(job.to_json())


def submit(board, job):
    posted = board.proposal(job)
    assert board.post(posted)
    return posted


def hear(board, version, job):
    posted = board.candidate(JobOffer(version, job.to_json(), Proof()))
    return posted if posted is not None and board.post(posted) else None


def test_an_empty_board_has_the_lowest_rank():
    board = JobBoard(())
    assert (board.posted, board.rank) == (None, (0, ""))
    assert hear(board, 1, Job()).version == 1


def test_the_higher_version_wins():
    board = JobBoard(())
    hear(board, 2, JOBS[0])
    assert hear(board, 1, JOBS[1]) is None
    assert hear(board, 3, JOBS[1]).job == JOBS[1]
    assert hear(board, 3, JOBS[1]) is None


def test_at_equal_versions_the_higher_digest_wins():
    low, high = sorted(JOBS[:2], key=digest)
    board = JobBoard(())
    hear(board, 1, low)
    assert hear(board, 1, high).job == high
    assert hear(board, 1, low) is None


@settings(max_examples=30)  # a job is read in a millisecond
@given(
    st.lists(st.tuples(st.integers(1, 3), st.sampled_from(JOBS)), min_size=1, max_size=6),
    st.randoms(),
)
def test_the_order_of_offers_does_not_matter(offers, random):
    boards = []
    for _ in range(2):
        random.shuffle(offers)
        board = JobBoard(())
        for version, job in offers:
            hear(board, version, job)
        boards.append(board.posted)
    assert boards[0] == boards[1]
    assert boards[0].rank == max((version, digest(job)) for version, job in offers)


def test_a_submitted_job_outranks_the_current_one():
    board = JobBoard(())
    hear(board, 7, JOBS[0])
    posted = submit(board, JOBS[1])
    assert (posted.version, board.posted) == (8, posted)
    assert posted.run == f"8-{digest(JOBS[1])}"


def test_the_run_name_depends_on_the_posted_text():
    """So a version of the program with more settings finds its runs again."""
    text = '{ "name": "posted by a version with fewer settings" }'
    board, again = JobBoard(()), JobBoard(())
    posted = board.candidate(JobOffer(3, text, Proof()))
    assert posted.digest == hashlib.sha256(text.encode()).hexdigest()[:16]
    assert (posted.run, posted.rank) == (f"3-{posted.digest}", (3, posted.digest))
    again.restore(posted.offer, own=False)
    assert again.posted.run == posted.run
    assert again.candidate(posted.offer) is None


def test_submitting_the_same_job_twice_gives_two_runs():
    board = JobBoard(())
    assert submit(board, JOBS[0]).run != submit(board, JOBS[0]).run


def test_a_proposal_loses_against_a_job_that_arrived_meanwhile():
    board = JobBoard(())
    proposed = board.proposal(JOBS[0])
    assert board.posted is None
    hear(board, 2, JOBS[1])
    assert not board.post(proposed)
    assert board.rank == (2, digest(JOBS[1]))


@pytest.mark.parametrize("text", ["", "[]", "{", '{"model": 3}', '{"nmae": "x"}', "x" * 20_000])
def test_an_invalid_job_is_rejected_and_changes_nothing(text):
    board = JobBoard(())
    before = submit(board, Job())
    with pytest.raises(JobRejected):
        board.candidate(JobOffer(99, text, Proof()))
    assert board.posted == before


@pytest.mark.parametrize(
    "job", [FOREIGN, Job(data=Data("zoo.data:load")), dataclasses.replace(FOREIGN, seed=3)]
)
def test_a_job_with_code_that_is_not_allowed_is_accepted_but_not_run(job):
    board = JobBoard(("other.models:build",))
    posted = hear(board, 1, job)
    assert board.posted == posted
    assert job.local_names()[0] in str(posted.refused)
    assert "gossipctl allow" in str(posted.refused)


@pytest.mark.parametrize(
    ("job", "named"),
    [
        (Job(model=Model("os:system")), ["os:system"]),
        (Job(model=Model("zoo:a"), data=Data("zoo:b")), ["zoo:a", "zoo:b"]),
        (
            Job(algorithm=Algorithm("zoo:c"), gossip=Gossip("zoo:d"), robust=Robust(rule="zoo:e")),
            ["zoo:c", "zoo:d", "zoo:e"],
        ),
        (Job(data=Data("folder:/home/me/photos")), ["folder:/home/me/photos"]),
        (Job(data=Data("folder:data/../../private")), ["folder:data/../../private"]),
        (Job(data=Data("npz:~/notes.npz")), ["npz:~/notes.npz"]),
        (Job(data=Data("mnist", download=True)), ["mnist-download"]),
        (Job(data=Data("cifar10", download=True)), ["cifar10-download"]),
    ],
)
def test_code_paths_and_downloads_need_the_owners_permission(job, named):
    assert all(name in str(hear(JobBoard(()), 1, job).refused) for name in named)
    assert hear(JobBoard(tuple(named)), 1, job).refused == NO_MESSAGE
    for some in range(len(named)):
        left_out = tuple(name for name in named if name != named[some])
        assert named[some] in str(hear(JobBoard(left_out), 1, job).refused)


def test_allowed_names_must_match_exactly():
    allowed = ("zoo.models:build", "folder:/data", "mnist-download", "npz:/data/a.npz")
    for name in ("zoo.models:build2", "zoo.models:Build", "zoo:build", "mnist:download"):
        assert hear(JobBoard(allowed), 1, Job(model=Model(name))).refused
    for source in ("folder:/data/", "folder:/data/../etc", "npz:/data", "folder:/"):
        assert hear(JobBoard(allowed), 1, Job(data=Data(source))).refused


def test_existing_mnist_files_and_torchvision_models_need_no_permission():
    for job in (Job(data=Data("mnist")), Job(model=Model("torchvision:resnet18"))):
        assert hear(JobBoard(()), 1, job).refused == NO_MESSAGE


def text_of(**sections):
    return json.dumps(as_table(Job()) | sections)


@pytest.mark.parametrize(
    "sections",
    [
        {"model": {"name": "../nets:build"}},
        {"model": {"name": "zoo.models:build\n"}},
        {"model": {"name": "zoo.models:os.system"}},
        {"model": {"name": "folder:/etc"}},
        {"model": {"name": "npz:/etc/passwd"}},
        {"data": {"source": "torchvision:CIFAR10"}},
        {"data": {"source": "/etc/passwd"}},
        {"data": {"source": "https://example.org/a.npz"}},
        {"data": {"dir": "/etc"}},
        {"algorithm": {"name": "folder:Mine"}},
        {"algorithm": {"name": "zoo.algorithms:os.system"}},
        {"optimizer": {"name": "zoo.optim:Mine"}},
        {"gossip": {"topology": "npz:mine"}},
        {"gossip": {"network": "/etc/passwd"}},
        {"partition": {"kind": "zoo.split:mine"}},
        {"robust": {"rule": "torchvision:mine"}},
        {"robust": {"rule": "byzfl", "aggregator_info": {"name": "os:system"}}},
        {"robust": {"rule": "byzfl", "aggregator_info": {"name": "__class__"}}},
        {"robust": {"aggregator_info": {"name": "TrMean", "parameters": {"f": "os:system"}}}},
        {"robust": {"aggregator_info": {"name": "Median", "module": "os"}}},
        {"robust": {"pre_agg_list": [{"name": "os.system"}]}},
        {"loss": "zoo.losses:mine"},
        {"name": "\x1b[2Jcleared"},
        {"name": "two\nlines"},
        {"data": {"source": "folder:/\x1b]0;title\x07"}},
        {"data": {"classes": ["cat", "d\x1bog"]}},
        {"checkpoint_dir": "/etc"},
    ],
)
def test_fields_that_take_no_code_or_path_refuse_them(sections):
    with pytest.raises(JobRejected):
        JobBoard(("os:system",)).candidate(JobOffer(1, text_of(**sections), Proof()))


# Where the free text fields of a job are used.
ASKED_ABOUT = {  # for imports and files: `local_names` checks them
    "model.name", "data.source", "algorithm.name", "gossip.topology", "robust.rule",
}  # fmt: skip
TO_FACTORIES = {  # for built-in or allowed factories
    "model.options", "data.options", "algorithm.options", "gossip.options", "robust.options",
}  # fmt: skip
TO_FOLDERS = {"data.classes"}  # for subfolders of the owner's folder: `sources` refuses paths
COMPARED_ONLY = {
    "training.best_by", "data.event", "data.groups",
    "name", "partition.classes", "gossip.edges", "robust.aggregator_info", "robust.pre_agg_list",
    "algorithm.traits", "data.columns", "data.attached", "model.personal", "model.attached",
    "model.site_intercepts", "statistics.outcome", "statistics.curves_by", "statistics.terms",
    "statistics.references", "statistics.compare", "statistics.exposure", "statistics.entry",
}  # fmt: skip
READ_BY_OWNERS = {"model.code", "experiment.script"}  # who approve its text
TO_SCRIPTS = {"experiment.config", "experiment.run"}  # if the owner's script declares them
# `Base.read` and `check_experiment` allow no path, address or code.
PINNED = {"model.base", "model.pinned", "experiment.parent", "experiment.parent_sha256"}


def test_the_use_of_every_free_text_field_is_known():
    tables = {"": Job, **{f.name: type(getattr(Job(), f.name)) for f in dataclasses.fields(Job)}}
    free = {
        f"{name}.{field.name}".removeprefix(".")
        for name, table in tables.items()
        if dataclasses.is_dataclass(table)
        for field in settable(table)
        if "str" in str(field.type)
        and (field.metadata.get("also") or not field.metadata.get("choices"))
    }
    free -= {f"study.{key}" for key in ("title", "purpose", "contact", "sites", "without")}  # shown
    free -= TO_SCRIPTS
    assert free == ASKED_ABOUT | TO_FACTORIES | TO_FOLDERS | COMPARED_ONLY | READ_BY_OWNERS | PINNED


def test_allowed_code_and_the_owners_jobs_run():
    assert hear(JobBoard(("zoo.models:build",)), 1, FOREIGN).refused == NO_MESSAGE
    assert submit(JobBoard(()), FOREIGN).refused == NO_MESSAGE


@pytest.mark.parametrize("own", [True, False])
def test_a_restored_job_is_trusted_if_the_owner_submitted_it(own):
    board = JobBoard(())
    board.restore(JobOffer(4, FOREIGN.to_json(), Proof()), own=own)
    assert board.rank == (4, digest(FOREIGN))
    assert (board.posted.refused == NO_MESSAGE) is own


def test_a_void_job_stays_until_any_other_job_arrives():
    board = JobBoard(())
    hear(board, 9, JOBS[0])
    board.is_void = True
    assert (board.posted.version, board.rank) == (9, (0, ""))
    assert hear(board, 1, JOBS[1]).job == JOBS[1]
    assert not board.is_void
    assert board.rank == (1, digest(JOBS[1]))


def test_after_the_last_version_only_a_void_job_can_be_replaced():
    board = JobBoard(())
    hear(board, MAX_VERSION, JOBS[0])
    with pytest.raises(JobRejected, match="revoke its author"):
        board.proposal(JOBS[1])
    board.is_void = True
    assert submit(board, JOBS[1]).version == 1


def test_a_path_in_the_job_of_another_member_is_not_looked_up_until_it_is_allowed():
    source = "csv:/ward/table.csv"
    job = replace(Job(), data=replace(Job().data, source=source))
    board = JobBoard(())
    board.post(board.proposal(job))
    assert board.allowed_source() == "own"
    board.allow((source,))
    assert board.allowed_source() == source
    board.allow(())
    board.own_run = board.posted.run
    assert board.allowed_source() == source
