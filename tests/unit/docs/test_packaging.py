"""The systemd unit and the container images run valid commands, and allow time for shutdown."""

from __future__ import annotations

import json
import re
import shlex
from pathlib import Path
from string import Template

import click

from cyxnode.cli.main import cli
from cyxnode.install import parse_arguments, wants_llama
from cyxnode.p2p.limits.transport import STOP_TIMEOUT_S

PACKAGING = Path(__file__).resolve().parents[3] / "packaging"


def parses(words: list[str]) -> None:
    """The command exists and takes these options."""
    found: click.Command = cli
    while isinstance(found, click.Group):
        inner = found.get_command(click.Context(found), words[0])
        assert inner is not None, words
        found = inner
        words = words[1:]
    found.make_context("cyxnode", list(words))


def test_the_unit_starts_a_bootstrap_node_and_waits_for_its_end() -> None:
    unit = (PACKAGING / "cyxnode-bootstrap.service").read_text()
    (command,) = re.findall(r"^ExecStart=(.+)$", unit, re.MULTILINE)
    program, *words = shlex.split(command)
    assert program.endswith("/bin/cyxnode")
    parses(words)
    (patience,) = re.findall(r"^TimeoutStopSec=(\d+)$", unit, re.MULTILINE)
    assert int(patience) > STOP_TIMEOUT_S
    assert "KillSignal=SIGTERM" in unit


def test_the_image_starts_a_bootstrap_node_and_health_checks_its_port() -> None:
    image = (PACKAGING / "Dockerfile").read_text()
    (command,) = re.findall(r"^CMD (\[.+\])$", image, re.MULTILINE)
    words = json.loads(command)
    parses(words)
    assert words[words.index("--metrics") + 1] in re.findall(r"http://([\d.:]+)/health", image)
    assert re.search(r"^STOPSIGNAL SIGTERM$", image, re.MULTILINE)


def test_the_provider_image_joins_with_the_mounted_invite_and_keeps_its_home_in_the_volume() -> None:
    image = (PACKAGING / "Dockerfile.provider").read_text()
    defaults = dict(re.findall(r"^ARG (\w+)=(.*)$", image, re.MULTILINE))
    (arguments,) = re.findall(r"python install.py (.+)", image)
    options = parse_arguments(shlex.split(Template(arguments).substitute(defaults)))
    assert wants_llama(options) and options.llama.startswith("cu") and "libgomp1" in image.rpartition("\nFROM ")[2]
    assert options.torch.startswith("cu") and f"COPY --from=built {options.venv} {options.venv}" in image
    (command,) = re.findall(r"^CMD (\[.+\])$", image, re.MULTILINE)
    words = json.loads(command)
    parses(words)
    (home,) = re.findall(r"CYXNODE_HOME=(\S+)", image)
    assert f"VOLUME {home}" in image and f":{home} " in image and f":{words[1]}:ro" in image
    assert words[words.index("--sandbox") + 1] == "landlock" and "unconfined" not in image
    assert int(re.findall(r"--stop-timeout (\d+)", image)[0]) > STOP_TIMEOUT_S


def test_the_image_leaves_out_pytorch_and_nothing_else() -> None:
    image = (PACKAGING / "Dockerfile").read_text()
    (arguments,) = re.findall(r"python install.py (.+)", image)
    options = parse_arguments(arguments.split())
    assert (options.torch, options.extras) == ("none", [])
    assert f"COPY --from=built {options.venv} {options.venv}" in image
