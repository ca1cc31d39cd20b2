/* vote: a juror of a claim that is still open says, in a transaction of its own, where it stands. Nobody can keep it
 * from that, so a vote proves presence whatever the parties do, and enough votes against a claim are its verdict.
 *
 * Until an objection, `step` holds the votes: four bits for each juror in the order of the draw, then EXTENDED.
 */
#pragma once
#include "checks.h"

#define VOTE_BITS 4
#define EXTENDED (1UL << 28) /* a juror was still being served after the time for showing */

INLINE u64 vote_of(const Contract *k, u64 juror) { return k->step >> VOTE_BITS * juror & 15; }

/* How many jurors have cast a vote from `least` to `most`. */
NOINLINE u64 count_votes(const Contract *k, u64 least, u64 most) {
  u64 count = 0;
  for (u64 i = 0; i < k->jurors; i++) count += vote_of(k, i) >= least && vote_of(k, i) <= most;
  return count;
}

/* A bit for each of the first jurors, SIGNERS_MAX at most, whose vote is `least` or a later one. */
NOINLINE u8 find_voters(const Contract *k, u64 least) {
  u64 found = 0, count = 0;
  for (u64 i = 0; i < k->jurors && count < SIGNERS_MAX; i++) {
    if (vote_of(k, i) < least) continue;
    found |= 1UL << i;
    count++;
  }
  return found;
}

/* Jurors that it takes to slash: all but two, at least three. */
INLINE u64 quorum(const Contract *k) { return k->jurors > JURORS_MIN + 2 ? k->jurors - 2 : JURORS_MIN; }

/* Whether the present draw has had its time: its jurors have either voted or are absent. */
INLINE int is_overdue(const Contract *k, const Config *c) { return now() >= k->noted + c->redraw; }

/* Accounts: juror (signer), contract, config. */
NOINLINE u64 vote(const Input *in) {
  const VoteData *d = (const VoteData *)in->data;
  u64 juror = 0;
  Config *c;
  Contract *k;
  TRY(check_form(in, sizeof(VoteData), 3));
  TRY(load_contract(&in->accounts[1], in, &k));
  TRY(load_config(&in->accounts[2], in, &c));
  REQUIRE(in->accounts[0].is_signer, E_SIGNER_MISSING);
  REQUIRE(k->state == CLAIMED, E_STATE);
  while (juror < k->jurors && !same(&k->jury[juror], in->accounts[0].key)) juror++;
  REQUIRE(juror < k->jurors, E_SIGNER_STRANGER);
  REQUIRE(d->vote >= VOTE_PRESENT && d->vote <= VOTE_INVALID, E_VOTE);
  TRY(read_clock());
  int is_late = now() >= k->since + c->verdict;
  REQUIRE(is_late || d->vote != VOTE_WITHHELD, E_WITHHELD_EARLY);
  k->step ^= (vote_of(k, juror) ^ d->vote) << VOTE_BITS * juror;
  if (is_late && d->vote == VOTE_JUDGING) k->step |= EXTENDED;
  if (count_votes(k, VOTE_WITHHELD, VOTE_INVALID) < quorum(k)) return 0;
  k->state = count_votes(k, VOTE_WITHHELD, VOTE_WITHHELD) ? WITHHELD : FALSE;
  k->decided = find_voters(k, VOTE_WITHHELD);
  return 0;
}

/* Whether a key is drawn and has not voted. */
NOINLINE int is_absent(const Contract *k, const Key *key) {
  for (u64 i = 0; i < k->jurors; i++)
    if (same(key, &k->jury[i])) return !vote_of(k, i);
  return 0;
}

/* Jurors who stayed away are drawn no more until they check in again. They keep their stake. The sender names the
 * place: looking for it on a full Roll would take more compute units than an instruction has by default.
 * Accounts: contract, Roll, config. Anyone may send it. */
NOINLINE u64 evict(const Input *in) {
  const EvictData *d = (const EvictData *)in->data;
  Config *c;
  Contract *k;
  Roll *r;
  TRY(check_form(in, sizeof(EvictData), 3));
  TRY(load_contract(&in->accounts[0], in, &k));
  TRY(load_roll(&in->accounts[1], in, &k->terms.pool, &r));
  REQUIRE(in->accounts[1].is_writable, E_NOT_WRITABLE);
  TRY(load_config(&in->accounts[2], in, &c));
  REQUIRE(k->state == CLAIMED, E_STATE);
  TRY(read_clock());
  REQUIRE(is_overdue(k, c), E_REDRAW_EARLY);
  REQUIRE(k->terms.fee >= JUROR_FEE_MIN, E_NOT_ABSENT); /* nobody has to come for less */
  REQUIRE(d->place < k->roll_length, E_NOT_ABSENT);
  Place *place = places(r) + d->place;
  REQUIRE(place->memory_mb && place->since <= k->noted && is_absent(k, &place->key), E_NOT_ABSENT);
  place->memory_mb = 0;
  return 0;
}

/* A worker that cannot show its claim takes it back, and pays for that from its balance instead of losing its stake.
 * It knows its jurors by then, so the penalty is what keeps a cheater from claiming in the hope of drawing friends.
 * Accounts: worker (signer), contract, its purse. */
NOINLINE u64 withdraw_claim(const Input *in) {
  Contract *k;
  Purse *p;
  TRY(check_form(in, 1, 3));
  TRY(load_contract(&in->accounts[1], in, &k));
  REQUIRE(in->accounts[0].is_signer, E_SIGNER_MISSING);
  REQUIRE(same(in->accounts[0].key, &k->worker), E_WORKER);
  TRY(load_purse(&in->accounts[2], in, &k->worker, &p));
  REQUIRE(k->state == CLAIMED, E_STATE);
  u64 penalty = k->terms.price / WITHDRAWAL_SHARE + FEES_LAID * k->terms.fee;
  REQUIRE(p->balance >= penalty, E_BALANCE);
  p->balance -= penalty;
  k->bond = penalty;
  k->state = WITHDRAWN;
  k->decided = find_voters(k, VOTE_PRESENT);
  return 0;
}
