// Saves a file that the page has made.

export function download(name: string, type: string, parts: string[]): void {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob(parts, { type }));
  link.download = name;
  link.click();
  // Some browsers read the file only after the person has chosen its place.
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
}
