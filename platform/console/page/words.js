// How numbers, sizes and times are written.
import { language, t } from "./texts.js";

const whole = new Intl.NumberFormat(language);
const short = new Intl.NumberFormat(language, { maximumFractionDigits: 1 });
const isThere = (value) => value !== undefined && value !== null;

export const number = (value) => (isThere(value) ? whole.format(value) : "–");

const plural = new Intl.PluralRules(language);

/** One thing or several: "1 record", "12 records". */
export const count = (value, one, several) => `${number(value)} ${plural.select(value) === "one" ? one : several}`;

export function bytes(value) {
  if (!isThere(value) || value < 0) return "–";
  const units = [t`B`, t`KB`, t`MB`, t`GB`, t`TB`];
  let at = 0;
  while (value >= 1000 && at < units.length - 1) [value, at] = [value / 1000, at + 1];
  return `${short.format(value)}\u202f${units[at]}`;
}

const zone = language === "en" ? "en-GB" : language;
const moment = new Intl.DateTimeFormat(zone, { dateStyle: "medium", timeStyle: "medium" });
const hours = new Intl.DateTimeFormat(zone, { timeStyle: "medium" });
const day = new Intl.DateTimeFormat(zone, { month: "short", day: "numeric", hour: "2-digit", minute: "2-digit" });

/** Timestamps come from whoever writes records: some are no times. */
const written = (format, ms) => (isThere(ms) && Math.abs(ms) <= 8.64e15 ? format.format(ms) : t`no time`);

export const when = (ms) => written(moment, ms);

export const clock = (ms) => hours.format(ms);

/** A time in the visitor's zone, as fields for times want it. */
export const local = (ms) => new Date(ms - new Date(ms).getTimezoneOffset() * 60_000).toISOString().slice(0, 19);

/** A time as short as it can be: today, the day is left out. */
export const soon = (ms) => written(new Date(ms).toDateString() === new Date().toDateString() ? hours : day, ms);

const SPANS = [[86_400_000, t`day`, t`days`], [3_600_000, t`hour`, t`hours`], [60_000, t`minute`, t`minutes`], [1000, t`second`, t`seconds`]];

/** What a setting's number amounts to, where its unit stands in its name: 604800000 is "7 days". */
export function amount(name, value) {
  const all = Number(value);
  if (!/^\d+$/.test(value ?? "") || !Number.isSafeInteger(all)) return null;
  if (name.endsWith(".bytes")) return all >= 10_000 ? bytes(all) : null;
  const scale = { ms: 1, seconds: 1000, minutes: 60_000, hours: 3_600_000 }[name.split(".").at(-1)];
  const span = SPANS.find(([ms]) => all * scale >= ms && (all * scale) % ms === 0);
  return span && count((all * scale) / span[0], span[1], span[2]);
}
