"""The options of `cyxnode run` and `cyxnode bootstrap run`."""

# ruff: noqa: RUF009 -- `included` returns dataclass fields

from __future__ import annotations

from dataclasses import dataclass

from ...client.profile import Profile
from ...client.seeds import SeedSources
from ...common.options import Heading, included, setting
from ...node.config import PeerConfig, ProviderConfig
from ...protocol.limits.job import WAIT_MAX_S
from ..options.seeding import IN_HOME, seed_options
from ..options.serving import json_option, listen_option, until_stdin_closes_option
from ..options.settings import BOOTSTRAP_PORT, profile_options


def _parse_wait(text: str) -> int:
    from ...scheduler.buyer.terms import parse_duration

    examples = f"{WAIT_MAX_S // 86_400}d, such as 10m, or 0 for no wait"
    return 0 if text in ("0", "0s", 0) else parse_duration(WAIT_MAX_S, examples, "wait", text)


@dataclass(frozen=True, kw_only=True)
class BootstrapConfig(PeerConfig):
    """The options of a bootstrap node."""

    profile: Profile = included(profile_options("bootstrap"))
    bootstrap: SeedSources = included(seed_options("; these are other bootstrap nodes", environment=False))
    listen: tuple[str, int] = included(
        listen_option(
            f"127.0.0.1:{BOOTSTRAP_PORT}",
            "Address for peers. On an open network, the default host is 0.0.0.0.",
            env=True,
        )
    )
    as_json: bool = included(json_option)
    until_stdin_closes: bool = included(until_stdin_closes_option)


@dataclass(frozen=True, kw_only=True)
class NodeConfig(ProviderConfig):
    """The options of a node that sells compute and verifies the work of others."""

    profile: Profile = included(profile_options("node"))
    bootstrap: SeedSources = included(seed_options(IN_HOME))
    listen: tuple[str, int] = included(
        listen_option(
            "127.0.0.1:0",
            "Address for peers; port 0 picks a free port. On an open network, the default is that of `up`.",
            env=True,
        )
    )
    scripts_from: tuple[str, ...] = setting(
        (),
        "Run the scripts of this member's home, once you have confirmed its fingerprint. A flaw in the GPU driver or "
        "the kernel would give that member your account. It is remembered, and also applies to a running node. "
        "Repeatable.",
        metavar="HOME[:FINGERPRINT]",
        multiple=True,
        env=False,
        group=Heading.LIMITS,
    )
    no_scripts_from: tuple[str, ...] = setting(
        (),
        "Withdraw that consent, and stop the home's running script. Repeatable.",
        metavar="HOME",
        multiple=True,
        env=False,
        group=Heading.LIMITS,
    )
    wait_s: int | None = setting(
        None,
        "Give up if the chain is still off after this long, such as 10m; 0 does not wait. With --json, the wait "
        "is then also reported on standard output.",
        flag="--wait",
        env=False,
        metavar="DURATION",
        parse=_parse_wait,
        show_default="a private chain, until it is back",
        group=Heading.NETWORK,
    )
    as_json: bool = included(json_option)
    until_stdin_closes: bool = included(until_stdin_closes_option)
