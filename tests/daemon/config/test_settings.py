import re
import tomllib
from pathlib import Path

import pytest

from daemon.config import loading as config_sources
from daemon.config.loading import load_config
from daemon.config.settings import Config
from daemon.job.processes.learner_process import LearnerFailed
from daemon.job.training.configuration import check_script_socket
from gossipd.system.names import MAX_SOCKET_PATH
from learner.schema import SchemaError, commented_toml
from overlay.addresses import is_loopback
from overlay.enrolment.tickets import Ticket, write_ticket


@pytest.fixture(autouse=True)
def _no_default_file(tmp_path, monkeypatch):
    monkeypatch.setattr(config_sources, "default_config_file", lambda: tmp_path / "absent.toml")
    monkeypatch.setenv("XDG_DATA_HOME", "/tmp/xdg")


@pytest.fixture
def load(tmp_path):
    """load(TOML text or None, environ, flags)"""

    def make(text=None, environ=None, **flags):
        file = None
        if text is not None:
            file = tmp_path / "gossipd.toml"
            file.write_text(text, encoding="utf-8")
        dotted = {key.replace("__", "."): value for key, value in flags.items()}
        return load_config(file, flags=dotted, environ=environ or {})

    return make


def problems_of(load, *args, **flags):
    with pytest.raises(SchemaError) as caught:
        load(*args, **flags)
    return caught.value.problems


def test_without_configuration_the_defaults_are_used(load):
    config = load()
    assert config == Config()
    assert config.control_socket == Path("/tmp/xdg/gossipd/control.sock").absolute()


def test_precedence_is_flag_variable_file_default(load):
    file = '[node]\nname = "file"\nlog_level = "debug"\n[learner]\nthreads = 2\nnice = 1\n'
    environ = {"GOSSIPD_NAME": "variable", "GOSSIPD_LEARNER_THREADS": "3"}
    config = load(file, environ, node__name="flag")
    assert config.node.name == "flag"
    assert config.learner.threads == 3
    assert config.learner.nice == 1
    assert config.node.log_level == "debug"
    assert config.overlay.profile == "auto"


@pytest.mark.parametrize(
    ("variable", "text", "read"),
    [
        ("GOSSIPD_DATA_DIR", "/srv/g", lambda c: c.node.data_dir == "/srv/g"),
        ("GOSSIPD_NODE_DATA_DIR", "/srv/g", lambda c: c.node.data_dir == "/srv/g"),
        ("GOSSIPD_LISTEN", "127.0.0.1:9", lambda c: c.overlay.listen == "127.0.0.1:9"),
        ("GOSSIPD_SOCKET", "/run/g", lambda c: c.control_socket == Path("/run/g").absolute()),
        ("GOSSIPD_LEARNER_ENABLED", "false", lambda c: c.learner.enabled is False),
        ("GOSSIPD_OVERLAY_JOIN", "ws://a:1, ws://b:2",
         lambda c: c.overlay.join == ("ws://a:1", "ws://b:2")),
    ],
)  # fmt: skip
def test_every_key_has_a_variable(load, variable, text, read):
    assert read(load(None, {variable: text}))


def test_the_daemon_ignores_the_clients_variables(load):
    load(None, {"GOSSIPD_URL": "x", "GOSSIPD_TIMEOUT": "x", "GOSSIPD_TOKEN_FILE": "x", "HOME": "/"})
    load(None, {"GOSSIPD_CA_FILE": "x"})


def test_every_problem_of_every_source_is_reported_at_once(load, tmp_path):
    file = '[overlay]\nlisten = "nonsense"\nprofil = "lan"\n[learner]\nthreads = -1\n'
    environ = {"GOSSIPD_LISTN": "x", "GOSSIPD_LEARNER_NICE": "lots"}
    found = problems_of(load, file, environ, data__part="5/3", control__tcp="10.0.0.1")
    path = str(tmp_path / "gossipd.toml")
    assert {(p.source, p.key) for p in found} == {
        (path, "overlay.listen"),
        (path, "overlay.profil"),
        (path, "learner.threads"),
        ("environment", "GOSSIPD_LISTN"),
        ("environment", "learner.nice"),
        ("command line", "data.part"),
        ("command line", "control.tcp"),
    }


@pytest.mark.parametrize(
    ("file", "environ", "hint"),
    [
        ("[overlay]\nprofil = 'lan'", {}, "did you mean 'profile'?"),
        ("[ovrlay]\n", {}, "did you mean 'overlay'?"),
        ("", {"GOSSIPD_LISTN": "x"}, "did you mean 'GOSSIPD_LISTEN'?"),
        ("[node]\nlog_level = 'inf'", {}, "did you mean 'info'?"),
    ],
)
def test_an_unknown_key_comes_with_a_suggestion(load, file, environ, hint):
    (problem,) = problems_of(load, file, environ)
    assert problem.hint == hint


def test_the_error_for_a_missing_file_says_how_to_create_one(tmp_path):
    with pytest.raises(SchemaError, match=r"does not exist .*gossipd init"):
        load_config(tmp_path / "none.toml", flags={}, environ={})


@pytest.mark.parametrize("content", [b"= 3", b"\xff\xfd", b"[node\n"])
def test_invalid_toml_is_reported_as_a_problem(tmp_path, content):
    file = tmp_path / "bad.toml"
    file.write_bytes(content)
    with pytest.raises(SchemaError, match=re.escape(str(file))):
        load_config(file, flags={}, environ={})


def test_a_variable_or_a_flag_names_the_file(tmp_path):
    one, two = tmp_path / "one.toml", tmp_path / "two.toml"
    one.write_text('[node]\nname = "one"')
    two.write_text('[node]\nname = "two"')
    environ = {"GOSSIPD_CONFIG": str(one)}
    assert load_config(None, flags={}, environ=environ).node.name == "one"
    assert load_config(two, flags={}, environ=environ).node.name == "two"


def test_a_value_instead_of_a_table_is_a_problem_even_with_a_variable_for_a_key_of_it(load):
    (problem,) = problems_of(load, "overlay = 3", {"GOSSIPD_LISTEN": "127.0.0.1:1"})
    assert (problem.key, problem.hint) == ("overlay", "write [overlay]")


@pytest.mark.parametrize("address", ["192.0.2.7:7400", "0.0.0.0:7400", "[::]:7400", "host:7400"])
def test_plain_links_need_a_loopback_address(load, address):
    flags = {"overlay__listen": address, "overlay__advertise": ["wss://192.0.2.7:7400"]}
    (problem,) = problems_of(load, overlay__insecure=True, **flags)
    assert problem.key == "overlay.insecure"
    assert f"{address}, wss://192.0.2.7:7400 is not loopback" in problem.message
    assert "--insecure) out" in problem.hint
    load(**flags)


@pytest.mark.parametrize("key", ["overlay__advertise", "overlay__join"])
def test_plain_links_neither_advertise_nor_join_beyond_loopback(load, key):
    near, far = "ws://127.0.0.1:7400", "ws://192.0.2.7:7400"
    (problem,) = problems_of(load, overlay__insecure=True, **{key: [near, far]})
    assert problem.key == "overlay.insecure"
    assert f"but {far} is not loopback" in problem.message
    load(overlay__insecure=True, **{key: [near]})


TICKET = write_ticket(Ticket("a" * 52, ("wss://192.0.2.7:7400",), bytes(range(16)), 2**40))


def test_join_takes_tickets_and_addresses(load):
    join = (TICKET, "wss://192.0.2.7:7400")
    assert load(overlay__join=list(join)).overlay.join == join
    assert load(None, {"GOSSIPD_OVERLAY_JOIN": " ".join(join)}).overlay.join == join


def test_the_problem_of_a_damaged_ticket_does_not_quote_it(load):
    damaged = TICKET[:-1] + ("A" if TICKET[-1] != "A" else "B")
    (problem,) = problems_of(load, overlay__join=[damaged])
    assert problem.key == "overlay.join"
    assert "damaged: copy all of it again" in problem.message
    assert TICKET[20:40] not in str(problem)


def test_tickets_are_refused_with_plain_links(load):
    (problem,) = problems_of(load, overlay__insecure=True, overlay__join=[TICKET])
    assert problem.key == "overlay.insecure"
    assert "tickets are only for networks with encrypted links" in problem.message


@pytest.mark.parametrize("days", [0.0, -1.0, 3650.5, float("inf")])
def test_a_certificates_lifetime_is_limited(load, days):
    (problem,) = problems_of(load, overlay__certificate_days=days)
    assert (problem.key, problem.message) == (
        "overlay.certificate_days", "must be more than 0 and at most 3650",
    )  # fmt: skip


@pytest.mark.parametrize("days", [1e-4, 90.0, 3650.0])
def test_a_certificates_lifetime_can_be_configured(load, days):
    assert load(overlay__certificate_days=days).overlay.certificate_days == days
    assert load().overlay.certificate_days == 90.0


@pytest.mark.parametrize("address", ["127.0.0.1:0", "[::1]:7400", "localhost:7400", "127.8.8.8:1"])
def test_a_loopback_address_needs_no_other_setting(load, address):
    assert load(overlay__listen=address).overlay.listen == address


def test_the_number_of_advertised_addresses_is_limited(load):
    (problem,) = problems_of(load, overlay__advertise=[f"ws://10.0.0.{i}:1" for i in range(9)])
    assert problem.key == "overlay.advertise"
    assert "8" in problem.message


@pytest.mark.parametrize("address", ["0.0.0.0:1", "192.0.2.7:1", "example.org:1"])
def test_without_tls_the_control_port_is_loopback_only(load, address):
    (problem,) = problems_of(load, control__tcp=address)
    assert problem.key == "control.tcp"
    assert "SSH" in problem.hint
    assert "control.tls_certificate" in problem.hint


TLS = {"control__tls_certificate": "/etc/c.pem", "control__tls_key": "/etc/k.pem"}


def test_with_tls_the_control_port_may_be_reached_from_other_machines(load):
    config = load(control__tcp="192.0.2.7:1", **TLS)
    assert [path.as_posix() for path in config.control_tls] == ["/etc/c.pem", "/etc/k.pem"]
    assert load(control__tcp="127.0.0.1:1").control_tls is None


def test_a_control_port_on_all_addresses_needs_host_names(load):
    (problem,) = problems_of(load, control__tcp="0.0.0.0:1", **TLS)
    assert problem.key == "control.hosts"
    assert "example.org" in problem.hint
    load(control__tcp="0.0.0.0:1", control__hosts=["a.example"], **TLS)


@pytest.mark.parametrize(
    ("given", "missing"), [("tls_certificate", "tls_key"), ("tls_key", "tls_certificate")]
)
@pytest.mark.parametrize("address", ["", "127.0.0.1:1", "192.0.2.7:1"])
def test_certificate_and_key_are_needed_together(load, given, missing, address):
    flags = {"control__tcp": address, f"control__{given}": "/etc/x.pem"}
    (problem,) = problems_of(load, **flags)
    assert problem.key == f"control.{missing}"
    assert missing in problem.hint


def test_by_default_the_tokens_are_in_the_data_directory(load):
    config = load(node__data_dir="/d")
    assert config.token_file == Path("/d/control.token").absolute()
    assert config.read_token_file == Path("/d/read.token").absolute()
    assert load(control__read_token_file="/t").read_token_file == Path("/t")


@pytest.mark.parametrize(
    "address", ["noport", "http://a:1", "ws://a", "ws://a:99999", "ws://a:1/x"]
)
def test_all_addresses_are_checked(load, address):
    found = problems_of(load, overlay__join=[address], overlay__advertise=[address])
    assert {p.key for p in found} == {"overlay.join", "overlay.advertise"}
    assert all("wss://host:port" in p.message for p in found)


@pytest.mark.parametrize(
    ("part", "meaning"), [("", (None, None)), ("1", (0, None)), ("3/20", (2, 20)), ("1/1", (0, 1))]
)
def test_parts_are_counted_from_one(load, part, meaning):
    assert load(data__part=part).own_part == meaning


@pytest.mark.parametrize("part", ["0", "4/3", "0/3", "-1", "a", "1/", "/3", "1/2/3", "1.5"])
def test_an_invalid_part_is_refused(load, part):
    (problem,) = problems_of(load, data__part=part)
    assert "3/20" in problem.hint


@pytest.mark.posix("only Unix sockets have this limit")
def test_a_socket_path_that_is_too_long_is_refused(load):
    fits = "/" + "d" * (MAX_SOCKET_PATH - len("/control.sock") - 1)
    assert len(str(load(node__data_dir=fits).control_socket)) == MAX_SOCKET_PATH
    (problem,) = problems_of(load, node__data_dir=fits + "d")
    assert problem.key == "control.socket"
    assert "shorter --data-dir" in problem.hint


@pytest.mark.posix("only Unix sockets have this limit")
def test_an_added_jobs_socket_fits_wherever_the_usual_control_socket_does(load):
    folder = "/" + "d" * (MAX_SOCKET_PATH - len("/control.sock") - 1)
    config = load(node__data_dir=folder)
    paths = {config.script_socket_of(job) for job in ("a" * 16, "b" * 16)}
    assert [len(str(path)) for path in paths] == [MAX_SOCKET_PATH] * 2
    assert load(node__data_dir="/d").script_socket_of("a" * 16).name == "control.aaaaaaaa.script"


@pytest.mark.posix("only Unix sockets have this limit")
def test_a_socket_without_room_beside_it_fails_only_the_job_that_needs_the_room(load):
    folder = "/" + "d" * (MAX_SOCKET_PATH - len("/a.sock") - 1)
    config = load(control__socket=f"{folder}/a.sock")
    with pytest.raises(LearnerFailed, match="in a shorter folder"):
        check_script_socket(config.script_socket_of("a" * 16))


@pytest.mark.parametrize("name", ["x" * 65, "two\nlines"])
def test_a_name_is_printable_and_short(load, name):
    (problem,) = problems_of(load, node__name=name)
    assert problem.key == "node.name"


@pytest.mark.parametrize(
    ("flags", "key"),
    [
        ({"data__source": "foldr:/x"}, "data.source"),
        ({"data__source": "folder:"}, "data.source"),
        ({"learner__allow": ["os.system"]}, "learner.allow"),
    ],
)
def test_invalid_sources_and_allowed_names_are_refused(load, flags, key):
    (problem,) = problems_of(load, **flags)
    assert problem.key == key


def test_the_generated_configuration_file_has_the_defaults(load):
    KEYS = ("node", "overlay", "control", "learner", "bases", "share", "data", "privacy", "lie")
    text = commented_toml(Config, heading="A heading.\nOf two lines.")
    assert tomllib.loads(text) == {k: {} for k in KEYS}
    bare = re.sub(r"(?m)^# (?=\w+ = )", "", text)
    assert "listen = " in bare
    assert load(bare) == Config()


# Lies, for trials.

LIE = "SignFlipping:scale=3"


@pytest.mark.parametrize("address", [None, "127.0.0.1:0", "[::1]:7400", "localhost:7400"])
def test_on_loopback_a_peer_may_attack(load, address):
    listen = {} if address is None else {"overlay__listen": address}
    config = load(lie__attack=LIE, lie__accomplices=["e", "f"], **listen)
    assert (config.lie.attack, config.lie.accomplices) == (LIE, ("e", "f"))


@pytest.mark.parametrize("address", ["192.0.2.7:7400", "0.0.0.0:7400", "[::]:7400", "host:7400"])
def test_beyond_loopback_no_peer_may_attack(load, address):
    flags = {"overlay__listen": address, "overlay__advertise": ["ws://192.0.2.7:7400"]}
    advertised, listening = problems_of(load, lie__attack=LIE, **flags)
    assert (listening.key, listening.message) == ("lie.attack", "lies are for loopback only")
    assert "127.0.0.1" in listening.hint
    message = "lies are for loopback only, not for ws://192.0.2.7:7400"
    assert (advertised.key, advertised.message) == ("lie.attack", message)
    load(**flags)


@pytest.mark.parametrize("key", ["overlay__advertise", "overlay__join"])
def test_an_attacker_neither_advertises_nor_joins_beyond_loopback(load, key):
    near, far = "ws://127.0.0.1:7400", ["ws://192.0.2.7:7400", "ws://example.org:7400"]
    (problem,) = problems_of(load, lie__attack=LIE, **{key: [near, *far]})
    assert problem.key == "lie.attack"
    assert problem.message == f"lies are for loopback only, not for {', '.join(far)}"
    load(lie__attack=LIE, **{key: [near]})
    load(**{key: [near, *far]})


def test_accomplices_without_an_attack_are_refused(load):
    (problem,) = problems_of(load, lie__accomplices=["e"])
    assert (problem.key, problem.message) == (
        "lie.accomplices", "have no use without lie.attack",
    )  # fmt: skip


def test_an_attack_without_a_learner_is_refused(load):
    (problem,) = problems_of(load, lie__attack=LIE, learner__enabled=False)
    assert (problem.key, problem.message) == ("lie.attack", "has no use without a learner")
    load(learner__enabled=False)


def test_the_sources_of_address_and_attack_make_no_difference(load):
    file = '[overlay]\nlisten = "192.0.2.7:7400"\n'
    (problem,) = problems_of(load, file, {"GOSSIPD_LIE_ATTACK": LIE})
    assert problem.key == "lie.attack"


@pytest.mark.parametrize(
    ("attack", "message"),
    [
        ("SignFliping", "did you mean 'SignFlipping'?"),
        ("SignFlipping:scal=3", "did you mean 'scale'?"),
        ("SignFlipping:scale=lots", "'scale=lots' is no parameter"),
        ("SignFlipping:3", "write NAME:key=number"),
    ],
)
def test_an_unknown_attack_is_a_problem(load, attack, message):
    (problem,) = problems_of(load, lie__attack=attack)
    assert problem.key == "lie.attack"
    assert message in problem.message


@pytest.mark.parametrize(
    ("host", "loopback"),
    [
        ("127.0.0.1", True), ("127.8.8.8", True), ("::1", True), ("localhost", True),
        ("0.0.0.0", False), ("::", False), ("192.0.2.7", False), ("localhost.example.org", False),
        ("127.0.0.1.example.org", False), ("", False),
    ],
)  # fmt: skip
def test_loopback_is_this_machine_only(host, loopback):
    assert is_loopback(host) is loopback


def test_each_kind_of_name_can_be_allowed(load):
    names = ("zoo.models:build", "folder:/data", "npz:/data/a.npz", "mnist-download")
    assert load(f"[learner]\nallow = {list(names)}\n").learner.allow == names


@pytest.mark.parametrize(
    ("text", "value"),
    [("yes", True), ("On", True), ("1", True), ("off", False), ('"no"', False), (" true ", True)],
)
def test_variables_take_the_usual_words_for_yes_and_no(load, text, value):
    assert load(None, {"GOSSIPD_SHARE_METRICS": text}).share.metrics is value


def test_variables_may_be_quoted_and_have_spaces(load):
    environ = {"GOSSIPD_DATA_SOURCE": '"csv:/data/ward 3/all.csv"', "GOSSIPD_NAME": "'north'"}
    config = load(None, environ)
    assert (config.data.source, config.node.name) == ("csv:/data/ward 3/all.csv", "north")


def test_a_variable_that_is_neither_yes_nor_no_is_refused(load):
    (problem,) = problems_of(load, None, {"GOSSIPD_SHARE_METRICS": "maybe"})
    assert "must be true or false" in problem.message
