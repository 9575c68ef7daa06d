package console

import (
	"iter"
	"regexp"
	"slices"
	"strings"

	"github.com/countersign/countersign/internal/errorgroup"
)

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
