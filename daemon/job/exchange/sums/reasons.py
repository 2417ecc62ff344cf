"""Explains to the owner why this peer is in no sum group. `choice` has the rules for groups."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Set

from daemon.job.exchange.sums.choice import accepts
from daemon.job.state.approved_members import ApprovedMembers
from daemon.job.state.sum_notes import GroupTerms
from learner.job.secure_sums import MAX_MEMBERS

WHOLE = (
    "training anew would repeat this peer's update, so it sums only with exactly the members that"
    " it approved"
)
APPROVE = "; {} joined later: approve the job again to count them"


def why_no_group(
    me: str, approved: ApprovedMembers, terms: Mapping[str, GroupTerms], idle: Set[str]
) -> tuple[str, tuple[str, ...]]:
    """Explain why `choice.best_group` found no group with these arguments.

    Returns a text for the first cause that applies, and the members whose names replace {} in it.
    """
    hearing_me = {peer for peer, peer_terms in terms.items() if me in peer_terms.hears}
    away = tuple(sorted(approved.members - hearing_me))
    idle_approved = tuple(sorted(approved.members & idle))
    counted = len(approved.counted(hearing_me - idle))
    # Cause 1: this peer's update repeats (`whole` is set), so it needs all its approved members.
    if terms[me].whole and len(approved.members) > MAX_MEMBERS:
        return f"{WHOLE}, but these are more than {MAX_MEMBERS}; use private training", ()
    if terms[me].whole and (away or idle_approved):
        return WHOLE + "; it waits for {}", away + idle_approved
    # Cause 2: too few approved members have an update. Name the members that could fill the gap.
    if counted < approved.smallest:
        too_few = (
            f"a secure sum needs updates of {approved.smallest} approved members, and has {counted}"
        )
        unapproved = hearing_me - approved.members - idle
        if counted + len(unapproved) >= approved.smallest:
            return too_few + APPROVE, tuple(sorted(unapproved))
        if idle_approved:
            return (
                too_few + "; no update comes from {} (script ended, or no private steps)",
                idle_approved,
            )
        return (too_few + "; it waits for {}", away) if away else (too_few, ())
    # Cause 3: there are enough members, but not all of them hear each other.
    candidates = hearing_me & approved.members if terms[me].whole else hearing_me
    if not_hearing_all := tuple(
        sorted(peer for peer in candidates if not candidates <= set(terms[peer].hears))
    ):
        return (
            "too few members all reach each other for a secure sum; {} miss some",
            not_hearing_all,
        )
    # Cause 4: the group does not meet another member's conditions.
    refusing = tuple(
        sorted(peer for peer in candidates if not accepts(terms[peer], candidates, idle))
    )
    if refusing:
        return "{} approved other members than those present; their status says which", refusing
    # Only one cause is left: the group is full.
    return f"a secure sum has at most {MAX_MEMBERS} members, and this peer is not among them", ()


def why_left_out(
    me: str, terms: Mapping[str, GroupTerms], elsewhere: Collection[str]
) -> tuple[str, tuple[str, ...]] | None:
    """Explain why the members `elsewhere` propose another group than this peer.

    Returns a text and members, as `why_no_group` does. Returns None if these members may only be
    missing a note that is still on its way.
    """
    if not elsewhere:
        return None
    excluding = tuple(sorted(peer for peer in terms if me in terms[peer].sit_out))
    if excluding:
        return "this peer sits out some rounds, because it was lost during sums with {}", excluding
    # The other group may have members that do not hear this peer.
    hearing_me = {peer for peer, peer_terms in terms.items() if me in peer_terms.hears}
    if unreachable := {other for peer in elsewhere for other in terms[peer].hears} - hearing_me:
        reason = "the others propose a group without this peer, as it has no connection to {}"
        return reason, tuple(sorted(unreachable))
    return None
