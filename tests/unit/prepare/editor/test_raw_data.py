"""Raw tables and images are described, trained on, tried and exported with one and the same encoding."""

import shutil
from pathlib import Path
from zipfile import ZipFile

import numpy as np
import pandas as pd
import pytest
from PIL import Image
from sklearn.preprocessing import StandardScaler

from cyxnode.prepare.datasets.preprocessing import RECORD, recorded_preprocessing
from cyxnode.prepare.editor.describing import describe_data
from cyxnode.prepare.jobs.data import training_data
from cyxnode.prepare.jobs.graph_job import graph_job
from cyxnode.prepare.readers.archives import unpack
from cyxnode.prepare.readers.table_kinds import source_kind
from cyxnode.prepare.spec import GraphSpec
from cyxnode.protocol.errors import LocalError
from support.training.raw_tables import fitted, linear_graph

FRAME = pd.DataFrame(
    {
        "RowId": range(40),
        "day": [f"2024-01-{1 + row % 9:02}" for row in range(40)],
        "grams": [None if row % 7 == 0 else 3000 + row**2 for row in range(40)],
        "town": ["Ulm", "Bonn", None, "Ulm"] * 10,
        "floor": [1, 2, 3, None, 1] * 8,
        "is_new": [True, False] * 20,
        "kind": [None if row in (3, 11) else "abc"[row % 3] for row in range(40)],
    }
)
WRITERS = {
    "csv": lambda path: FRAME.to_csv(path, na_rep="NA", index=False),
    "tsv": lambda path: FRAME.to_csv(path, sep="\t"),
    "parquet": FRAME.to_parquet,
    "jsonl": lambda path: FRAME.to_json(path, orient="records", lines=True),
}


def table(folder, suffix="csv"):
    WRITERS[suffix](folder / f"table.{suffix}")
    return str(folder / f"table.{suffix}")


@pytest.mark.parametrize("suffix", WRITERS)
def test_a_raw_table_reaches_the_model_in_one_way(tmp_path, suffix):
    path = table(tmp_path, suffix)
    report = describe_data(GraphSpec(dataset_uri=path))
    assert report.roles == ["", "input", "input", "category", "input", "category", "class"]
    assert "'kind' is empty in 2 of 40 rows" in report.problem
    settings = report.guessed_settings | {"categorical": ["floor", "is_new"], "inputs": list(FRAME)[2:-1]}
    data, predict, try_on = fitted(tmp_path, dataset_uri=path, **settings)
    places = "line 5, line 13" if data.train.in_lines else "row 4, row 12"
    assert f"left out 2 of 40 rows, in which 'kind' is empty: {places}" in data.notes
    parts = (data.train, data.held_out)
    frames = [FRAME.iloc[part.places - 1 - part.in_lines] for part in parts]
    scaler = StandardScaler().fit(frames[0][["grams"]])
    for part, frame in zip(parts, frames, strict=True):
        assert np.allclose(part["x"][:, :1], np.nan_to_num(scaler.transform(frame[["grams"]])))
        assert (part["x"][:, 1:].sum(1) == 3).all()
        assert np.array_equal(part["x"], [predict.encode(row).tolist() for row in frame.to_dict("records")])
        assert [predict.classes[index] for index in part["y"]] == list(frame["kind"])
    assert [entry.value for entry in try_on(path).predictions] == predict(FRAME.to_dict("records")[:20])


def test_a_regression_predicts_in_the_unit_of_its_target(tmp_path):
    path = table(tmp_path)
    data, predict, try_on = fitted(tmp_path, dataset_uri=path, target="grams", inputs=["RowId", "town"])
    assert (data.train["y"].mean(), data.train["y"].std()) == pytest.approx((0, 1), abs=1e-5)
    row = {"RowId": "", "town": "Paris"}
    trial = try_on(row)
    with pytest.warns(match="'Paris'"):
        assert 3000 < float(trial.predictions[0].value) == pytest.approx(predict([row])[0], rel=1e-5)
    assert trial.notes == ["column 'town' is ignored in 1 of 1 rows, since the model does not know 'Paris' (1)"]
    assert try_on({"RowId": "38,5"}) == try_on({"RowId": "38.5"})
    with pytest.raises(LocalError, match="has '1,200'"):
        try_on({"RowId": "1,200"})
    for cells, message in (({"RowId": "9 kg"}, "has '9 kg'"), ({"RowId": "inf"}, "infinite"), ({"a": ""}, "unknown")):
        with pytest.raises(LocalError, match=message):
            try_on(cells)


@pytest.mark.filterwarnings("ignore:.*become two classes")
def test_categories_match_in_any_case_and_unknown_ones_are_counted(tmp_path):
    FRAME.assign(town=["Ulm", "Bonn", "BONN", "Ulm"] * 10).to_csv(path := tmp_path / "towns.csv", index=False)
    _, predict, try_on = fitted(tmp_path, dataset_uri=str(path), target="grams", inputs=["town"])
    towns = ["Ulm", " ULM ", "Bonn", "BONN", "bonn", "Rom", "Rom"]
    path.write_text("\n".join(["town", *towns]))
    trial = try_on(str(path))
    with pytest.warns(match=r"in 3 of 7 rows, .* 'Rom' \(2\), 'bonn' \(1\)") as warnings:
        values = predict({"town": town} for town in towns)
    assert trial.notes == [str(warning.message) for warning in warnings]
    assert [values.index(pytest.approx(value)) for value in values] == [0, 0, 2, 3, 4, 4, 4]
    assert [float(entry.value) for entry in trial.predictions] == pytest.approx(values, rel=1e-5)


def test_numbered_classes_are_not_scaled(tmp_path):
    spec = GraphSpec(
        model_definition=linear_graph([1], 4), dataset_uri=table(tmp_path), target="floor", inputs=["grams"]
    )
    job, _ = graph_job(spec.updated({"auto_preprocess": True, "skip_invalid": True}))
    assert set(training_data(job).train["y"]) == {1, 2, 3}


def test_without_the_setting_large_numbers_stay_and_get_a_note(tmp_path):
    path = tmp_path / "table.csv"
    path.write_text("cm,grams,kind\n" + "3,4000,a\n4,4000,b\n" * 5)
    data = training_data(
        graph_job(GraphSpec(model_definition=linear_graph([2], 2), dataset_uri=str(path), target="kind"))[0]
    )
    assert data.preprocessing is None and set(data.train["x"][:, 1]) == {4000}
    assert data.notes[0].startswith("column 'grams' has numbers around 4,000")


@pytest.mark.parametrize(("growth", "shape"), [(0, (3, 8, 10)), (1, (3, 64, 64))])
def test_a_zip_of_images_gives_its_classes_and_size(tmp_path, growth, shape):
    paths = [tmp_path / "pets" / name / f"{number}.png" for name in ("cat", "dog") for number in range(3)]
    for number, path in enumerate(paths):
        path.parent.mkdir(parents=True, exist_ok=True)
        Image.fromarray(np.random.default_rng(number).integers(0, 256, (8, 10 + growth * number, 3), "uint8")).save(
            path
        )
    archive = shutil.make_archive(str(tmp_path / "pets"), "zip", tmp_path / "pets")
    data, predict, try_on = fitted(tmp_path, dataset_uri=archive, validation=0)
    assert (data.preprocessing.image_shape, predict.classes) == (shape, ["cat", "dog"])
    assert np.allclose(predict.encode(paths[1]), data.train["x"][1] / 255)
    probability = predict.model(predict.encode(paths[1])[None]).softmax(1).max().item()
    assert try_on(str(paths[1])).predictions[0].probability == pytest.approx(probability, abs=1e-3)
    assert [entry.value for entry in try_on(archive).predictions] == predict(paths)
    with ZipFile(archive, "a") as file:
        file.write(paths[0], "=loose.PNG")
        file.writestr("__MACOSX/cat/._0.png", "")
        file.writestr("photo.heic", "")
    trial = try_on(archive)
    names = [f"{path.parent.name}/{path.name}" for path in paths]
    assert [entry.place for entry in trial.predictions] == ["=loose.PNG", *names]
    assert [line.split(",")[0] for line in trial.csv.splitlines()] == ["example", "'=loose.PNG", *names]
    assert trial.notes == ["left out as not a supported image: photo.heic"]
    assert source_kind(unpack(Path(archive))) == "images"
    (tmp_path / "photo.heic").write_bytes(b"")
    for path, message in ((table(tmp_path), "is a table, and the model"), (tmp_path / "photo.heic", "format HEIC")):
        with pytest.raises(LocalError, match=message):
            try_on(str(path))


def test_a_damaged_record_is_refused():
    with pytest.raises(LocalError, match="is damaged"):
        recorded_preprocessing({RECORD: np.arange(9, dtype=np.float32)})


def write_numbers(path, numbers):
    path.write_text("id,cm,kind\n" + "".join(f"{row},{cm},{'ab'[row % 2]}\n" for row, cm in enumerate(numbers)))


def split_inputs(path, auto_preprocess=True):
    settings = {"dataset_uri": str(path), "target": "kind", "inputs": ["cm"], "auto_preprocess": auto_preprocess}
    data = training_data(graph_job(GraphSpec(model_definition=linear_graph([1], 2), **settings))[0])
    return list(data.train["x"].flat), list(data.held_out["x"].flat), " ".join(data.notes)


def test_equal_inputs_stay_on_one_side_of_the_split(tmp_path):
    write_numbers(path := tmp_path / "table.csv", 3 * [*range(100)])
    train, validation, notes = split_inputs(path)
    assert (len(train), len(validation), set(train) & set(validation)) == (240, 60, set())
    assert "200 of 300 examples repeat" in notes
    train, validation, _ = split_inputs(path, auto_preprocess=False)
    assert not set(train) & set(validation)


def test_a_few_distinct_inputs_are_all_trained_on(tmp_path):
    write_numbers(path := tmp_path / "table.csv", 20 * [*range(6)])
    train, _, notes = split_inputs(path)
    assert len(set(train)) == 6 and "only 6 inputs differ" in notes


@pytest.mark.filterwarnings("ignore:.*train.csv")
def test_duplicates_of_a_given_validation_split_are_left_out(tmp_path):
    write_numbers(tmp_path / "train.csv", range(100))
    write_numbers(tmp_path / "test.csv", range(90, 110))
    train, validation, notes = split_inputs(tmp_path)
    assert (len(train), len(validation), set(train) & set(validation)) == (90, 20, set())
    assert "10 training examples are left out" in notes


@pytest.mark.parametrize("spelling", ["\u2212{}.5", "({})", "${}", "{:02}.01.2024"])
def test_a_column_of_formatted_numbers_is_an_input(tmp_path, spelling):
    rows = "".join(f"{row},{spelling.format(row)},{'ab'[row % 2]}\n" for row in range(1, 21))
    (path := tmp_path / "table.csv").write_text(f"age,cm,kind\n{rows}")
    report = describe_data(GraphSpec(dataset_uri=str(path)))
    assert (report.roles, report.problem) == (["input", "input", "class"], "")


def test_a_problem_in_an_archive_names_its_file(tmp_path):
    (folder := tmp_path / "splits").mkdir()
    write_numbers(folder / "train.csv", range(20))
    (folder / "test.csv").write_text("inches,kind\n1,a\n")
    report = describe_data(GraphSpec(dataset_uri=shutil.make_archive(str(folder), "zip", folder)))
    assert report.problem.startswith("test.csv: has no column 'cm'")


@pytest.mark.parametrize(
    "folders",
    [["pets"], ["pets/train", "pets/val"], ["training_set", "test_set"], ["x_train/x_train", "x_test/x_test"]],
)
def test_the_folders_around_the_classes_are_not_taken_for_classes(tmp_path, folders):
    with ZipFile(tmp_path / "pets.zip", "w") as archive:
        archive.writestr("README.txt", "Pets")
        for folder in folders:
            for name in ("cat", "e\u0301lan"):
                with archive.open(f"{folder}/{name}/1.png", "w") as file:
                    Image.new("RGB", (2, 2)).save(file, "PNG")
    report = describe_data(GraphSpec(dataset_uri=archive.filename))
    assert (report.classes, report.examples) == (["cat", "\u00e9lan"], 2 * len(folders))


def test_gaps_that_only_the_validation_set_has_are_reported(tmp_path):
    (tmp_path / "train.csv").write_text("cm,town,kind\n" + "3,Ulm,a\n4,Bonn,b\n" * 5)
    (tmp_path / "test.csv").write_text("cm,town,kind\n,Ulm,a\n4,Bonn,b\n")
    spec = GraphSpec(model_definition=linear_graph([3], 2), dataset_uri=str(tmp_path), target="kind")
    with pytest.warns(match="validation: test.csv"):
        notes = training_data(graph_job(spec.updated({"auto_preprocess": True}))[0]).notes
    assert "gaps filled with the mean: cm" in notes
