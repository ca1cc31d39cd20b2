import { access, accessError } from "../api/access";
import { useStore } from "../api/store";
import { ErrorNotice, Loading } from "../ui";
import { Brand } from "./Brand";
import { Frame } from "./Frame";
import { SignIn } from "./SignIn";

export function App() {
  const { level, workspace } = useStore(access);
  const error = useStore(accessError);
  if (level === "unknown" && !error) return <Loading />;
  if (level !== "unknown" && level !== "none") return <Frame key={workspace} />;
  return (
    <main className="app-entrance">
      <Brand />
      <ErrorNotice error={error} />
      {level === "none" && <SignIn />}
    </main>
  );
}
