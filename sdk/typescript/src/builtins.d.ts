/** The used part of Node's modules, so that the package compiles without `@types/node`. */

declare module "node:async_hooks" {
  export class AsyncLocalStorage<T> {
    getStore(): T | undefined;
    run<R>(store: T, code: () => R): R;
  }
}
