"""Finding, making and erasing data directories, and who may do so."""

import json
import re
import shutil
import sqlite3
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from tempfile import TemporaryDirectory
from types import SimpleNamespace

import pytest

from cli import gossipctl
from daemon.api.methods import declared
from daemon.catalogue import Terms
from daemon.config.loading import load_config
from daemon.config.remembered import recall, remember
from daemon.control.access import Right, Tokens
from daemon.control.errors import Code, RpcError
from daemon.control.transfers import Transfers
from daemon.job.state.spent import DECLARED
from daemon.migration import open_store
from gossipd.client import ControlError
from gossipd_study.api import home as home_api
from gossipd_study.api.steps.joining_errors import FINAL, TEMPORARY, not_joined
from gossipd_study.home import deletion, directories, erasing, inheritance, stopped
from gossipd_study.home.daemons import Directory
from gossipd_study.home.studies import Home
from gossipd_study.page.sessions import Opening, Sessions
from gossipd_study.page.steps.state import Chosen, Steps
from gossipd_study.totals.record_states import RecordStates
from overlay.enrolment.tickets import SECRET_BYTES, Ticket, write_ticket
from overlay.identity.ids import new_id


@pytest.fixture
def tmp_path(tmp_path_factory):
    """A folder whose path is short enough for the sockets of further directories."""
    return tmp_path_factory.mktemp("h")


@pytest.fixture(autouse=True)
def own_user(monkeypatch, tmp_path):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))


def used(folder, *names):
    for name in ("state.db", *names):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).touch()
    return folder


def config_of(folder, flags=None):
    return load_config(None, flags={"node.data_dir": str(folder), **(flags or {})}, environ={})


def test_each_directory_is_listed_once_while_it_exists(tmp_path):
    default = used(tmp_path / "gossipd")
    named = used(tmp_path / "Zürich")
    made = used(directories.new_directory())
    for folder in (default, named, named, made):
        directories.register(folder)
    assert directories.data_directories(named) == [default, named, made]
    shutil.rmtree(named)
    assert directories.data_directories() == [default, made]


def test_a_path_names_no_study_and_a_wrong_invitation_makes_none(tmp_path):
    home = Home(config_of(used(tmp_path / "a")))
    with pytest.raises(ControlError, match="no such study"):
        home.find(str(tmp_path / "a"))
    with pytest.raises(ControlError, match="no ticket"):
        home.begin("Dear colleague")
    assert not directories.studies_folder().exists()


RUN = "1-0123456789abcdef"
JOB = "jobs/0123456789abcdef"
UPLOAD = f"uploads/{'a' * 32}/ward.csv"
OF_GOSSIPD = (
    *(UPLOAD, "uploads/.steps.json.new", ".identity.pem.new", "state.db.version-1/state.db"),
    *(f"checkpoints/{RUN}/best.safetensors", f"{JOB}/totals/{RUN}/secret", f"{JOB}/data.json"),
    *(f"features/{'b' * 64}/features-1.db", "state.db.damaged-20260101-120000-wal"),
)
OF_OWNER = (
    *("jobs/thesis.toml", "features/radiomics.csv", "checkpoints/mine.pt", "uploads/a.csv"),
    *("state.db.backup", "learner.log.txt", "totals", f"{JOB}/notes.txt", "transfers/bank.csv"),
)


def files_in(folder):
    return {path.relative_to(folder).as_posix() for path in folder.rglob("*") if path.is_file()}


def test_erasing_leaves_and_names_the_owners_files_data_and_other_directories(tmp_path):
    source = f"checkpoints/{RUN}/data.csv"
    nested = (f"jobs/{'c' * 16}/state.db", f"jobs/{'c' * 16}/learner.log")
    folder = used(tmp_path / "a", *OF_GOSSIPD, *OF_OWNER, *nested, source)
    directory = Directory(folder, folder / "none", f"csv:{folder / source}")
    stays = " ".join(deletion.remains(directory))
    Transfers(folder).delete_leftovers()
    deletion.remove(directory)
    assert files_in(folder) == {*OF_OWNER, *nested, source}
    for name in (*OF_OWNER, source, "c" * 16):
        assert name.rpartition("/")[2] in stays


@pytest.mark.posix("symbolic links")
def test_erasing_takes_the_upload_in_use_and_names_what_is_behind_a_link(tmp_path):
    folder = used(tmp_path / "a", *OF_GOSSIPD)
    (folder / "totals").symlink_to(used(tmp_path / "disk", f"{RUN}/secret"))
    (folder / "bases").symlink_to(used(tmp_path / "mine"))
    directory = Directory(folder, folder / "none", f"csv:{folder / UPLOAD}")
    assert f"Behind a link: {tmp_path / 'disk'}" in deletion.remains(directory)[-1]
    deletion.remove(directory)
    assert [path.name for path in folder.iterdir()] == ["bases"]
    assert (tmp_path / "disk" / RUN / "secret").exists()


@pytest.mark.parametrize("damage", ["database", "settings"])
def test_a_damaged_directory_names_its_models_and_goes_once_confirmed(tmp_path, damage):
    folder = used(directories.new_directory(), f"checkpoints/{RUN}/best.safetensors")
    if damage == "database":
        (folder / "state.db").write_text("no database")
    else:
        file = tmp_path / "settings.toml"
        file.touch()
        remember(recall(file, flags={"node.data_dir": str(folder)}, environ={}))
        file.write_text("[")
    directory = Home(config_of(tmp_path / "a")).find(directories.directory_id(folder))
    assert f"The models in checkpoints/{RUN}" in deletion.plan(directory)["goes"]
    with pytest.raises(ControlError, match="Nothing is deleted yet"):
        deletion.withdraw(directory, untold=False)
    assert deletion.withdraw(directory, untold=True) == [deletion.TELL_THEM]
    deletion.remove(directory)
    assert not folder.exists()


@pytest.mark.parametrize("is_named", [False, True])
def test_a_command_deletes_only_what_it_has_listed(tmp_path, capsys, monkeypatch, is_named):
    def delete(*flags):
        code = gossipctl.main(["studies", "delete", directories.directory_id(folder), *flags])
        return code, capsys.readouterr().err

    def suggested():
        flags = re.search(r"--yes --shown \w+", delete()[1])[0].split()
        return flags if is_named else ["--yes"]

    monkeypatch.setattr("signal.signal", lambda number, handler: None)
    folder = used(directories.new_directory())
    (folder / "state.db").write_text("no database")
    flags = suggested()
    used(folder, UPLOAD)
    assert "changed after you looked" in delete(*flags, "--untold")[1]
    assert (folder / UPLOAD).exists()
    assert delete(*suggested(), "--untold")[0] == 0
    assert not folder.exists()


async def test_the_page_deletes_only_what_it_has_listed(monkeypatch):
    async def find(node, directory):
        return Directory(folder, folder / "control.sock")

    monkeypatch.setattr(home_api, "_find", find)
    monkeypatch.setattr(home_api, "_check_access", lambda: None)
    folder = used(directories.new_directory())
    (folder / "state.db").write_text("no database")
    node = SimpleNamespace(config=config_of(folder.parent / "own"))
    shown = (await home_api.plan_deletion(node, "id"))["fingerprint"]
    used(folder, UPLOAD)
    with pytest.raises(RpcError, match="changed after you looked"):
        await home_api.delete(node, "id", untold=True, shown=shown)
    shown = (await home_api.plan_deletion(node, "id"))["fingerprint"]
    await home_api.delete(node, "id", untold=True, shown=shown)
    assert not folder.exists()


def test_the_plan_warns_of_the_spent_budget_and_the_approved_records(tmp_path):
    with closing(open_store(tmp_path)) as store:
        store.put({DECLARED: '{"": 10}'})
    with closing(sqlite3.connect(tmp_path / "state.db")) as database, database:
        database.execute("INSERT INTO private_steps VALUES (?, 1.0, 0.01, 500)", (RUN,))
    RecordStates(tmp_path, "").add("ab", b"", b"")
    budget, records = deletion.plan(Directory(tmp_path, tmp_path / "none"))["warnings"]
    assert "ε = 11." in budget
    assert "which records you have approved" in records


def test_a_stopped_directory_is_read_again_after_its_settings_are_edited(tmp_path, monkeypatch):
    settings = tmp_path / "site.toml"
    settings.write_text("")
    (tmp_path / "start.json").write_text(json.dumps({"file": str(settings)}))
    readings = iter(("before", "after"))
    monkeypatch.setattr(stopped, "_read", lambda dirs: [{"studies": next(readings)} for _ in dirs])
    for _ in range(2):
        assert stopped.stopped_studies([tmp_path]) == {tmp_path: "before"}
    settings.write_text('data.source = "own"')
    assert stopped.stopped_studies([tmp_path]) == {tmp_path: "after"}


def test_one_process_reads_the_stopped_directories_and_only_those_that_changed(
    tmp_path, monkeypatch
):
    folders = [directories.new_directory() for _ in range(3)]
    for folder in folders:
        open_store(folder).close()
    (folders[0] / "identity.pem").write_text("no key")
    asked = []
    run_program = stopped.run_program

    def recording(module, words, *, failure):
        asked.append(set(words))
        return run_program(module, words, failure=failure)

    monkeypatch.setattr(stopped, "run_program", recording)
    home = Home(config_of(tmp_path / "a"))
    first = home.listed()
    assert [entry["path"] for entry in first if entry["problem"]] == [str(folders[0])]
    shutil.rmtree(folders[0])
    assert home.listed() == [entry for entry in first if not entry["problem"]]
    steps = Steps(folders[1])
    steps.change(form=replace(steps.state.form, title="Sepsis"))
    assert {entry["studies"][0]["title"] for entry in home.listed()} == {"", "Sepsis"}
    assert asked == [set(map(str, folders)), {str(folders[1])}]
    deletion.remove(Directory(folders[2], folders[2] / "none"))
    assert not folders[2].exists()


def test_invitations_that_are_not_read_yet_keep_their_directories(monkeypatch):
    expires_at = int(time.time()) + 3600
    tickets = [
        write_ticket(Ticket(new_id(), ("wss://127.0.0.1:1",), bytes(SECRET_BYTES), expires_at))
        for _ in range(2)
    ]
    with TemporaryDirectory() as folder, ThreadPoolExecutor() as threads:  # short, for sockets
        monkeypatch.setenv("XDG_DATA_HOME", folder)
        home = Home(config_of(f"{folder}/gossipd"))
        try:
            home.begin()
            joined = list(threads.map(home.begin, tickets))
            assert home.begin() not in joined
            assert home.begin(f"Dear colleague\n{tickets[0]}") == joined[0]
            for directory, ticket in zip(joined, tickets, strict=True):
                assert ticket in Steps(directory.path).state.form.ticket
            states = sorted(entry["studies"][0]["state"] for entry in home.listed())
            assert states == ["Invited", "Invited", "Not begun"]
        finally:
            for path in directories.data_directories():
                deletion.remove(Directory(path, path / "control.sock"))


@pytest.mark.parametrize("kind", ["draft", "not joined"])
async def test_a_withdrawal_keeps_the_file_chosen_for_another_study(peers, small_job, kind):
    async with peers() as start:
        peer = await start("a", job=small_job)
        if kind == "draft":
            other = await peer.catalogue.draft()
        else:
            other = await peer.catalogue.add(replace(small_job, name="second"), Terms())
            await peer.catalogue.join(other, Terms())
        folder = used(peer.node.config.data_dir, UPLOAD, f"uploads/{'b' * 32}/old.csv")
        Steps(folder, other.id).change(chosen=Chosen("a" * 32))
        await peer.call("job.withdraw", delete=True)
        assert list(folder.glob("uploads/*/*")) == [folder / UPLOAD]


def test_a_new_study_takes_limits_but_no_permissions_or_addresses(tmp_path):
    limits = {"share.least_records": 20, "learner.code": "refuse"}
    others = {"learner.approve": "never", "overlay.listen": "127.0.0.1:7400"}
    config = config_of(tmp_path, limits | others | {"privacy.secure_aggregation": True})
    settings = inheritance.inherited_settings(config)
    assert settings == limits
    inheritance.write_settings(tmp_path, settings)
    assert load_config(tmp_path / inheritance.FILE, flags={}, environ={}).share == config.share


def test_an_erased_daemon_keeps_its_limits_but_not_its_data(tmp_path):
    folder = used(tmp_path / "a")
    now = erasing.begin_anew(
        config_of(folder, {"share.least_records": 20, "data.source": "digits"})
    )
    later = recall(None, flags={"node.data_dir": str(folder)}, environ={}).config
    for config in (now, later):
        assert (config.share.least_records, config.data.source) == (20, "")


async def test_only_the_home_token_has_access_and_outlasts_a_deletion():
    sessions = Sessions()
    assert not sessions.begin(sessions.invite(Right.ADMIN, None), None).home_token
    assert not Tokens("a", "b").caller(b"Bearer a").has_home
    session = sessions.begin(sessions.invite(Right.ADMIN, None, opening=Opening()), None)
    assert not sessions.caller(session.token).has_home
    sessions.end_study()
    assert sessions.caller(session.token) is None
    assert sessions.caller(session.home_token).has_home


async def test_every_method_of_the_home_page_refuses_other_callers(peers):
    async with peers() as start:
        peer = await start("a")
        for name, method in declared().items():
            if name.startswith("home."):
                params = dict.fromkeys({"directory", "text"} & set(method.parameters), "x")
                with pytest.raises(RpcError, match="holds for one data directory"):
                    await peer.call(name, **params)


@pytest.mark.parametrize("kind", [*TEMPORARY, *FINAL, "malformed"])
@pytest.mark.parametrize("left_s", [3600, -1])
def test_an_error_of_joining_names_the_site_and_passes_only_with_a_valid_ticket(kind, left_s):
    ticket = Ticket(
        new_id(), ("wss://127.0.0.1:1",), bytes(SECRET_BYTES), int(time.time()) + left_s
    )
    error = not_joined(Code.JOIN_FAILED, ticket, kind=kind, reason="no peer", site="Leeds")
    assert "Leeds" in str(error)
    assert "peer" not in str(error)
    assert "127.0.0.1:1" in error.data["details"]
    assert error.data["is_temporary"] == (kind in TEMPORARY and left_s > 0)
