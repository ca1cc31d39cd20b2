export function Brand() {
  return (
    <header className="app-brand">
      <svg viewBox="0 0 28 28" fill="currentColor" aria-hidden>
        <path d="M18.5 8.5 8.5 14l10 5.5z" fill="none" stroke="currentColor" strokeWidth="1.5" />
        <circle cx="18.5" cy="8.5" r="2.8" />
        <circle cx="8.5" cy="14" r="2.8" />
        <circle cx="18.5" cy="19.5" r="2.8" />
      </svg>
      <span>
        <strong>cyxnode</strong> <span className="muted">studio</span>
      </span>
    </header>
  );
}
