-- Library functions that call functions of the program. In error levels, consecutive frames of this file count as one C function.
local match_at, checked, replace_plain, sort_plain, check_foreach, create, check_load, json_call = ...
local type, error, pcall, next, rawget, rawset, setmetatable = type, error, pcall, next, rawget, rawset, setmetatable
local sub, concat = string.sub, table.concat
local resume = coroutine.resume
local loadstring = loadstring

local function chosen(replacement, is_table, from, to, ...)
  if not from then return end
  if is_table then return from, to, replacement[...] end
  return from, to, (replacement(...))
end

function string.gsub(text, pattern, replacement, limit)
  local kind = type(replacement)
  if kind ~= "table" and kind ~= "function" then return replace_plain(text, pattern, replacement, limit) end
  text, pattern, limit = checked(text, pattern, nil, limit)
  local parts, size, count, copied, at = {}, 0, 0, 0, 1
  local is_anchored, is_table = sub(pattern, 1, 1) == "^", kind == "table"
  while count < limit do
    local from, to, value = chosen(replacement, is_table, match_at(text, pattern, at, true, is_table))
    if not from then break end
    if value then
      kind = type(value)
      if kind ~= "string" and kind ~= "number" then error("invalid replacement value (a " .. kind .. ")", 2) end
      parts[size + 1] = sub(text, copied + 1, from - 1)
      parts[size + 2] = value
      size, copied = size + 2, to
    end
    count, at = count + 1, (to >= from and to or from) + 1
    if is_anchored or at > #text + 1 then break end
  end
  parts[size + 1] = sub(text, copied + 1)
  return concat(parts), count
end

function string.gmatch(text, pattern)
  text, pattern = checked(text, pattern)
  local at = 1
  local function captures(from, to, ...)
    at = from and (to >= from and to or from) + 1 or #text + 2
    return ...
  end
  return function()
    if at <= #text + 1 then return captures(match_at(text, pattern, at)) end
  end
end
string.gfind = string.gmatch

-- The quicksort of Lua 5.1, comparison by comparison: the order of equal items depends on it.
local function sort(list, less, low, high)
  while low < high do
    if less(list[high], list[low]) then list[high], list[low] = list[low], list[high] end
    if high - low == 1 then return end
    local i = (low + high - (low + high) % 2) / 2
    if less(list[i], list[low]) then
      list[low], list[i] = list[i], list[low]
    elseif less(list[high], list[i]) then
      list[high], list[i] = list[i], list[high]
    end
    if high - low == 2 then return end
    local pivot, j = list[i], high - 1
    list[j], list[i] = pivot, list[j]
    i = low
    while true do
      i = i + 1
      while less(list[i], pivot) do
        if i > high then error("invalid order function for sorting", 2) end
        i = i + 1
      end
      j = j - 1
      while less(pivot, list[j]) do
        if j < low then error("invalid order function for sorting", 2) end
        j = j - 1
      end
      if j < i then break end
      list[j], list[i] = list[i], list[j]
    end
    list[i], list[high - 1] = list[high - 1], list[i]
    if i - low < high - i then
      sort(list, less, low, i - 1)
      low = i + 1
    else
      sort(list, less, i + 1, high)
      high = i - 1
    end
  end
end

local function ascending(a, b) return a < b end

local function without_metatable(list)
  return setmetatable({}, {
    __index = function(_, at) return rawget(list, at) end,
    __newindex = function(_, at, value) rawset(list, at, value) end,
  })
end

function table.sort(list, less)
  local is_sorted, has_metatable = sort_plain(list, less)
  if not is_sorted then sort(has_metatable and without_metatable(list) or list, less or ascending, 1, #list) end
end

function table.foreach(list, call)
  check_foreach(list, call)
  for key, value in next, list do
    local result = call(key, value)
    if result ~= nil then return result end
  end
end

function table.foreachi(list, call)
  check_foreach(list, call)
  for at = 1, #list do
    local result = call(at, rawget(list, at))
    if result ~= nil then return result end
  end
end

local function results(is_good, ...)
  if is_good then return ... end
  error((...), 2)
end

function coroutine.wrap(call)
  local thread = create(call)
  return function(...) return results(resume(thread, ...)) end
end

local function read_all(read)
  local parts = {}
  while true do
    local part = read()
    if part == nil or part == "" then return concat(parts) end
    if type(part) ~= "string" and type(part) ~= "number" then error("reader function must return a string", 4) end
    parts[#parts + 1] = part
  end
end

function load(read, name)
  check_load(read, name)
  local is_read, source = pcall(read_all, read)
  if not is_read then return nil, source end
  return loadstring(source, name or "=(load)")
end

local json = cjson

local function new_json()
  local module, settings = {}, {}
  for name, value in next, json do
    if type(value) == "function" then value = function(...) return json_call(settings, name, ...) end end
    module[name] = value
  end
  module.new = new_json
  return module
end
json.new = new_json
