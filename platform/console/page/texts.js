// The language of the pages. English texts stand where they are used, as t`...`; fr.js has them in French.

const LANGUAGES = { en: "English", fr: "Français" };
const isKnown = (one) => Object.hasOwn(LANGUAGES, one);

/** What the visitor chose here, or else the first language of the browser that there is. */
export const language = [localStorage.language, ...navigator.languages.map((one) => one.split("-")[0])].find(isKnown) ?? "en";

/** The other languages, as [code, name]. */
export const others = Object.entries(LANGUAGES).filter(([one]) => one !== language);

export function choose(one) {
  localStorage.language = one;
  location.reload();
}

const texts = language === "fr" ? (await import("./fr.js")).default : {};

/** A text in this language. Its parts are {0}, {1} and so on in fr.js: t`Delete ${name}?` is "Delete {0}?". */
export function t(parts, ...values) {
  const text = parts.reduce((text, part, at) => `${text}{${at - 1}}${part}`);
  return (texts[text] ?? text).replace(/\{(\d)\}/g, (_, at) => values[at]);
}

/** A longer line quotes much of a request, and stays as it is. */
const SENTENCE_MAX = 1000;

/** A function that puts the sentences of the broker and its parts into this language, line by line, as far as it knows them.
 * Few pages need these, so they are loaded late. */
export async function translator() {
  const loaded = language === "fr" ? await Promise.all([import("./fr-broker.js"), import("./fr-parts.js")]).catch(() => []) : [];
  const known = new Map(loaded.flatMap((file) => Object.entries(file.default)));
  const patterns = [...known].map(([english, text]) => [english.split(/\{\d\}/), text]).filter(([fixed]) => fixed.length > 1);
  return function translated(sentence) {
    if (sentence?.includes("\n")) return sentence.split("\n").map(translated).join("\n");
    if (!sentence || sentence.length > SENTENCE_MAX) return sentence;
    if (known.has(sentence)) return known.get(sentence);
    // Kafka's name of an error is what people search for.
    const code = sentence.match(/ \([A-Z_]+\)$/);
    if (code) return translated(sentence.slice(0, code.index)) + code[0];
    for (const [fixed, text] of patterns) {
      const parts = between(fixed, sentence);
      // A part may be a sentence itself: the reason of a failure.
      if (parts) return text.replace(/\{(\d)\}/g, (_, at) => translated(parts[at]));
    }
    return sentence;
  };
}

/** What stands between the fixed words of a pattern; null if the sentence is another one. */
function between([first, ...fixed], sentence) {
  const last = fixed.pop();
  if (!sentence.startsWith(first) || !sentence.endsWith(last)) return null;
  let rest = sentence.slice(first.length, sentence.length - last.length);
  const parts = [];
  for (const words of fixed) {
    const at = rest.indexOf(words);
    if (at < 0) return null;
    parts.push(rest.slice(0, at));
    rest = rest.slice(at + words.length);
  }
  return [...parts, rest];
}
