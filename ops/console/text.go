package console

import (
	"bytes"
	"encoding/json"
	"fmt"
	"html/template"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"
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
