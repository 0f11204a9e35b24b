// Saves a file that was generated in the browser.

export function download(name: string, type: string, parts: string[]): void {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob(parts, { type }));
  link.download = name;
  link.click();
  // Keep the URL valid for a minute, because some browsers read it only after the user has chosen where to save.
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
}
