/* The program of cyxnode: purses, Rolls and contracts, and the only judge of who is paid. One translation unit; read in
 * this order, all in contracts/: layout.h (accounts, instructions), errors.h, checks.h, then purse.h and roll.h, and the
 * files of a contract's life: start.h -> claim.h -> verdict.h -> finish.h, with signatures.h, votes.h and
 * inconclusive.h.
 * Underneath: sol.h (runtime), invoke.h (addresses, calls).
 */
#include "contracts/claim.h"
#include "contracts/finish.h"
#include "contracts/inconclusive.h"
#include "contracts/purse.h"
#include "contracts/roll.h"
#include "contracts/start.h"
#include "contracts/verdict.h"
#include "contracts/votes.h"

u64 entrypoint(u8 *input) {
  Input *in = &WORK->input;
  REQUIRE(!parse_input(input, in), E_ACCOUNTS_TOO_MANY);
  REQUIRE(in->length >= 1, E_INSTRUCTION_LENGTH);
  switch (in->data[0]) {
    case INITIALISE: return initialise(in);
    case DEPOSIT: return deposit(in);
    case WITHDRAW: return withdraw(in);
    case STAKE: return stake(in);
    case CHECK_IN: return check_in(in);
    case START: return start(in);
    case CLAIM: return claim(in);
    case SEAT: return seat(in);
    case REDRAW: return redraw(in);
    case JUDGE: return judge(in);
    case ACCEPT: return accept(in);
    case OBJECT: return object(in);
    case FINISH: return finish(in);
    case JUDGE_INCONCLUSIVE: return judge_inconclusive(in);
    case VOTE: return vote(in);
    case WITHDRAW_CLAIM: return withdraw_claim(in);
    case EVICT: return evict(in);
    case CANCEL_AWARDS: return cancel_awards(in);
    default: return E_INSTRUCTION_UNKNOWN;
  }
}
