import "../ui/styles/index.css";
import "./app.css";

import { createRoot } from "react-dom/client";

import { access, watchAccess } from "../api/access";
import { saveDraftsOnLeave } from "../api/drafts";
import { watchTheme } from "../ui/theme";
import { App } from "./App";
import { route } from "./router";
import { findScreen, loadScreen } from "./screens";

watchTheme();
watchAccess();
saveDraftsOnLeave();

// The first screen's code loads while the key is checked.
const firstScreen = findScreen(route.get().screen, access.get().level === "readonly");
if (firstScreen) void loadScreen(firstScreen);

const root = document.getElementById("root");
if (root) createRoot(root).render(<App />);
