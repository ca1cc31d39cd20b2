/* seat: draws the open claim's jury by the hash of the claim's slot, which nobody knew before that slot was over. */
#pragma once
#include "checks.h"

/* SlotHashes holds u64 count, then {u64 slot, hash} in falling order of slot: at most 512, so ten steps. */
NOINLINE u64 find_slot_hash(const Account *a, u64 slot, const Key **out) {
  REQUIRE(same(a->key, &SLOT_HASHES_SYSVAR), E_SLOT_HASHES_ADDRESS);
  u64 low = 0, high = read_u64(a->data);
  while (low < high) {
    u64 middle = (low + high) / 2;
    const u8 *entry = a->data + 8 + 40 * middle;
    if (read_u64(entry) > slot) low = middle + 1;
    else high = middle;
  }
  const u8 *found = a->data + 8 + 40 * low;
  REQUIRE(low < read_u64(a->data) && read_u64(found) == slot, E_SLOT_HASH_MISSING);
  *out = (const Key *)(found + 8);
  return 0;
}

/* Whether a place counts for the open claim: registered before its slot and not expired, with enough memory. */
INLINE int is_there(const Contract *k, const Place *place) {
  return place->until >= k->claim_slot && place->since < k->claim_slot && place->memory_mb >= k->terms.memory_mb;
}

NOINLINE int is_party(const Contract *k, const Key *key) { return same(key, &k->requester) || same(key, &k->worker); }

/* The finaliser of MurmurHash3: another number for each place, and all others with each `seed`. */
INLINE u64 lot_of(u64 seed, u64 place) {
  u64 x = seed ^ place;
  x = (x ^ x >> 33) * 0xff51afd7ed558ccdUL;
  x = (x ^ x >> 33) * 0xc4ceb9fe1a85ec53UL;
  return x ^ x >> 33;
}

/* A key has drawn a lot. Jurors are those with the lowest ones, in this order; `lots` are theirs. */
NOINLINE void add_juror(Contract *k, u64 *lots, const Key *key, u64 lot) {
  u8 at = 0;
  while (at < k->jurors && !same(&k->jury[at], key)) at++;
  if (at < k->jurors && lot >= lots[at]) return;
  if (at == k->jurors && at < JURORS_MAX) k->jurors++;
  if (at == JURORS_MAX) at--;
  for (; at && lots[at - 1] > lot; at--) {
    lots[at] = lots[at - 1];
    copy_key(&k->jury[at], &k->jury[at - 1]);
  }
  lots[at] = lot;
  copy_key(&k->jury[at], key);
}

/* Accounts: contract, Roll, SlotHashes. Anyone may send it. */
NOINLINE u64 seat(const Input *in) {
  u64 lots[JURORS_MAX];
  const Key *seed;
  Contract *k;
  Roll *r;
  TRY(check_form(in, 1, 3));
  TRY(load_contract(&in->accounts[0], in, &k));
  REQUIRE(k->claim_units, E_NO_CLAIM);
  REQUIRE(!k->jurors, E_SEATED);
  REQUIRE(k->roll_length, E_JURORS); /* the pool may have no Roll */
  TRY(load_roll(&in->accounts[1], in, &k->terms.pool, &r));
  TRY(find_slot_hash(&in->accounts[2], k->claim_slot, &seed));
  const Key *job = hash_job(&k->requester, &k->terms);
  WORK->slices[0] = (Slice){seed, sizeof(Key)};
  WORK->slices[1] = (Slice){job, sizeof(Key)};
  sol_sha256(WORK->slices, 2, &WORK->hash);
  /* Every place draws. So it changes nothing for one how many others there are, or what becomes of them. */
  const Place *place = places(r);
  for (u64 i = 0; i < k->roll_length; i++, place++) {
    if (!is_there(k, place)) continue;
    u64 lot = lot_of(WORK->hash.w[0], i);
    if (k->jurors == JURORS_MAX && lot > lots[JURORS_MAX - 1]) continue;
    if (!is_party(k, &place->key)) add_juror(k, lots, &place->key, lot);
  }
  REQUIRE(k->jurors >= k->terms.min_jury, E_JURORS);
  copy_words(k->seed, seed, sizeof(k->seed));
  return 0;
}
