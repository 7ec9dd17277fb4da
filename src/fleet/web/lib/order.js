// The order of lists.

/** Compares texts as people do: web-2 comes before web-10. */
export const naturally = new Intl.Collator("en", { numeric: true }).compare;

const isUnknown = (value) => value === undefined || value === null || value === "";
const compare = (first, second) => (typeof first === "number" ? first - second : naturally(first, second));

/** Sort by a number or a text. Items without a value come last in both directions, and equal ones keep their order. */
export function sortedBy(items, valueOf, { descending = false } = {}) {
  const entries = items.map((item) => ({ item, value: valueOf(item) }));
  const { known = [], unknown = [] } = Object.groupBy(entries, ({ value }) => (isUnknown(value) ? "unknown" : "known"));
  const direction = descending ? -1 : 1;
  known.sort((first, second) => direction * compare(first.value, second.value));
  return [...known, ...unknown].map(({ item }) => item);
}
