import "@xyflow/react/style.css";
import "./editor.css";
import { ReactFlowProvider } from "@xyflow/react";
import { useResource } from "../../api";
import { Loaded, Page } from "../../ui";
import { Editor } from "./Editor";
import { type Catalogue, ROUTES } from "./types";

export default function EditorScreen() {
  const catalogue = useResource<Catalogue>(`${ROUTES}/catalogue`);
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
