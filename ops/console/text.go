package console

import (
	"bytes"
	"encoding/json"
	"fmt"
	"html/template"
	"iter"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/countersign/countersign/internal/errorgroup"
)

// A span is a part of stored text. Characters that are invisible, or that change the direction of their neighbours, are spans of
// their own and shown as escapes. So two different ids don't look the same.
type span struct {
	Text     string
	IsEscape bool
}

// lineSpans is for ids and names: it also escapes line breaks and tabs.
func lineSpans(text string) []span { return spansOf(text, "") }

// blockSpans is for errors and payloads.
func blockSpans(text string) []span { return spansOf(text, "\n\t") }

func spansOf(text, allowed string) []span {
	var spans []span
	start := 0
	for i := 0; i < len(text); {
		r, size := utf8.DecodeRuneInString(text[i:])
		isInvalid := r == utf8.RuneError && size == 1
		if isInvalid || !unicode.IsPrint(r) && !strings.ContainsRune(allowed, r) {
			if start < i {
				spans = append(spans, span{Text: text[start:i]})
			}
			escape := strings.Trim(strconv.Quote(text[i:i+size]), `"`)
			if last := len(spans) - 1; last >= 0 && spans[last].IsEscape {
				spans[last].Text += escape
			} else {
				spans = append(spans, span{Text: escape, IsEscape: true})
			}
			start = i + size
		}
		i += size
	}
	if start < len(text) {
		spans = append(spans, span{Text: text[start:]})
	}
	return spans
}

// plainText is lineSpans for titles and attributes, which can have no elements.
func plainText(text string) string {
	var b strings.Builder
	for _, s := range lineSpans(text) {
		b.WriteString(s.Text)
	}
	return b.String()
}

// exactValue is for the value of a field, which must come back as it is. Invisible characters become character references, so that
// they can't change the direction of the markup around them.
func exactValue(text string) template.HTML {
	var b strings.Builder
	for _, r := range template.HTMLEscapeString(text) {
		if unicode.IsPrint(r) {
			b.WriteRune(r)
		} else {
			fmt.Fprintf(&b, "&#%d;", r)
		}
	}
	return template.HTML(b.String())
}

// shorten returns at most limit bytes of a text, and marks the cut.
func shorten(text string, limit int) string {
	if len(text) <= limit {
		return text
	}
	end := limit
	for end > 0 && end > limit-utf8.UTFMax && !utf8.RuneStart(text[end]) {
		end--
	}
	return text[:end] + "…"
}

// shortenMiddle returns at most limit bytes from both ends of a text, and marks the cut. Go wraps errors from the outside in, so
// their cause is at the end.
func shortenMiddle(text string, limit int) string {
	if len(text) <= limit {
		return text
	}
	start := len(text) - limit/2
	for range utf8.UTFMax - 1 {
		if start < len(text) && !utf8.RuneStart(text[start]) {
			start++
		}
	}
	return shorten(text, limit/2) + text[start:]
}

// maxPayloadBytes is how much of each payload a story shows.
const maxPayloadBytes = 16 << 10

// formatPayload indents JSON, whose numbers and order of keys stay as they are. It reports whether the text is cut.
func formatPayload(payload []byte) (text string, isCut bool) {
	if len(payload) > maxPayloadBytes {
		return shorten(string(payload), maxPayloadBytes), true
	}
	const maxContainers = 500 // the indentation of deep JSON grows with the square of its size
	var indented bytes.Buffer
	if bytes.Count(payload, []byte("["))+bytes.Count(payload, []byte("{")) > maxContainers || json.Indent(&indented, payload, "", "  ") != nil {
		return string(payload), false
	}
	return indented.String(), false
}

// formatNumber groups the digits of a count.
func formatNumber(n int) string {
	text := strconv.Itoa(n)
	for i := len(text) - 3; i > 0; i -= 3 {
		text = text[:i] + "," + text[i:]
	}
	return text
}

// count is as in "1 job" and "2,000 jobs".
func count(n int, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return formatNumber(n) + " " + many
}

// formatDuration returns the two largest units.
func formatDuration(d time.Duration) string {
	const day = 24 * time.Hour
	both := func(large time.Duration, largeUnit string, small time.Duration, smallUnit string) string {
		if d%large < small {
			return fmt.Sprintf("%d %s", d/large, largeUnit)
		}
		return fmt.Sprintf("%d %s %d %s", d/large, largeUnit, d%large/small, smallUnit)
	}
	switch {
	case d < time.Second:
		return fmt.Sprintf("%d ms", max(d, 0).Milliseconds())
	case d < time.Minute:
		return fmt.Sprintf("%d s", d/time.Second)
	case d < time.Hour:
		return both(time.Minute, "min", time.Second, "s")
	case d < day:
		return both(time.Hour, "h", time.Minute, "min")
	}
	return both(day, "d", time.Hour, "h")
}

func formatRelative(t, now time.Time) string {
	age := now.Sub(t)
	if age.Abs() >= time.Minute {
		age = age.Truncate(time.Minute)
	}
	switch {
	case age.Abs() < time.Second:
		return "just now"
	case age < 0:
		return "in " + formatDuration(age.Abs())
	}
	return formatDuration(age) + " ago"
}

// sentence turns a name such as "lease_ends" into "Lease ends".
func sentence(name string) string {
	first, size := utf8.DecodeRuneInString(name)
	if size == 0 {
		return ""
	}
	return string(unicode.ToUpper(first)) + strings.ReplaceAll(name[size:], "_", " ")
}

const (
	// maxErrorBytes is how much of an error a table shows, and the overview before it is unfolded. The story has all of it.
	maxErrorBytes = 300

	// maxErrorLines is how many lines of an error the overview shows before it is unfolded.
	maxErrorLines = 4

	// maxPlainErrorBytes is the length up to which a list shows an error as it is.
	maxPlainErrorBytes = 60

	// maxCauseBytes is how much of the end of a longer error stays visible, however narrow its line is.
	maxCauseBytes = 30
)

// shortError returns an error as a table shows it. Of a panic, it has the function in place of the stack.
func shortError(text string) string {
	message, _ := errorgroup.SplitStack(text)
	return shortenMiddle(message, maxErrorBytes)
}

// A lineError is an error that takes one line of a list until it is opened. The browser cuts the end of Head.
type lineError struct {
	Head   string
	Tail   string // the last words, which have the cause
	IsLong bool   // otherwise it is all in Head, and there is nothing to open
}

// oneLineError divides the [shortError] of a text at a space, so that no word is torn apart.
func oneLineError(text string) lineError {
	text = shortError(text)
	if len(text) <= maxPlainErrorBytes && !strings.Contains(text, "\n") {
		return lineError{Head: text}
	}
	earliest := max(len(text)-maxCauseBytes, 0)
	space := strings.IndexByte(text[earliest:], ' ')
	if space < 0 {
		return lineError{Head: text, IsLong: true}
	}
	return lineError{Head: text[:earliest+space], Tail: text[earliest+space:], IsLong: true}
}

// A foldedError is an error in three parts, so that a page has each of its words once.
type foldedError struct {
	Head   string
	Folded string // empty if the error is short
	Tail   string // it has the cause, because Go wraps errors from the outside in
}

// foldError folds the stack of a panic, and the middle of any other long error.
func foldError(text string) foldedError {
	message, stack := errorgroup.SplitStack(text)
	if stack != "" {
		stack = "\n" + stack
	}
	if len(message) <= maxErrorBytes && strings.Count(message, "\n") < maxErrorLines {
		return foldedError{Head: message, Folded: stack}
	}
	words := wordPattern.FindAllString(message, -1)
	head := words[:fittingWords(slices.All(words))]
	rest := words[len(head):]
	tailStart := len(rest) - fittingWords(slices.Backward(rest))
	folded := foldedError{Head: strings.Join(head, ""), Folded: strings.Join(rest[:tailStart], ""), Tail: strings.Join(rest[tailStart:], "")}
	if stack != "" {
		folded.Folded += stack + "\n"
	}
	return folded
}

// wordPattern matches a word with the gap after it. A very long word, such as a line of JSON, is several.
var wordPattern = regexp.MustCompile(`\S{1,70}\s?|\s`)

// fittingWords returns how many words fit into half of what is always shown.
func fittingWords(words iter.Seq2[int, string]) (n int) {
	bytes, lines := 0, 0
	for _, word := range words {
		bytes += len(word)
		lines += strings.Count(word, "\n")
		if n > 0 && (bytes > maxErrorBytes/2 || lines >= maxErrorLines/2) {
			break
		}
		n++
	}
	return n
}
