// The state of a page is in its address, so that it can be shared and survives a reload.
import { useSearchParams } from "wouter";

type Params = Record<string, string | null | undefined>;

/** Returns a path with those parameters that have a value. */
export function address(path: string, params: Params = {}): string {
  const query = new URLSearchParams(Object.entries(params).filter((pair): pair is [string, string] => !!pair[1]));
  return query.size > 0 ? `${path}?${query}` : path;
}

/** Returns a parameter of the address, and a function that sets or removes it. */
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
