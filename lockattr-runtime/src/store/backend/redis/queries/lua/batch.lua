-- Several requests about one key each, one after the other. ARGV: for each its script, the number of its arguments, and
-- these. Answers each, or nil if it failed: then it has to be sent alone.
local answers, from = {}, 1
for i, key in ipairs(KEYS) do
  local last = from + 1 + ARGV[from + 1]
  local done, answer = pcall(scripts[ARGV[from]], {key}, {unpack(ARGV, from + 2, last)})
  answers[i] = done and answer
  from = last + 1
end
return answers
