// What the user has changed in a form. A dialog sends only that, so the changes of others since it opened stay.

export const differs = (first, second) => JSON.stringify(first) !== JSON.stringify(second);
export const unlessEmpty = (value) => (Object.keys(value ?? {}).length ? value : undefined);

/** The keys that differ, with null for a removed one. */
export function changedKeys(before = {}, after = {}) {
  const keys = Object.keys({ ...before, ...after }).filter((key) => differs(before[key], after[key]));
  return unlessEmpty(Object.fromEntries(keys.map((key) => [key, Object.hasOwn(after, key) ? after[key] : null])));
}
