/* Accounts and instructions, byte by byte (offsets on the left; all integers little-endian, as on Solana).
 *
 * An account of ours opens with its tag and version. Nobody else can write into an account that we own, and each is
 * made at one address only: so a tag and the key behind it prove which account it is, without deriving its address
 * again. Times are slots, money is micro-CYX, ids are 32 bytes.
 */
#pragma once
#include "../sol.h"

enum { CONFIG_TAG = 0xD1, PURSE_TAG = 0xD2, ROLL_TAG = 0xD3, CONTRACT_TAG = 0xD4, LAYOUT_VERSION = 1 };
enum {
  INITIALISE = 0, DEPOSIT = 1, WITHDRAW = 2, STAKE = 3, CHECK_IN = 4, START = 5, CLAIM = 6, SEAT = 7, REDRAW = 8,
  JUDGE = 9, ACCEPT = 10, OBJECT = 11, FINISH = 12, JUDGE_INCONCLUSIVE = 13, VOTE = 14, WITHDRAW_CLAIM = 15, EVICT = 16,
  CANCEL_AWARDS = 17,
};
enum {
  WORKING = 1, CLAIMED = 2, CARRIED = 3, OBJECTED = 4, /* from PAID on the contract has ended */
  PAID = 5, UPHELD = 6, FALSE = 7, OVERLOOKED = 8, GIVEN_UP = 9, INCONCLUSIVE = 10, DISMISSED = 11, WITHHELD = 12,
  WITHDRAWN = 13,
};
enum { SAYS_AWARD = 1, SAYS_RIGHT = 2, SAYS_FALSE = 3, SAYS_OVERLOOKED = 4, SAYS_INCONCLUSIVE = 5 };
enum { /* the order counts: rules ask for ranges of them */
  VOTE_NONE = 0, VOTE_PRESENT = 1, VOTE_INCONCLUSIVE = 2, VOTE_JUDGING = 3, VOTE_WAITING = 4, VOTE_WITHHELD = 5,
  VOTE_INVALID = 6,
};

#define PLACES_MAX 8
#define ROLL_MAX 4096
#define JURORS_MAX 7
#define JURORS_MIN 3
#define SIGNERS_MAX 5 /* that a verdict takes: all of seven but two */
#define REDRAWS 3     /* draws for a claim, and again for an objection */
#define FEES_LAID 5   /* beside the price, by each side */
#define FINE_FEES 200
#define BOND_SHARE 5
#define WITHDRAWAL_SHARE 2     /* of the price, which a worker pays for taking its claim back */
#define JUROR_FEE_MIN 50000    /* for which a juror has to come */
#define VOTING_SHARE 4         /* of the wait for a verdict: what jurors get before and after the time for showing ends */
#define EXTENDED_TIMES 8       /* that wait, for a claim whose states are still being uploaded */
#define SLOTS_MAX 6480000      /* for the work: 30 days */
#define WORKER_LAMPORTS 60000  /* to a worker that is paid, for its transactions */
#define AMOUNT_MAX ((1UL << 63) / 10000) /* no sum or product here overflows 64 bits */
#define CYX_DECIMALS 6
#define TOKEN_ACCOUNT_BYTES 165
#define MINT_BYTES 82

typedef struct {
  /*   0 */ u8 tag, version, bump, pad[5];
  /*   8 */ Key genesis; /* names the cluster, which no program can ask for */
  /*  40 */ Key mint;
  /*  72 */ Key vault;    /* all tokens of all purses and contracts */
  /* 104 */ Key treasury; /* whose purse buys, sells and judges nothing */
  /* 136 */ u64 place_stake;
  /* 144 */ u32 work_grace, verdict, objection, redraw, check_in, place_kept; /* slots */
} Config; /* 168 bytes, PDA ["config"] */

typedef struct {
  /*   0 */ u8 tag, version, pad[6];
  /*   8 */ Key owner;
  /*  40 */ u64 balance, stake;
  /*  56 */ u64 at_risk; /* part of the stake that open contracts bind */
  /*  64 */ u64 done, failed;
  /*  80 */ u64 newest, used; /* job number, and a bit for each of the last 64, the newest first */
  /*  96 */ u64 ends[PLACES_MAX]; /* of its places on Rolls: the last slot of the last check-in; 0: none */
} Purse; /* 160 bytes, PDA ["purse", owner]; never closed, so that no number counts twice */

typedef struct {
  /*   0 */ Key key;
  /*  32 */ u64 since, until;
  /*  48 */ u32 memory_mb;
  /*  52 */ u8 end, pad[3]; /* which of its owner's `ends` is about this place */
} Place; /* 56 bytes */

typedef struct {
  /*   0 */ u8 tag, version, pad[2];
  /*   4 */ u32 length;
  /*   8 */ Key pool;
} Roll; /* 40 bytes and `length` places, PDA ["roll", pool] */

typedef struct { /* in this order and form they are hashed into the award */
  /*   0 */ u64 number;
  /*   8 */ Key pool, spec_hash;
  /*  72 */ u64 price, fee;
  /*  88 */ u32 units, memory_mb, slots;
  /* 100 */ u64 last_slot;
} __attribute__((packed, aligned(4))) Terms; /* 108 bytes */

typedef struct {
  /*   0 */ u8 tag, version, state, fault, draw;
  /*   5 */ u8 jurors;  /* drawn */
  /*   6 */ u8 carried; /* how many carried the claim */
  /*   7 */ u8 decided; /* a bit for each juror who signed the verdict that ended it */
  /*   8 */ Key job;
  /*  40 */ Key requester;
  /*  72 */ Key worker;
  /* 104 */ Terms terms;
  /* 212 */ u32 units; /* claimed, or paid */
  /* 216 */ u64 since; /* the deadline; later the slot of claim, verdict, objection */
  /* 224 */ u64 noted; /* slot whose hash draws the jurors */
  /* 232 */ u32 roll_length;
  /* 236 */ u32 step; /* that the buyer objects to; before an objection, the jurors' votes */
  /* 240 */ u64 bond; /* the buyer's, for an objection; the worker's penalty, for a withdrawn claim */
  /* 248 */ Key digest;
  /* 280 */ Key seed; /* of the first jury; zero before */
  /* 312 */ Key jury[JURORS_MAX];
  /* 536 */ Key right[SIGNERS_MAX]; /* who carried the claim */
} Contract; /* 696 bytes, PDA ["contract", job] */

_Static_assert(sizeof(Config) == 168 && sizeof(Purse) == 160 && sizeof(Contract) == 696, "layout");
_Static_assert(sizeof(Place) == 56 && sizeof(Roll) == 40 && sizeof(Terms) == 108, "layout");

/* Instructions. The first byte is the instruction's number; those without a struct have no more than that. */
typedef struct {
  /*   0 */ u8 tag, pad[7];
  /*   8 */ Key genesis, treasury;
  /*  72 */ u64 place_stake;
  /*  80 */ u32 work_grace, verdict, objection, redraw, check_in, place_kept;
} InitialiseData; /* 104 */

typedef struct {
  /*   0 */ u8 tag, pad[7];
  /*   8 */ u64 amount, lamports;
  /*  24 */ Key owner; /* of the purse */
} DepositData; /* 56 */

typedef struct {
  /*   0 */ u8 tag, pad[7];
  /*   8 */ u64 amount, lamports;
} WithdrawData; /* 24 */

typedef struct {
  /*   0 */ u8 tag, pad[7];
  /*   8 */ i64 amount; /* negative: out */
} StakeData; /* 16 */

typedef struct {
  /*   0 */ u8 tag, pad[3];
  /*   4 */ u32 place; /* its number on the Roll; any beyond the end: a new one */
  /*   8 */ u32 memory_mb;
  /*  12 */ Key pool;
} __attribute__((packed, aligned(4))) CheckInData; /* 44 */

typedef struct {
  /*   0 */ u8 tag, pad[3];
  /*   4 */ Terms terms;
} StartData; /* 112 */

typedef struct {
  /*   0 */ u8 tag, fault, pad[2];
  /*   4 */ u32 units;
  /*   8 */ Key digest;
} ClaimData; /* 40 */

typedef struct {
  /*   0 */ u8 tag, kind;
} JudgeData; /* 2 */

typedef struct {
  /*   0 */ u8 tag, pad[3];
  /*   4 */ u32 units;
} AcceptData; /* 8 */

typedef struct {
  /*   0 */ u8 tag, pad[3];
  /*   4 */ u32 step;
} ObjectData; /* 8 */

typedef struct {
  /*   0 */ u8 tag, vote;
} VoteData; /* 2 */

typedef struct {
  /*   0 */ u8 tag, pad[3];
  /*   4 */ u32 place; /* its number on the Roll */
} EvictData; /* 8 */

typedef struct {
  /*   0 */ u8 tag, pad[7];
  /*   8 */ u64 number;
} CancelAwardsData; /* 16 */

_Static_assert(sizeof(InitialiseData) == 104 && sizeof(DepositData) == 56 && sizeof(WithdrawData) == 24, "layout");
_Static_assert(sizeof(StakeData) == 16 && sizeof(CheckInData) == 44 && sizeof(StartData) == 112, "layout");
_Static_assert(sizeof(ClaimData) == 40 && sizeof(JudgeData) == 2 && sizeof(AcceptData) == 8, "layout");
_Static_assert(sizeof(ObjectData) == 8 && sizeof(VoteData) == 2 && sizeof(EvictData) == 8, "layout");
_Static_assert(sizeof(CancelAwardsData) == 16, "layout");
