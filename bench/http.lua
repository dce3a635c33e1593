-- The script of wrk for bench/http: `wrk ... URL -- REQUESTS EXPECTED`.
--
-- Each line of the file REQUESTS has a method, a path and a body, separated by tabs. Each response must have the status 200 and
-- contain EXPECTED. The environment variable MEMBERS lists one HOST:PORT for each thread. The last line of the output is JSON.
-- With the variable IDEMPOTENCY, each request gets a new Idempotency-Key that begins with its value, and may be refused for a full table.

local threads = {}
local next_member = os.getenv("MEMBERS"):gmatch("([^,]+):(%d+)")

function setup(thread)
  thread.addr = wrk.lookup(next_member())[1]
  table.insert(threads, thread)
  thread:set("seed", #threads)
end

local requests = {}
local expected
local key_prefix = os.getenv("IDEMPOTENCY")
local sent = 0
wrong = 0

function init(arguments)
  math.randomseed(seed)
  expected = arguments[2]
  for line in io.lines(arguments[1]) do
    local method, path, body = line:match("^(.-)\t(.-)\t(.*)$")
    table.insert(requests, wrk.format(method, path, {}, body ~= "" and body or nil))
  end
end

function request()
  local chosen = requests[math.random(#requests)]
  if not key_prefix then
    return chosen
  end
  sent = sent + 1
  local line_end = chosen:find("\r\n", 1, true) + 1
  local header = string.format("Idempotency-Key: %s-%03d-%015d\r\n", key_prefix, seed, sent)
  return chosen:sub(1, line_end) .. header .. chosen:sub(line_end + 1)
end

function response(status, _, body)
  if key_prefix and status == 503 and body:find("no-new-idempotency-keys", 1, true) then
    return
  end
  if status ~= 200 or not (body or ""):find(expected, 1, true) then
    wrong = wrong + 1
    if wrong == 1 then
      io.stderr:write(string.format("status %d: %s\n", status, (body or ""):sub(1, 500)))
    end
  end
end

function done(summary, latency)
  local errors = summary.errors
  local failed = errors.connect + errors.read + errors.write + errors.timeout
  for _, thread in ipairs(threads) do
    failed = failed + thread:get("wrong")
  end
  local format = '{"responses":%d,"failed":%d,"duration_us":%d,"p99_us":%d}'
  print(format:format(summary.requests, failed, summary.duration, latency:percentile(99)))
end
