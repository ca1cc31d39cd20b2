/* The two instructions that pay a worker for signed work; only the worker sends them, and both are final. `judge` pays
 * the open claim on the approvals of a majority of its jury, and `accept` on the signature of the buyer (`requester`).
 */
#pragma once
#include "money.h"
#include "signatures.h"

#define JUDGE_ACCOUNTS 6 /* number of accounts before the signers' purses */

/* Require that signature `i` is from a juror who is not yet in the bitmap `seen`. Record that juror and pay its fee. */
NOINLINE u64 pay_signer(const Input *in, Contract *k, u64 i, u64 *seen) {
  const Key *signer;
  Purse *p;
  u64 juror = 0;
  TRY(read_signer(i, &signer));
  while (juror < k->jurors && !same(&k->jury[juror], signer)) juror++;
  REQUIRE(juror < k->jurors, E_SIGNER_STRANGER);
  REQUIRE(!(*seen >> juror & 1), E_SIGNER_TWICE);
  *seen |= 1UL << juror;
  TRY(load_purse(&in->accounts[JUDGE_ACCOUNTS + i], in, signer, &p));
  p->balance += k->terms.fee;
  copy_key(&k->signers[k->signer_count++], signer);
  return 0;
}

/* Accounts: those of load_deal, signed by the worker, the Instructions sysvar, then the purse of each signer, in the
 * order of the signatures. */
NOINLINE u64 judge(const Input *in) {
  Deal deal;
  u64 seen = 0;
  REQUIRE(in->length == 1, E_INSTRUCTION_LENGTH);
  REQUIRE(in->count >= JUDGE_ACCOUNTS, E_ACCOUNTS_COUNT);
  TRY(load_workers_deal(in, &deal));
  Contract *k = deal.k;
  u64 units = k->claim_units;
  REQUIRE(units, E_NO_CLAIM);
  TRY(find_precompile(&in->accounts[5]));
  REQUIRE(WORK->statements == approvals_needed(k), E_SIGNATURES);
  REQUIRE(in->count == JUDGE_ACCOUNTS + WORK->statements, E_ACCOUNTS_COUNT);
  build_approval(deal.c, in, k);
  keep_result(k);
  for (u64 i = 0; i < WORK->statements; i++) TRY(pay_signer(in, k, i, &seen));
  end_claim(&deal);
  pay(&deal, units, WORK->statements * k->terms.fee);
  k->paid_slot = now();
  return 0;
}

/* The fees of an open claim go to the treasury, so that a worker gains nothing by leaving its jurors unpaid.
 * They are those of a full jury, so that the payment can be computed from the transactions, which do not show the jury.
 * Accounts: those of load_deal, signed by the worker, then the Instructions sysvar. */
NOINLINE u64 accept(const Input *in) {
  const AcceptData *d = (const AcceptData *)in->data;
  Deal deal;
  u64 fees = 0;
  TRY(check_form(in, sizeof(AcceptData), 6));
  TRY(load_workers_deal(in, &deal));
  Contract *k = deal.k;
  REQUIRE(d->units <= k->terms.units, E_UNITS);
  REQUIRE(d->units > k->paid_units, E_UNITS_PAID);
  u64 units = d->units - k->paid_units;
  REQUIRE(units >= k->claim_units, E_UNITS_PAID);
  build_acceptance(deal.c, in, k, &d->units);
  TRY(check_signature(&in->accounts[5], &k->requester));
  if (k->claim_units) {
    fees = SIGNERS_MAX * k->terms.fee;
    if (units == k->claim_units) keep_result(k);
    k->paid_slot = now();
    end_claim(&deal);
  }
  pay(&deal, units, fees);
  deal.treasury->balance += fees;
  return 0;
}
