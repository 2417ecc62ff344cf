"""The numbers of system calls, against libseccomp's: the tests run on one kind of machine only."""

import ctypes
import ctypes.util

import pytest

from learner.sandbox import seccomp

CALLS = (
    seccomp.MODES_AND_DATES
    | seccomp.EXTENDED_ATTRIBUTES
    | seccomp.OTHER_PROCESSES
    | seccomp.KERNEL_SERVICES
    | seccomp.PROCESS_GROUPS
    | seccomp.SCHEDULING
    | seccomp.RESOURCES
    | seccomp.SIGNALS
    | seccomp.SINGLE
)
UNKNOWN = -1  # to an older libseccomp; below that: the machine has no such call


@pytest.mark.parametrize(("place", "machine"), list(enumerate(seccomp.MACHINES)))
def test_the_numbers_are_those_of_libseccomp(place, machine):
    if (name := ctypes.util.find_library("seccomp")) is None:
        pytest.skip("libseccomp is not installed")
    library = ctypes.CDLL(name)
    token = ctypes.c_uint32(library.seccomp_arch_resolve_name(machine.encode()))
    assert token.value == seccomp.MACHINES[machine]
    found = {
        call: library.seccomp_syscall_resolve_name_arch(token, call.encode()) for call in CALLS
    }
    theirs = {call: n if n >= 0 else None for call, n in found.items() if n != UNKNOWN}
    assert len(theirs) > len(CALLS) - 5
    assert theirs == {call: CALLS[call][place] for call in theirs}
