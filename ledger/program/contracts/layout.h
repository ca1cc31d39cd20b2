/* Accounts and instructions, byte by byte (offsets on the left; all integers little-endian, as on Solana).
 *
 * An account of ours opens with its tag and version. Nobody else can write into an account that we own, and each is
 * made at one address only: so a tag and the key behind it prove which account it is, without deriving its address
 * again. Times are slots, money is micro-CYX, ids are 32 bytes.
 */
#pragma once
#include "../sol.h"

enum { CONFIG_TAG = 0xD1, PURSE_TAG = 0xD2, ROLL_TAG = 0xD3, CONTRACT_TAG = 0xD4 };
enum { LAYOUT_VERSION = 1, CONTRACT_VERSION = 2 }; /* contracts of version 1: see convert.h */
enum { /* 0, 5, 6 and 8 to 16 were instructions of earlier releases: never reuse a number */
  DEPOSIT = 1, WITHDRAW = 2, STAKE = 3, CHECK_IN = 4, SEAT = 7, CANCEL_AWARDS = 17, INITIALISE = 18, START = 19,
  CLAIM = 20, JUDGE = 21, ACCEPT = 22, NOTICE = 23, CLOSE = 24, RELEASE = 25, CONVERT = 26,
};
enum { SAYS_AWARD = 1, SAYS_APPROVAL = 2, SAYS_ACCEPTANCE = 3 };

#define LOCKS_MAX 8
#define ROLL_MAX 4096
#define JURORS_MAX 7
#define SIGNERS_MAX 4          /* the majority of a full jury */
#define SLOTS_MAX 6480000      /* of a judging time: 30 days */
#define WORKER_LAMPORTS 60000  /* to a worker that was paid, for its transactions */
#define FORMER_DIVISOR 3       /* of deposits, under a Config that an earlier release made */
#define FORMER_CHECK_INS 24    /* its `check_in` is a day, and a registration lasts an hour */
#define AMOUNT_MAX ((1UL << 63) / 10000) /* no sum or product here overflows 64 bits */
#define CYX_DECIMALS 6
#define TOKEN_ACCOUNT_BYTES 165
#define MINT_BYTES 82

typedef struct {
  /*   0 */ u8 tag, version, bump;
  /*   3 */ u8 deposit_divisor, pad[4]; /* 0: an earlier release made this Config */
  /*   8 */ Key genesis; /* names the cluster, which no program can ask for */
  /*  40 */ Key mint;
  /*  72 */ Key vault;    /* all tokens of all purses and contracts */
  /* 104 */ Key treasury; /* whose purse buys, sells and judges nothing */
  /* 136 */ u64 place_stake;
  /* 144 */ u32 notice, unused[2], judging, check_in, place_kept; /* slots */
} Config; /* 168 bytes, PDA ["config"] */

typedef struct {
  /*   0 */ u8 tag, version, pad[6];
  /*   8 */ Key owner;
  /*  40 */ u64 balance, stake;
  /*  56 */ u64 at_risk; /* the part of the stake that is the deposit of open claims */
  /*  64 */ u64 done, failed;
  /*  80 */ u64 newest, used; /* job number, and a bit for each of the last 64, the newest first */
  /*  96 */ u64 locks[LOCKS_MAX]; /* each binds `place_stake` until `place_kept` after this slot; 0: none */
} Purse; /* 160 bytes, PDA ["purse", owner]; never closed, so that no number counts twice */

typedef struct {
  /*   0 */ Key key;
  /*  32 */ u64 since, until;
  /*  48 */ u32 memory_mb, unused;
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
  /*  88 */ u32 units, instalment, memory_mb;
  /* 100 */ u16 min_jury, quorum; /* `quorum` approvals suffice, even if they are no majority; 0: none do */
  /* 104 */ u32 judging_slots;
  /* 108 */ u64 last_slot;
  /* 116 */ u64 work_price; /* the program only stores the fields from here on */
  /* 124 */ u32 work_slots;
  /* 128 */ u64 judged_mflop;
  /* 136 */ u32 fetch_mb;
} __attribute__((packed, aligned(4))) Terms; /* 140 bytes */

typedef struct {
  /*   0 */ u8 tag, version, closed;
  /*   3 */ u8 late_claims; /* made after the notice */
  /*   4 */ u8 jurors;      /* seated for the open claim */
  /*   5 */ u8 signer_count;
  /*   6 */ u16 roll_length; /* at the open claim */
  /*   8 */ Key result;      /* the digest of the last paid claim */
  /*  40 */ Key requester;
  /*  72 */ Key worker;
  /* 104 */ Terms terms;
  /* 244 */ u32 paid_units;
  /* 248 */ u64 spent; /* the contract holds the rest of its price until it is closed */
  /* 256 */ u64 started_slot, paid_slot, notice_slot;
  /* 280 */ u32 claims;      /* made so far; the last one's number */
  /* 284 */ u32 claim_units; /* 0: no claim is open */
  /* 288 */ u64 claim_slot;
  /* 296 */ Key digest;
  /* 328 */ u64 seed[2]; /* the first half of the hash of `claim_slot`, once seated */
  /* 344 */ Key jury[JURORS_MAX];
  /* 568 */ Key signers[SIGNERS_MAX]; /* who approved `result` */
} Contract; /* 696 bytes, PDA ["contract", job]; the job's id follows from requester and number */

_Static_assert(sizeof(Config) == 168 && sizeof(Purse) == 160 && sizeof(Contract) == 696, "layout");
_Static_assert(sizeof(Place) == 56 && sizeof(Roll) == 40 && sizeof(Terms) == 140, "layout");

/* Instructions. The first byte is the instruction's number; those without a struct have no more than that. */
typedef struct {
  /*   0 */ u8 tag, deposit_divisor, pad[6];
  /*   8 */ Key genesis, treasury;
  /*  72 */ u64 place_stake;
  /*  80 */ u32 notice, judging, check_in, place_kept;
} InitialiseData; /* 96 */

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
  /*   4 */ u32 place; /* for a key that has none: its number on the Roll; any beyond the end: a new one */
  /*   8 */ u32 memory_mb;
  /*  12 */ Key pool;
} __attribute__((packed, aligned(4))) CheckInData; /* 44 */

typedef struct {
  /*   0 */ u8 tag, pad[3];
  /*   4 */ Terms terms;
} StartData; /* 144 */

typedef struct {
  /*   0 */ u8 tag, pad[7];
  /*   8 */ u32 number, units;
  /*  16 */ Key digest;
} ClaimData; /* 48 */

typedef struct {
  /*   0 */ u8 tag, pad[3];
  /*   4 */ u32 units;
} AcceptData; /* 8 */

typedef struct {
  /*   0 */ u8 tag, pad[7];
  /*   8 */ u64 number;
} CancelAwardsData; /* 16 */

_Static_assert(sizeof(InitialiseData) == 96 && sizeof(DepositData) == 56 && sizeof(WithdrawData) == 24, "layout");
_Static_assert(sizeof(StakeData) == 16 && sizeof(CheckInData) == 44 && sizeof(StartData) == 144, "layout");
_Static_assert(sizeof(ClaimData) == 48 && sizeof(AcceptData) == 8 && sizeof(CancelAwardsData) == 16, "layout");
