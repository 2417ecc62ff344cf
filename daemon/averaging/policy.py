"""Checks whether the owner's settings allow a call of `average`.

A call is *named* if it lists the members that may be in the mean (`peers=`).
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from daemon.averaging.request import AverageFailed
from daemon.config.settings import Config


@dataclass(frozen=True, slots=True)
class Policy:
    """The owner's settings at one moment. Each check raises AverageFailed if it fails."""

    config: Config
    closed_studies: Sequence[str]  # the names of this peer's closed studies
    private_scripts: Sequence[str]  # the names of the private jobs that its scripts may train

    @property
    def max_bytes(self) -> int:
        """The size limit for one call's tensors, and also for all kept means together."""
        return int(self.config.control.average_mb * 1e6)

    def check_sending(self, *, is_masked: bool, is_named: bool) -> None:
        """Check that a tensor or a mean may leave this peer."""
        privacy = self.config.privacy
        if privacy.requires_noise:
            limit = "privacy.require" if privacy.require else "privacy.epsilon"
            text = f"the owner has set {limit}, and an average has no differential privacy"
            raise AverageFailed("refused", text, "train a private job instead")
        if self.private_scripts:
            job = self.private_scripts[0]
            text = f"the job {job!r} is private, and an average has no differential privacy"
            remedy = (
                "use values that do not depend on the records, such as published statistics; or end"
                " your part in that job: gossipctl job withdraw"
            )
            raise AverageFailed("refused", text, remedy)
        if privacy.secure_aggregation and not is_masked:
            text = "the owner has set privacy.secure_aggregation, which allows only masked averages"
            remedy = "give masked=True, and name the members with peers="
            raise AverageFailed("refused", text, remedy)
        self.check_members(is_named=is_named)

    def check_members(self, *, is_named: bool) -> None:
        """Check that a call is named if this peer has a closed study. Otherwise any member of the
        network could join the mean.
        """
        if self.closed_studies and not is_named:
            study = self.closed_studies[0]
            text = f"this daemon has the closed study {study!r}, and any member could call too"
            raise AverageFailed("refused", text, "name the members of the mean with peers=")

    def check_size(self, size_bytes: int) -> None:
        """Check the size of a file with tensors."""
        if size_bytes > self.max_bytes:
            limit_mb = self.config.control.average_mb
            text = f"the tensors have {size_bytes:,} bytes, and the limit is {limit_mb:g} MB"
            raise AverageFailed("too_large", text, "use several calls, or raise control.average_mb")
