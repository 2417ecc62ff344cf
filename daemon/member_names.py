"""Finds the member that a user means by a typed word, for all commands and API methods.

A word means the first of these that applies:
1. a whole id, which only the holder of the key can have;
2. a site, which only an issuer can put into a certificate. It means the member that is certified
   for it, and no member while there is none;
3. a name that a member has chosen, or the beginning of an id. Neither of the two has priority over
   the other, because any member can choose any name.

A word that fits several members is refused. A revoked member is ignored if another member fits. An
absent member is not ignored: after a machine was set up again, its name may mean the lost member or
the new member.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from learner.job.sections.study import site_name
from overlay.identity.ids import Mistyped, read_id, short

# The minimum length of the beginning of an id, as tables show it. A shorter word may match an id by
# chance.
MIN_PREFIX = 8
MAX_LISTED = 8  # a refusal lists at most this many candidates
MAX_QUOTED = 64  # a refusal quotes at most this many characters of a word


@dataclass(frozen=True, slots=True)
class KnownMember:
    """A member that a word can mean."""

    peer: str  # its id
    name: str = ""
    host: str = ""  # the name without its port, if it has the default form host:port
    site: str = ""
    state: str = ""  # "alive" or its fate; '' if it is not in the member table
    is_revoked: bool = False


class NameRefused(LookupError):
    """A word means no member, or several. In the second case, `candidates` has their ids."""

    def __init__(self, text: str, candidates: Iterable[str] = ()) -> None:
        super().__init__(text)
        self.candidates = sorted(candidates)


class MemberNames:
    """The members and sites that are known at one moment."""

    def __init__(self, members: Iterable[KnownMember], sites: Iterable[str] = ()) -> None:
        """`sites` are the names of further sites, which may have no member. If `members` has two
        entries for one member, the later entry counts.
        """
        self._members = {member.peer: member for member in members}
        held = (member.site for member in self._members.values())
        self._sites = {site.casefold() for site in (*sites, *held) if site}

    def find(
        self,
        word: str,
        *,
        applies_to: Callable[[str], bool] = lambda peer: True,
        min_prefix: int = MIN_PREFIX,
    ) -> str:
        """Return the id of the one member that a word means. Raises NameRefused.

        `applies_to(id)` returns whether the caller's action would have any effect on that member;
        for example, only a live member can average. Such members have priority over others with the
        same name.
        """
        try:
            word = read_id(word)
        except Mistyped as error:
            raise NameRefused(str(error)) from None
        except ValueError:
            pass  # The word is not a whole id. It may be a site, a name, or the beginning of an id.
        if word in self._members:
            return word

        if site_name(word).casefold() in self._sites:  # `site_name` normalizes spaces and accents
            matches = _preferred(self._certified_for(site_name(word)), applies_to)
        else:
            named = self._named(word)
            with_id_prefix = self._with_id_prefix(word) if len(word) >= min_prefix else []
            # Filter the two lists separately. Otherwise a live member could capture an absent
            # member's id, by choosing that id as its name.
            both = [*_preferred(named, applies_to), *_preferred(with_id_prefix, applies_to)]
            matches = list(dict.fromkeys(both))

        quoted = repr(word[:MAX_QUOTED])
        if not matches:
            text = f"no known peer is called {quoted}"
            if word and len(word) < min_prefix and self._with_id_prefix(word):
                text += f"; the beginning of an id needs at least {min_prefix} characters"
            raise NameRefused(f"{text}; gossipctl members lists them")
        if len(matches) > 1:
            raise NameRefused(
                f"{len(matches)} known peers are called {quoted}: {self._listed(matches)};"
                " give the id of the one that you mean",
                (member.peer for member in matches),
            )
        return matches[0].peer

    def shortest_id(self, peer: str) -> str:
        """Return a word for commands that means only this member: the beginning of its id as
        tables show it, or else the whole id."""
        prefix = short(peer)
        matches = {member.peer for member in (*self._named(prefix), *self._with_id_prefix(prefix))}
        return prefix if matches == {peer} and prefix not in self._sites else peer

    def _certified_for(self, site: str) -> list[KnownMember]:
        """Return the members that are certified for a site. Upper and lower case are ignored only
        if no site matches exactly. Raises NameRefused if there is no such member.
        """
        members = [member for member in self._members.values() if not member.is_revoked]
        exact = [member for member in members if member.site == site]
        if certified := exact or [m for m in members if m.site.casefold() == site.casefold()]:
            return certified
        text = f"no member is certified for the site {site[:MAX_QUOTED]!r}"
        if namesakes := [member for member in self._named(site) if not member.is_revoked]:
            text += f"; this is only the chosen name of {self._listed(namesakes)}"
        raise NameRefused(f"{text}; gossipctl members lists the sites and ids")

    def _named(self, word: str) -> list[KnownMember]:
        members = self._members.values()
        return [member for member in members if word and word in (member.name, member.host)]

    def _with_id_prefix(self, word: str) -> list[KnownMember]:
        return [member for member in self._members.values() if member.peer.startswith(word)]

    def _listed(self, members: Sequence[KnownMember]) -> str:
        """Describe members so that a user can choose among them. The live members come first."""
        # "alive" is a plain string, so that gossipctl need not import the overlay's enum.
        ordered = sorted(members, key=lambda member: (member.state != "alive", member.peer))
        entries = []
        for member in ordered[:MAX_LISTED]:
            name = repr(member.name[:MAX_QUOTED]) if member.name else ""
            site = f"site {member.site[:MAX_QUOTED]!r}" if member.site else ""
            details = ", ".join(filter(None, (site, name, member.state))) or "away"
            entries.append(f"{self.shortest_id(member.peer)} ({details})")
        text = ", ".join(entries)
        return f"{text} and {len(members) - MAX_LISTED} more" if len(members) > MAX_LISTED else text


def _preferred(members: list[KnownMember], applies_to: Callable[[str], bool]) -> list[KnownMember]:
    """Leave out the revoked members, and then the members to which the action does not apply. Each
    filter is skipped if it would leave no member.
    """
    members = [member for member in members if not member.is_revoked] or members
    return [member for member in members if applies_to(member.peer)] or members
