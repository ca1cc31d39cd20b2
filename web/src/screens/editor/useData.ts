import { useEffect } from "react";
import { type Resource, usePostResource } from "../../api";
import { DATA_SETTINGS } from "./edits";
import { followData } from "./fitting";
import { type Catalogue, CONSEQUENCE, type Edit, type GraphData, type Model } from "./types";

/** The validation fraction decides which categories the training rows have, and so the input's size. */
const SENT_SETTINGS = [...DATA_SETTINGS, "validation"];

/** Has the server read the model's data, and adapts the model to each new description. */
export function useData(catalogue: Catalogue, model: Model, isEnabled: boolean, edit: Edit): Resource<GraphData> {
  const settings = Object.fromEntries(SENT_SETTINGS.map((name) => [name, model.settings[name]]));
  const resource = usePostResource(isEnabled ? "/v1/studio/graphs/data" : null, {
    body: { settings },
    debounceMs: 200,
  });
  const { data } = resource;
  useEffect(() => {
    if (data) edit((current) => followData(current, catalogue, data), CONSEQUENCE);
  }, [data, catalogue, edit]);
  return resource;
}
