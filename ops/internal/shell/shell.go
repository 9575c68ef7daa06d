// Package shell quotes the words of the commands that the CLI and the console suggest.
package shell

import (
	"fmt"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"
)

// isPlain matches a word that needs no quotes. zsh expands an equals sign at the beginning of a word.
var isPlain = regexp.MustCompile(`^[-A-Za-z0-9_./:%@+,][-A-Za-z0-9_./:%@+=,]*$`).MatchString

// Word returns text as one word of a command, in quotes only if it needs them.
func Word(text string) string {
	if isPlain(text) {
		return text
	}
	return Quote(text)
}

// Quote returns text in quotes, from which bash and zsh read back exactly its bytes. The result has only printable
// characters, so neither a terminal nor a page needs to escape it again. No quoting lets a shell pass on a NUL.
func Quote(text string) string {
	if utf8.ValidString(text) && !strings.ContainsFunc(text, isUnprintable) {
		return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
	}
	var b strings.Builder
	for len(text) > 0 {
		r, size := utf8.DecodeRuneInString(text)
		char := text[:size]
		text = text[size:]
		if !needsEscape(r) {
			b.WriteString(char)
			continue
		}
		for _, octet := range []byte(char) { // \u depends on the locale, and the bash of macOS lacks it
			fmt.Fprintf(&b, `\x%02x`, octet)
		}
	}
	return "$'" + b.String() + "'"
}

func isUnprintable(r rune) bool { return !unicode.IsPrint(r) }

// needsEscape reports whether a character inside $'…' is written as its bytes. An interactive shell can take an
// exclamation mark there for a reference to its history.
func needsEscape(r rune) bool {
	return isUnprintable(r) || r == utf8.RuneError || strings.ContainsRune(`\'!`, r)
}
