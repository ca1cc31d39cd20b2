/* The Solana program of cyxnode: purses (escrow accounts), Rolls (juror registries) and contracts. One translation unit.
 * Read contracts/ in this order: layout.h (accounts, instructions), errors.h, checks.h, purse.h and roll.h; then a
 * contract's life: start.h, claim.h, seat.h, approve.h and close.h, with money.h and signatures.h. convert.h settles
 * the contracts of earlier releases. Underneath: sol.h (runtime), invoke.h (addresses, cross-program calls).
 */
#include "contracts/approve.h"
#include "contracts/claim.h"
#include "contracts/close.h"
#include "contracts/convert.h"
#include "contracts/purse.h"
#include "contracts/roll.h"
#include "contracts/seat.h"
#include "contracts/start.h"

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
    case JUDGE: return judge(in);
    case ACCEPT: return accept(in);
    case NOTICE: return notice(in);
    case CLOSE: return close(in);
    case RELEASE: return release(in);
    case CONVERT: return convert(in);
    case CANCEL_AWARDS: return cancel_awards(in);
    default: return E_INSTRUCTION_UNKNOWN;
  }
}
