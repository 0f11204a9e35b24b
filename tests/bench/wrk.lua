-- Makes wrk post the lines of a file in turn. Each "NONCE" becomes a new number, so that no result is cached.
local bodies = {}
local sent = 0

function init(args)
  for line in io.lines(args[1]) do
    local before, after = line:match("^(.-)NONCE(.*)$")
    table.insert(bodies, { before, after })
  end
  wrk.headers["content-type"] = "application/json"
end

function request()
  sent = sent + 1
  local body = bodies[sent % #bodies + 1]
  return wrk.format("POST", nil, nil, body[1] .. os.time() .. sent .. body[2])
end

function done(summary)
  local errors = summary.errors
  local failed = errors.connect + errors.read + errors.write + errors.status + errors.timeout
  print(string.format("failed=%d per_s=%f", failed, summary.requests / summary.duration * 1e6))
end
