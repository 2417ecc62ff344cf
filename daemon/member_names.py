"""Turn what a user has typed into one member: the only place for that, in all commands and methods.

A word means the first of these that applies:
1. a whole id, which only the holder of the key can have;
2. a site, which only an issuer can give. It means the member that is certified for it, and no
   member while there is none;
3. a name that a member has chosen, or the beginning of an id. Any member can choose any name, so
   neither has priority.

A word that fits several members is refused. A revoked member is passed over if another fits. An
absent one is not: after a machine was set up anew, its name may mean the lost one or the new one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from learner.job.sections.study import site_name
from overlay.identity.ids import Mistyped, read_id, short
from overlay.wire.records import State

MIN_PREFIX = 8  # characters of an id, as tables show it. A shorter word may begin one by chance.
MAX_LISTED = 8  # candidates in a refusal's text
MAX_QUOTED = 64  # characters of a word


@dataclass(frozen=True, slots=True)
class KnownMember:
    """A member that a word can mean. One that the member table has forgotten has no `state`."""

    peer: str
    name: str = ""
    host: str = ""  # the name without its port, if it has the default form host:port
    site: str = ""
    state: str = ""
    is_revoked: bool = False


class NameRefused(LookupError):
    """A word means no member. If it is ambiguous, `candidates` are the ids that it fits."""

    def __init__(self, text: str, candidates: Iterable[str] = ()) -> None:
        super().__init__(text)
        self.candidates = sorted(candidates)


class MemberNames:
    """The members and sites that are known at one moment."""

    def __init__(self, members: Iterable[KnownMember], sites: Iterable[str] = ()) -> None:
        """`sites` are the names of further sites, which may have no member. Of two entries for one
        member, the later one counts."""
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

        `applies_to` says for which ids the caller's action has any effect, as only a live member
        can average. Such members have priority over others with the same name."""
        try:
            word = read_id(word)
        except Mistyped as error:
            raise NameRefused(str(error)) from None
        except ValueError:
            pass  # a site, a name, or the beginning of an id
        if word in self._members:
            return word

        if site_name(word).casefold() in self._sites:
            fitting = _preferred(self._certified_for(site_name(word)), applies_to)
        else:
            named = self._named(word)
            begun = self._with_id_prefix(word) if len(word) >= min_prefix else []
            # Filter the two lists separately, so that a live member cannot take an absent one's id
            # as its name.
            both = [*_preferred(named, applies_to), *_preferred(begun, applies_to)]
            fitting = list(dict.fromkeys(both))

        quoted = repr(word[:MAX_QUOTED])
        if not fitting:
            text = f"no known peer is called {quoted}"
            if word and len(word) < min_prefix and self._with_id_prefix(word):
                text += f"; the beginning of an id needs at least {min_prefix} characters"
            raise NameRefused(f"{text}; gossipctl members lists them")
        if len(fitting) > 1:
            raise NameRefused(
                f"{len(fitting)} known peers are called {quoted}: {self._listed(fitting)};"
                " give the id of the one that you mean",
                (member.peer for member in fitting),
            )
        return fitting[0].peer

    def shortest_id(self, peer: str) -> str:
        """Return a word for commands that means only this member: the beginning of its id as
        tables show it, or else the whole id."""
        prefix = short(peer)
        fitting = {member.peer for member in (*self._named(prefix), *self._with_id_prefix(prefix))}
        return prefix if fitting == {peer} and prefix not in self._sites else peer

    def _certified_for(self, site: str) -> list[KnownMember]:
        """Return a site's members. Raises NameRefused if it has none."""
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
        """Describe members so that a user can choose one: those that are alive first."""
        ordered = sorted(members, key=lambda member: (member.state != State.ALIVE, member.peer))
        entries = []
        for member in ordered[:MAX_LISTED]:
            name = repr(member.name[:MAX_QUOTED]) if member.name else ""
            site = f"site {member.site[:MAX_QUOTED]!r}" if member.site else ""
            details = ", ".join(filter(None, (site, name, member.state))) or "away"
            entries.append(f"{self.shortest_id(member.peer)} ({details})")
        text = ", ".join(entries)
        return f"{text} and {len(members) - MAX_LISTED} more" if len(members) > MAX_LISTED else text


def _preferred(members: list[KnownMember], applies_to: Callable[[str], bool]) -> list[KnownMember]:
    """Leave out the revoked members, and then those to which an action does not apply, unless that
    leaves none."""
    members = [member for member in members if not member.is_revoked] or members
    return [member for member in members if applies_to(member.peer)] or members
