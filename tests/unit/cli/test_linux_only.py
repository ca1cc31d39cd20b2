"""On another system, the commands of providers and of the chain refuse in one line."""

import pytest

from cyxnode.cli import main
from cyxnode.cli.linux_only import LINUX_COMMANDS, LINUX_SUBCOMMANDS
from support.processes.commands import assert_one_line, in_process

SUBCOMMANDS = [f"{group} {name}" for group, names in LINUX_SUBCOMMANDS.items() for name in names]


@pytest.mark.slow
@pytest.mark.parametrize("command", sorted(LINUX_COMMANDS) + SUBCOMMANDS)
def test_it_says_that_it_needs_linux(command, tmp_path, monkeypatch):
    words = command.split()
    if len(words) > 1:
        group = main.cli.get_command(None, words[0])
        assert words[1] in group.commands
        monkeypatch.setattr(group, "commands", dict(group.commands))
    monkeypatch.setattr(main, "is_linux", lambda: False)
    (tmp_path / "config.toml").write_text('[up]\nrate = "1"\n')
    result = in_process(tmp_path, *words, "--any-option")
    assert_one_line(result, "platform", 2)
    assert f"`cyxnode {command}` needs Linux" in result.stderr
