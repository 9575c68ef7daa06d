// Package errorgroup gives one pattern to all errors that differ only in ids and numbers.
//
// A pattern is one line of valid UTF-8, such as «order * has no address». Its quotation marks tell it from a text to search for. So
// a filter for a group finds only that group, even if another error has all of its words.
//
// A pattern depends only on one error and the ids of its record. It never depends on the other errors in a list, so a link to a group
// means the same on each page and in each process.
package errorgroup

import (
	"fmt"
	"hash/crc32"
	"strings"
	"unicode"
	"unicode/utf8"
)

const (
	opening     = "«"
	closing     = "»"
	placeholder = "*"
	ellipsis    = "…"

	// MaxPatternBytes is the greatest length of a pattern.
	MaxPatternBytes = 400

	// endBytes is how much a pattern keeps of each end of a long error. The rest is for the marks and the checksum.
	endBytes = 180
)

// Pattern returns the pattern of an error, or "" if there is no error. ownIDs are the ids of the record that has failed. They count as
// ids even if they look like words, except for common ones. The pattern of a pattern is that pattern.
func Pattern(text string, ownIDs ...string) string {
	if text == "" || IsPattern(text) {
		return text
	}
	text, function, _ := splitPanic(text)
	text = oneLine(text)
	for _, id := range ownIDs {
		text = maskOwnID(text, oneLine(id))
	}
	text = mask(text)
	if function != "" {
		text = oneLine(withFunction(text, function))
	}
	return opening + shorten(text) + closing
}

// IsPattern reports whether a text has the form of a pattern.
func IsPattern(text string) bool {
	hasMarks := strings.HasPrefix(text, opening) && strings.HasSuffix(text, closing)
	return hasMarks && len(text) <= MaxPatternBytes && oneLine(text) == text
}

// Matches reports whether an error is in the group that query is the pattern of. Any other query is looked for in the error, in upper
// or lower case. If it has a placeholder, it is also looked for in the error's pattern.
func Matches(query, text string, ownIDs ...string) bool {
	switch {
	case IsPattern(query):
		return Pattern(text, ownIDs...) == query
	case containsFold(text, query):
		return true
	}
	return strings.Contains(query, placeholder) && containsFold(Pattern(text, ownIDs...), query)
}

func containsFold(text, part string) bool {
	return strings.Contains(strings.ToLower(text), strings.ToLower(part))
}

// oneLine returns valid UTF-8 with one space for each run of spaces and unprintable characters, so that it can be copied from a terminal.
func oneLine(text string) string {
	isGap := func(r rune) bool { return r == ' ' || !unicode.IsPrint(r) }
	return strings.Join(strings.FieldsFunc(strings.ToValidUTF8(text, "\uFFFD"), isGap), " ")
}

// shorten keeps both ends of a long text: Go wraps errors from the outside in, so the cause is last. A checksum stands for the words
// between them. An error that the store has cut gets none, because the place of that cut moves with the length of its ids.
func shorten(text string) string {
	if len(opening)+len(text)+len(closing) <= MaxPatternBytes {
		return text
	}
	headEnd := endBytes
	for !utf8.RuneStart(text[headEnd]) {
		headEnd--
	}
	tailStart := len(text) - endBytes
	for !utf8.RuneStart(text[tailStart]) {
		tailStart++
	}
	middle := text[headEnd:tailStart]
	gap := ellipsis
	if !strings.Contains(middle, ellipsis) {
		gap = fmt.Sprintf("%s%08x%s", ellipsis, crc32.ChecksumIEEE([]byte(middle)), ellipsis)
	}
	return text[:headEnd] + gap + text[tailStart:]
}
