// Formats numbers, times, keys and values.

const count = (number) => Math.round(number).toLocaleString("en-US");
const plural = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;
const clock = (ms) => new Date(ms).toLocaleTimeString("en-GB");
// A time, with its day unless that is today.
const moment = (ms) => (new Date(ms).toDateString() === new Date().toDateString() ? clock(ms) : `${new Date(ms).toLocaleDateString("en-GB", { day: "numeric", month: "short" })} ${clock(ms)}`);

// Divides by `step` until the number is small, and keeps three digits.
function scaled(number, step, units) {
  let unit = 0;
  for (; number >= step && unit < units.length - 1; unit++) number /= step;
  return (number >= 100 ? Math.round(number) : Number(number.toFixed(number >= 10 ? 1 : 2))) + units[unit];
}

const rate = (number) => scaled(number, 1000, ["", "k", "M"]);
const size = (bytes) => scaled(bytes, 1024, [" B", " KiB", " MiB", " GiB", " TiB"]);
const latency = (us) => scaled(us, 1000, [" µs", " ms", " s"]);

function duration(ms) {
  const [length, unit] = [[86400e3, "d"], [3600e3, "h"], [60e3, "min"]].find(([length]) => ms >= 2 * length) ?? [1e3, "s"];
  return `${Math.round(ms / length)} ${unit}`;
}

// Reports give a key or value as a string if it is UTF-8, and otherwise as `{b64}`.
const bytesOf = (text) => (typeof text === "string" ? new TextEncoder().encode(text) : Uint8Array.from(atob(text.b64), (byte) => byte.charCodeAt(0)));
const hex = (byte) => byte.toString(16).padStart(2, "0");
const percentEncoded = (text) => (typeof text === "string" ? encodeURIComponent(text) : Array.from(bytesOf(text), (byte) => `%${hex(byte)}`).join(""));

function percentDecoded(encoded) {
  try {
    return decodeURIComponent(encoded);
  } catch {
    return { b64: btoa(encoded.replace(/%([0-9a-f]{2})/gi, (_, digits) => String.fromCharCode(parseInt(digits, 16)))) };
  }
}

// Shows a key, value or name. Characters that are invisible or reorder text, and bytes that are not text, appear as escapes in another colour.
function data(text, { keepsLines = false } = {}) {
  const isUtf8 = typeof text === "string";
  const invisible = keepsLines ? /((?!\n)[\p{Cc}\p{Cf}\p{Zl}\p{Zp}])/u : /([\p{Cc}\p{Cf}\p{Zl}\p{Zp}])/u;
  const parts = isUtf8 ? text.split(invisible) : atob(text.b64).split(/([^ -~])/);
  const escape = (code) => ({ 9: "\\t", 10: "\\n", 13: "\\r" })[code] ?? (isUtf8 && code > 127 ? `\\u{${hex(code)}}` : `\\x${hex(code)}`);
  return html("bdi", { class: "data" }, parts.map((part, index) => (index % 2 ? html("span", { class: "escape" }, escape(part.codePointAt(0))) : part)));
}

// Shows a message of the server, which marks commands with backticks.
const message = (text) => text.split("`").map((part, index) => (index % 2 ? html("code", {}, part) : part));
const capitalized = (text) => text.charAt(0).toUpperCase() + text.slice(1);
