import { Check, Copy } from "lucide-react";
import { useState } from "react";

import { Button, type ButtonLook } from "./buttons";
import { toast } from "./toast";

const CONFIRMATION_MS = 1500;

export function CopyButton({
  text,
  label = "Copy",
  ...look
}: ButtonLook & { text: string; label?: string; disabled?: boolean }) {
  const [isCopied, setIsCopied] = useState(false);

  async function copy() {
    try {
      await navigator.clipboard.writeText(text);
    } catch {
      // Browsers offer the clipboard only on localhost and over HTTPS.
      prompt("This browser does not let the page copy. Copy the text from here:", text);
      return;
    }
    toast("Copied");
    setIsCopied(true);
    setTimeout(() => {
      setIsCopied(false);
    }, CONFIRMATION_MS);
  }

  return (
    <Button size="small" icon={isCopied ? Check : Copy} onClick={() => void copy()} {...look}>
      {label}
    </Button>
  );
}

export function CodeBlock({ text, label }: { text: string; label?: string | undefined }) {
  return (
    <div className="ui-code" role="group" aria-label={label}>
      <pre>{text}</pre>
      <CopyButton text={text} />
    </div>
  );
}
