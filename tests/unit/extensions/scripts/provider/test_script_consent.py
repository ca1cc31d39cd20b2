"""The owner's consent to scripts, on a real registry with real homes and keys."""

import shlex
import shutil

import pytest
import trio
import trio.testing
from msgspec.structs import replace

from cyxnode.client.network.enrolment import home_key
from cyxnode.client.network.membership import forget_membership
from cyxnode.extensions.scripts.provider.consent import REFUSAL_MAX_CHARS, OwnerConsent
from cyxnode.extensions.scripts.provider.grants import CONSENT_FOLDER, ScriptGrants
from cyxnode.extensions.scripts.provider.removals import erase_removed_homes
from cyxnode.node.status.extension import script_consent
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.members.greeting import vouch
from cyxnode.protocol.ports.members import PUBLIC
from support.network.script_group import ScriptGroup


@pytest.fixture
def group(tmp_path):
    return ScriptGroup(tmp_path)


def accepts(consent, buyer, voucher):
    """Return whether the buyer's script may run. The two questions must agree for an honest buyer."""
    assert consent.is_vouched(buyer, voucher) == (not consent.why_refused(buyer))
    return consent.is_vouched(buyer, voucher)


def consent_files(group):
    return sorted((group.folder / CONSENT_FOLDER).iterdir())


def test_scripts_are_off_by_default_and_the_refusal_names_the_command(group):
    laptop = group.enrol("laptop")
    consent = group.running_consent()
    assert not accepts(consent, *laptop)
    assert not accepts(consent, *group.enrol("desktop")), "not even the node's own home, in a group of two"
    assert "`cyxnode up --scripts-from laptop`" in consent.why_refused(laptop[0]).hint


@pytest.mark.parametrize(("name", "argument"), [("Zoë's $(pc)", "Zoë's $(pc)"), ("'" * 64, "HOME")])
def test_the_refusal_quotes_the_name_and_fits_a_decline(group, name, argument):
    refusal = group.running_consent().why_refused(group.enrol(name)[0]).hint
    assert len(refusal) <= REFUSAL_MAX_CHARS
    assert shlex.split(refusal.split("`")[1])[-1] == argument


def test_a_running_node_follows_consent_and_withdrawal_for_that_home_alone(group):
    laptop = group.enrol("laptop")
    tablet = group.enrol("tablet")
    consent = group.running_consent()
    group.grants().allow(group.entry("laptop"))
    assert accepts(consent, *laptop) and not accepts(consent, *tablet)
    assert script_consent(group.folder) == (("laptop",), ())
    group.grants().withdraw(group.entry("laptop"))
    assert not accepts(consent, *laptop)
    group.grants().allow(group.entry("laptop"))
    assert accepts(consent, *laptop)
    assert [path.stat().st_mode & 0o777 for path in consent_files(group)] == [0o600]


def test_consent_needs_a_network_that_allows_work_without_a_jury(tmp_path):
    group = ScriptGroup(tmp_path, min_jurors=1)
    laptop = group.enrol("laptop")
    group.grants().allow(group.entry("laptop"))
    assert not accepts(group.running_consent(), *laptop)
    assert "jury" in group.running_consent().why_refused(laptop[0]).hint


def test_a_public_network_runs_no_scripts(group):
    consent = OwnerConsent(ScriptGrants.of(group.folder, PUBLIC), lambda: 60)
    assert not accepts(consent, *group.enrol("desktop"))


def test_a_local_network_allows_its_own_home_until_that_is_withdrawn(group):
    own_buyer = group.enrol("desktop")
    consent = group.running_consent()
    assert accepts(consent, *own_buyer)
    group.grants().withdraw(group.entry("desktop"))
    assert not accepts(consent, *own_buyer)


def test_a_founder_who_is_still_alone_has_no_local_network(tmp_path):
    group = ScriptGroup(tmp_path, host="192.0.2.1")  # The address is only written into the invite.
    assert not accepts(group.running_consent(), *group.enrol("desktop"))


def test_a_list_whose_only_home_is_another_one_is_no_local_network(group):
    laptop = group.enrol("laptop")
    consent = group.running_consent()
    group.registry.roster.publish(replace(group.registry.members, homes=(group.entry("laptop"),)))
    assert not accepts(consent, *laptop)


def test_the_founder_cannot_add_a_key_to_an_allowed_home(group):
    buyer, voucher = group.enrol("laptop")
    group.grants().allow(group.entry("laptop"))
    consent = group.running_consent()
    added = KeyPair.generate().node_id
    laptop = group.entry("laptop")
    group.registry.roster.publish(group.registry.members.with_home(replace(laptop, keys=(*laptop.keys, added))))
    assert not consent.why_refused(added), "the list alone is convinced"
    founders_voucher = vouch(home_key(group.home), added, group.signer)
    for attempt in (None, voucher, founders_voucher, replace(founders_voucher, home=laptop.key)):
        assert not consent.is_vouched(added, attempt)
    assert not consent.is_vouched(buyer, vouch(home_key(group.root / "laptop"), buyer, added)), "for another network"


def test_another_key_under_the_same_name_has_no_consent(group):
    group.enrol("laptop")
    group.grants().allow(group.entry("laptop"))
    consent = group.running_consent()
    impostor = KeyPair.generate()
    buyer = KeyPair.generate().node_id
    homes = (group.entry("desktop"), replace(group.entry("laptop"), key=impostor.node_id, keys=(buyer,)))
    group.registry.roster.publish(replace(group.registry.members, homes=homes))
    assert not accepts(consent, buyer, vouch(impostor, buyer, group.signer))


@pytest.mark.parametrize("is_withdrawn", [False, True])
async def test_a_removal_erases_consent_and_cache_for_good(group, nursery, is_withdrawn):
    laptop = group.enrol("laptop")
    tablet = group.enrol("tablet")
    for name in ("laptop", "tablet"):
        group.grants().allow(group.entry(name))
    if is_withdrawn:
        group.grants().withdraw(group.entry("laptop"))
    consent = group.running_consent()
    discarded = []
    nursery.start_soon(erase_removed_homes, consent.grants, discarded.append)
    await trio.testing.wait_all_tasks_blocked()
    assert not discarded
    group.remove("laptop")
    assert not accepts(consent, *laptop)
    await trio.testing.wait_all_tasks_blocked()
    assert discarded == [laptop[1].home] and len(consent_files(group)) == 1
    assert not accepts(consent, *group.enrol("laptop"))
    assert accepts(consent, *tablet)


async def test_a_removal_counts_even_if_the_node_was_off_until_the_home_had_enrolled_again(group, nursery):
    group.enrol("laptop")
    group.grants().allow(group.entry("laptop"))
    group.remove("laptop")
    laptop = group.enrol("laptop")
    consent = group.running_consent()
    assert not accepts(consent, *laptop)
    group.grants().allow(group.entry("laptop"))
    discarded = []
    nursery.start_soon(erase_removed_homes, consent.grants, discarded.append)
    await trio.testing.wait_all_tasks_blocked()
    assert discarded == [laptop[1].home], "a new consent does not bring the old cache back"
    assert accepts(consent, *laptop)


def test_a_list_that_is_older_than_the_consent_shows_no_removal(group):
    lagging_grants = group.grants()
    group.enrol("laptop")
    group.grants().allow(group.entry("laptop"))
    assert not list(lagging_grants.of_removed_homes())


def test_consent_does_not_carry_over_to_another_network(group):
    group.enrol("laptop")
    group.grants().allow(group.entry("laptop"))
    shutil.rmtree(group.home / "network")
    for name in ("desktop", "laptop"):
        forget_membership(group.root / name)
    other_group = ScriptGroup(group.root, chain=2)
    assert not accepts(other_group.running_consent(), *other_group.enrol("laptop"))
    assert other_group.entry("laptop").key == group.entry("laptop").key


@pytest.mark.parametrize("content", [b"", b"\0" * 40, b'{"fingerprint": 5}', None])
def test_a_damaged_file_is_no_consent_and_says_how_to_repair_it(group, content):
    group.enrol("tablet")
    group.grants().allow(group.entry("tablet"))
    (tablets_path,) = consent_files(group)
    laptop = group.enrol("laptop")
    group.grants().allow(group.entry("laptop"))
    (path,) = set(consent_files(group)) - {tablets_path}
    path.write_bytes(tablets_path.read_bytes() if content is None else content)
    consent = group.running_consent()
    assert not accepts(consent, *laptop)
    home_names, (error,) = script_consent(group.folder)
    assert home_names == ("tablet",) and str(path) in error.message and "--scripts-from" in error.fix
    group.grants().allow(group.entry("laptop"))
    assert accepts(consent, *laptop)
