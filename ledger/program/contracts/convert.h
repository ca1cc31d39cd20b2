/* convert: settles a contract of releases 0.2 and 0.3, and rewrites its account as a closed contract of today. Approved
 * work is paid as it was then, and everything else is refunded. Bonds and penalties go back, and nobody is slashed.
 */
#pragma once
#include "money.h"

#define FORMER_FEES 5      /* juror fees that the buyer locked on top of the price; the worker locked equal stake */
#define FORMER_QUORUM 3    /* approvals that paid a claim */
#define FORMER_LAMPORTS 60000 /* what the buyer added to the rent for a paid worker's transactions */
#define CONVERT_ACCOUNTS 5 /* number of accounts before the approvers' purses */

enum { WAS_CARRIED = 3, WAS_OBJECTED = 4, WAS_PAID = 5, WAS_UPHELD = 6, WAS_DISMISSED = 11, WAS_WITHDRAWN = 13 };

typedef struct {
  /*   0 */ u8 tag, version, state, fault, draw, jurors, approvals, decided;
  /*   8 */ Key job, requester, worker;
  /* 104 */ u64 number;
  /* 112 */ Key pool, spec_hash;
  /* 176 */ u64 price, fee;
  /* 192 */ u32 all_units, memory_mb, slots;
  /* 204 */ u64 last_slot;
  /* 212 */ u32 units; /* claimed, or accepted */
  /* 216 */ u8 times[24];
  /* 240 */ u64 bond; /* the buyer's bond for an objection, or the worker's penalty for a withdrawn claim */
  /* 248 */ Key digest, seed, jury[JURORS_MAX];
  /* 536 */ Key approvers[FORMER_FEES];
} __attribute__((packed, aligned(8))) FormerContract; /* 696 bytes */

_Static_assert(sizeof(FormerContract) == sizeof(Contract), "layout");

/* Return whether the claim is paid. An objected claim counts as approved only if it had reached a quorum. */
INLINE int is_approved(const FormerContract *old) {
  if (old->state == WAS_OBJECTED) return old->approvals >= FORMER_QUORUM;
  return old->state == WAS_CARRIED || old->state == WAS_PAID || old->state == WAS_UPHELD || old->state == WAS_DISMISSED;
}

/* Rewrite the account as a closed contract that has paid nothing. */
NOINLINE void rewrite(Contract *k, const FormerContract *old, const Config *c) {
  clear_words(k, sizeof(Contract));
  k->tag = CONTRACT_TAG;
  k->version = CONTRACT_VERSION;
  k->closed = 1;
  copy_key(&k->requester, &old->requester);
  copy_key(&k->worker, &old->worker);
  k->terms.number = old->number;
  copy_key(&k->terms.pool, &old->pool);
  copy_key(&k->terms.spec_hash, &old->spec_hash);
  k->terms.price = old->price + FORMER_FEES * old->fee;
  k->terms.fee = old->fee;
  k->terms.units = k->terms.instalment = old->all_units;
  k->terms.memory_mb = old->memory_mb;
  k->terms.min_jury = FORMER_QUORUM;
  k->terms.judging_slots = c->judging;
  k->terms.last_slot = old->last_slot;
  k->terms.work_price = old->price;
  k->terms.work_slots = old->slots;
  k->claims = !!old->draw;
}

/* The worker got 90 % whatever the fees were, and the buyer paid their shortfall. If a jury was drawn and the buyer
 * accepted before it approved, the treasury got a quorum's fees. */
NOINLINE u64 pay_former(const Input *in, const Deal *deal, const FormerContract *old) {
  Contract *k = deal->k;
  Purse *p;
  u64 price = share(old->price, old->units, old->all_units);
  u64 fees = (old->approvals ? old->approvals : is_zero(&old->seed) ? 0 : FORMER_QUORUM) * old->fee;
  for (u64 i = 0; i < old->approvals; i++) {
    TRY(load_purse(&in->accounts[CONVERT_ACCOUNTS + i], in, &old->approvers[i], &p));
    p->balance += old->fee;
    if (i < SIGNERS_MAX) copy_key(&k->signers[k->signer_count++], &old->approvers[i]);
  }
  deal->worker->balance += price - price / 10;
  deal->treasury->balance += price / 10 + shortfall(price, fees) - old->approvals * old->fee;
  grow(&deal->worker->done, price);
  k->spent = price + shortfall(price, fees);
  k->paid_units = old->units;
  k->paid_slot = now();
  copy_key(&k->result, &old->digest);
  return 0;
}

/* Accounts: contract, config, purses of buyer, worker and treasury, then of each approver if it is approved. Anyone may
 * send it. */
NOINLINE u64 convert(const Input *in) {
  const Account *contract = &in->accounts[0];
  FormerContract *old = (FormerContract *)(WORK + 1); /* a copy, on the heap */
  Deal deal;
  Purse *buyer;
  u64 rent;
  REQUIRE(in->length == 1, E_INSTRUCTION_LENGTH);
  REQUIRE(in->count >= CONVERT_ACCOUNTS, E_ACCOUNTS_COUNT);
  REQUIRE(has_tag(contract, in, CONTRACT_TAG, sizeof(Contract)), E_CONTRACT_MISSING);
  REQUIRE(contract->data[1] == LAYOUT_VERSION, E_CONVERTED);
  REQUIRE(contract->is_writable, E_NOT_WRITABLE);
  copy_words(old, contract->data, sizeof(FormerContract));
  int approved = is_approved(old);
  REQUIRE(in->count == CONVERT_ACCOUNTS + (approved ? old->approvals : 0UL), E_ACCOUNTS_COUNT);
  TRY(load_config(&in->accounts[1], in, &deal.c));
  TRY(load_purse(&in->accounts[2], in, &old->requester, &buyer));
  TRY(load_purse(&in->accounts[3], in, &old->worker, &deal.worker));
  TRY(load_purse(&in->accounts[4], in, &deal.c->treasury, &deal.treasury));
  TRY(read_clock());
  deal.k = (Contract *)contract->data;
  rewrite(deal.k, old, deal.c);
  if (approved) TRY(pay_former(in, &deal, old));
  deal.worker->at_risk -= deal.k->terms.price;
  buyer->balance += deal.k->terms.price - deal.k->spent;
  (old->state == WAS_WITHDRAWN ? deal.worker : buyer)->balance += old->bond;
  TRY(rent_minimum(sizeof(Contract), &rent));
  if (approved && *contract->lamports >= rent + FORMER_LAMPORTS) { /* after a rise in rent, moving them would fail */
    *contract->lamports -= FORMER_LAMPORTS;
    *in->accounts[3].lamports += FORMER_LAMPORTS;
  }
  return 0;
}
