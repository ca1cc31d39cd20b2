"""Folders of pictures: classes, parts, sizes, colours, and files that are none."""

from __future__ import annotations

import sys
from pathlib import Path
from unittest.mock import Mock

import numpy as np
import pytest
from PIL import Image, ImageOps

from cyxnode.prepare.datasets.notes import DataWarning
from cyxnode.prepare.readers import pictures
from cyxnode.prepare.readers.load import load, pieces
from cyxnode.protocol.errors import LocalError


def draw(path: Path, *, size: tuple[int, int] = (5, 4), mode: str = "RGB", shade: int = 7) -> None:
    """A picture of one shade; `size` is width and height."""
    path.parent.mkdir(parents=True, exist_ok=True)
    Image.new("L", size, shade).convert(mode).save(path)


def test_a_sub_folder_is_a_class(tmp_path: Path) -> None:
    for name, shade in (("owl/1.png", 1), ("bee/1.PNG", 2), ("owl/more/2.png", 3)):
        draw(tmp_path / name, shade=shade)
    (tmp_path / "owl" / "notes.txt").write_text("no picture")
    with pytest.warns(DataWarning, match=r"left out .*: owl/notes\.txt"):
        columns = load(tmp_path)
    assert (columns["x"].shape, columns["x"].dtype) == ((3, 3, 4, 5), np.uint8)
    assert columns["x"][:, 0, 0, 0].tolist() == [2, 1, 3]
    assert (columns["y"].tolist(), columns.classes) == ([0, 1, 1], {"y": ("bee", "owl")})


def test_parts_are_held_out(tmp_path: Path) -> None:
    for name in ("train/owl/1.png", "train/bee/1.png", "test/bee/1.png", "extra/owl/1.png"):
        draw(tmp_path / name, mode="L")
    with pytest.warns(DataWarning, match="left out: extra/$"):
        columns = load(tmp_path)
    assert (columns["x"].shape, columns["y"].tolist(), columns.held_out) == ((3, 1, 4, 5), [0, 1, 0], 1)
    draw(tmp_path / "val" / "owl" / "1.png", mode="L")
    with pytest.warns(DataWarning, match="left out: extra/, test/"):
        assert load(tmp_path)["y"].tolist() == [0, 1, 1]


def test_classes_may_be_called_like_parts(tmp_path: Path) -> None:
    for name in ("valid/1.png", "invalid/1.png"):
        draw(tmp_path / name)
    assert load(tmp_path).classes == {"y": ("invalid", "valid")}


def test_pictures_without_classes(tmp_path: Path) -> None:
    draw(tmp_path / "1.png")
    assert list(load(tmp_path)) == ["x"]
    draw(tmp_path / "owl" / "1.png")
    with pytest.raises(LocalError, match=r"has 1\.png outside the class folders"):
        load(tmp_path)


def test_sizes_are_made_alike_on_demand_only(tmp_path: Path) -> None:
    draw(tmp_path / "owl" / "1.png")
    draw(tmp_path / "owl" / "2.png", size=(50, 20), mode="L")
    with pytest.raises(LocalError, match=r"owl/2\.png has 50x20 pixels, the first image 5x4 .*size=64"):
        load(tmp_path)
    assert load(tmp_path, size=8)["x"].shape == (2, 3, 8, 8)


def test_a_camera_held_upright(tmp_path: Path) -> None:
    draw(tmp_path / "owl" / "1.png", size=(4, 5))
    exif = Image.Exif()
    exif[0x0112] = 6
    Image.new("RGB", (5, 4)).save(tmp_path / "owl" / "2.jpg", exif=exif)
    with pytest.warns(DataWarning, match=r"EXIF orientation, first owl/2\.jpg"):
        assert load(tmp_path)["x"].shape == (2, 3, 5, 4)


def test_many_pictures_come_in_pieces(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for number in range(5):
        draw(tmp_path / "owl" / f"{number}.png", mode="L")
    monkeypatch.setattr(pictures, "PIECE_MAX_BYTES", 40)
    assert [part.rows for part in pieces(tmp_path)] == [2, 2, 1]


def test_no_program_is_run_for_a_picture(tmp_path: Path) -> None:
    """Pillow would hand PostScript to Ghostscript, whatever the file is called."""
    (tmp_path / "1.png").write_bytes(b"%!PS-Adobe-3.0 EPSF-3.0\n%%BoundingBox: 0 0 8 8\n%%EndComments\nshowpage\n")
    with pytest.raises(LocalError, match="cannot identify"):
        load(tmp_path)


def test_damaged_notes_of_a_camera_are_no_defect(tmp_path: Path) -> None:
    Image.new("L", (5, 4)).save(tmp_path / "1.png", exif=b"Exif\0\0kM\0*\0\0\0\x08")
    with pytest.raises(LocalError, match=r"1\.png cannot be read"):
        load(tmp_path)


def test_what_is_no_picture_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(LocalError, match="has no images"):
        load(tmp_path)
    draw(tmp_path / "owl" / "1.png", size=(90, 90))
    whole = (tmp_path / "owl" / "1.png").read_bytes()
    for data in (b"", b"junk", whole[:60], whole[:-30]):
        (tmp_path / "owl" / "2.png").write_bytes(data)
        with pytest.raises(LocalError, match=r"owl/2\.png cannot be read") as caught:
            load(tmp_path)
        assert caught.value.field == str(tmp_path)
    Image.fromarray(np.zeros((4, 5), np.uint16)).save(tmp_path / "owl" / "2.png")
    with pytest.raises(LocalError, match=r"owl/2\.png has more than 8 bits"):
        load(tmp_path)
    monkeypatch.setitem(sys.modules, "PIL", None)
    with pytest.raises(LocalError, match=r"-m cyxnode\.install .*--extras data"):
        load(tmp_path)


def test_photos_are_decoded_small_and_give_nearly_the_pixels_of_a_full_decoding(tmp_path, monkeypatch):
    paths = [tmp_path / f"{number}.jpg" for number in range(6)]
    for number, path in enumerate(paths):
        photo = Image.effect_mandelbrot((1600, 1200), (-2, -1, 0.2 * number, 1), 30).convert("RGB")
        exif = Image.Exif()
        exif[0x0112] = 6 if number > 3 else 1
        photo.save(path, exif=exif)
    expected = [np.asarray(ImageOps.fit(ImageOps.exif_transpose(Image.open(path)), (64, 32))) for path in paths]
    monkeypatch.setattr(ImageOps, "fit", fit := Mock(wraps=ImageOps.fit))
    with pytest.warns(DataWarning, match=r"EXIF orientation, first .*/4\.jpg"):
        pixels = np.moveaxis(load(tmp_path, size=(32, 64))["x"], 1, -1)
    assert {max(call.args[0].size) for call in fit.call_args_list} == {200}
    assert np.abs(pixels.astype(int) - expected).mean(axis=(1, 2, 3)).max() < 1


@pytest.mark.parametrize(
    ("name", "shape", "size", "is_read"),
    [
        ("a.jpg", (16_320, 12_240), 64, True),
        ("a.jpg", (12_000, 9_000), None, False),
        ("a.jpg", (20_000, 20_000), 64, False),
        ("a.png", (12_000, 9_000), 64, False),
        ("a.png", (20_000, 20_000), 64, False),
    ],
)
def test_a_phone_s_largest_photo_is_read_and_a_larger_image_is_refused(tmp_path, name, shape, size, is_read):
    Image.new("1", shape, 1).save(tmp_path / name)
    if is_read:
        assert load(tmp_path, size=size)["x"].min() == 255
    else:
        with pytest.raises(LocalError, match=r"has over 89 megapixels \(fix: shrink it"):
            load(tmp_path, size=size)
