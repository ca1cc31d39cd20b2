import pytest

from support.programs.stand_in_installation import StandInInstallation


@pytest.fixture
def installation(tmp_path, monkeypatch):
    stand_in = StandInInstallation(tmp_path)
    stand_in.add_services(monkeypatch)
    return stand_in
