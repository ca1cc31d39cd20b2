/* finish: a deadline ends nothing, it permits anybody to send this. All that the contract holds is paid out, and its
 * account ends. Everything moves between numbers in purses, so nothing that strangers own can stand in the way.
 */
#pragma once
#include "votes.h"

#define PARTIES 5 /* accounts before the jurors' */

typedef struct {
  const Contract *k;
  u64 rest; /* what the contract holds and nobody has been given yet */
  Purse *requester, *worker, *treasury, *right[SIGNERS_MAX], *decided[SIGNERS_MAX];
  u64 deciders;
} Ending;

INLINE void pay(Ending *e, Purse *to, u64 amount) {
  to->balance += amount;
  e->rest -= amount;
}

/* Take from a stake into what is to be given. */
INLINE void take(Ending *e, Purse *from, u64 amount) {
  from->stake -= amount;
  e->rest += amount;
}

/* Counters never wrap. */
INLINE void grow(u64 *counter, u64 by) { *counter = *counter + by < by ? ~0UL : *counter + by; }

/* floor(price * units / all) for units <= all, without a product above 64 bits. */
INLINE u64 earned(const Terms *t, u64 units) {
  return t->price / t->units * units + t->price % t->units * units / t->units;
}

/* 90 % to the worker, up to 9 % to who carried the claim, the rest to the treasury; what jurors lack comes out of the
 * buyer's fees. Where jurors were drawn and none carried, the treasury gets three fees in their place. */
NOINLINE void pay_work(Ending *e) {
  const Contract *k = e->k;
  u64 fee = k->terms.fee, whole = earned(&k->terms, k->units), tenth = whole / 10, most = tenth - whole / 100;
  u64 fees = (k->carried ? k->carried : is_zero(&k->seed) ? 0 : JURORS_MIN) * fee;
  pay(e, e->worker, whole - tenth);
  pay(e, e->treasury, tenth - (fees < most ? fees : most));
  if (!k->carried) pay(e, e->treasury, fees);
  for (int i = 0; i < k->carried; i++) pay(e, e->right[i], fee);
  if (k->state == UPHELD) pay(e, e->treasury, k->bond - e->deciders * fee);
  grow(&e->worker->done, whole);
  if (k->state != PAID && !k->fault) grow(&e->worker->failed, k->terms.price - whole);
}

/* The buyer gets all back. The worker is slashed only if jurors found the claim false or withheld; its stake pays them,
 * and the rest goes to the treasury, as do the fines of those who overlooked what was shown to them. The penalty for a
 * withdrawn claim goes the same way. After an inconclusive verdict the jurors are paid from the buyer's fees. */
NOINLINE void refund(Ending *e) {
  const Contract *k = e->k;
  u64 laid_down = e->rest, fine = FINE_FEES * k->terms.fee;
  grow(&e->worker->failed, k->terms.price);
  if (k->state == WITHDRAWN) pay(e, e->treasury, k->bond - e->deciders * k->terms.fee);
  if (k->state != FALSE && k->state != OVERLOOKED && k->state != WITHHELD) return;
  take(e, e->worker, laid(&k->terms));
  for (int i = 0; i < k->carried && k->state == OVERLOOKED; i++) {
    u64 most = e->right[i]->stake - e->right[i]->at_risk;
    take(e, e->right[i], fine < most ? fine : most);
  }
  pay(e, e->treasury, e->rest - laid_down - e->deciders * k->terms.fee);
}

INLINE int pays(const Contract *k) { return (k->state >= CARRIED && k->state <= UPHELD) || k->state == DISMISSED; }

/* First slot in which it may be finished. A claim outlasts the time for showing it, so that jurors can still vote. */
INLINE u64 due(const Contract *k, const Config *c) {
  if (k->state >= PAID) return 0;
  if (k->state == CLAIMED && k->step & EXTENDED) return k->since + (u64)c->verdict * EXTENDED_TIMES;
  if (k->state == CLAIMED) return k->since + c->verdict + c->verdict / VOTING_SHARE;
  return k->since + (k->state == WORKING ? c->work_grace : k->state == OBJECTED ? c->objection : c->verdict);
}

/* The purses of who carried the claim, then of who signed the verdict that ended it, from account PARTIES on. */
NOINLINE u64 load_jurors(const Input *in, Ending *e) {
  const Contract *k = e->k;
  u64 next = PARTIES;
  e->deciders = 0;
  for (int i = 0; i < JURORS_MAX; i++) e->deciders += k->decided >> i & 1;
  REQUIRE(in->count == next + k->carried + e->deciders, E_ACCOUNTS_COUNT);
  for (int i = 0; i < k->carried; i++) TRY(load_purse(&in->accounts[next++], in, &k->right[i], &e->right[i]));
  for (int i = 0, n = 0; i < JURORS_MAX; i++)
    if (k->decided >> i & 1) TRY(load_purse(&in->accounts[next++], in, &k->jury[i], &e->decided[n++]));
  return 0;
}

/* The rent returns to the purse that lent it. The account's data are zeroed and handed to the System program, so that
 * lamports sent to it within the same transaction revive an empty account and not a contract. */
NOINLINE void end_contract(const Account *a, const Account *requester, const Account *worker, u64 worker_lamports) {
  *worker->lamports += worker_lamports;
  *requester->lamports += *a->lamports - worker_lamports;
  *a->lamports = 0;
  for (u64 i = 0; i < sizeof(Contract); i += 8) write_u64(a->data + i, 0);
  write_u64(a->data - 8, 0); /* the account's length, where the loader reads it back */
  copy_key(a->owner, &SYSTEM_PROGRAM);
}

/* Accounts: contract, config, purses of requester, worker and treasury, then those of load_jurors. Anyone may send it. */
NOINLINE u64 finish(const Input *in) {
  Ending e;
  Config *c;
  Contract *k;
  REQUIRE(in->length == 1, E_INSTRUCTION_LENGTH);
  REQUIRE(in->count >= PARTIES, E_ACCOUNTS_COUNT);
  TRY(load_contract(&in->accounts[0], in, &k));
  TRY(load_config(&in->accounts[1], in, &c));
  TRY(read_clock());
  e.k = k;
  TRY(load_purse(&in->accounts[2], in, &k->requester, &e.requester));
  TRY(load_purse(&in->accounts[3], in, &k->worker, &e.worker));
  TRY(load_purse(&in->accounts[4], in, &c->treasury, &e.treasury));
  TRY(load_jurors(in, &e));
  REQUIRE(now() >= due(k, c), E_TOO_EARLY);
  e.rest = laid(&k->terms) + k->bond;
  e.worker->at_risk -= laid(&k->terms);
  if (pays(k)) pay_work(&e);
  else refund(&e);
  for (u64 i = 0; i < e.deciders; i++) pay(&e, e.decided[i], k->terms.fee);
  pay(&e, e.requester, e.rest);
  end_contract(&in->accounts[0], &in->accounts[2], &in->accounts[3], pays(k) ? WORKER_LAMPORTS : 0);
  return 0;
}
