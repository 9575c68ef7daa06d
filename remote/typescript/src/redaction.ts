// Removes the secrets of failed requests from the errors that a worker logs and stores.
//
// Headers go wherever an HTTP client has quoted them. Any header can be a secret, so they are found by the client's
// words around them, and not by their names.
//
// A URL is cut down to its scheme and host. Any other part can be a token, as in a webhook's URL. The rule is that of
// Go's package errtext, and has two steps:
//
// 1. Find the URLs of failed requests. They are in the properties of an HTTP client's error, and after the phrases of
//    its message, which is all that is left if the application has copied the text into an error of its own.
// 2. Replace them in the whole text, because applications often repeat the URL. Other links stay.

/** Where axios, got, ky, ofetch and superagent keep the URL. A plain `url` can be any link of the application. */
const urlPaths = ["config.url", "options.url", "request.url", "request.requestUrl", "response.url", "response.request.url"];

/** Matches a URL without the punctuation that follows it. */
const bare = String.raw`([^\s"]*[^\s"\\.,:;')\]>])`;

const phrases = [
  // fetch
  String.raw`(?:Failed to parse URL from|URL that includes credentials:) ${bare}`,
  // node-fetch
  String.raw`request to (\S+) failed, reason:`,
  String.raw`(?:while trying to fetch|from response body for|invalid json response body at|content size at) (?=https?://)${bare}`,
  String.raw`(?:network timeout at|redirect reached at|mode is set to error|an invalid redirect URL|body used already for): ${bare}`,
  String.raw`node-fetch cannot load ${bare}`,
  String.raw`\b(https?://\S{1,4096}) is an url with embedded credentials`,
  // got and ky
  String.raw`Request (?:failed with status code .{0,200}?|failed due to a network error|timed out): [A-Z]+ ${bare}`,
  // ofetch
  String.raw`\[[A-Z]+\] \\*"([^\s"]*[^\s"\\])\\*": `,
].map((phrase) => new RegExp(phrase, "g"));

const link = new RegExp(String.raw`\b(?:http|ws)s?://${bare}`, "g");

/** Matches a header value that a client refuses, as for a line break. axios, got and node:http don't quote one. */
const refusedValues = [
  // fetch. The value can also end with the text, because applications truncate texts.
  /(?<=Headers\.(?:append|set): \\*")(?![^"]*" is an invalid header name).*?(?=\\*" is an invalid header value|$)/gs,
  // node-fetch 2 begins its message with the value. So the value starts with the text, or after the last ": ".
  /(?<=^|: )(?:(?!: ).)+?(?= is not a legal HTTP header value)/gs,
];

/** Matches the start of a request's options, in the JSON of an error of axios or got. */
const requestOptions = /(?<="config": ?)\{\s*"transitional": ?\{|(?<="options": ?)\{\s*"agent": ?\{/g;

/** Returns a function that redacts the texts of these errors, which are one error and all that it wraps. */
export function redactorFor(errors: readonly unknown[]): (text: string) => string {
  const known = errors.flatMap(findUrls);
  return (original) => {
    const text = refusedValues.reduce((rest, value) => rest.replace(value, "[redacted]"), removeRequestOptions(original));
    const urls = [...new Set([...known, ...findUrlsIn(text)])];
    // The application can have another spelling, because clients add parameters, escape the path and remove the password.
    const endpoints = new Set(urls.flatMap((url) => identifyEndpoint(url) ?? []));
    return replaceExactly(text, urls).replace(link, (url) => (endpoints.has(identifyEndpoint(url) ?? "") ? cutToOrigin(url) : url));
  };
}

/** Returns the property at a path such as `config.url`, or undefined if it is missing or its getter throws. */
export function readProperty(value: unknown, path: string): unknown {
  try {
    return path.split(".").reduce((outer, name) => (outer as Record<string, unknown> | undefined)?.[name], value);
  } catch {
    return undefined;
  }
}

/** Removes the options as a whole, because they have the headers, the password, the URL and the body. */
function removeRequestOptions(text: string): string {
  let kept = "";
  let end = 0;
  for (const { index } of text.matchAll(requestOptions)) {
    if (index < end) continue;
    kept += `${text.slice(end, index)}"[redacted]"`;
    end = index + measureObject(text.slice(index));
  }
  return kept + text.slice(end);
}

/** Returns the length of the JSON object at the start of a text, or of the whole text if the object is truncated. */
function measureObject(text: string): number {
  let depth = 0;
  let isInString = false;
  for (const { 0: token, index } of text.matchAll(/\\.|["{}]/g)) {
    if (token === '"') isInString = !isInString;
    else if (isInString) continue;
    else if (token === "{") depth++;
    else if (token === "}" && --depth === 0) return index + 1;
  }
  return text.length;
}

function findUrls(error: unknown): string[] {
  const values = urlPaths.map((path) => readProperty(error, path));
  if (error instanceof Response) values.push(error.url); // as a cause
  if (readProperty(error, "code") === "ERR_INVALID_URL") values.push(readProperty(error, "input"));
  const [base, path] = [readProperty(error, "config.baseURL"), readProperty(error, "config.url")];
  if (typeof base === "string" && typeof path === "string") values.push(`${base.replace(/\/$/, "")}/${path.replace(/^\//, "")}`);
  const urls = values.filter((value) => typeof value === "string" || value instanceof URL).map(String);
  const message = readProperty(error, "message");
  return typeof message === "string" ? [...urls, ...findUrlsIn(message)] : urls;
}

function findUrlsIn(text: string): string[] {
  return phrases.flatMap((phrase) => [...text.matchAll(phrase)].flatMap(([, url]) => url ?? []));
}

/** Finds each URL as the client has written it, even if it is malformed or only a path. */
function replaceExactly(text: string, urls: readonly string[]): string {
  const longestFirst = urls.filter((url) => /[/?@]./.test(url)).sort((a, b) => b.length - a.length);
  return longestFirst.reduce((redacted, url) => {
    // A URL can be too long for a regular expression, so only its surroundings are matched.
    return redacted.replaceAll(url, (_, at: number) => {
      const end = at + url.length;
      const isPart = /[\w/.-]/.test(redacted.charAt(at - 1)) || /^(?:[\w/%~#&=-]|[.?]\w)/.test(redacted.slice(end, end + 2));
      return isPart ? url : cutToOrigin(url);
    });
  }, text);
}

function cutToOrigin(url: string): string {
  const origin = /^(\w+:\/\/)(?:[^/?#]*@)?([\w.-]+|\[[\w:.%]+\])(:\d+)?(?:[/?#]|$)/.exec(url);
  return origin ? origin.slice(1).join("") : "[redacted]";
}

/** Returns the host and the path, or undefined if there is no host. */
function identifyEndpoint(url: string): string | undefined {
  if (!URL.canParse(url)) return undefined;
  const { hostname, pathname } = new URL(url);
  return hostname ? hostname + pathname.replace(/\/$/, "") : undefined;
}
