"""The fixed group of a run's totals: the study's expected sites, each with one key.

Rules kept here:
- a site tells its public key in a signed notice when it is ready for totals. The keys of all sites
  are stored before the first total, and never change. So no two totals differ by a site;
- a member that replaces a site's has another key, and cannot go on with that site's totals;
- with secure aggregation, the members that the owner has approved must be enough for the smallest
  sum group;
- all sites compute by the lowest version of the totals that any of them had when it made its key,
  so an upgrade within a run changes nothing;
- a notice says that its site has failed, but not why: the reason may quote its data.
"""

from __future__ import annotations

import hashlib
import os
from typing import Annotated, Any

import msgspec
import trio
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from daemon.job.posting.notices import Notices
from daemon.job.posting.posted_job import PostedJob
from daemon.job.provenance.statements import Signed
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.notice_values import json_codec
from daemon.job.state.topics import TOTALS
from gossipd.messages import Message, Remedy
from gossipd_study.totals.integers import REPEAT, SAME_PROGRAM, TotalFailed, cut
from gossipd_study.totals.journal import Journal
from gossipd_study.totals.other_groups import LAST_GROUP
from gossipd_study.totals.signatures import Fingerprint
from learner.protocol.sums import KEY_BYTES
from learner.protocol.totals import CHECKED_PARTS, FIRST_TOTALS, TOTALS_VERSION

# In the journal: the version of the totals at this site, and that of the group.
OWN_VERSION = "checks"
GROUP_VERSION = "all-check"


class SiteState(msgspec.Struct, frozen=True):
    """A site's notice about a run's totals."""

    key: Annotated[bytes, msgspec.Meta(max_length=KEY_BYTES)] = b""
    group: str = ""  # the digest of all keys, once the site has stored them
    ended_after: int | None = None  # the number of totals, once it needs no more
    has_failed: bool = False
    # A notice of 0.4.0 has this in place of `version`. It is still written: a site that has not
    # been upgraded yet would otherwise store another version than the rest of its group.
    checks_parts: bool = False
    answer: Fingerprint | None = None  # which it signs when it has ended (since 0.4.0)
    version: int = FIRST_TOTALS  # of the totals, when the key was made (since 0.5.0)

    @property
    def known_version(self) -> int:
        """The site's version of the totals, whichever release has written the notice."""
        return max(self.version, CHECKED_PARTS if self.checks_parts else FIRST_TOTALS)


SITE_STATES = TOTALS.with_codec(json_codec(SiteState))


def _stored_version(stored: bytes) -> int:
    """Read a version from the journal. Release 0.3.0 stored none, and 0.4.0 stored "yes"."""
    if stored.isdigit():
        return int(stored)
    return CHECKED_PARTS if stored else FIRST_TOTALS


class FixedGroup:
    """The sites of one run. `keys` is empty until `join` has returned."""

    def __init__(
        self, local: LocalPeer, notices: Notices, posted: PostedJob, journal: Journal
    ) -> None:
        self._local = local
        self._notices = notices
        self._journal = journal
        self._needs_approval = posted.job.privacy.secure_aggregation
        self.run = posted.run
        self.sites = posted.job.study.expected
        self.keys: list[bytes] = []
        self.version = FIRST_TOTALS  # of the totals; fixed together with the keys

    def member(self, site: str) -> str:
        """The id of a site's member; '' unless it has exactly one."""
        members = self._local.sites.members_of(site)
        return members[0] if len(members) == 1 else ""

    def site_of(self, peer: str) -> str:
        """The site of a member; '' for a member outside the group."""
        return next((site for site in self.sites if self.member(site) == peer), "")

    @property
    def own(self) -> str:
        """This peer's site, as in `site_of`."""
        return self.site_of(self._local.overlay.my_id)

    @property
    def digest(self) -> str:
        """The digest of the run and the keys."""
        return hashlib.sha256(self.run.encode() + b"".join(self.keys)).hexdigest()

    def states(self) -> dict[str, SiteState]:
        """What each site has told, in the group's order."""
        states = self._notices.read(SITE_STATES, self.run)  # a site without one is waited for
        return {site: states.get(self.member(site), SiteState()) for site in self.sites}

    def signed_answers(self) -> dict[str, Signed]:
        """Return the notices in which sites have signed an answer, by site."""
        notices = {notice.peer: notice for notice in self._notices.about(TOTALS.name, self.run)}
        signed = {}
        for site, state in self.states().items():
            if state.answer is not None and state.answer.site == site:
                notice = notices[self.member(site)]
                proof = notice.proof
                signed[site] = Signed(
                    notice.peer, notice.text, proof.at, proof.chain, proof.signature
                )
        return signed

    def tell(self, **changes: Any) -> None:
        """Change this site's notice."""
        last = self.states().get(self.own, SiteState())
        is_current = self._local.progress.run == self.run
        if is_current and (state := msgspec.structs.replace(last, **changes)) != last:
            self._notices.publish(SITE_STATES, state, run=self.run, at_once=True)
            self._local.touch()

    async def join(self) -> X25519PrivateKey:
        """Wait until the group is fixed, and return this site's secret.

        Raises TotalFailed, OSError."""
        journal = self._journal
        in_thread = trio.to_thread.run_sync
        if len(self.sites) < (least := 3 if self._needs_approval else 2):
            raise TotalFailed(
                Message(
                    f"this job's totals need {least} sites",
                    Remedy("add some to study.sites", page="invite more, and repeat the study"),
                )
            )
        # A run that an earlier release has begun must go on with that release's totals.
        if not await in_thread(journal.has, "secret"):
            await in_thread(journal.keep_first, OWN_VERSION, b"%d" % TOTALS_VERSION)
        version = _stored_version(await in_thread(journal.read, OWN_VERSION))
        stored = await in_thread(journal.keep_first, "secret", os.urandom(KEY_BYTES))
        secret = X25519PrivateKey.from_private_bytes(stored)
        key = secret.public_key().public_bytes_raw()
        self.tell(key=key, version=version, checks_parts=version >= CHECKED_PARTS)
        if not (keys := await in_thread(journal.read, "keys")):
            while self.without_key() or self.lacks_approval:
                await self._local.news()
            keys = b"".join(state.key for state in self.states().values())
            lowest = min(state.known_version for state in self.states().values())
            if lowest > FIRST_TOTALS:
                await in_thread(journal.keep_first, GROUP_VERSION, b"%d" % lowest)
            self._local.remember({LAST_GROUP: ",".join(self.sites)})
            self._local.timeline.mark()
            await in_thread(journal.keep_first, "keys", keys)
        self.version = _stored_version(await in_thread(journal.read, GROUP_VERSION))
        self.keys = cut(keys, len(self.sites))
        self.tell(group=self.digest)
        return secret

    def without_key(self) -> list[str]:
        """The sites that are not ready for totals."""
        return [site for site, state in self.states().items() if len(state.key) != KEY_BYTES]

    @property
    def lacks_approval(self) -> bool:
        """Whether this owner has approved too few of the sites' members."""
        approvals = self._local.approvals
        if not self._needs_approval or approvals.named is None:
            return False
        needed = min(approvals.current.smallest, len(self.sites))
        return len(approvals.named & {*map(self.member, self.sites)}) < needed

    def check(self, number: int) -> None:
        """Raises TotalFailed if the total with this number, from 0, can never be completed."""
        for key, (site, state) in zip(self.keys, self.states().items(), strict=True):
            if state.key not in (b"", key) or state.group not in ("", self.digest):
                raise TotalFailed(
                    Message("a site's member was replaced after the first total", REPEAT)
                )
            if state.ended_after is not None and state.ended_after <= number:
                raise TotalFailed(
                    Message(
                        f"{site} has ended after {state.ended_after} totals, and this site asks for"
                        " more",
                        SAME_PROGRAM,
                    )
                )
