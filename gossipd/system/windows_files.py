"""The Windows implementations for `gossipd.system.files`, `locks` and `private`, through pywin32.

Those modules import this one only when they need it, since a script's Python may lack pywin32. All
functions raise OSError. A *private* ACL admits only this user, the system and the administrators.
"""

# ruff: noqa: E402
from __future__ import annotations

import sys

assert sys.platform == "win32"  # mypy skips the rest on other systems

import contextlib
import errno
import functools
import msvcrt
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pywintypes
import win32api
import win32con
import win32file
import win32security
import winerror

# The system and the administrators can read everything anyway, like root.
SYSTEM = "S-1-5-18"
ADMINISTRATORS = "S-1-5-32-544"
OWNER_ALIASES = ("S-1-3-0", "S-1-3-4")  # CREATOR OWNER and OWNER RIGHTS
# Rights that neither show nor change contents: SYNCHRONIZE, READ_CONTROL, FILE_READ_ATTRIBUTES and
# FILE_TRAVERSE.
HARMLESS_RIGHTS = 0x100000 | 0x20000 | 0x80 | 0x20
SHARE_ALL = win32file.FILE_SHARE_READ | win32file.FILE_SHARE_WRITE | win32file.FILE_SHARE_DELETE
# Windows' locks also block reads of the locked bytes. So a lock covers only one byte at the offset
# 2**62, beyond all contents. This is the upper 32 bits of that offset.
LOCK_OFFSET_HIGH = 1 << 30
FSCTL_SET_SPARSE = 0x900C4  # of winioctl.h
# The errors that mean that a folder cannot be flushed: its file system lacks that operation, or its
# ACL allows only creating files.
CANNOT_SYNC = (
    winerror.ERROR_INVALID_FUNCTION,
    winerror.ERROR_ACCESS_DENIED,
    winerror.ERROR_INVALID_HANDLE,
    winerror.ERROR_SHARING_VIOLATION,
    winerror.ERROR_NOT_SUPPORTED,
    winerror.ERROR_INVALID_PARAMETER,
)


@functools.cache
def own_sid() -> str:
    """Return the security identifier of this process's user."""
    with _os_errors():
        token = win32security.OpenProcessToken(win32api.GetCurrentProcess(), win32con.TOKEN_QUERY)
        sid, _ = win32security.GetTokenInformation(token, win32security.TokenUser)
        return win32security.ConvertSidToStringSid(sid)


def create_private_file(path: str) -> None:
    """Create an empty file that is private from its first moment."""
    attributes = _private_attributes(is_folder=False)
    with _os_errors(path):
        win32file.CreateFile(
            path, win32file.GENERIC_WRITE, 0, attributes, win32file.CREATE_NEW, 0, None
        ).Close()


def create_private_folder(folder: Path) -> None:
    """Create a private folder, whose files inherit its ACL."""
    with _os_errors(folder):
        win32file.CreateDirectory(str(folder), _private_attributes(is_folder=True))


def make_private(path: Path) -> None:
    """Replace an ACL by the private one, which inherits nothing from the folder above. Windows
    passes it on to all that is in a folder."""
    information = win32security.DACL_SECURITY_INFORMATION
    information |= win32security.PROTECTED_DACL_SECURITY_INFORMATION
    with _os_errors(path):
        acl = _private_descriptor(is_folder=path.is_dir()).GetSecurityDescriptorDacl()
        win32security.SetNamedSecurityInfo(
            str(path), win32security.SE_FILE_OBJECT, information, None, None, acl, None
        )


def protect(path: Path) -> None:
    """Like `make_private`, but do not pass the ACL on to a folder's contents."""
    descriptor = _private_descriptor(is_folder=path.is_dir())
    with _os_errors(path):
        win32security.SetFileSecurity(
            str(path), win32security.DACL_SECURITY_INFORMATION, descriptor
        )


def is_own(path: Path) -> bool:
    """Whether this user, the administrators or the system own a file."""
    owner = _descriptor(path).GetSecurityDescriptorOwner()
    return owner is not None and _is_trusted(owner)


def is_protected(path: Path) -> bool:
    """Whether an ACL ignores what the folder above allows."""
    control, _ = _descriptor(path).GetSecurityDescriptorControl()
    return bool(control & win32security.SE_DACL_PROTECTED)


def is_private(path: Path) -> bool:
    """Whether no other user has rights to a file, or can take them as its owner."""
    return is_own(path) and is_private_acl(_descriptor(path).GetSecurityDescriptorDacl())


def is_private_acl(acl: Any) -> bool:
    """Whether an ACL gives other users only HARMLESS_RIGHTS."""
    if acl is None:  # as on FAT; a missing ACL gives all users all rights
        return False
    for index in range(acl.GetAceCount()):
        try:
            (kind, _), rights, *_, sid = acl.GetAce(index)
        except NotImplementedError:  # an entry with conditions, which pywin32 cannot read
            return False
        is_allowing = kind != win32security.ACCESS_DENIED_ACE_TYPE
        if is_allowing and rights & ~HARMLESS_RIGHTS and not _is_trusted(sid):
            return False
    return True


def make_sparse(descriptor: int) -> None:
    """Let a file that is open for writing have ranges that take no space, and read as zeros."""
    with _os_errors():
        win32file.DeviceIoControl(msvcrt.get_osfhandle(descriptor), FSCTL_SET_SPARSE, None, 0)


def sync_folder(folder: Path) -> None:
    """Flush a folder's entries to the disk, if its file system supports that."""
    flags = win32file.FILE_FLAG_BACKUP_SEMANTICS  # opens a folder
    try:
        with _os_errors(folder):
            handle = win32file.CreateFile(
                str(folder),
                win32file.GENERIC_WRITE,
                SHARE_ALL,
                None,
                win32file.OPEN_EXISTING,
                flags,
                None,
            )
            with contextlib.closing(handle):
                win32file.FlushFileBuffers(int(handle))
    except OSError as error:
        if error.winerror not in CANNOT_SYNC:
            raise


def changed_ns(path: Path) -> int:
    """Return NTFS's time of a file's last change, in Unix nanoseconds; negative on FAT."""
    with _os_errors(path):
        handle = win32file.CreateFile(
            str(path), 0, SHARE_ALL, None, win32file.OPEN_EXISTING, 0, None
        )
        with contextlib.closing(handle):
            times = win32file.GetFileInformationByHandleEx(int(handle), win32file.FileBasicInfo)
    return int(times["ChangeTime"].timestamp() * 1e9)


def lock(descriptor: int, *, shared: bool, wait: bool) -> None:
    """Lock an open file. Without `wait`, raises BlockingIOError if it is locked already."""
    flags = 0 if shared else win32con.LOCKFILE_EXCLUSIVE_LOCK
    if not wait:
        flags |= win32con.LOCKFILE_FAIL_IMMEDIATELY
    try:
        with _os_errors():
            win32file.LockFileEx(msvcrt.get_osfhandle(descriptor), flags, 1, 0, _lock_offset())
    except OSError as error:
        if error.winerror == winerror.ERROR_LOCK_VIOLATION:
            raise BlockingIOError(errno.EAGAIN, "the file is locked") from None
        if error.winerror in (winerror.ERROR_INVALID_FUNCTION, winerror.ERROR_NOT_SUPPORTED):
            raise OSError(errno.ENOLCK, error.strerror) from None
        raise


def unlock(descriptor: int) -> None:
    with _os_errors():
        win32file.UnlockFileEx(msvcrt.get_osfhandle(descriptor), 1, 0, _lock_offset())


def is_network_drive(root: str) -> bool:
    """Whether a drive or share, such as `H:\\`, is on another computer."""
    return bool(win32file.GetDriveType(root) == win32file.DRIVE_REMOTE)


def _lock_offset() -> Any:
    overlapped = pywintypes.OVERLAPPED()
    overlapped.OffsetHigh = LOCK_OFFSET_HIGH
    return overlapped


def _is_trusted(sid: Any) -> bool:
    trusted = (own_sid(), SYSTEM, ADMINISTRATORS, *OWNER_ALIASES)
    return win32security.ConvertSidToStringSid(sid) in trusted


def _descriptor(path: Path) -> Any:
    parts = win32security.OWNER_SECURITY_INFORMATION | win32security.DACL_SECURITY_INFORMATION
    with _os_errors(path):
        return win32security.GetNamedSecurityInfo(str(path), win32security.SE_FILE_OBJECT, parts)


def _private_descriptor(*, is_folder: bool) -> Any:
    """Build the security descriptor with the private ACL. It names the user and not the file's
    owner, because the administrators own what an elevated program creates.
    """
    # In Windows' text format SDDL, D:P begins an ACL that inherits nothing. In an entry, A means
    # allow, FA means all rights, and OICI means that files and subfolders inherit the entry.
    inheritance = "OICI" if is_folder else ""
    entries = [f"(A;{inheritance};FA;;;{sid})" for sid in (own_sid(), SYSTEM, ADMINISTRATORS)]
    return win32security.ConvertStringSecurityDescriptorToSecurityDescriptor(
        "D:P" + "".join(entries), win32security.SDDL_REVISION_1
    )


def _private_attributes(*, is_folder: bool) -> Any:
    attributes = pywintypes.SECURITY_ATTRIBUTES()
    attributes.SECURITY_DESCRIPTOR = _private_descriptor(is_folder=is_folder)
    attributes.bInheritHandle = False
    return attributes


@contextlib.contextmanager
def _os_errors(path: Path | str | None = None) -> Iterator[None]:
    """Turn pywin32's errors into OSError, whose subclass follows from Windows' number."""
    try:
        yield
    except pywintypes.error as error:
        name = None if path is None else os.fspath(path)
        raise OSError(0, error.strerror.rstrip("."), name, error.winerror) from None
