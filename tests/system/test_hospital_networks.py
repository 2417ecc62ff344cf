"""Sites behind a hospital's firewall and proxy, or behind a VPN."""

import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from benchmarks.helpers.routers import run
from gossipd.client import ControlError
from tests.system import certificates
from tests.system.namespaces import open_internet
from tests.system.swarm import open_swarm
from tests.system.waiting import wait_until

JOB = """
model.name = "linear"
training = {rounds = 3, local_steps = 2, min_peers = 2}
study = {sites = ["North", "South"], evaluation = "held-out"}
"""
OUTBOUND = ("--listen", "", "--outbound-only")
SMALL_PACKETS = """table ip vpn {
  chain through { type filter hook forward priority 0; ip length > 1420 drop; }
}"""


@pytest.fixture
def world(tmp_path_factory):
    with ExitStack() as stack:
        internet = stack.enter_context(open_internet())
        folder = tmp_path_factory.mktemp("h")
        yield stack, internet, stack.enter_context(open_swarm(folder, "--profile", "wan"))


def test_outbound_only_sites_finish_a_study_through_a_proxy_with_a_password(world, monkeypatch):
    stack, internet, swarm = world
    (job := swarm.folder / "job.toml").write_text(JOB)
    flags = ("--no-learner", "--listen", "*:443", "--job", str(job))
    hub = swarm.start("hub", *flags, prefix=internet.public().prefix)
    hosts = internet.home("drop", 2)
    router = ("ip", "netns", "exec", internet.router_of(hosts[0]))
    run(*router, "sysctl", "-qw", "net.ipv4.ip_forward=0")
    monkeypatch.setattr(certificates, "NAMES", "subjectAltName=IP:192.168.1.1")
    files = certificates.make_certificate(swarm.folder)
    program = [*router, sys.executable, Path(__file__).with_name("connect_proxy.py"), "it:p@ss"]
    proxy = stack.enter_context(subprocess.Popen([*program, *files], stdout=subprocess.PIPE))
    stack.callback(proxy.kill)
    assert proxy.stdout.readline()

    def start(name, host, scheme, port, *flags):
        url = f"https_proxy={scheme}://it:p%40ss@192.168.1.1:{port}"
        prefix = (*host.prefix, "env", url, "no_proxy=", f"SSL_CERT_FILE={files[0]}")
        return swarm.start(name, *OUTBOUND, *flags, prefix=prefix)

    sites = [
        start(name, *way, "--join", hub.call("network.invite", site=name)["ticket"])
        for name, *way in (("North", hosts[0], "http", 3128), ("South", hosts[1], "https", 3129))
    ]
    wait_until(lambda: all(s.call("job.results")["state"] == "done" for s in sites), 180, "answers")
    for site, host in zip(sites, hosts, strict=True):
        assert not subprocess.check_output([*host.prefix, "ss", "-Hltun"])
        findings = {one["subject"]: one["state"] for one in site.call("node.doctor")["findings"]}
        assert (findings["port"], findings["router"]) == ("ok", "ok")

    opened = start("opened", hosts[0], "http", 3130, "--no-learner")
    with pytest.raises(ControlError, match="opens TLS on the way"):
        opened.call("overlay.join", address=hub.ticket)
    with pytest.raises(ControlError, match="one member has to listen"):
        opened.call("network.invite", remote=True)


def test_a_site_joins_over_a_line_that_drops_large_packets_in_silence(world):
    _, internet, swarm = world
    public, (home,) = internet.public(), internet.home("drop")
    run("ip", "netns", "exec", internet.router_of(home), "nft", "-f", "-", given=SMALL_PACKETS)
    for host in (public, home):  # as on a real cable, where each packet travels alone
        run(*host.prefix, "ip", "link", "set", "eth0", "gso_max_segs", "1")
    hub = swarm.start("hub", "--no-learner", "--listen", "*:443", prefix=public.prefix)
    site = swarm.start("site", "--no-learner", *OUTBOUND, prefix=home.prefix)
    assert site.call("overlay.join", address=hub.ticket)["network"]
    wait_until(lambda: site.call("node.status")["neighbours"], 60, "a link")
