"""The errors that cyxnode raises, grouped by how a caller should react.

A LocalError is a mistake on this side, and names the field to correct. A RemoteError means that a peer misbehaved, and
counts against that peer. A TransientError is worth a retry. Each message is one line with the cause and, if there is
one, the fix.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from enum import StrEnum
from typing import Self

from .causes import cause_of


class CauseCode(StrEnum):
    """Why a job has not finished. The name of a `Reason` with which a node has declined it is such a code too."""

    EVICTED = "EVICTED"
    NO_CHAIN = "NO_CHAIN"
    NO_PROVIDER = "NO_PROVIDER"
    NO_RESPONSE = "NO_RESPONSE"  # No node has responded to the auction, or no winner has started.
    SPENDING_LIMIT = "SPENDING_LIMIT"
    WORKER_LEFT = "WORKER_LEFT"  # No other worker has taken the rest.


def with_fix(message: str, fix: str) -> str:
    """Return a message and its fix as one line for a person."""
    return f"{message} (fix: {fix})" if fix else message


def fix_of(line: str) -> str:
    """Return the fix of a line that `with_fix` has joined, or an empty string."""
    return line.partition(" (fix: ")[2][:-1] if line.endswith(")") else ""


class CyxError(Exception):
    """Root of every error that cyxnode raises on purpose. `str(error)` is one line for a person.

    Code reads the class, `message` and `fix` instead.
    """

    exit_code = 1
    cause_codes: tuple[str, ...] = ()  # why a job cannot start or continue: see `CauseCode`

    def __init__(self, *args: object, fix: str = "") -> None:
        super().__init__(*args)
        self.message = super().__str__()
        self.fix = fix
        if fix:
            self.args = (with_fix(self.message, fix),)

    def caused_by(self, *cause_codes: str) -> Self:
        """Set `cause_codes`, and return this error."""
        self.cause_codes = cause_codes
        return self


class LocalError(CyxError):
    """Bad input or misuse on this side. `field` names what is wrong, `fix` says what to do."""

    exit_code = 2

    def __init__(self, message: str, *, field: str = "", fix: str = "") -> None:
        super().__init__(f"{field}: {message}" if field else message, fix=fix)
        self.message = message
        self.field = field
        self.fix = fix

    def for_field(self, field: str) -> LocalError:
        """Return the same problem under the name that the user knows the field by."""
        return LocalError(self.message, field=field, fix=self.fix)


class LocatedError(LocalError):
    """Bad input at a `place` within its field, such as "line 7"."""

    def __init__(self, place: str, problem: str = "", *, field: str = "", fix: str = "") -> None:
        """`problem` begins with the space or punctuation that joins it to `place`."""
        super().__init__(place + problem, field=field, fix=fix)
        self.place = place
        self.problem = problem.lstrip(":, ")

    def for_field(self, field: str) -> LocatedError:
        return LocatedError(self.place, self.message[len(self.place) :], field=field, fix=self.fix)


class PromptError(LocalError):
    """A prompt cannot be answered, for example because it is too long."""

    def __init__(
        self,
        message: str,
        *,
        field: str = "",
        fix: str = "",
        is_too_long: bool = False,
        token_counts: tuple[int, int] | None = None,
        index: int | None = None,
    ) -> None:
        super().__init__(message, field=field, fix=fix)
        self.is_too_long = is_too_long
        self.token_counts = token_counts  # of the prompt and of the model's context
        self.index = index  # among the task's prompts, if a worker has named one

    def for_field(self, field: str) -> PromptError:
        return PromptError(
            self.message, field=field, fix=self.fix, is_too_long=self.is_too_long, token_counts=self.token_counts
        )


class ContractUndone(CyxError):
    """The chain was restored from a backup that lacks a contract, or some of its claims."""


class ChainReset(LocalError):
    """The chain's genesis hash has changed: a local chain lost its data, or the RPC server serves another chain."""

    def __init__(self) -> None:
        super().__init__(
            "the chain was reset; earlier stake, balances and contracts no longer exist",
            field="chain",
            fix="restart to join the new chain; signed records are kept in case the old chain is restored",
        )


class DamagedRecord(LocalError):
    """A stored record cannot be read. Code that needs its content fails; it never assumes a default."""

    def __init__(self, what: str, cause: object, *, fix: str = "restore it from a backup") -> None:
        super().__init__(f"{what} cannot be read: {cause_of(cause, 200)}", field="data dir", fix=fix)


class DiskFull(LocalError):
    """A write failed for lack of space. Nothing stored is lost, and the same write succeeds once there is room."""

    def __init__(self, message: str, *, field: str = "disk", fix: str = "free some disk space") -> None:
        super().__init__(message, field=field, fix=fix)


class RemoteError(CyxError):
    """A peer broke the protocol.

    `peer` is its 32-byte id, or empty if it is unknown. The message may come from the peer, so unprintable characters
    are replaced.
    """

    exit_code = 3

    def __init__(self, message: str, *, peer: bytes = b"", fix: str = "") -> None:
        self.peer = peer
        super().__init__(_printable(message), fix=_printable(fix))


def _printable(text: str) -> str:
    return text if text.isprintable() else "".join(char if char.isprintable() else "·" for char in text)


class Refusal(RemoteError):
    """A peer or the chain refused a request. A request handler raises this to send the message to the requester."""


class NotReady(Refusal):
    """A refusal of a request that came too early. The same request may succeed shortly."""


class RevokedInvite(Refusal):
    """The founder refuses to enrol a home, because its invite has been revoked."""


class VersionMismatch(Refusal):
    """A peer speaks another protocol version. It has done nothing wrong and is not penalised.

    Every release sends this sentence as a plain refusal and reads the version from it, so it is never reworded.
    """

    def __init__(self, peer_version: int, own_version: int, *, peer: bytes = b"") -> None:
        self.theirs = peer_version
        text = f"a message of protocol version {peer_version} reached a node of protocol version {own_version}"
        super().__init__(
            f"{text}: update cyxnode on the side that has version {min(peer_version, own_version)}", peer=peer
        )


class TransientError(CyxError):
    """The network or the chain did not answer; the same call may succeed later."""

    exit_code = 4


class PeerUnreachable(TransientError):
    """No connection to the peer could be made, or it broke before a clean end."""


class ChainUnreachable(TransientError):
    """The RPC server did not answer."""

    cause_codes: tuple[str, ...] = (CauseCode.NO_CHAIN,)

    def __init__(self, *args: object, fix: str = "", endpoint: str = "") -> None:
        super().__init__(*args, fix=fix)
        self.endpoint = endpoint  # the server's origin, if it is known


class NetworkReplaced(ChainUnreachable):
    """Another network answers at the joined network's address, usually because its founder has created it again."""

    TEXT = "another network answers at the address of this one"
    FIX = "ask the founder for a new invite, and run `cyxnode network join --switch INVITE`"

    def __init__(self, cause: str, *, endpoint: str = "") -> None:
        self.cause = cause
        super().__init__(f"{self.TEXT}: {cause}", fix=self.FIX, endpoint=endpoint)


class RpcRefused(ChainUnreachable):
    """The RPC server does not serve this request, such as history or getProgramAccounts. Another one might."""

    def __init__(self, message: str, *, code: int | None = None) -> None:
        self.code = code
        super().__init__(message)


class TransactionUnknown(ChainUnreachable):
    """A transaction was sent, and whether it has landed or will land is not known. Sending another may pay twice."""

    def __init__(self, signature: str, cause: str) -> None:
        self.signature = signature
        text = f"the outcome of transaction {signature} is unknown ({cause}); it may have landed or may still land"
        super().__init__(f"{text}. Do not pay again before you have looked it up: cyxnode wallet history")


class NotFinalYet(ChainUnreachable):
    """A transaction is confirmed, but the cluster has not finalized it in time."""


class ChainRejected(CyxError):
    """The cluster executed a transaction and it failed. `code` is the program's custom error, if any."""

    exit_code = 5

    def __init__(self, message: str, *, code: int | None = None, logs: tuple[str, ...] = (), fix: str = "") -> None:
        self.code = code
        self.logs = logs
        super().__init__(message, fix=fix)


class ExecutionFailed(CyxError):
    """The computation itself failed: out of memory, diverged to NaN, killed, or the worker process died."""

    exit_code = 6

    def __init__(self, *args: object, fix: str = "", is_out_of_memory: bool = False) -> None:
        super().__init__(*args, fix=fix)
        self.is_out_of_memory = is_out_of_memory  # An allocation is known to have failed. A crash only suggests that.


class DeviceFailed(ExecutionFailed):
    """This node's hardware or its libraries failed: a driver error, no memory, a missing kernel. It says nothing about
    the order or about a claim, so nobody is blamed or slashed for it."""


class DeviceBusy(DeviceFailed):
    """The device is paused, or other work has taken its memory. The same task can succeed later."""


class SlotLost(DeviceFailed):
    """The machine that hosts a slot is gone. Its earlier work is valid, so the job resumes from a checkpoint."""


class OrderAtFault(ExecutionFailed):
    """A step of an order would fail on any machine, for example on an invalid label or a non-finite value."""


@contextmanager
def file_errors(subject: object, *, field: str, fix: str) -> Iterator[None]:
    """Raise a LocalError in place of an OSError. Its message is `subject`, usually a path, and the system's reason."""
    try:
        yield
    except OSError as error:
        raise LocalError(f"{subject}: {error.strerror}", field=field, fix=fix) from None


def causes(error: BaseException) -> list[BaseException]:
    """Flatten nested exception groups into a list of their exceptions."""
    if not isinstance(error, BaseExceptionGroup):
        return [error]
    return [cause for inner in error.exceptions for cause in causes(inner)]


def first_error(error: BaseException) -> BaseException:
    """Return the first CyxError in nested exception groups, or else their first exception."""
    errors = causes(error)
    return next((cause for cause in errors if isinstance(cause, CyxError)), errors[0])
