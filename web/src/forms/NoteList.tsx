import { capitalized } from "./schema";
import "./forms.css";

/** Lists the server's notes as sentences. */
export function NoteList({ notes, isMuted }: { notes: string[]; isMuted?: boolean }) {
  if (!notes.length) return null;
  return (
    <ul className={isMuted ? "forms-notes muted small" : "forms-notes"}>
      {notes.map((note) => (
        <li key={note}>{capitalized(note)}.</li>
      ))}
    </ul>
  );
}
