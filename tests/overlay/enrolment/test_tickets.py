import base64
import itertools
import string
import textwrap

import msgpack
import pytest
from msgspec.structs import replace

from overlay.enrolment.tickets import (
    MAX_TICKET,
    PREFIX,
    SECRET_BYTES,
    Ticket,
    is_ticket,
    read_ticket,
    write_ticket,
)

NETWORK = "abcdefgh" * 6 + "abcd"
SECRET = bytes(range(100, 100 + SECRET_BYTES))
TICKET = Ticket(NETWORK, ("wss://192.0.2.7:7400", "wss://[2001:db8::1]:7400"), SECRET, 2**33)
TEXT = write_ticket(TICKET)


@pytest.mark.parametrize(("names_relay", "further"), [(False, []), (True, [True])])
def test_only_a_ticket_with_a_relay_has_a_sixth_element(names_relay, further):
    ticket = replace(TICKET, names_relay=names_relay)
    data = base64.urlsafe_b64decode(write_ticket(ticket).removeprefix(PREFIX) + "==")
    assert msgpack.unpackb(data[:-4]) == [
        "1",
        NETWORK,
        [*TICKET.addresses],
        SECRET,
        2**33,
        *further,
    ]
    assert read_ticket(write_ticket(ticket)) == ticket


def test_a_written_ticket_has_no_spaces_and_can_be_read():
    assert read_ticket(TEXT) == TICKET
    assert read_ticket(f"  {TEXT}\n") == TICKET
    assert is_ticket(TEXT)
    assert TEXT.startswith(PREFIX)
    assert not set(TEXT) - set(string.ascii_letters + string.digits + "-_")
    assert len(TEXT) < 250


@pytest.mark.parametrize("addresses", [1, 8])
def test_a_ticket_may_have_one_to_eight_addresses(addresses):
    ticket = Ticket(NETWORK, tuple(f"wss://host{n}:1" for n in range(addresses)), SECRET, 0)
    assert read_ticket(write_ticket(ticket)) == ticket


def read_or_none(text):
    try:
        return read_ticket(text)
    except ValueError:
        return None


def test_a_changed_character_is_detected():
    for place, other in itertools.product(range(len(TEXT)), "Aa0z-_ é+/="):
        changed = TEXT[:place] + other + TEXT[place + 1 :]
        # The last character has unused bits; + and -, and / and _, are the same base64 digits.
        harmless = place == len(TEXT) - 1 or other in "+/"
        known = (None, TICKET) if harmless else (None,)
        assert changed == TEXT or read_or_none(changed) in known, place


def test_swapped_characters_are_detected():
    for place in range(len(TEXT) - 1):
        changed = TEXT[:place] + TEXT[place + 1] + TEXT[place] + TEXT[place + 2 :]
        assert changed == TEXT or read_or_none(changed) is None, place


def test_an_incomplete_ticket_is_rejected():
    for length in range(len(TEXT)):
        assert read_or_none(TEXT[:length]) is None, length
        assert read_or_none(PREFIX + TEXT[len(TEXT) - length :]) in (None, TICKET), length


@pytest.mark.parametrize(
    "text", ["", PREFIX, "wss://192.0.2.7:7400", PREFIX + "A" * 5, PREFIX + "A" * 100_000]
)
def test_an_invalid_ticket_is_reported_as_damaged(text):
    with pytest.raises(ValueError, match="the ticket is damaged: copy all of it again"):
        read_ticket(text)


@pytest.mark.parametrize(
    "mail",
    [
        "Join us:\n\n    {}\n\nBob",
        "gossipctl join <{}>.",
        "“{}”",
        "`{}`, valid until Monday",
        "{} Please start it today",
        "{0} {0}",
    ],
)
@pytest.mark.parametrize("ends", ["\n", "\r\n", "\n> ", "=\n", " "])
def test_a_ticket_is_found_in_whatever_is_pasted(mail, ends):
    wrapped = ends.join(textwrap.wrap(TEXT, 40, break_on_hyphens=False))
    text = mail.format(wrapped)
    assert is_ticket(text)
    assert read_ticket(text) == TICKET


def test_an_error_never_quotes_the_ticket():
    with pytest.raises(ValueError, match="damaged") as caught:
        read_ticket(TEXT[:-3])
    error = caught.value
    seen = f"{error}{error!r}{error.__cause__!r}"
    assert TEXT[len(PREFIX) : len(PREFIX) + 8] not in seen
    assert TEXT[-12:-3] not in seen


def test_the_secret_is_not_shown():
    for form in (repr(TICKET), str(TICKET), f"{[TICKET]}"):
        assert "secret" not in form
        assert SECRET.hex() not in form
        assert repr(SECRET)[2:-1] not in form
        assert base64.b64encode(SECRET).decode() not in form
        assert NETWORK in form


@pytest.mark.parametrize(
    "wrong",
    [
        {"network": "short"},
        {"network": NETWORK.upper()},
        {"secret": SECRET[:-1]},
        {"secret": SECRET + b"x"},
        {"addresses": ()},
        {"addresses": ("wss://h:1",) * 9},
        {"expires_at": -1},
        {"expires_at": 2**53},
    ],
)
def test_a_ticket_with_an_invalid_field_cannot_be_created(wrong):
    fields = {"network": NETWORK, "addresses": ("wss://h:1",), "secret": SECRET, "expires_at": 1}
    with pytest.raises(ValueError, match=r"wrong format|1 to 8|out of range"):
        Ticket(**{**fields, **wrong})


def test_the_longest_ticket_can_be_read():
    long = tuple(f"wss://{'h' * 240}{n}:65535" for n in range(8))
    text = write_ticket(Ticket(NETWORK, long, SECRET, 2**53 - 1))
    assert len(text) < 2 * MAX_TICKET
    assert read_ticket(text).addresses == long
