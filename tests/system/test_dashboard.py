"""The dashboard in a real browser, with real daemons.

With SCREENSHOTS=docs/images the pictures of the documentation are made again.
"""

import http.server
import os
import threading
import time
from contextlib import contextmanager
from urllib.parse import urlsplit

import pytest

from tests.system.browser import assert_accessible, browser, picture
from tests.system.waiting import wait_until

pytestmark = pytest.mark.long

MORE = ("carol", "dan", "erin") if os.environ.get("SCREENSHOTS") else ()  # for the pictures
NAMES = ("alice", "bob", *MORE, "frank")
DETECTED_S = 2.0
PHONE = {"width": 390, "height": 844}
CHARTS = "document.querySelectorAll('#charts figure:not([hidden]) .bk-Figure').length === 6"
TRY_SOCKET = """([address, token]) => new Promise((done) => {
    const socket = new WebSocket(address, ["gossipd", `token.${token}`]);
    socket.onopen = () => done("open");
    socket.onerror = () => done("refused");
})"""


@pytest.fixture
def chromium():
    """One for each test, because a window that stays open keeps drawing."""
    with browser() as found:
        yield found


@pytest.fixture
def peers(network):
    file = network.job()
    file.write_text(file.read_text().replace("parts = 4", f"parts = {len(NAMES)}"))
    job = str(file)
    return [network.start(name, "--job", job) for name in NAMES[:1]] + [
        network.start(name) for name in NAMES[1:]
    ]


@contextmanager
def other_page():
    """The address of a web server that has nothing to do with gossipd."""

    class Empty(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.end_headers()

        def log_message(self, *_):
            pass

    with http.server.HTTPServer(("127.0.0.1", 0), Empty) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def latest_round(window, chart="Training loss"):
    """The last row of a chart's table."""
    table = window.page.locator("figure", has_text=chart).locator("table")
    return int(table.locator("tr").last.locator("td").first.inner_text())


def test_the_dashboard_shows_and_controls_the_training(peers, chromium):
    alice, *_, frank = peers
    url = alice.call("dashboard.open")["url"]
    window = chromium.open(url)
    page = window.page
    window.wait(f"document.querySelectorAll('#overlay [data-peer]').length === {len(peers)}")
    window.wait("document.querySelector('#sentence').textContent === 'Training goes well.'", 60)
    window.wait(CHARTS, 30)
    assert "Your data stay here. Models went to" in window.text("#shared")

    # Charts grow, and their tables with them.
    loss = page.locator("figure", has_text="Training loss")
    loss.locator("summary").click()
    before = latest_round(window)
    wait_until(lambda: latest_round(window) > before + 5, 30, "more rounds in the chart")
    loss.locator("summary").click()
    picture(window, "dashboard")
    assert_accessible(window)

    # What joining has brought to this site, as long as only its owner sees it.
    alone, together = {"mean": 0.8, "error": 0.05}, {"mean": 0.913, "error": 0.02}
    result = {"figure": "accuracy", "records": 40, "round": 9, "alone": alone, "together": together}
    alice.call("model.compared", result=result)
    page.locator("#sites-details summary").click()
    window.wait("document.querySelector('#sites').textContent.includes('91.3 ± 2.0 %')")
    assert "gossipctl sites --show" in window.text("#sites-hint")
    page.locator("#sites-details summary").click()

    # A second job can be joined from the page.
    alice.call("job.add", toml='name = "second"\ntraining.rounds = 100000')
    page.locator("#jobs-details summary").click()
    window.wait("document.querySelector('#jobs').textContent.includes('second')")
    page.locator("#jobs button[aria-label='Leave: second']").click()
    window.wait("document.querySelector('#jobs [aria-label=\"Join: second\"]') !== null")
    page.locator("#jobs-details summary").click()

    # A peer that crashes turns grey in its place.
    place = page.locator("[data-peer=frank] circle")
    where = place.get_attribute("cx"), place.get_attribute("cy")
    frank.kill()
    began = time.monotonic()
    window.wait("document.querySelector('[data-peer=frank] circle.gone') !== null")
    assert time.monotonic() - began < DETECTED_S
    assert (place.get_attribute("cx"), place.get_attribute("cy")) == where

    # By keyboard.
    page.locator("#pause").focus()
    page.keyboard.press("Enter")
    window.wait("document.querySelector('#pause').textContent === 'Resume'")
    assert alice.call("node.status")["paused"]
    page.keyboard.press("Enter")
    window.wait("document.querySelector('#pause').textContent === 'Pause'")
    assert not alice.call("node.status")["paused"]

    page.locator("#invite").click()
    window.wait("document.querySelector('#dialog-value').value.startsWith('gossipd')")
    assert_accessible(window)
    page.keyboard.press("Escape")

    # The page may be loaded again in its tab, but the link works only once.
    page.reload()
    window.wait(f"document.querySelectorAll('#overlay [data-peer]').length === {len(peers)}")
    assert "has ended" in other_text(chromium, url)

    page.locator("#leave").click()
    page.locator("#confirm").click()
    window.wait("document.querySelector('#sentence').textContent.includes('does not answer')")
    assert alice.process.wait(20) == 0
    host = urlsplit(url).netloc
    assert {urlsplit(request).netloc for request in window.requests} == {host}
    # The browser itself reports a server that is gone.
    assert [text for text in window.complaints if "ERR_CONNECTION_REFUSED" not in text] == []


def other_text(chromium, url):
    """What a browser shows for a link that was used already."""
    window = chromium.open(url)
    window.wait("document.querySelector('#sentence').className === 'attention'")
    return window.text("#sentence")


def test_a_wrong_token_and_a_foreign_page_are_refused(network, chromium):
    alice = network.start("alice", "--no-learner")
    url = alice.call("dashboard.open")["url"]
    window = chromium.open(url)
    window.wait("document.querySelector('#sentence').className === 'quiet'")
    token = window.page.evaluate("JSON.parse(sessionStorage.getItem('session')).token")
    address = f"ws://{urlsplit(url).netloc}/rpc"
    assert window.page.evaluate(TRY_SOCKET, [address, token]) == "open"
    assert window.page.evaluate(TRY_SOCKET, [address, "x" * 43]) == "refused"
    with other_page() as elsewhere:
        foreign = chromium.open(elsewhere)
        assert foreign.page.evaluate(TRY_SOCKET, [address, token]) == "refused"


def test_the_page_connects_again_after_a_break(network, chromium):
    alice = network.start("alice", "--no-learner")
    sockets = []

    def relay(socket):
        socket.connect_to_server()
        sockets.append(socket)

    window = chromium.open(alice.call("dashboard.open")["url"], on_socket=relay)
    window.wait("document.querySelectorAll('#overlay [data-peer]').length === 1")
    sockets[0].close(code=1011)
    network.start("bob", "--no-learner")
    window.wait("document.querySelectorAll('#overlay [data-peer]').length === 2")
    assert len(sockets) == 2


def test_the_page_tells_of_a_stall_and_follows_again_right_after_it(network, chromium):
    alice = network.start("alice", "--job", str(network.job()))
    window = chromium.open(alice.call("dashboard.open")["url"])
    window.wait("document.querySelector('#who').textContent.includes('digits')")
    alice.stop()
    try:
        window.wait("document.querySelector('#sentence').textContent.includes('has not answered')")
        assert "has not answered" in window.page.title()
    finally:
        alice.resume()
    window.wait("!document.querySelector('#sentence').textContent.includes('has not answered')", 20)
    alice.call("train.pause")
    window.wait("document.querySelector('#pause').textContent === 'Resume'", 20)


def test_a_missing_peer_is_named_with_advice(peers, chromium):
    alice, *others = peers
    wait_until(lambda: alice.call("train.status")["mixed"] == len(others), 60, "all train")
    first = alice.call("train.status")["round"]
    wait_until(lambda: alice.call("train.status")["round"] > first + 20, 60, "some rounds")
    for peer in others:
        peer.kill()
    url = alice.call("dashboard.open", read_only=True)["url"]
    settings = {"viewport": PHONE, "device_scale_factor": 2, "color_scheme": "dark"}
    window = chromium.open(url, **settings)
    window.wait("document.querySelector('#sentence').className === 'attention'", 30)
    window.wait("document.querySelector('#advice').textContent.includes('start gossipd again')", 30)
    assert "are away" in window.text("#sentence")
    assert not window.page.locator("#pause").is_visible()  # read-only
    wider = window.page.evaluate("document.documentElement.scrollWidth - innerWidth")
    assert wider <= 0
    window.wait(CHARTS, 30)
    picture(window, "dashboard-phone", is_whole=False)
    assert_accessible(window)
    picture(chromium_amber(chromium, alice), "dashboard-attention")


def chromium_amber(chromium, alice):
    window = chromium.open(alice.call("dashboard.open")["url"])
    window.wait("document.querySelector('#sentence').className === 'attention'", 30)
    window.wait(CHARTS, 30)
    return window


def test_an_owner_approves_a_job_for_private_data(network, chromium):
    rows = ["a,b,target", *(f"{x / 100 - 2},{x % 7 / 7},{x // 200}" for x in range(400))]
    table = network.folder / "own.csv"
    table.write_text("\n".join(rows))
    job = network.folder / "table.toml"
    job.write_text(
        'data = { source = "two-moons", options = { target = "target" } }\n'
        'partition.kind = "none"\ntraining.rounds = 100000\n'
    )
    network.start("alice", "--job", str(job), "--data", f"csv:{table}")
    bob = network.start("bob", "--data", f"csv:{table}")
    window = chromium.open(bob.call("dashboard.open")["url"])
    window.wait("!document.querySelector('#approve').hidden")
    assert "would train on your data" in window.text("#sentence")
    picture(window, "approval")
    window.page.locator("#approve").click()
    window.wait("document.querySelector('#dialog-text').textContent.includes('stay here')")
    assert_accessible(window)
    window.page.locator("#confirm").click()
    window.wait("document.querySelector('#sentence').textContent === 'Training goes well.'", 60)
    assert window.page.locator("#approve").is_hidden()
