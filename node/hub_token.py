"""Provides the operator's current Hugging Face token, for `--gated-models`.

The token of `hf auth login` expires, and its file changes with each renewal or login. So the file is read for every
request that needs the token. Once the hub refuses it, `huggingface_hub` renews it, under a lock that it shares with the
user's other programs. That library is optional: without it, a token works until it expires or is replaced.
"""

from __future__ import annotations

import logging
import os
import re
from importlib.util import find_spec
from pathlib import Path

import structlog
import trio

from ..common.hints import extra_command
from ..protocol.errors import LocalError

_VARIABLES = ("HF_TOKEN", "HUGGING_FACE_HUB_TOKEN")
_BROWSER_LOGIN_PREFIX = "hf_oauth_"
_LOGIN_FIX = "unless the hub was unreachable, run `hf auth login` again; the node needs no restart"
log = structlog.get_logger()


class HubToken:
    """A token that is either a fixed value, or the current content of a file."""

    def __init__(self, source: str | Path) -> None:
        self._source = source
        # A renewal that hangs must not occupy the threads that the rest of the node shares.
        self._one_thread = trio.CapacityLimiter(1)

    async def current(self) -> str:
        """Return the token, or an empty string after a logout."""
        if isinstance(self._source, str):
            return self._source
        token = await trio.to_thread.run_sync(_read, self._source)
        # A renewal empties the file before it writes, so the second read waits for one that is running.
        return token or await trio.to_thread.run_sync(_read, self._source, limiter=self._one_thread)

    async def renewed(self) -> str:
        """Renew a token that has expired, if that is possible, and return the current one."""
        if isinstance(self._source, Path) and _can_renew():
            await trio.to_thread.run_sync(_try_renewal, self._source, abandon_on_cancel=True, limiter=self._one_thread)  # type: ignore[call-arg]
        return await self.current()

    @property
    def fix(self) -> str:
        """What the operator can do if the hub refuses the token. Buyers read this too, so it has no path."""
        if isinstance(self._source, str):
            return "its owner must set HF_TOKEN to a valid token, and restart the node"
        fix = "its owner must run `hf auth login` again"
        return fix if _can_renew() else f"{fix}, and install the extra finetune, which renews tokens"


def operator_token() -> HubToken:
    """Find the token where `huggingface_hub` looks for it, without any request. Raises LocalError if there is none."""
    variable = next(filter(None, (os.environ.get(name, "").strip() for name in _VARIABLES)), "")
    path = _token_path()
    token = _if_valid(variable) if variable else _read(path)
    if not token:
        fix = "run `hf auth login`, or set HF_TOKEN"
        raise LocalError("this machine has no valid Hugging Face token", field="gated_models", fix=fix)
    if token.startswith(_BROWSER_LOGIN_PREFIX) and (variable or not _can_renew()):
        fix = "unset HF_TOKEN, or set it to a token that does not expire" if variable else extra_command("finetune")
        log.warning("the Hugging Face token will expire, and this node cannot renew it", fix=fix)
    return HubToken(variable or path)


def _token_path() -> Path:
    cache = Path(os.environ.get("XDG_CACHE_HOME") or "~/.cache")
    path = os.environ.get("HF_TOKEN_PATH") or Path(os.environ.get("HF_HOME") or cache / "huggingface") / "token"
    return Path(os.path.expandvars(os.path.expanduser(path)))


def _read(path: Path) -> str:
    try:
        return _if_valid(path.read_text().strip())
    except (OSError, ValueError):
        return ""


def _if_valid(token: str) -> str:
    """Return the token if it can be a header's value. An HTTP library would quote any other in its error."""
    return token if re.fullmatch(r"[!-~]+", token) else ""


def _can_renew() -> bool:
    return find_spec("huggingface_hub") is not None


def _try_renewal(path: Path) -> None:
    try:
        _renew(path)
    except Exception as error:  # The library may be of any version, and its message may contain a token.
        log.warning("the Hugging Face token was not renewed", cause=type(error).__name__, fix=_LOGIN_FIX)


def _renew(path: Path) -> None:
    """Let the library rewrite the file if its token expires within a day. Otherwise this makes no request."""
    from huggingface_hub import constants, get_token

    from ..common.proxies import route_hugging_face

    if Path(constants.HF_TOKEN_PATH) != path:  # The library has read its settings earlier, or uses a staging hub.
        return
    route_hugging_face()
    library_log = logging.getLogger(get_token.__module__)
    library_log.setLevel(logging.WARNING)  # Other parts of a node silence the library.
    library_log.addFilter(_log_without_reply)
    get_token()


def _log_without_reply(record: logging.LogRecord) -> bool:
    """Replace the library's warning about a failed renewal. It quotes the hub's reply, which may contain a token."""
    if record.levelno >= logging.WARNING:
        log.warning("the Hugging Face token was not renewed", fix=_LOGIN_FIX)
    return False
