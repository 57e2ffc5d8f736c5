// Re-exports the UI libraries.

import { h, render } from './vendor/preact.js';
import htm from './vendor/htm.js';

export { render };
export { useEffect, useId, useLayoutEffect, useMemo, useRef, useState } from './vendor/hooks.js';
export { signal } from './vendor/signals.js';

/** Interpolated strings become text or attribute values, never markup. */
export const html = htm.bind(h);
