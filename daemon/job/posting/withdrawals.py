"""Keeps this owner's decision to decline a job or withdraw from it, and follows the other owners'.

Both decisions have the same effect, and differ in what the others read. Each is called a
*withdrawal* here, and its *kind* is DECLINED or WITHDRAWN.

Rules kept here:
- a withdrawal holds for all versions of the job, whatever the settings, until the owner approves
  the job expressly. Submitting a job is no such approval;
- it is a file in the job's folder, so that it can be made while no daemon runs, and survives a
  damaged database;
- it takes effect before it is stored, so a full disk does not keep an owner from stopping;
- its notice belongs to no run and is stored by all members, so they still know it when this peer
  is offline, and in later versions. A peer whose backup or snapshot lacks it gets it back.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import trio

from daemon.job.posting.board import JobBoard
from daemon.job.posting.notices import Notices
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.run_table import SHOWS_SCORES
from daemon.job.state.topics import FIGURES, RESULTS, SCORES, WITHDRAWAL
from daemon.storage.stale_state import stale_at
from gossipd.system.files import remove
from gossipd.system.private import make_private_folder
from learner.job.reasons import DECLINED, WITHDRAWN
from overlay.identity.certificates import site_of
from overlay.identity.keys import write_secret
from overlay.transfer.data_link import FetchFailed

log = logging.getLogger("gossipd")

FILE = "withdrawal"
RETRY_S = 60.0  # no event says that a wrong clock was set right, which takes a person minutes


class Withdrawals:
    """Writes `JobBoard.withdrawal` and `Progress.withdrawals` of one job."""

    def __init__(
        self, local: LocalPeer, notices: Notices, board: JobBoard, folder: Path, first: LocalPeer
    ) -> None:
        """`folder` is the job's data directory, and `first` this peer in the first job."""
        self._local = local
        self._notices = notices
        self._board = board
        self._file = folder / FILE
        self._first_job = first
        self._requests: set[trio.CancelScope] = set()
        board.withdrawal = _read_kind(self._file)
        self._collect()

    def begin(self, kind: str) -> None:
        """Stop serving the other members, tell them, and store the withdrawal. Raises OSError."""
        self._board.withdrawal = kind
        self.cancel_requests()
        self._update()
        make_private_folder(self._file.parent)
        write_secret(self._file, f"{kind}\n".encode())

    def cancel_requests(self) -> None:
        """Refuse the members' requests that wait for a blob."""
        for request in self._requests:
            request.cancel()

    def end(self) -> None:
        """Take the withdrawal back, if there is one. Raises OSError."""
        if self._board.withdrawal:
            remove(self._file)
            self._board.withdrawal = ""
            self._update()

    @contextmanager
    def serving(self) -> Iterator[None]:
        """Guard the answer to a member's request, which may wait long for its blob.

        Raises FetchFailed if the owner has withdrawn, or may have, or does so meanwhile."""
        self._refuse_if_withdrawn()
        with trio.CancelScope() as request:
            self._requests.add(request)
            try:
                yield
            finally:
                self._requests.remove(request)
        self._refuse_if_withdrawn(was_cancelled=request.cancel_called)

    def _refuse_if_withdrawn(self, *, was_cancelled: bool = False) -> None:
        if was_cancelled or self._board.withdrawal or self._board.is_restored:
            raise FetchFailed("this peer's owner does not take part in the job")

    async def keep(self) -> None:
        """Announce this owner's decision and follow those of the others, until cancelled."""
        while True:
            self._recover()
            self._update()
            with trio.move_on_after(math.inf if self._is_announced else RETRY_S):
                await self._local.news()

    def _recover(self) -> None:
        """Take up a withdrawal that the owner made between a backup and its restore."""
        board = self._board
        notice = self._notices.own(WITHDRAWAL.name)
        if board.withdrawal or notice is None or notice.text not in (DECLINED, WITHDRAWN):
            return
        has_approved_since = board.approval.run and not board.is_restored
        if has_approved_since or notice.proof.at > stale_at(self._local.store):
            return
        try:
            self.begin(notice.text)
        except OSError as error:
            log.error("your withdrawal cannot be stored, and is taken up at each start: %s", error)

    @property
    def is_sent(self) -> bool:
        """Whether a neighbour that is connected now was sent the owner's decision."""
        return self._is_announced and bool(self._local.overlay.links)

    @property
    def _is_announced(self) -> bool:
        """Whether this peer's newest notice has its owner's decision."""
        return self._notices.is_published(WITHDRAWAL, self._board.withdrawal)

    def _update(self) -> None:
        # Neighbours take a notice for a forgery if its certificate is not valid, or is from before
        # this peer joined their network. A peer that has a job joins no other network.
        if not self._is_announced and self._board.posted is not None:
            overlay = self._first_job.overlay
            me = overlay.members.me  # it has no address while no daemon runs
            if me.addresses and overlay.signer.knows(me):
                self._announce()
        self._collect()

    def _announce(self) -> None:
        """Send the decision at once, and take back the statistics and results that the owner chose
        to show."""
        notices = self._notices
        notices.publish(WITHDRAWAL, self._board.withdrawal, at_once=True)
        if self._board.withdrawal and self._local.store.get(SHOWS_SCORES):
            self._local.remember({SHOWS_SCORES: ""})
        for topic in (FIGURES.name, RESULTS.name, SCORES.name):
            shown = notices.own(topic)
            if shown is not None and shown.text:
                notices.send(notices.signed(topic, "", run=shown.run), at_once=True)

    def _collect(self) -> None:
        """Copy the withdrawals of all members, this peer's included, into
        `Progress.withdrawals`."""
        local = self._local
        kinds = {
            peer: kind
            for peer, kind in self._notices.read_newest(WITHDRAWAL).items()
            if kind in (DECLINED, WITHDRAWN) and peer != local.overlay.my_id
        }
        if self._board.withdrawal:
            kinds[local.overlay.my_id] = self._board.withdrawal
        if kinds != local.progress.withdrawals:
            local.progress.withdrawals = kinds
            self._learn_sites()
            local.touch()

    def _learn_sites(self) -> None:
        """Read from the notices' certificates the sites of members that this peer never saw."""
        sites = self._local.sites
        if not self._local.overlay.members.me.chain:
            return
        for notice in self._notices.newest(WITHDRAWAL.name):
            site = site_of(notice.proof.chain)
            if site and not sites.ever_of(notice.peer) and not sites.members_of(site):
                sites.add(notice.peer, site)


def _read_kind(file: Path) -> str:
    """Return the stored kind, or ''. A file that cannot be read still is a withdrawal."""
    try:
        return DECLINED if file.read_bytes().strip() == DECLINED.encode() else WITHDRAWN
    except (FileNotFoundError, NotADirectoryError):
        return ""
    except OSError:
        return WITHDRAWN
