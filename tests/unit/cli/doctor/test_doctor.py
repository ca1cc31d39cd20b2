"""Which address `cyxnode doctor` examines."""

import pytest

from cyxnode.cli.doctor.examination import Examination


@pytest.mark.parametrize(("typed", "examined"), [((), "127.0.0.1:4555"), (("--listen", "127.0.0.1:0"), "127.0.0.1:0")])
def test_the_address_that_up_saved_replaces_only_the_default(command, home, monkeypatch, typed, examined):
    (home / "node").mkdir(parents=True)
    (home / "node" / "up.toml").write_text('[chosen]\nlisten = "127.0.0.1:4555"\n')
    seen = []
    monkeypatch.setattr(Examination, "checks", lambda self: seen.append(self.listen) or ())
    command("doctor", *typed)
    assert seen == [examined]
