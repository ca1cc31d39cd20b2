"""Selects the checks that a provider runs before it first stakes."""

from __future__ import annotations

from ...executor.sandbox.sandbox import choose_sandbox
from ...ledger.client.policy import SendPolicy
from ..config import ProviderConfig
from .checkup import Check
from .examination import Examination

NETWORK_CHECKS = {"rpc", "genesis", "clock", "peers"}
# `up` creates the key and checks the funds itself, prints the settings of WSL2, and looks up the scripts' hosts. The
# running node reports who can reach it, after it has asked the router for its port.
SKIPPED_CHECKS = {"key", "program", "wallet", "wsl", "dht", "hosts", "port", "reach"}


def first_start_checks(options: ProviderConfig, policy: SendPolicy, *, network: bool) -> list[Check]:
    """Return the checks that apply to these options. Without `network`, only the machine is checked."""
    host, port = options.listen
    skipped = SKIPPED_CHECKS | (set() if network else NETWORK_CHECKS) | ({"gpu"} if options.device == "cpu" else set())
    if options.disable_gpu_sandbox or options.sandbox == "none":  # the check would try the GPU in the whole sandbox
        skipped |= {"gpu"}
    if "gpu" in skipped or options.judge_only:  # the check reads the saved options, and these are not saved yet
        skipped |= {"models"}
    if options.sandbox in ("landlock", "none"):  # the check would advise bubblewrap
        choose_sandbox(options.sandbox)
        skipped |= {"sandbox"}
    examination = Examination(
        options.profile, options.bootstrap, f"[{host}]:{port}" if ":" in host else f"{host}:{port}", policy
    )
    return [check for check in examination.checks() if check.name not in skipped]
