// Stores page state in the URL's query string, so that a view can be shared and survives a reload.
import { useSearchParams } from "wouter";

export type Params = Record<string, string | null | undefined>;

/** Returns `path` with a query string built from `params`. Empty parameters are omitted. */
export function address(path: string, params: Params = {}): string {
  const query = new URLSearchParams(Object.entries(params).filter((pair): pair is [string, string] => !!pair[1]));
  return query.size > 0 ? `${path}?${query}` : path;
}

/** Returns the value of a query parameter in the URL, and a function that sets or removes the parameter. */
export function useParam(name: string): [string | undefined, (value: string | undefined) => void] {
  const [params, setParams] = useSearchParams();
  const set = (value: string | undefined) =>
    setParams((last) => {
      const next = new URLSearchParams(last);
      if (value) next.set(name, value);
      else next.delete(name);
      return next;
    });
  return [params.get(name) || undefined, set];
}
