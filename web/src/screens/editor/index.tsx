import "@xyflow/react/style.css";
import "./editor.css";
import { ReactFlowProvider } from "@xyflow/react";
import { type Resource, useResource } from "../../api";
import { Loaded, Page } from "../../ui";
import { Editor } from "./Editor";
import type { Catalogue } from "./types";

export default function EditorScreen() {
  const catalogue = useResource("/v1/studio/graphs/catalogue") as Resource<Catalogue>;
  if (!catalogue.data)
    return (
      <Page title="Model editor">
        <Loaded resource={catalogue}>{() => null}</Loaded>
      </Page>
    );
  return (
    <ReactFlowProvider>
      <Editor catalogue={catalogue.data} />
    </ReactFlowProvider>
  );
}
