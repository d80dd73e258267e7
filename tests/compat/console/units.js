// Unit tests of the console's modules. test_modules.py runs this function in the browser.

async function runUnitTests(load) {
  const { html, render, svg } = await load("html.js");
  const view = await load("view.js");
  const { hexDump, highlight, indent, preview } = await load("value.js");
  const { runs, ticks, toSeries } = await load("chart.js");
  const { commandLine, parsePairs } = await load("dialog.js");
  const { diff } = await load("diff.js");
  const { jsonLines } = await load("reader.js");
  const { compact } = await load("pages/group.js");

  const equal = (actual, expected) => {
    const [got, wanted] = [actual, expected].map((value) => JSON.stringify(value));
    if (got !== wanted) throw new Error(`expected ${wanted}, got ${got}`);
  };
  const draw = (content) => {
    const root = document.createElement("div");
    render(root, content);
    return root;
  };

  const tests = {
    "values never become markup"() {
      const hostile = '"><img src=x onerror=alert(1)>\uE0000\uE001';
      const root = draw(html`<p title=${hostile} class="a ${hostile}">${hostile}</p>`);
      const { title, className, textContent } = root.firstChild;
      equal([root.querySelectorAll("*").length, title, className, textContent], [1, hostile, `a ${hostile}`, hostile]);
    },
    "false and null have no text and no attribute, but zero has"() {
      const root = draw(html`<p hidden=${false} title=${null} data-n=${0}>${[false, null, 0, ["a"]]}</p>`);
      equal(root.innerHTML, '<p data-n="0">0a</p>');
    },
    "svg templates create SVG elements"() {
      equal(draw(svg`<path d=${"M0 0"} />`).firstChild instanceof SVGPathElement, true);
    },
    "rendering again keeps the elements and replaces their handlers"() {
      const clicks = [];
      const control = (name) => html`<button title=${name} @click=${() => clicks.push(name)}>${name}</button>`;
      const root = draw([control("old"), "rest"]);
      const kept = root.firstChild;
      render(root, control("new"));
      kept.click();
      equal(root.innerHTML, '<button title="new">new</button>');
      render(root, html`<button>none</button>`);
      kept.click();
      equal([root.firstChild === kept, root.innerHTML, clicks], [true, "<button>none</button>", ["new"]]);
    },
    "indenting changes only white space"() {
      const text = '{"a":9007199254740993,"a":[1.0,1E400,{}],"s":"\\"{, :\\\\","e":[ ]}';
      const lines = ["{", '  "a": 9007199254740993,', '  "a": [', "    1.0,", "    1E400,", "    {}", "  ],"];
      equal(indent(text), [...lines, '  "s": "\\"{, :\\\\",', '  "e": []', "}"].join("\n"));
      equal(draw(highlight(indent(text))).textContent, indent(text));
    },
    "deep JSON does not grow quadratically"() {
      equal(indent("[".repeat(10_000) + "]".repeat(10_000)).length < 2_000_000, true);
    },
    "null, empty and binary differ from text that says so"() {
      const all = [null, "null", "", "empty"].map((text) => ({ text })).concat({ text: "/wA=", encoding: "base64" });
      const shown = all.map((stored) => draw(preview(stored)));
      equal(
        shown.map((root) => `${root.firstChild.localName} ${root.textContent}`),
        ["span null", "code null", "span empty", "code empty", "span binary ff 00"],
      );
    },
    "invisible characters are shown"() {
      equal(draw(preview({ text: "a\0\u202eb" })).textContent, "a\\u0000\\u202eb");
    },
    "hex lines have positions and characters"() {
      equal(hexDump(new Uint8Array([65, 0, 255]), 16), `00000010  ${"41 00 ff".padEnd(47)}  A..`);
    },
    "figures are rounded into the next unit"() {
      equal([null, 0, 999, 999_600, 1_234_567].map(view.bytes), ["–", "0 B", "999 B", "1 MB", "1.23 MB"]);
      const durations = [0.25, 1500, 59_990, 3_660_000, 90_000_000].map(view.duration);
      equal(durations, ["0.25 ms", "1.5 s", "1 min", "1 h 1 min", "1 d 1 h"]);
    },
    "a timestamp outside of the calendar remains a number"() {
      equal(
        [0, 9e18].map((ms) => view.fullTime(ms, true)),
        ["1970-01-01 00:00:00.000", "9000000000000000000"],
      );
    },
    "times in a text follow the time zone, and ids are shortened"() {
      const root = draw(
        view.prose("cd882aa4-d193-464a-8b00-ff89b291d5a2 at 2026-01-31T12:00:00.120Z; run `duramen top`"),
      );
      equal(
        [root.textContent, root.querySelectorAll("time").length],
        ["cd882aa4… at 2026-01-31 12:00:00; run duramen top", 1],
      );
    },
    "names are encoded in addresses"() {
      equal(
        view.route(["groups", "a/b?#"], { key: "x&y", zero: 0, none: "" }),
        "#/groups/a%2Fb%3F%23?key=x%26y&zero=0",
      );
    },
    "a difference keeps the most lines"() {
      equal(diff([..."abcde"], [..."acxde"]), ["  a", "- b", "  c", "+ x", "  d", "  e"]);
      equal(diff([..."aa"], [..."a"]), ["  a", "- a"]);
    },
    "commands are quoted for the shell"() {
      equal(commandLine(["group", false, ["a b", "it's", 0], "$(x)"]), "duramen group 'a b' 'it'\\''s' 0 '$(x)'");
    },
    "names in commands are neither options nor hidden"() {
      const line = (name) => commandLine(["consume", { operand: name }, { option: "--group", value: name }]);
      equal(line("a"), "duramen consume a --group a");
      equal(line("-a b"), "duramen consume --group='-a b' -- '-a b'");
      equal(commandLine(["a\\'", "a\u202e'"]), String.raw`duramen 'a'\\''\''' $'a\342\200\256\047'`);
    },
    "hidden characters in text are escaped"() {
      equal(draw(html`<p>${"a\u202e\x1b\nb"}</p>`).textContent, "a\\u202e\\u001b\nb");
    },
    "pairs are split at the first equals sign"() {
      equal(parsePairs("a=b=c\n\nd="), [
        ["a", "b=c"],
        ["d", ""],
      ]);
    },
    "axes end at a round value"() {
      equal(
        [ticks(0), ticks(730), ticks(100_000, true)],
        [
          [0, 1],
          [0, 200, 400, 600, 800],
          [0, 30_000, 60_000, 90_000, 120_000],
        ],
      );
    },
    "missing samples interrupt a line"() {
      const { points } = toSeries("", { start: 0, step_ms: 10_000 }, [null, 1, 0, null, 3, null]);
      equal(runs(points), [
        [
          [10_000, 1],
          [20_000, 0],
        ],
        [[40_000, 3]],
      ]);
    },
    "partitions are shown as ranges"() {
      const partitions = [5, 0, 1, 2].map((partition) => ({ topic: "a", partition }));
      equal(compact([...partitions, { topic: "b", partition: 3 }]), "a 0-2, 5; b 3");
    },
    async "lines and characters may be split between chunks"() {
      const bytes = new TextEncoder().encode('{"a":"é"}\n{"b":2}\n{"unfinished"');
      const start = (stream) => {
        for (const byte of bytes) stream.enqueue(new Uint8Array([byte]));
        stream.close();
      };
      equal((await Array.fromAsync(jsonLines(new Response(new ReadableStream({ start }))))).flat(), [
        { a: "é" },
        { b: 2 },
      ]);
    },
  };

  const results = {};
  for (const [name, test] of Object.entries(tests)) {
    results[name] = await (async () => test())().then(() => "passed", String);
  }
  return results;
}
