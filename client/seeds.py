"""Finds bootstrap addresses in the options, in DNS, in a signed seed list, or in a file in the home."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

import structlog

from ..bootstrap.dns_seeds import Resolver, is_dnsaddr, resolve_dnsaddr, system_resolver
from ..bootstrap.seed_list import read_seed_list
from ..common.commands import cyxnode_command
from ..protocol.errors import LocalError, TransientError
from .network.pinning import checked_address, pinned_fingerprint, without_pin
from .world import SystemClock

log = structlog.get_logger()
SEEDS_FILE = "bootstrap.addresses"


@dataclass(frozen=True, slots=True)
class SeedSources:
    """The configured sources of bootstrap addresses. `seeds_key` is the list publisher's public key in base58."""

    bootstrap: tuple[str, ...] = ()
    seeds: Path | None = None
    seeds_key: str | None = None


def seeds(
    home: Path, sources: SeedSources, folder: Path | None = None, resolver: Resolver = system_resolver
) -> tuple[str, ...]:
    """Return the bootstrap addresses from `sources`, or from the home's seeds file if `sources` has none.

    Raises LocalError for an invalid source. A DNS failure is only a warning if there are other entries, or if the
    identity's `folder` has a journal, which may know peers.
    """
    entries = [*sources.bootstrap, *_read_signed_list(sources)]
    if not entries:
        entries = _read_seeds_file(home / SEEDS_FILE)
    addresses: dict[str, None] = {}
    _check_pin(home, entries)
    for text in map(without_pin, entries):
        if is_dnsaddr(text):
            addresses.update(dict.fromkeys(_resolve(text, resolver, may_fail=_has_journal(folder) or len(entries) > 1)))
        else:
            addresses[checked_address(text)] = None
    return tuple(addresses)


def current_sources(home: Path, rpc: str, sources: SeedSources) -> SeedSources:
    """Return `sources` with the bootstrap node's new addresses if the private chain at `rpc` has moved.

    This blocks. It is for commands that dial the joined network's bootstrap node only once.
    """
    import trio

    from ..ledger.client.locators import locator_of
    from .network.membership import current_view, joined_invite

    async def locate() -> None:
        from ..ledger.client.http import open_http_rpc

        async with open_http_rpc(rpc):
            pass

    with suppress(LocalError, ValueError):  # the command reports a bad URL in its own way
        if locator_of(rpc) is not None and (invite := joined_invite(home)) is not None:
            old_addresses = current_view(home, invite).bootstrap
            trio.run(locate)
            if sources.bootstrap == old_addresses:  # else they are the user's choice
                return replace(sources, bootstrap=current_view(home, invite).bootstrap)
    return sources


def no_peers_error(home: Path) -> LocalError:
    """Return the error for an identity that has no bootstrap address and remembers no peers."""
    fix = (
        f"join one with `{cyxnode_command('network')} join INVITE`, or start one here with "
        f"`{cyxnode_command('up')} --local`; or "
        f"give --bootstrap ADDRESS, or write it into {home / SEEDS_FILE}"
    )
    return LocalError("no network is known", field="bootstrap", fix=fix)


def _check_pin(home: Path, entries: list[str]) -> None:
    """Raise LocalError if addresses, such as those in a settings file, pin a network that the home has not joined."""
    if fingerprint := pinned_fingerprint(entries):
        from .network.membership import joined_invite

        if (invite := joined_invite(home)) is None or invite.fingerprint != fingerprint:
            fix = f"run `{cyxnode_command('network')} join ADDRESS#FINGERPRINT` first"
            raise LocalError(f"{home} has not joined the network {fingerprint}", field="bootstrap", fix=fix)


def _read_signed_list(sources: SeedSources) -> tuple[str, ...]:
    if sources.seeds is None:
        return ()
    if sources.seeds_key is None:
        fix = "give --seeds-key with the publisher's public key"
        raise LocalError("no public key is given to verify its signature", field="seeds_key", fix=fix)
    return read_seed_list(sources.seeds, sources.seeds_key, SystemClock().unix_ms() // 1000).addresses


def _read_seeds_file(path: Path) -> list[str]:
    try:
        return path.read_text("utf-8-sig").split() if path.exists() else []
    except (OSError, ValueError) as error:
        raise LocalError(f"{path}: {error}", field="bootstrap", fix="give --bootstrap ADDRESS") from None


def _resolve(text: str, resolver: Resolver, *, may_fail: bool) -> tuple[str, ...]:
    try:
        return resolve_dnsaddr(text, resolver)
    except (LocalError, TransientError) as error:
        if not may_fail:
            raise
        log.warning("bootstrap name not resolved", name=text, cause=str(error))
        return ()


def _has_journal(folder: Path | None) -> bool:
    return folder is not None and (folder / "journal").exists()
