"""The Merkle tree over a training job's checkpoints: every leaf can be proven, and nothing else."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cyxnode.protocol.errors import RemoteError
from cyxnode.protocol.tree import STATE, PartHashes, Tree, check_proof, leaf_hash, part_hash


def leaves(count: int) -> list[bytes]:
    return [part_hash(b"%d" % index) for index in range(count)]


@given(st.integers(1, 70), st.data())
def test_a_leaf_is_proven_only_at_its_own_index(count: int, data: st.DataObject) -> None:
    given_leaves = leaves(count)
    tree = Tree(given_leaves)
    index = data.draw(st.integers(0, count - 1))
    proof = tree.proof(index)
    check_proof(tree.root, count, index, given_leaves[index], proof)
    other = data.draw(st.integers(-1, count))
    if other != index:
        with pytest.raises(RemoteError):
            check_proof(tree.root, count, other, given_leaves[index], proof)


@given(st.integers(2, 70), st.binary(max_size=40), st.data())
def test_a_tampered_proof_or_leaf_is_rejected(count: int, foreign: bytes, data: st.DataObject) -> None:
    given_leaves = leaves(count)
    tree = Tree(given_leaves)
    index = data.draw(st.integers(0, count - 1))
    proof = list(tree.proof(index))
    place = data.draw(st.integers(0, len(proof) - 1))
    for wrong in ([*proof[:place], foreign, *proof[place + 1 :]], proof[:-1], [*proof, foreign]):
        with pytest.raises(RemoteError):
            check_proof(tree.root, count, index, given_leaves[index], wrong)
    with pytest.raises(RemoteError):
        check_proof(tree.root, count, index, foreign, proof)


def test_an_inner_node_is_no_leaf() -> None:
    first, second, third, fourth = leaves(4)
    tree = Tree([first, second, third, fourth])
    inner = tree.proof(0)[1]
    with pytest.raises(RemoteError, match="not in the claimed Merkle tree"):
        check_proof(tree.root, 2, 1, inner, tree.proof(0)[1:])


def test_a_leaf_covers_each_part_by_itself() -> None:
    hashes = PartHashes(*(part_hash(part.value.encode()) for part in STATE))
    assert [hashes.of(part) for part in STATE] == list(hashes.state)
    stepped = hashes._replace(gradient=part_hash(b"g"), loss=b"loss")
    changed = {leaf_hash(stepped._replace(**{name: bytes(len(one))})) for name, one in stepped._asdict().items()}
    assert len(changed | {leaf_hash(hashes), leaf_hash(stepped)}) == 8
    for partial in hashes._replace(loss=b"loss"), stepped._replace(loss=b""), stepped._replace(gradient=bytes(31)):
        with pytest.raises(RemoteError):
            leaf_hash(partial)


def test_part_hashes_of_the_wrong_length_are_rejected() -> None:
    hashes = PartHashes(*leaves(4))
    shifted = PartHashes(hashes[0] + hashes[1][:1], hashes[1][1:], hashes[2], hashes[3])
    with pytest.raises(RemoteError, match="four hashes of 32 bytes"):
        leaf_hash(shifted)


def test_leaf_and_root_hashes_have_their_frozen_values() -> None:
    """Changing these values changes the protocol."""
    parts = PartHashes(*leaves(4))
    assert leaf_hash(parts).hex() == "2a4ef61c4416287d197e6a18590fdf00f5621806151b2923cebc1c2ff71d0e4d"
    assert Tree(leaves(5)).root.hex() == "f577e943031c2873623015c6e46ea37bf3c3931998b1f155c8cbb9d5629cb162"
