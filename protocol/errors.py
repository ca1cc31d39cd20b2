"""The three kinds of failure, told apart because they are answered differently.

LocalError: we, or our user, got it wrong: fix the named field. RemoteError: a peer misbehaved: it is scored.
TransientError: try again later. Each carries one line that names the cause, and where there is one, the fix.
"""

from __future__ import annotations

import re

from .causes import cause_of


class CyxError(Exception):
    """Root of every error that cyxnode raises on purpose. `str(error)` is one line for a person."""

    exit_code = 1

    def __init__(self, *args: object) -> None:  # gives `inspect.signature` something to read, as for all public names
        super().__init__(*args)


class LocalError(CyxError):
    """Bad input or misuse on this side. `field` names what is wrong, `fix` says what to do."""

    exit_code = 2

    def __init__(self, message: str, *, field: str = "", fix: str = "") -> None:
        self.message = message
        self.field = field
        self.fix = fix
        text = f"{field}: {message}" if field else message
        super().__init__(f"{text} (fix: {fix})" if fix else text)


class ChainReset(LocalError):
    """The chain that answers is another one than at the start: a local chain lost its disk, or the RPC server moved."""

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


class RemoteError(CyxError):
    """A peer broke the protocol. `peer` is its 32-byte id, or empty when it is not known. The text may be the peer's:
    it moves no cursor, wherever it is shown."""

    exit_code = 3

    def __init__(self, message: str, *, peer: bytes = b"") -> None:
        self.peer = peer
        if not message.isprintable():
            message = "".join(one if one.isprintable() else "·" for one in message)
        super().__init__(message)


class Refusal(RemoteError):
    """A peer, or the chain, answered no. A request handler raises it to send the text to the asker."""


class NotReady(Refusal):
    """A refusal of a request that came too early. The same request may succeed shortly."""

    WIRE_CODE = "not yet: "
    """The prefix that marks this refusal on the wire. It is part of the protocol and must never be reworded."""

    def __init__(self, message: str, *, peer: bytes = b"") -> None:
        super().__init__(self.WIRE_CODE + message, peer=peer)


def decode_refusal(text: str, *, peer: bytes = b"") -> Refusal:
    """Return the error that a refusal's wire form, `str(refusal)`, stands for."""
    if text.startswith(NotReady.WIRE_CODE):
        return NotReady(text.removeprefix(NotReady.WIRE_CODE), peer=peer)
    return Refusal(text, peer=peer)


class VersionMismatch(Refusal):
    """A peer speaks another protocol version. It has done nothing wrong and is not penalised."""

    def __init__(self, theirs: int, ours: int, *, peer: bytes = b"") -> None:
        self.theirs = theirs
        text = f"a message of protocol version {theirs} reached a node of protocol version {ours}"
        super().__init__(f"{text}: update cyxnode on the side that has version {min(theirs, ours)}", peer=peer)

    @staticmethod
    def refuser_version(refusal: Refusal) -> int | None:
        """The version of a peer that sent this error's text as its refusal. Every later version keeps the wording."""
        named = re.search(r" reached a node of protocol version ([0-9]{1,5}):", str(refusal))
        return int(named[1]) if named else None


class TransientError(CyxError):
    """The network or the chain did not answer; the same call may succeed later."""

    exit_code = 4


class PeerUnreachable(TransientError):
    """No connection to the peer could be made, or it broke before a clean end."""


class ChainUnreachable(TransientError):
    """The RPC server did not answer."""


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
    """Something is confirmed, and the cluster has not finalized it in time."""


class ChainRejected(CyxError):
    """The cluster executed a transaction and it failed. `code` is the program's custom error, if any."""

    exit_code = 5

    def __init__(self, message: str, *, code: int | None = None, logs: tuple[str, ...] = ()) -> None:
        self.code = code
        self.logs = logs
        super().__init__(message)


class ExecutionFailed(CyxError):
    """The computation itself failed: out of memory, diverged to NaN, killed, or the worker process died."""

    exit_code = 6


class DeviceFailed(ExecutionFailed):
    """This node's hardware or its libraries failed: a driver error, no memory, a missing kernel. It says nothing about
    the order or about a claim, so nobody is blamed or slashed for it."""


class SlotLost(DeviceFailed):
    """The machine of a slot is gone. What it computed until then is sound, so its job continues from a checkpoint."""


class OrderAtFault(ExecutionFailed):
    """A step of an order cannot be done on any machine: a label that does not exist, numbers that are not finite."""


def causes(error: BaseException) -> list[BaseException]:
    """What nested exception groups hold."""
    if not isinstance(error, BaseExceptionGroup):
        return [error]
    return [cause for inner in error.exceptions for cause in causes(inner)]


def first_error(error: BaseException) -> BaseException:
    """The cause inside nested exception groups: an error of ours if there is one."""
    found = causes(error)
    return next((one for one in found if isinstance(one, CyxError)), found[0])
