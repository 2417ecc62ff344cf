"""Stores and announces this owner's withdrawal from a job, and tracks those of other owners.

A withdrawal's `kind` is DECLINED or WITHDRAWN. Both have the same effect, and differ only in the
word that the other owners see.

Rules kept here:
- a withdrawal holds for all versions of the job, whatever the settings, until the owner approves
  the job expressly. Submitting a job does not count as such an approval;
- a decline answers the script that is offered at that time. The owner is asked about a new one, and
  the others read that it has no answer yet;
- a withdrawal is a file in the job's folder, so that it can be made while no daemon runs, and
  survives a damaged database;
- a withdrawal takes effect before it is stored, so a full disk does not keep an owner from
  stopping;
- its notice belongs to no run and is stored by all members, so they still know it when this peer is
  offline, and in later versions. A peer whose backup or snapshot lacks it gets it back from its
  neighbours.
"""

from __future__ import annotations

import json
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
from daemon.job.state.topics import BALLOT, FIGURES, RESULTS, SCORES, WITHDRAWAL
from daemon.storage.stale_state import stale_at
from gossipd.system.files import remove
from gossipd.system.private import make_private_folder
from learner.job.reasons import DECLINED, WITHDRAWN
from overlay.identity.certificates import site_of
from overlay.identity.keys import write_secret
from overlay.transfer.data_link import FetchFailed

log = logging.getLogger("gossipd")

FILE = "withdrawal"
DECLINED_OFFER_KEY = "declined offer"  # where the store has `JobBoard.declined_offer`, as JSON
# How often an announcement that was not possible is tried again. A wrong clock prevents it, and no
# event says when a person has corrected the clock.
RETRY_S = 60.0


class Withdrawals:
    """Maintains one job's `JobBoard.withdrawal` (this owner's decision) and `Progress.withdrawals`
    (the decisions of all owners).
    """

    def __init__(
        self, local: LocalPeer, notices: Notices, board: JobBoard, folder: Path, first: LocalPeer
    ) -> None:
        """`folder` is the job's data directory. `first` is this peer's state in the network's first
        job.
        """
        self._local = local
        self._notices = notices
        self._board = board
        self._file = folder / FILE
        self._first_job = first
        # The other members' requests that are being served; see `serving`.
        self._requests: set[trio.CancelScope] = set()
        board.withdrawal = _read_kind(self._file)
        board.declined_offer = json.loads(local.store.get(DECLINED_OFFER_KEY, "null"))
        self._collect()

    def begin(self, kind: str) -> None:
        """Withdraw from the job. Raises OSError."""
        self._board.withdrawal = kind
        self._board.declined_offer = None  # `_update` fills in the current one
        self.cancel_requests()
        self._update()
        make_private_folder(self._file.parent)
        write_secret(self._file, f"{kind}\n".encode())

    def cancel_requests(self) -> None:
        """Cancel the other members' requests that are still waiting for a blob."""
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
        """Run a block that serves a member's request for a blob. The block may wait long for that
        blob, so a withdrawal cancels it.

        Raises FetchFailed if the owner has withdrawn, or withdraws meanwhile. The same holds after
        a restore from a backup, which may have lost a withdrawal.
        """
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
        """After a restore from a backup, reinstate a withdrawal that the owner made after that
        backup. The neighbours have returned this peer's notice about it.
        """
        board = self._board
        notice = self._notices.own(WITHDRAWAL.name)
        if board.withdrawal or notice is None or notice.text not in (DECLINED, WITHDRAWN):
            return
        # The notice says "withdrawn", but there is no file. Either a restore has lost the file, or
        # the owner has taken the withdrawal back. The owner has done so if they have approved the
        # job since the restore, or if the notice is newer than the restore. `stale_at` is the time
        # of the last restore, or 0.
        has_approved_since = board.approval.run and not board.is_restored
        if has_approved_since or notice.proof.at > stale_at(self._local.store):
            return
        try:
            self.begin(notice.text)
        except OSError as error:
            log.error("your withdrawal cannot be stored, and is taken up at each start: %s", error)

    @property
    def is_sent(self) -> bool:
        """Whether the owner's decision is announced, and there is a link to carry it."""
        return self._is_announced and bool(self._local.overlay.links)

    @property
    def _is_announced(self) -> bool:
        """Whether this peer's newest notice has its owner's decision."""
        return self._notices.is_published(WITHDRAWAL, self._board.withdrawal)

    def _note_declined_offer(self) -> None:
        """Remember which script a decline has answered, unless that is known already."""
        board = self._board
        if board.withdrawal == DECLINED and board.declined_offer is None and board.posted:
            board.declined_offer = board.posted.job.experiment.script
            self._local.remember({DECLINED_OFFER_KEY: json.dumps(board.declined_offer)})
            self._local.touch()

    def _update(self) -> None:
        self._note_declined_offer()
        # Neighbours would take the notice for a forgery in two cases, so do not announce then:
        # - this peer signs it, and later joins their network. So wait until it has a job, after
        #   which it joins no other network;
        # - this peer's certificate is not valid now, which `signer.knows` checks.
        if not self._is_announced and self._board.posted is not None:
            overlay = self._first_job.overlay
            me = overlay.members.me  # this entry has no address while no daemon runs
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
        # A newer notice with an empty text replaces the one that showed something.
        for topic in (FIGURES.name, RESULTS.name, SCORES.name, BALLOT.name):
            shown = notices.own(topic)
            if shown is not None and shown.text:
                notices.send(notices.signed(topic, "", run=shown.run), at_once=True)

    def _collect(self) -> None:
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
        """Learn the sites of withdrawn members that this peer has never seen, from the certificates
        in their notices.
        """
        sites = self._local.sites
        # In a network without certificates, notices name no site.
        if not self._local.overlay.members.me.chain:
            return
        for notice in self._notices.newest(WITHDRAWAL.name):
            site = site_of(notice.proof.chain)
            if site and not sites.ever_of(notice.peer) and not sites.members_of(site):
                sites.add(notice.peer, site)


def _read_kind(file: Path) -> str:
    """Return the kind of the stored withdrawal, or '' if there is no file. An unreadable file
    counts as a withdrawal.
    """
    try:
        return DECLINED if file.read_bytes().strip() == DECLINED.encode() else WITHDRAWN
    except (FileNotFoundError, NotADirectoryError):
        return ""
    except OSError:
        return WITHDRAWN
