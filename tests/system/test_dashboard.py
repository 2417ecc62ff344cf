"""The operators' view in a real browser, and the page of daemons that a terminal has started."""

import http.server
import threading
from contextlib import contextmanager
from urllib.parse import urlsplit

import pytest

from tests.system.browser import PHONE, assert_accessible, browser, picture
from tests.system.waiting import wait_until

NAMES = ("alice", "bob", "frank")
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


def operations(peer, **params):
    """A link to the operators' view."""
    return peer.call("dashboard.open", **params)["url"].replace("#", "operations.html#")


def latest_round(window, chart="Training loss"):
    """The last row of a chart's table."""
    table = window.page.locator("figure", has_text=chart).locator("table")
    return int(table.locator("tr").last.locator("td").first.inner_text())


def test_the_dashboard_shows_and_controls_the_training(peers, chromium):
    alice, *_, frank = peers
    url = operations(alice)
    window = chromium.open(url)
    page = window.page
    window.wait(f"document.querySelectorAll('#overlay [data-peer]').length === {len(peers)}")
    window.wait("document.querySelector('#sentence').textContent === 'Training goes well.'", 60)
    window.wait(CHARTS, 30)
    window.wait("document.querySelector('#shared').textContent !== ''")
    assert "Your data stay here. Models went to" in window.text("#shared")

    # Charts grow, and their tables with them.
    loss = page.locator("figure", has_text="Training loss")
    loss.locator("summary").click()
    before = latest_round(window)
    wait_until(lambda: latest_round(window) > before + 5, 30, "more rounds in the chart")
    loss.locator("summary").click()
    picture(window, "operations")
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
    window.wait("document.querySelector('[data-peer=frank] circle.gone') !== null")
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
    window.wait("document.querySelector('#dialog-value')?.value.startsWith('gossipd')")
    assert_accessible(window)
    page.keyboard.press("Escape")

    # The page may be loaded again in its tab, but the link works only once.
    page.reload()
    window.wait(f"document.querySelectorAll('#overlay [data-peer]').length === {len(peers)}")
    assert "has ended" in other_text(chromium, url)

    page.locator("#leave").click()
    page.locator("#confirm").click()
    window.wait("document.querySelector('#connection').textContent.includes('does not answer')")
    assert alice.process.wait(20) == 0
    host = urlsplit(url).netloc
    assert {urlsplit(request).netloc for request in window.requests} == {host}
    # The browser itself reports a server that is gone.
    assert [text for text in window.complaints if "ERR_CONNECTION_REFUSED" not in text] == []


def other_text(chromium, url):
    """What a browser shows for a link that was used already."""
    window = chromium.open(url)
    window.wait("document.querySelector('#connection').textContent")
    return window.text("#connection")


def test_a_wrong_token_and_a_foreign_page_are_refused(network, chromium):
    alice = network.start("alice", "--no-learner")
    url = operations(alice)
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

    window = chromium.open(operations(alice), on_socket=relay)
    window.wait("document.querySelectorAll('#overlay [data-peer]').length === 1")
    sockets[0].close(code=1011)
    network.start("bob", "--no-learner")
    window.wait("document.querySelectorAll('#overlay [data-peer]').length === 2")
    assert len(sockets) == 2


def test_the_page_tells_of_a_stall_and_follows_again_right_after_it(network, chromium):
    alice = network.start("alice", "--job", str(network.job()))
    window = chromium.open(operations(alice))
    window.wait("document.querySelector('#who')?.textContent === 'alice'")
    alice.stop()
    try:
        window.wait(
            "document.querySelector('#connection').textContent.includes('has not answered')"
        )
        assert "has not answered" in window.page.title()
    finally:
        alice.resume()
    window.wait(
        "!document.querySelector('#connection').textContent.includes('has not answered')", 20
    )
    alice.call("train.pause")
    window.wait("document.querySelector('#pause').textContent === 'Resume'", 20)


def test_a_missing_peer_is_named_with_advice(peers, chromium):
    alice, *others = peers
    wait_until(lambda: alice.call("train.status")["mixed"] == len(others), 60, "all train")
    first = alice.call("train.status")["round"]
    wait_until(lambda: alice.call("train.status")["round"] > first + 20, 60, "some rounds")
    for peer in others:
        peer.kill()
    url = operations(alice, read_only=True)
    settings = {"viewport": PHONE, "device_scale_factor": 2, "color_scheme": "dark"}
    window = chromium.open(url, **settings)
    window.wait("document.querySelector('#sentence').className === 'attention'", 30)
    window.wait("document.querySelector('#advice').textContent.includes('start gossipd again')", 30)
    assert "are away" in window.text("#sentence")
    assert not window.page.locator("#pause").is_visible()  # read-only
    wider = window.page.evaluate("document.documentElement.scrollWidth - innerWidth")
    assert wider <= 0
    window.wait(CHARTS, 30)
    picture(window, "operations-phone")
    assert_accessible(window)


def test_an_owner_approves_two_jobs_that_came_from_a_terminal(network, chromium):
    rows = ["a,b,target", *(f"{x / 100 - 2},{x % 7 / 7},{x // 200}" for x in range(400))]
    table = network.folder / "own.csv"
    table.write_text("\n".join(rows))
    job = network.folder / "table.toml"
    job.write_text(
        'data = { source = "two-moons", options = { target = "target" } }\n'
        'partition.kind = "none"\ntraining.rounds = 100000\n'
    )
    alice = network.start("alice", "--job", str(job), "--data", f"csv:{table}")
    bob = network.start("bob", "--data", f"csv:{table}")
    window = chromium.open(bob.call("dashboard.open")["url"])
    page = window.page
    page.set_default_timeout(120_000)
    page.click("#approve")
    page.wait_for_selector("dialog .terms:has-text('alice')")
    page.click("#confirm")
    page.wait_for_selector("[data-step=train] progress[value]")
    picture(window, "terminal-job")
    page.click("#pause")
    page.wait_for_selector("#pause:text('Resume')")

    second = alice.call("job.add", toml=f'name = "second"\n{job.read_text()}')["job"]
    page.select_option("#shown-job", second)
    page.wait_for_selector("#join")
    picture(window, "second-job")
    page.click("#join")
    page.click("#approve")
    page.click("#confirm")
    page.wait_for_selector("body:not(:has(#approve, dialog))")
    assert not bob.call_about(second, "job.show")["unapproved"]
    assert_accessible(window)
