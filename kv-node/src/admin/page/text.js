// Elements and numbers. Text from the cluster only ever becomes a text node, never markup.

const SHAPES = new Set(["svg", "g", "line", "circle", "text", "polygon"]);

/** An element like "p.faint". Objects among the parts are attributes, all others are children. */
export function make(name, ...parts) {
  const [tag, ...classes] = name.split(".").filter(Boolean);
  const element = SHAPES.has(tag)
    ? document.createElementNS("http://www.w3.org/2000/svg", tag)
    : document.createElement(tag);
  element.classList.add(...classes);
  for (const part of parts.flat(Infinity).filter((part) => part || part === 0)) {
    if (part.constructor !== Object) {
      element.append(part);
      continue;
    }
    const { style, ...attributes } = part;
    Object.assign(element.style, style);
    Object.entries(attributes).forEach(([key, value]) => element.setAttribute(key, value));
  }
  return element;
}

/** Replaces the content of an element if it differs, so that selected text mostly stays selected. */
export function show(id, ...parts) {
  const [place, fresh] = [document.getElementById(id), make("div", ...parts)];
  if (place.innerHTML !== fresh.innerHTML) place.replaceChildren(...fresh.childNodes);
}

const rounded = (number) => number.toLocaleString("en", { maximumSignificantDigits: number < 10 ? 2 : 3 });

export const sum = (numbers) => numbers.reduce((all, number) => all + number, 0);
export const count = (number) => number.toLocaleString("en");
export const counted = (number, thing) => `${count(number)} ${thing}${number === 1 ? "" : "s"}`;
export const time = (micros) => (micros < 1e6 ? `${rounded(micros / 1e3)} ms` : `${rounded(micros / 1e6)} s`);
export const names = (nodes) => nodes.map((node) => `n${node}`).join(", ");

export function size(bytes) {
  const power = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), 5);
  return `${rounded(bytes / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB", "PiB"][power]}`;
}
