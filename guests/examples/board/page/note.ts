// A note on the board.

import type { Note } from "./api.js";

/** Typing is sent after a pause. */
const TYPING_MS = 300;
/** How long to wait for an answer that has a saved change. None comes if it has failed, or was overwritten at once. */
const MAX_LAG_MS = 20_000;
/** The size of a note with little text. */
export const WIDTH = 200;
export const HEIGHT = 140;
const STEP = 20;
const MAX_X = 1_800;
const MAX_Y = 1_200;
const STEPS: Record<string, [number, number]> = {
  ArrowLeft: [-STEP, 0],
  ArrowRight: [STEP, 0],
  ArrowUp: [0, -STEP],
  ArrowDown: [0, STEP],
};

/** What a user can do with a note. */
interface Actions {
  move(x: number, y: number): Promise<void>;
  write(text: string): Promise<void>;
  delete(): Promise<void>;
}

/** A part of a note that the user may be changing. The board does not change it meanwhile. */
class Held {
  isHeld = false;
  /** Whether the cluster does not have the last change yet. */
  isUnsaved = false;
  /** Whether a change has been sent during this hold. */
  #hasSent = false;
  #last = 0;
  #timer: ReturnType<typeof setTimeout> | undefined;
  #saving = Promise.resolve();

  /** `isCurrent` says whether the latest answer has what the user sees. */
  constructor(
    readonly isCurrent: () => boolean,
    readonly onFree: () => void,
  ) {}

  /** Saves a change, after a pause without another one. */
  save(pauseMs: number, work: () => Promise<void>): void {
    const mine = this.begin();
    this.#timer = setTimeout(() => {
      // Calls that overlap can be applied in any order.
      this.#saving = this.#saving.then(() => this.#send(mine, work));
    }, pauseMs);
  }

  begin(): number {
    clearTimeout(this.#timer);
    this.#last += 1;
    this.isHeld = true;
    this.isUnsaved = true;
    return this.#last;
  }

  /** Ends the hold if the answers have caught up with the user. */
  check(): void {
    if (this.isHeld && !this.isUnsaved && this.isCurrent()) this.#free();
  }

  async #send(change: number, work: () => Promise<void>): Promise<void> {
    if (change !== this.#last) return;
    // If the user has gone back to what the latest answer has, the answer with the change between is still to come.
    const isAnswerStale = this.#hasSent && this.isCurrent();
    this.#hasSent = true;
    await work();
    if (change !== this.#last) return;

    this.isUnsaved = false;
    this.#timer = setTimeout(() => this.#free(), MAX_LAG_MS);
    if (!isAnswerStale) this.check();
  }

  #free(): void {
    clearTimeout(this.#timer);
    this.isHeld = false;
    this.#hasSent = false;
    this.onFree();
  }
}

export class NoteView {
  readonly element = document.createElement("li");
  readonly #text = document.createElement("textarea");
  readonly #author = document.createElement("span");
  readonly #heldPlace = new Held(
    () => this.#note.x === this.#x && this.#note.y === this.#y,
    () => this.show(this.#note),
  );
  readonly #heldText = new Held(
    () => this.#note.text === this.#text.value,
    () => this.show(this.#note),
  );
  readonly #actions: Actions;
  #note: Note;
  #x = 0;
  #y = 0;

  constructor(note: Note, actions: Actions) {
    this.#note = note;
    this.#actions = actions;
    const grip = button("grip", "⠿", `Move the note by ${note.author}: drag it, or use the arrow keys`);
    const remove = button("delete", "×", `Delete the note by ${note.author}`);
    const bar = document.createElement("div");
    bar.className = "bar";
    bar.append(grip, this.#author, remove);
    this.#author.className = "author";
    this.#text.maxLength = 1_000;
    this.element.className = `note ${note.color}`;
    this.element.append(bar, this.#text);

    remove.addEventListener("click", () => actions.delete());
    this.#text.addEventListener("input", () => this.#save(TYPING_MS));
    this.#text.addEventListener("blur", () => {
      if (this.#text.value !== this.#note.text) this.#save(0);
    });
    grip.addEventListener("keydown", (event) => {
      const step = STEPS[event.key];
      if (step === undefined) return;
      event.preventDefault();
      this.#place(this.#x + step[0], this.#y + step[1]);
      this.#heldPlace.save(TYPING_MS, () => actions.move(this.#x, this.#y));
    });
    bar.addEventListener("pointerdown", (event) => {
      if (event.button === 0 && event.target !== remove) this.#drag(bar, event);
    });
  }

  /** Shows the note as the cluster has it, except for what the user is changing. */
  show(note: Note): void {
    this.#note = note;
    this.#heldPlace.check();
    this.#heldText.check();

    this.#author.textContent = note.author;
    this.#text.setAttribute("aria-label", `Note by ${note.author}`);
    if (!this.#heldPlace.isHeld) this.#place(note.x, note.y);
    if (this.#heldText.isHeld || this.#text.value === note.text) return;
    const { selectionStart, selectionEnd } = this.#text;
    this.#text.value = note.text;
    this.#text.setSelectionRange(selectionStart, selectionEnd);
  }

  get isUnsaved(): boolean {
    return this.#heldText.isUnsaved || this.#heldPlace.isUnsaved;
  }

  /** Whether a note at this place would cover this one, or be covered. */
  isNear(x: number, y: number): boolean {
    return Math.abs(this.#x - x) < WIDTH && Math.abs(this.#y - y) < HEIGHT;
  }

  /** Lets the user write. */
  focus(): void {
    this.#text.focus();
  }

  #save(pauseMs: number): void {
    this.#heldText.save(pauseMs, () => this.#actions.write(this.#text.value));
  }

  #place(x: number, y: number): void {
    this.#x = Math.round(Math.min(Math.max(x, 0), MAX_X));
    this.#y = Math.round(Math.min(Math.max(y, 0), MAX_Y));
    this.element.style.transform = `translate(${this.#x}px, ${this.#y}px)`;
  }

  /** Follows the pointer until it is lifted. */
  #drag(bar: HTMLElement, start: PointerEvent): void {
    const [x, y] = [this.#x - start.clientX, this.#y - start.clientY];
    const moved = (event: PointerEvent) => this.#place(x + event.clientX, y + event.clientY);
    const end = new AbortController();
    this.#heldPlace.begin();
    this.element.classList.add("dragged");
    bar.setPointerCapture(start.pointerId);
    bar.addEventListener("pointermove", moved, { signal: end.signal });
    bar.addEventListener(
      "lostpointercapture",
      () => {
        end.abort();
        this.element.classList.remove("dragged");
        this.#heldPlace.save(0, () => this.#actions.move(this.#x, this.#y));
      },
      { signal: end.signal },
    );
  }
}

function button(name: string, text: string, label: string): HTMLButtonElement {
  const made = document.createElement("button");
  made.className = name;
  made.textContent = text;
  made.setAttribute("aria-label", label);
  return made;
}
