/** The responses of `/v1/network` and `/v1/answers`. */

import type { Schemas } from "../../api";

export type Offer = Schemas["MarketOffer"];
export type Market = Schemas["MarketReport"];
export type Completion = Schemas["ResponseRecord"];
