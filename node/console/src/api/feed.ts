// Subscribes to the node's live feed of decisions over a WebSocket. The connection is closed while the tab is hidden.
import { useEffect, useState } from "react";
import { ApiError, type Schemas } from "./client";
import { sessionProtocols } from "./session";

const RECONNECT_MS = 3_000;

/** Returns the latest frame of the feed. If `error` is set, `data` is the last frame received before the error. */
export function useFeed(tenant: string | undefined) {
  const [state, setState] = useState<{ tenant?: string; data?: Schemas["LiveFeed"]; error?: Error }>({ tenant });
  useEffect(() => {
    let socket: WebSocket | undefined;
    let timer: ReturnType<typeof setTimeout> | undefined;
    const fail = (error: Error) => setState((last) => ({ ...(last.tenant === tenant && last), tenant, error }));

    function close() {
      clearTimeout(timer);
      if (!socket) return;
      socket.onclose = socket.onmessage = null;
      socket.close();
    }

    function open() {
      close();
      if (document.hidden) return;
      const query = tenant ? `?${new URLSearchParams({ tenant })}` : "";
      let problem = { detail: "The live feed was disconnected. Reconnecting automatically." };
      socket = new WebSocket(`${location.origin.replace("http", "ws")}/v1/feed${query}`, sessionProtocols());
      socket.onmessage = (message) => {
        const frame = JSON.parse(message.data);
        if ("detail" in frame) problem = frame;
        else setState({ tenant, data: frame });
      };
      socket.onclose = () => {
        fail(new ApiError(problem));
        timer = setTimeout(open, RECONNECT_MS * (0.5 + Math.random()));
      };
    }

    open();
    document.addEventListener("visibilitychange", open);
    return () => {
      document.removeEventListener("visibilitychange", open);
      close();
    };
  }, [tenant]);
  return state.tenant === tenant ? state : {};
}
