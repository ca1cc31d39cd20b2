"""What `submit predict --output` takes for a file, and what for a folder."""

import pytest

from support.harness.command_line import refused


@pytest.fixture
def predict(command, tmp_path):
    job_file = str(tmp_path / "missing.py")
    return lambda name, *options: command("submit", "predict", job_file, "--output", str(tmp_path / name), *options)


@pytest.mark.parametrize("name", ["p.jsonl", "p.json", "p.xlsx", "p.parquet", "p.tsv", "p.csv.gz", "p.npz", "P.CSV"])
def test_a_data_file_in_another_format_is_refused_instead_of_becoming_a_folder(predict, tmp_path, name):
    refused(predict(name), "output", ".csv, .npy or .safetensors")
    assert not (tmp_path / name).exists()


@pytest.mark.parametrize("name", ["p.csv", "p.jsonl"])
def test_a_detached_job_is_told_to_name_a_folder_and_no_other_format(predict, name):
    refused(predict(name, "--detach"), "output", "name a folder: `job result`")


@pytest.mark.parametrize("name", ["p.csv", "p.npy", "p.safetensors", "results", "results.v2", "folder.json"])
def test_the_formats_and_folders_are_accepted(predict, tmp_path, name):
    (tmp_path / "folder.json").mkdir()
    refused(predict(name), "job", "missing.py does not exist")  # The job file is checked next.
